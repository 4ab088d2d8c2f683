//! The files of incoming snapshots: their names, and their removal.
//!
//! ```text
//! snapshots/PEER-FILE.snapshot            a complete snapshot
//! snapshots/PEER-FILE.snapshot.part       a partial one
//! snapshots/PEER-FILE.snapshot.progress   frame(SnapshotProgress): how much of the partial file is durable
//! ```
//! A progress file is overwritten in place and never synced. After a power failure it may be old, torn or
//! missing, which only makes the next transfer send more.

use nokv_db::core::vfs::{OpenMode, join};
use nokv_db::{Db, Error, MemIndex, Result, Vfs};
use nokv_proto::Message;
use nokv_proto::v1::SnapshotProgress;

use super::frames::Frames;

/// The subdirectory of the database that holds received snapshots.
const FOLDER: &str = "snapshots";
const ENDING: &str = ".snapshot";
const PART: &str = ".part";
const PROGRESS: &str = ".progress";

pub(super) fn folder<V: Vfs, I: MemIndex>(db: &Db<V, I>) -> String {
    join(db.engine().dir(), FOLDER)
}

pub(super) fn path<V: Vfs, I: MemIndex>(db: &Db<V, I>, peer: u64, file: u64) -> String {
    join(&folder(db), &format!("{peer}-{file}{ENDING}"))
}

/// Returns whether this snapshot file has been received completely.
pub fn is_here<V: Vfs, I: MemIndex>(db: &Db<V, I>, peer: u64, file: u64) -> bool {
    db.engine().fs().size(&path(db, peer, file)).is_ok()
}

/// The names of a partial snapshot's two files.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Partial {
    /// The replica for which the first transfer was meant.
    pub(super) peer: u64,
    /// The path that the first transfer would have given the complete file.
    stem: String,
}

impl Partial {
    pub(super) fn new<V: Vfs, I: MemIndex>(db: &Db<V, I>, peer: u64, file: u64) -> Self {
        Self { peer, stem: path(db, peer, file) }
    }

    /// Lists the store's partial snapshots.
    pub fn all<V: Vfs, I: MemIndex>(db: &Db<V, I>) -> Vec<Self> {
        let folder = folder(db);
        let entries = db.engine().fs().list(&folder).unwrap_or_default();
        let parse = |name: &str| {
            let stem = name.strip_suffix(PART)?;
            Some(Self { peer: stem.split_once('-')?.0.parse().ok()?, stem: join(&folder, stem) })
        };
        entries.iter().filter_map(|entry| parse(&entry.name)).collect()
    }

    /// Returns the partial snapshot of a region that has got furthest, if a transfer can continue any.
    pub fn of_region<V: Vfs, I: MemIndex>(db: &Db<V, I>, region: u64) -> Option<(Self, SnapshotProgress)> {
        let all = Self::all(db).into_iter().filter_map(|partial| {
            let progress = partial.progress(db.engine().fs())?;
            (progress.region == region).then_some((partial, progress))
        });
        all.max_by_key(|(_, progress)| (progress.region_version, progress.bytes))
    }

    /// The path of the data.
    pub(super) fn path(&self) -> String {
        format!("{}{PART}", self.stem)
    }

    pub(super) fn progress_path(&self) -> String {
        format!("{}{PROGRESS}", self.stem)
    }

    /// Reads the recorded progress. `None` if there is no valid one.
    fn progress(&self, fs: &impl Vfs) -> Option<SnapshotProgress> {
        let path = self.progress_path();
        let file = fs.open(&path, OpenMode::Read).ok()?;
        let frame = Frames::of(&file, &path).ok()?.next().ok()??;
        let progress = SnapshotProgress::decode(&frame[..]).ok()?;
        (fs.size(&self.path()).ok()? >= progress.bytes).then_some(progress)
    }

    /// Removes the files. If that fails, [`Partial::all`] or the next start finds them again.
    pub fn remove(&self, fs: &impl Vfs) {
        let _ = fs.unlink(&self.progress_path());
        let _ = fs.unlink(&self.path());
    }
}

/// Lists the completely received snapshot files, as peer id and path.
pub(crate) fn received<V: Vfs, I: MemIndex>(db: &Db<V, I>) -> impl Iterator<Item = (u64, String)> {
    let folder = folder(db);
    db.engine().fs().list(&folder).unwrap_or_default().into_iter().filter_map(move |entry| {
        let (peer, _) = entry.name.strip_suffix(ENDING)?.split_once('-')?;
        Some((peer.parse().ok()?, join(&folder, &entry.name)))
    })
}

/// Removes the snapshot files of a replica that is not installing one. If a removal fails, [`sweep_unused`]
/// retries it.
pub fn sweep_peer<V: Vfs, I: MemIndex>(db: &Db<V, I>, peer: u64) {
    for (_, path) in received(db).filter(|(of, _)| *of == peer) {
        let _ = db.engine().fs().unlink(&path);
    }
}

/// Removes the snapshot files that two consecutive calls find unused. A file is unused if its replica is not
/// in `busy`. Returns the unused files that remain; pass them as `before` to the next call.
pub fn sweep_unused<V: Vfs, I: MemIndex>(db: &Db<V, I>, busy: &[u64], before: &[String]) -> Vec<String> {
    let unused = received(db).filter(|(peer, _)| !busy.contains(peer)).map(|(_, path)| path);
    unused.filter(|path| !before.contains(path) || db.engine().fs().unlink(path).is_err()).collect()
}

/// Removes all snapshot files, except the partial ones that a transfer can continue. Called at startup, after
/// interrupted installations have been completed.
///
/// # Errors
/// [`Error::Io`] if a file cannot be removed.
pub fn sweep<V: Vfs, I: MemIndex>(db: &Db<V, I>) -> Result<()> {
    let fs = db.engine().fs();
    let folder = folder(db);
    let Ok(entries) = fs.list(&folder) else { return Ok(()) };

    let resumable = Partial::all(db).into_iter().filter(|partial| partial.progress(fs).is_some());
    let kept = Vec::from_iter(resumable.flat_map(|partial| [partial.path(), partial.progress_path()]));
    for path in entries.iter().map(|entry| join(&folder, &entry.name)) {
        if !kept.contains(&path) {
            fs.unlink(&path).map_err(|e| Error::io("remove", &path, e))?;
        }
    }
    Ok(())
}
