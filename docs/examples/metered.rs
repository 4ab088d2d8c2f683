//! A wrapper of any file system that counts the bytes written. `docs/reference/porting-traits.md` checks it
//! and opens a database on it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_core::vfs::*;

/// Wraps a file system or one of its files.
#[derive(Clone)]
pub struct Metered<T> {
    pub inner: T,
    pub written: Arc<AtomicU64>,
}

impl<T> Metered<T> {
    fn wrap<U>(&self, inner: U) -> Metered<U> {
        Metered { inner, written: self.written.clone() }
    }
}

impl<V: Vfs> Vfs for Metered<V> {
    type File = Metered<V::File>;
    type Lock = V::Lock;

    fn capabilities(&self) -> Capabilities {
        Capabilities { maps: false, ..self.inner.capabilities() }
    }
    fn store_medium(&self) -> StoreMedium<'_> {
        self.inner.store_medium()
    }
    fn create(&self, path: &str) -> IoResult<Self::File> {
        Ok(self.wrap(self.inner.create(path)?))
    }
    fn open(&self, path: &str, mode: OpenMode) -> IoResult<Self::File> {
        Ok(self.wrap(self.inner.open(path, mode)?))
    }
    fn anchor(&self, dir: &str) -> IoResult<(Self, Anchor)> {
        self.inner.anchor(dir).map(|(fs, anchor)| (self.wrap(fs), anchor))
    }

    fn create_dir_all(&self, path: &str) -> IoResult<()> {
        self.inner.create_dir_all(path)
    }
    fn rename(&self, from: &str, to: &str) -> IoResult<()> {
        self.inner.rename(from, to)
    }
    fn rename_noreplace(&self, from: &str, to: &str) -> IoResult<()> {
        self.inner.rename_noreplace(from, to)
    }
    fn link(&self, from: &str, to: &str) -> IoResult<()> {
        self.inner.link(from, to)
    }
    fn unlink(&self, path: &str) -> IoResult<()> {
        self.inner.unlink(path)
    }
    fn list(&self, dir: &str) -> IoResult<Vec<DirEntry>> {
        self.inner.list(dir)
    }
    fn size(&self, path: &str) -> IoResult<u64> {
        self.inner.size(path)
    }
    fn sync_dir(&self, dir: &str) -> IoResult<()> {
        self.inner.sync_dir(dir)
    }
    fn lock(&self, path: &str) -> IoResult<V::Lock> {
        self.inner.lock(path)
    }
    fn free_space(&self, dir: &str) -> IoResult<u64> {
        self.inner.free_space(dir)
    }
    fn total_space(&self, dir: &str) -> IoResult<u64> {
        self.inner.total_space(dir)
    }
    fn allocation_bytes(&self) -> u64 {
        self.inner.allocation_bytes()
    }
}

impl<F: VfsFile> VfsFile for Metered<F> {
    fn write_at(&self, bytes: &[u8], offset: u64) -> IoResult<()> {
        self.written.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        self.inner.write_at(bytes, offset)
    }
    fn map(&self, _: u64) -> IoResult<Box<dyn VfsMap>> {
        Err(IoError::new(IoErrorKind::Unsupported))
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> IoResult<usize> {
        self.inner.read_at(buf, offset)
    }
    fn try_read_exact_at(&self, buf: &mut [u8], offset: u64) -> bool {
        self.inner.try_read_exact_at(buf, offset)
    }
    fn start_read(&self, offset: u64, len: u64) -> bool {
        self.inner.start_read(offset, len)
    }
    fn expect_random_reads(&self) {
        self.inner.expect_random_reads();
    }
    fn map_for_reading(&self) -> Option<&[u8]> {
        self.inner.map_for_reading()
    }
    fn read_many(&self, requests: &mut [ReadRequest<'_>]) -> IoResult<()> {
        self.inner.read_many(requests)
    }
    fn set_len(&self, len: u64) -> IoResult<()> {
        self.inner.set_len(len)
    }
    fn allocate(&self, offset: u64, len: u64) -> IoResult<()> {
        self.inner.allocate(offset, len)
    }
    fn preallocate(&self, offset: u64, len: u64) -> IoResult<()> {
        self.inner.preallocate(offset, len)
    }
    fn allocated_bytes(&self) -> Option<u64> {
        self.inner.allocated_bytes()
    }
    fn write_back(&self) -> IoResult<()> {
        self.inner.write_back()
    }
    fn is_exclusive(&self) -> bool {
        self.inner.is_exclusive()
    }
    fn sync(&self) -> IoResult<()> {
        self.inner.sync()
    }
    fn size(&self) -> IoResult<u64> {
        self.inner.size()
    }
}
