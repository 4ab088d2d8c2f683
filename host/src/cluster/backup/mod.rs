//! Backups of a running cluster, and the ways between a cluster and an embedded database.
//!
//! ```text
//! manifest, tables   the files of a backup
//! take, restore      from a cluster to a directory, and back
//! export, promote    from a cluster to an embedded database, and back
//! families           where the column families of an embedded database lie in a cluster
//! detach             the rows of Redis keys in an export
//! ```

use nokv_client::{BlockingNet, Client, ClusterError, Pair, Span};
use nokv_core::vfs::{Vfs, VfsFile, join};

use crate::{Error, StdFs};

mod export;
mod families;
mod manifest;
mod promote;
mod restore;
mod separate;
mod shift_expiry;
mod tables;
mod take;

pub use export::export;
pub use manifest::Backup;
pub use promote::{EMBEDDED_DIR, PROMOTED_STORE, promote, promote_on};
pub use restore::is_being_restored;

/// One write takes no further key from this size on.
const BATCH_BYTES: usize = 512 << 10;

/// Result of this module's operations.
pub type Result<T> = std::result::Result<T, BackupError>;

/// Is told how many keys are done.
pub type Progress<'a> = &'a mut dyn FnMut(u64);

/// Why data was not copied.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The cluster failed.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A file cannot be read or written, or is damaged.
    #[error(transparent)]
    Files(#[from] Error),
    /// The directory has no finished backup, or none with this number.
    #[error("there is no finished backup{}", .0.map(|number| format!(" {number}")).unwrap_or_default())]
    NoBackup(Option<u64>),
    /// The backups in the directory are of another cluster, or of a later state of this one.
    #[error("the directory holds the backups of another cluster")]
    OtherCluster,
    /// A restore needs a cluster without data.
    #[error("the cluster has data, such as the key \"{0}\"")]
    HasData(String),
    /// The cluster holds a part of this backup. Only its restore can go on.
    #[error("the restore of {0} into this cluster is not finished")]
    BeingRestored(String),
    /// A later run of the restore has begun, so this one writes no more.
    #[error("another run has taken over this restore")]
    TakenOver,
    /// This path is needed, and something else is there.
    #[error("{0} is not empty")]
    Occupied(String),
    /// The database cannot become a cluster.
    #[error("{0}")]
    Unfit(String),
}

/// A directory with the backups of one cluster, numbered from 1.
#[derive(Debug, Clone)]
pub struct Backups<V: Vfs = StdFs> {
    fs: V,
    dir: String,
}

impl Backups {
    /// The backups in `dir`, which the first backup creates.
    pub fn new(dir: &str) -> Self {
        Self::on(StdFs::new(), dir)
    }
}

impl<V: Vfs> Backups<V> {
    /// The same on any file system.
    pub fn on(fs: V, dir: &str) -> Self {
        Self { fs, dir: dir.to_owned() }
    }

    /// Reads all that a restore of backup `number` (`None`: the newest) needs, and checks it.
    ///
    /// # Errors
    /// [`BackupError::NoBackup`]; [`BackupError::Files`] names what is missing or damaged.
    pub fn verify(&self, number: Option<u64>, progress: Progress<'_>) -> Result<Backup> {
        let backup = self.get(number)?;
        let (mut content, mut keys) = (self.content(&backup)?, 0);
        while content.next()?.is_some() {
            keys += 1;
            progress(keys);
        }
        Ok(backup)
    }
}

/// Visits the pairs of a range at a timestamp. Expired ones are among them: the Redis server has rows that refer to them.
fn scan(
    client: &Client<impl BlockingNet>,
    at: u64,
    span: Span,
    mut visit: impl FnMut(Pair) -> Result<()>,
) -> Result<()> {
    let start = span.start.clone().max(nokv_client::space::FIRST_KEY);
    let mut rest = Some(Span { start, with_expired: true, ..span });
    while let Some(span) = rest {
        let page = client.wait(client.cluster().scan(at, &span, 0))?;
        page.pairs.into_iter().try_for_each(&mut visit)?;
        rest = page.rest;
    }
    Ok(())
}

fn sync_dir(fs: &impl Vfs, dir: &str) -> crate::Result<()> {
    fs.sync_dir(dir).map_err(|e| Error::io("sync", dir, e))
}

/// Creates a directory and its parents, durably.
fn create_dir(fs: &impl Vfs, dir: &str) -> crate::Result<()> {
    let parent = std::path::Path::new(dir).parent().and_then(|parent| parent.to_str());
    if let Some(parent) = parent.filter(|parent| fs.list(parent).is_err()) {
        create_dir(fs, parent)?;
    }
    fs.create_dir_all(dir).map_err(|e| Error::io("create", dir, e))?;
    parent.map_or(Ok(()), |parent| sync_dir(fs, parent))
}

/// Keeps other processes out of a directory.
fn lock<V: Vfs>(fs: &V, dir: &str) -> crate::Result<V::Lock> {
    let path = join(dir, "LOCK");
    fs.lock(&path).map_err(|e| Error::io("lock", &path, e))
}

/// A small file, up to `most` bytes of it.
fn read_file(fs: &impl Vfs, path: &str, most: u64) -> crate::Result<Vec<u8>> {
    let read = fs.open(path, nokv_core::vfs::OpenMode::Read).and_then(|file| {
        let mut bytes = vec![0; file.size()?.min(most) as usize];
        file.read_exact_at(&mut bytes, 0).map(|()| bytes)
    });
    read.map_err(|e| Error::io("read", path, e))
}

/// Writes or replaces a file durably. A crash leaves the old one or the new one.
fn write_file(fs: &impl Vfs, dir: &str, name: &str, bytes: &[u8]) -> crate::Result<()> {
    let (path, new) = (join(dir, name), join(dir, &format!("{name}.tmp")));
    // Left by a crash, if it is there. If it stays, creating it fails.
    let _ = fs.unlink(&new);
    let written = fs.create(&new).and_then(|file| file.write_at(bytes, 0).and_then(|()| file.sync()));
    written.and_then(|()| fs.rename(&new, &path)).map_err(|e| Error::io("write", &new, e))?;
    sync_dir(fs, dir)
}
