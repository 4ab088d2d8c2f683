//! Whole files on a backup's file system, which may be an object store.

use std::collections::VecDeque;

use nokv_core::vfs::{DirEntry, IoError, IoErrorKind, OpenMode, Vfs, VfsFile, join, sync_parent};
use nokv_core::write_back::WriteBack;
use nokv_db::{Error, Result};

/// The number of files that [`read_ahead`] reads at once. Tests read one, so that their injected faults
/// repeat.
const READS_AHEAD: usize = if cfg!(test) { 1 } else { 8 };

pub fn sync_dir(fs: &impl Vfs, dir: &str) -> Result<()> {
    fs.sync_dir(dir).map_err(|e| Error::io("sync", dir, e))
}

/// Creates a directory and its parents, durably.
pub fn create_dir(fs: &impl Vfs, dir: &str) -> Result<()> {
    if !fs.capabilities().directory_sync {
        return fs.create_dir_all(dir).map_err(|e| Error::io("create", dir, e));
    }
    let parent = std::path::Path::new(dir).parent().and_then(|parent| parent.to_str());
    let may_be_missing = |dir: &str| fs.list(dir).is_err_and(|e| e.kind != IoErrorKind::PermissionDenied);
    if let Some(parent) = parent.filter(|parent| !parent.is_empty() && may_be_missing(parent)) {
        create_dir(fs, parent)?;
    }
    fs.create_dir_all(dir).map_err(|e| Error::io("create", dir, e))?;
    sync_parent(fs, dir).map(drop)
}

/// Locks a directory against other processes.
pub fn lock<V: Vfs>(fs: &V, dir: &str) -> Result<V::Lock> {
    let path = join(dir, "LOCK");
    fs.lock(&path).map_err(|e| Error::io("lock", &path, e))
}

/// Fails unless the name `dir` still means a locked directory. A writer's own handle follows its directory through
/// a rename, but a restore looks for the name. So `fs` must not be anchored, nor an object store.
pub fn require_locked(fs: &impl Vfs, dir: &str) -> Result<()> {
    let path = join(dir, "LOCK");
    // Trying the lock would create its file, perhaps in an empty mount point. Only its absence matters here: in an
    // encrypted backup, that file has no size, because it is not encrypted.
    if fs.size(&path).is_err_and(|error| error.kind == IoErrorKind::NotFound) {
        return Err(missing("open", dir.to_owned()));
    }
    match fs.lock(&path) {
        Err(error) if error.kind == IoErrorKind::WouldBlock => Ok(()),
        Err(error) if error.kind != IoErrorKind::NotFound => Err(Error::io("lock", &path, error)),
        _ => Err(missing("open", dir.to_owned())),
    }
}

/// Reads the first `most` bytes of a file, or the whole file if it is shorter.
pub fn read_file(fs: &impl Vfs, path: &str, most: u64) -> Result<Vec<u8>> {
    let read = fs.open(path, OpenMode::Read).and_then(|file| {
        let mut bytes = vec![0; file.size()?.min(most) as usize];
        file.read_exact_at(&mut bytes, 0).map(|()| bytes)
    });
    read.map_err(|e| Error::io("read", path, e))
}

/// Creates or replaces a file atomically and durably.
pub fn write_file(fs: &impl Vfs, dir: &str, name: &str, bytes: &[u8]) -> Result<()> {
    let path = join(dir, name);
    let new = join(dir, &format!("{name}.tmp"));
    // Remove a temporary file left by a crash. If the removal fails, the creation below reports the error.
    let _ = fs.unlink(&new);
    let written = fs
        .create(&new)
        .and_then(|file| WriteBack::default().write_at(&file, bytes, 0).and_then(|()| file.sync()));
    written.and_then(|()| fs.rename(&new, &path)).map_err(|e| Error::io("write", &new, e))?;
    sync_dir(fs, dir)
}

/// A missing directory counts as empty.
pub fn list(fs: &impl Vfs, dir: &str) -> Result<Vec<DirEntry>> {
    match fs.list(dir) {
        Err(error) if error.kind == IoErrorKind::NotFound => Ok(Vec::new()),
        entries => entries.map_err(|e| Error::io("list", dir, e)),
    }
}

/// A missing file counts as removed.
pub fn remove(fs: &impl Vfs, path: &str) -> Result<()> {
    match fs.unlink(path) {
        Err(error) if error.kind != IoErrorKind::NotFound => Err(Error::io("remove", path, error)),
        _ => Ok(()),
    }
}

/// The error for a file that a listing lacks. `what` precedes `path` in its text.
pub fn missing(what: &'static str, path: String) -> Error {
    Error::io(what, path, IoError::new(IoErrorKind::NotFound))
}

/// Returns whether a file is corrupt or missing. A file that does not decrypt gives `UnexpectedEof`.
pub fn is_damage(error: &Error) -> bool {
    match error {
        Error::Io { source, .. } => matches!(source.kind, IoErrorKind::NotFound | IoErrorKind::UnexpectedEof),
        error => error.is_corrupt(),
    }
}

/// Returns whether a file's bytes are in the age format.
pub fn is_encrypted(bytes: &[u8]) -> bool {
    bytes.starts_with(b"age-encryption.org/")
}

/// How long an idle database waits before it records that nothing has changed.
pub fn idle_interval_ms(idle_ms: u64) -> u64 {
    (idle_ms / 10).min(60_000)
}

/// Runs `read` for several items at once, and passes the results to `take` in order.
pub fn read_ahead<K: Copy + Send, T: Send, E>(
    items: impl Iterator<Item = K>,
    read: impl Fn(K) -> T + Sync,
    mut take: impl FnMut(K, T) -> std::result::Result<(), E>,
) -> std::result::Result<(), E> {
    std::thread::scope(|scope| {
        let mut items = items.fuse();
        let mut running = VecDeque::new();
        let read = &read;
        loop {
            let more = items.by_ref().take(READS_AHEAD - running.len());
            running.extend(more.map(|item| (item, scope.spawn(move || read(item)))));
            let Some((item, thread)) = running.pop_front() else { return Ok(()) };
            take(item, thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))?;
        }
    })
}

/// Runs `work` for all items at once, and returns the first error. Tests run them backwards instead, so that
/// they repeat.
pub(crate) fn at_once<K: Sync>(items: &[K], work: impl Fn(&K) -> Result<()> + Sync) -> Result<()> {
    if cfg!(test) || items.len() == 1 {
        return items.iter().rev().try_for_each(work);
    }
    read_ahead(items.iter(), work, |_, done| done)
}
