//! A file system with a simulated page cache, which counts disk waits in a row.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};

use nokv_db::core::vfs::{Capabilities, DirEntry, IoResult, OpenMode, StoreMedium, Vfs, VfsFile, VfsMap};

const PAGE_BYTES: u64 = 4096;

/// A disk with a logical clock, on which any number of reads take one tick together.
#[derive(Default)]
struct Disk {
    now: u64,
    /// The tick from which a page of a file is in memory.
    pages: HashMap<(String, u64), u64>,
}

/// Wraps a file system whose pages are all cold until they are read.
#[derive(Clone)]
pub struct ColdFs<V> {
    inner: V,
    disk: Arc<Mutex<Disk>>,
}

/// An open file of a [`ColdFs`].
pub struct ColdFile<F> {
    inner: F,
    path: String,
    disk: Arc<Mutex<Disk>>,
}

fn lock(disk: &Mutex<Disk>) -> MutexGuard<'_, Disk> {
    disk.lock().expect("no panic")
}

impl<V: Vfs> ColdFs<V> {
    /// Wraps `inner`.
    pub fn new(inner: V) -> Self {
        Self { inner, disk: Arc::default() }
    }

    /// Empties the page cache, and returns the disk waits in a row during `work`.
    pub fn waits_of(&self, work: impl FnOnce()) -> u64 {
        *lock(&self.disk) = Disk::default();
        work();
        lock(&self.disk).now
    }

    fn wrap(&self, inner: V::File, path: &str) -> ColdFile<V::File> {
        ColdFile { inner, path: path.to_owned(), disk: self.disk.clone() }
    }
}

impl<F> ColdFile<F> {
    fn pages(&self, offset: u64, len: u64) -> impl Iterator<Item = (String, u64)> {
        let pages = offset / PAGE_BYTES..(offset + len).div_ceil(PAGE_BYTES);
        pages.filter(move |_| len > 0).map(|page| (self.path.clone(), page))
    }

    /// Starts a read, and returns the tick at which it ends.
    fn start(&self, disk: &mut Disk, offset: u64, len: u64) -> u64 {
        let ready = |page| *disk.pages.entry(page).or_insert(disk.now + 1);
        self.pages(offset, len).map(ready).max().unwrap_or(0)
    }
}

macro_rules! forward {
    ($(fn $name:ident($($arg:ident: $type:ty),*) -> $result:ty;)*) => {
        $(fn $name(&self, $($arg: $type),*) -> $result {
            self.inner.$name($($arg),*)
        })*
    };
}

impl<V: Vfs> Vfs for ColdFs<V> {
    type File = ColdFile<V::File>;
    type Lock = V::Lock;

    fn store_medium(&self) -> StoreMedium<'_> {
        self.inner.store_medium()
    }

    fn create(&self, path: &str) -> IoResult<Self::File> {
        self.inner.create(path).map(|file| self.wrap(file, path))
    }

    fn open(&self, path: &str, mode: OpenMode) -> IoResult<Self::File> {
        self.inner.open(path, mode).map(|file| self.wrap(file, path))
    }

    forward! {
        fn capabilities() -> Capabilities;
        fn create_dir_all(path: &str) -> IoResult<()>;
        fn rename(from: &str, to: &str) -> IoResult<()>;
        fn rename_noreplace(from: &str, to: &str) -> IoResult<()>;
        fn link(from: &str, to: &str) -> IoResult<()>;
        fn unlink(path: &str) -> IoResult<()>;
        fn list(dir: &str) -> IoResult<Vec<DirEntry>>;
        fn size(path: &str) -> IoResult<u64>;
        fn sync_dir(dir: &str) -> IoResult<()>;
        fn lock(path: &str) -> IoResult<V::Lock>;
        fn free_space(dir: &str) -> IoResult<u64>;
    }
}

impl<F: VfsFile> VfsFile for ColdFile<F> {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> IoResult<usize> {
        let disk = &mut *lock(&self.disk);
        disk.now = self.start(disk, offset, buf.len() as u64).max(disk.now);
        self.inner.read_at(buf, offset)
    }

    fn try_read_exact_at(&self, buf: &mut [u8], offset: u64) -> bool {
        let disk = lock(&self.disk);
        let is_ready = |page| disk.pages.get(&page).is_some_and(|ready| *ready <= disk.now);
        self.pages(offset, buf.len() as u64).all(is_ready) && self.inner.try_read_exact_at(buf, offset)
    }

    fn start_read(&self, offset: u64, len: u64) -> bool {
        self.start(&mut lock(&self.disk), offset, len);
        true
    }

    forward! {
        fn write_at(bytes: &[u8], offset: u64) -> IoResult<()>;
        fn set_len(len: u64) -> IoResult<()>;
        fn allocate(offset: u64, len: u64) -> IoResult<()>;
        fn sync() -> IoResult<()>;
        fn size() -> IoResult<u64>;
        fn map(len: u64) -> IoResult<Box<dyn VfsMap>>;
    }
}
