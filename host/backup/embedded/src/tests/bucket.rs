//! One process's view of a destination, which is a directory or an object store.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use nokv_core::vfs::{Capabilities, DirEntry, IoError, IoErrorKind, IoResult, OpenMode, Vfs};
use nokv_vfs_mem::MemFs;

#[derive(Clone)]
pub(super) struct Bucket {
    pub files: MemFs,
    /// Otherwise the latest caller gets the lock, and the changes of earlier ones fail.
    is_directory: bool,
    /// By directory, how often it was locked, and that count when this process locked it.
    latest_locks: Arc<Mutex<BTreeMap<String, u64>>>,
    own_locks: Arc<Mutex<BTreeMap<String, u64>>>,
}

impl Bucket {
    pub fn new(is_directory: bool) -> Self {
        Self { files: MemFs::new(), is_directory, latest_locks: Arc::default(), own_locks: Arc::default() }
    }

    pub fn for_new_process(&self) -> Self {
        Self { own_locks: Arc::default(), ..self.clone() }
    }

    /// Fails if another process has taken this one's lock on the nearest locked directory above `path`.
    fn locked(&self, path: &str) -> IoResult<&MemFs> {
        let (own, latest) = (self.own_locks.lock().unwrap(), self.latest_locks.lock().unwrap());
        let mut above = path.rmatch_indices('/').map(|(end, _)| &path[..end]);
        let is_holder = above.find(|dir| own.contains_key(*dir)).is_none_or(|dir| own[dir] == latest[dir]);
        if is_holder { Ok(&self.files) } else { Err(IoError::new(IoErrorKind::WouldBlock)) }
    }
}

/// This process holds the lock of a bucket's directory until this is dropped.
struct Held(Arc<Mutex<BTreeMap<String, u64>>>, String);

impl Drop for Held {
    fn drop(&mut self) {
        self.0.lock().unwrap().remove(&self.1);
    }
}

impl Vfs for Bucket {
    type File = <MemFs as Vfs>::File;
    type Lock = Box<dyn Send + Sync>;

    fn capabilities(&self) -> Capabilities {
        Capabilities { directory_sync: self.is_directory, ..self.files.capabilities() }
    }

    fn lock(&self, path: &str) -> IoResult<Self::Lock> {
        if self.is_directory {
            return Ok(Box::new(self.files.lock(path)?));
        }
        let dir = path.rsplit_once('/').unwrap().0.to_owned();
        let count = *self
            .latest_locks
            .lock()
            .unwrap()
            .entry(dir.clone())
            .and_modify(|count| *count += 1)
            .or_default();
        self.own_locks.lock().unwrap().insert(dir.clone(), count);
        Ok(Box::new(Held(self.own_locks.clone(), dir)))
    }

    fn create(&self, path: &str) -> IoResult<Self::File> {
        self.locked(path)?.create(path)
    }

    fn open(&self, path: &str, mode: OpenMode) -> IoResult<Self::File> {
        self.files.open(path, mode)
    }

    fn create_dir_all(&self, path: &str) -> IoResult<()> {
        self.files.create_dir_all(path)
    }

    fn rename(&self, from: &str, to: &str) -> IoResult<()> {
        self.locked(to)?.rename(from, to)
    }

    fn rename_noreplace(&self, from: &str, to: &str) -> IoResult<()> {
        self.locked(to)?.rename_noreplace(from, to)
    }

    fn link(&self, from: &str, to: &str) -> IoResult<()> {
        self.locked(to)?.link(from, to)
    }

    fn unlink(&self, path: &str) -> IoResult<()> {
        self.locked(path)?.unlink(path)
    }

    fn list(&self, dir: &str) -> IoResult<Vec<DirEntry>> {
        self.files.list(dir)
    }

    fn size(&self, path: &str) -> IoResult<u64> {
        self.files.size(path)
    }

    fn sync_dir(&self, dir: &str) -> IoResult<()> {
        self.files.sync_dir(dir)
    }

    fn free_space(&self, dir: &str) -> IoResult<u64> {
        self.files.free_space(dir)
    }
}
