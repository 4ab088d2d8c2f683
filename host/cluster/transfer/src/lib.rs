//! Transfers all data of a cluster: to and from backups, to and from an embedded database, and out of stopped
//! nodes.
//!
//! ```text
//! backup/            from a running cluster to a directory, and back
//! convert/           from a cluster to an embedded database, and back
//! recover/           from the directories of stopped nodes to a backup
//! families           maps column families to the cluster's key spaces
//! role               keeps a replica's role out of copies
//! shift_expiry       converts expiries between clocks
//! ```
#![forbid(unsafe_code)]

use nokv_backup_embedded::files::{self, create_dir, lock, read_file, sync_dir, write_file};
use nokv_client::{BlockingNet, Client, ClusterError, Pair, SnapshotPin, Span};
use nokv_core::vfs::{Anchor, Vfs};
use nokv_db::{Error, StdFs};

mod backup;
mod convert;
mod families;
mod recover;
mod role;
mod shift_expiry;

pub use backup::archive::Period;
pub use backup::follow::Follower;
pub use backup::manifest::Backup;
pub use backup::restore::is_being_restored;
use backup::take::is_damage;
pub use convert::export::{export, export_at};
pub use convert::promote::{EMBEDDED_DIR, PROMOTED_STORE, promote, promote_on};
pub use recover::{
    KeyRange, Losses, PartialTransaction, Recovery, Survivors, UncheckedTransaction, UndecidedLock,
};

/// For the other packages of NoKV. Not part of the API.
#[doc(hidden)]
pub mod internal {
    pub use crate::backup::archive::{Point, last_timestamp_of};
    pub use crate::backup::catalog::Catalog;
    pub use crate::backup::restore::{Wanted, abandon_restore};
    pub use crate::recover::CREATE_SCRATCH_FILE;
}

/// A write batch is closed once it reaches this size.
const BATCH_BYTES: usize = 512 << 10;

/// Result of this module's operations.
pub type Result<T> = std::result::Result<T, BackupError>;

/// A progress callback. It receives the number of keys processed so far.
pub type Progress<'a> = &'a mut dyn FnMut(u64);

/// The error of a backup, restore, export or promotion.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// A request to the cluster failed.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A file cannot be read or written, or is corrupt.
    #[error(transparent)]
    Files(#[from] Error),
    /// The directory has no finished backup, or none with this number.
    #[error("there is no finished backup{}", .0.map(|number| format!(" {number}")).unwrap_or_default())]
    NoBackup(Option<u64>),
    /// The directory holds backups of another cluster, or of a later state of this cluster.
    #[error(
        "the directory holds backups of another cluster, or of a later state of this one: use a new directory"
    )]
    OtherCluster,
    /// The target of a restore is not empty. Holds one of its keys.
    #[error("the cluster has data, such as the key \"{0}\": a restore needs an empty cluster")]
    HasData(String),
    /// The cluster holds an unfinished restore of the named backup. Run that restore again to finish it.
    #[error("the restore of {0} into this cluster is not finished")]
    BeingRestored(String),
    /// A later run of the same restore has started, so this run has stopped writing.
    #[error("another run has taken over this restore")]
    TakenOver,
    /// The destination directory at this path is not empty.
    #[error("{0} is not empty")]
    Occupied(String),
    /// The directory cannot be promoted to a cluster, recovered or exported into, for the given reason.
    #[error("{0}")]
    Unfit(String),
    /// The directory has neither a backup at this timestamp nor all changes since an earlier backup.
    #[error("the backups and the stored changes do not cover timestamp {0}")]
    NotCovered(u64),
    /// The backup with this number is not older than the requested one. Backups in a directory are in order
    /// of time.
    #[error("backup {0} holds the same or a later state")]
    Superseded(u64),
    /// The cluster follows a master, and its full sync is unfinished.
    #[error("the cluster holds only a part of its master's data")]
    Syncing,
    /// The state to restore is known to lack data, for this reason. See [`Backups::accepting_loss`].
    #[error("{0}")]
    Incomplete(&'static str),
    /// The file at this path is encrypted. Only the command line can decrypt it.
    #[error("{0} is encrypted")]
    Encrypted(String),
}

/// A directory with the backups of one cluster, numbered from 1.
#[derive(Debug, Clone)]
pub struct Backups<V: Vfs = StdFs> {
    fs: V,
    dir: String,
    accepts_loss: bool,
}

impl Backups {
    /// Refers to the backups in `dir`. The first backup creates the directory. Only the owner can read new
    /// files.
    pub fn new(dir: &str) -> Self {
        Self::on(StdFs::new(), dir)
    }
}

impl<V: Vfs> Backups<V> {
    /// Like [`Backups::new`], on the file system `fs`.
    pub fn on(fs: V, dir: &str) -> Self {
        Self { fs, dir: dir.to_owned(), accepts_loss: false }
    }

    /// With `true`, a restore takes a state that is known to lack data, and [`Backups::recover`] writes a
    /// backup that any restore takes.
    #[must_use]
    pub fn accepting_loss(self, accepts_loss: bool) -> Self {
        Self { accepts_loss, ..self }
    }

    /// Returns a handle that keeps referring to the same directory while the anchor lives, even if its path
    /// is renamed or replaced.
    fn anchored(&self) -> nokv_db::Result<(Self, Anchor)> {
        let (fs, anchor) = self.fs.anchor(&self.dir).map_err(|e| Error::io("open", &self.dir, e))?;
        Ok((Self::on(fs, &self.dir).accepting_loss(self.accepts_loss), anchor))
    }

    /// Reads and verifies every file needed to restore backup `number`, or the newest backup if `number` is
    /// `None`.
    ///
    /// # Errors
    /// Returns [`BackupError::NoBackup`] if there is no such backup, and [`BackupError::Files`] with the name
    /// of a missing or corrupt file.
    pub fn verify(&self, number: Option<u64>, progress: Progress<'_>) -> Result<Backup> {
        let backup = self.get(number)?;
        self.verify_content(&backup, progress)?;
        Ok(backup)
    }
}

/// Pins the snapshot at timestamp `at`, or at a new timestamp. Afterwards the client knows the cluster's id
/// and clock offset.
fn pin<N: BlockingNet>(client: &Client<N>, at: Option<u64>) -> Result<(u64, SnapshotPin<N>)> {
    let now = client.wait(client.cluster().timestamps(1))?;
    let at = at.unwrap_or(now);
    if at == 0 || at > now {
        return Err(ClusterError::Invalid(format!("this cluster has not issued timestamp {at}")).into());
    }
    Ok((at, client.cluster().pin_snapshot(at)))
}

/// Visits the key-value pairs of a range at timestamp `at`. Expired pairs are included, because other Redis
/// rows may refer to them.
fn scan(
    client: &Client<impl BlockingNet>,
    at: u64,
    span: Span,
    mut visit: impl FnMut(Pair) -> Result<()>,
) -> Result<()> {
    let start = span.start.clone().max(nokv_client::space::FIRST_KEY);
    let mut rest = Some(Span { start, with_expired: true, ..span });
    while let Some(span) = rest {
        let page = client.wait(client.cluster().scan_stored(at, &span, 0))?;
        page.pairs.into_iter().try_for_each(&mut visit)?;
        rest = page.rest;
    }
    Ok(())
}

/// Reads a manifest or a segment as [`read_file`] does, but fails if it is encrypted. An encrypted file must
/// not be reported as corrupt, or unencrypted files would supersede it.
fn read_clear_file(fs: &impl Vfs, path: &str, most: u64) -> Result<Vec<u8>> {
    let bytes = read_file(fs, path, most)?;
    if files::is_encrypted(&bytes) { Err(BackupError::Encrypted(path.to_owned())) } else { Ok(bytes) }
}
