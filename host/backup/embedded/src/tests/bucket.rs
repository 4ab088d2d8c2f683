//! One process's view of a destination, which is a directory or an object store.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_core::vfs::{Capabilities, DirEntry, IoError, IoErrorKind, IoResult, OpenMode, Vfs};
use nokv_vfs_mem::MemFs;

#[derive(Clone)]
pub(super) struct Bucket {
    pub files: MemFs,
    /// Otherwise the latest caller gets the lock, and the changes of earlier ones fail.
    is_directory: bool,
    latest_lock: Arc<AtomicU64>,
    own_lock: Arc<AtomicU64>,
}

impl Bucket {
    pub fn new(is_directory: bool) -> Self {
        Self { files: MemFs::new(), is_directory, latest_lock: Arc::default(), own_lock: Arc::default() }
    }

    pub fn for_new_process(&self) -> Self {
        Self { own_lock: Arc::default(), ..self.clone() }
    }

    fn locked(&self) -> IoResult<&MemFs> {
        let is_holder = self.own_lock.load(Ordering::SeqCst) == self.latest_lock.load(Ordering::SeqCst);
        if is_holder { Ok(&self.files) } else { Err(IoError::new(IoErrorKind::WouldBlock)) }
    }
}

impl Vfs for Bucket {
    type File = <MemFs as Vfs>::File;
    type Lock = Option<<MemFs as Vfs>::Lock>;

    fn capabilities(&self) -> Capabilities {
        Capabilities { directory_sync: self.is_directory, ..self.files.capabilities() }
    }

    fn lock(&self, path: &str) -> IoResult<Self::Lock> {
        if self.is_directory {
            return self.files.lock(path).map(Some);
        }
        self.own_lock.store(self.latest_lock.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
        Ok(None)
    }

    fn create(&self, path: &str) -> IoResult<Self::File> {
        self.locked()?.create(path)
    }

    fn open(&self, path: &str, mode: OpenMode) -> IoResult<Self::File> {
        self.files.open(path, mode)
    }

    fn create_dir_all(&self, path: &str) -> IoResult<()> {
        self.files.create_dir_all(path)
    }

    fn rename(&self, from: &str, to: &str) -> IoResult<()> {
        self.locked()?.rename(from, to)
    }

    fn rename_noreplace(&self, from: &str, to: &str) -> IoResult<()> {
        self.locked()?.rename_noreplace(from, to)
    }

    fn link(&self, from: &str, to: &str) -> IoResult<()> {
        self.locked()?.link(from, to)
    }

    fn unlink(&self, path: &str) -> IoResult<()> {
        self.locked()?.unlink(path)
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
