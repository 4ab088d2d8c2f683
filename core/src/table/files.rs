//! Open file handles of tables, bounded.
//!
//! Handles are evicted by the CLOCK algorithm. One that is in use stays open until its reader finishes, so
//! the limit may be exceeded by the number of readers. A table reaches its open file by a [`Shortcut`],
//! without the cache's lock.

use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;

use hashbrown::HashTable;

use super::TableShared;
use crate::access::budget::Loader;
use crate::sync::{AtomicBool, AtomicU64, Mutex, Ordering};
use crate::vfs::{IoErrorKind, IoResult, OpenMode, Vfs, VfsFile, can_overlap_reads};

struct Slot {
    key: u64,
    used: AtomicBool,
    file: Arc<dyn VfsFile>,
}

impl Slot {
    fn use_file(&self) -> Arc<dyn VfsFile> {
        self.used.store(true, Ordering::Relaxed);
        self.file.clone()
    }
}

/// A table's reference to its slot. It does not keep the file open.
pub(super) struct Shortcut(Mutex<Weak<Slot>>);

impl Shortcut {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Weak::new()))
    }
}

#[derive(Default)]
struct Inner {
    slots: Vec<Arc<Slot>>,
    /// Maps a key to its index in `slots`.
    by_key: HashTable<(u64, usize)>,
    /// The hand of the CLOCK algorithm: an index into `slots`.
    hand: usize,
}

/// A bounded set of open files.
pub struct FileCache {
    inner: Mutex<Inner>,
    max: usize,
    /// The number of tables that are gone.
    removals: AtomicU64,
}

fn hash(key: u64) -> u64 {
    key.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl Inner {
    fn slot(&self, key: u64) -> Option<&Arc<Slot>> {
        self.slots.get(self.by_key.find(hash(key), |(k, _)| *k == key)?.1)
    }

    fn get(&self, key: u64) -> Option<Arc<dyn VfsFile>> {
        self.slot(key).map(|slot| slot.use_file())
    }

    fn remove(&mut self, key: u64) -> Option<Arc<dyn VfsFile>> {
        let ((_, at), _) = self.by_key.find_entry(hash(key), |(k, _)| *k == key).ok()?.remove();
        let slot = self.slots.swap_remove(at);
        if let Some(moved) = self.slots.get(at) {
            let moved = moved.key;
            if let Some(entry) = self.by_key.find_mut(hash(moved), |(k, _)| *k == moved) {
                entry.1 = at;
            }
        }
        Some(slot.file.clone())
    }

    /// Takes out the first handle that was not used since the hand last passed it.
    fn evict(&mut self) -> Option<Arc<dyn VfsFile>> {
        for _ in 0..=self.slots.len() {
            self.hand = if self.hand + 1 < self.slots.len() { self.hand + 1 } else { 0 };
            let slot = self.slots.get(self.hand)?;
            if !slot.used.swap(false, Ordering::Relaxed) {
                let key = slot.key;
                return self.remove(key);
            }
        }
        None
    }
}

/// Opens the file of a table. Cursors read ahead by themselves.
pub(super) fn open_table<V: Vfs>(fs: &V, path: &str) -> IoResult<V::File> {
    fs.open(path, OpenMode::Read).inspect(VfsFile::expect_random_reads)
}

/// A table whose file is not open. It may be deleted at any time.
pub(super) struct ClosedTable<V> {
    fs: V,
    path: alloc::string::String,
    shared: Arc<TableShared>,
    key: u64,
    removals: u64,
}

impl<V: Vfs> ClosedTable<V> {
    /// Creates a loader for a closed table. Returns `None` unless an open file shows that reads can overlap.
    pub fn of(fs: &V, path: &str, shared: &Arc<TableShared>, key: u64) -> Option<Self> {
        let overlaps = can_overlap_reads(&*shared.files.inner.lock().slots.first()?.file);
        let removals = shared.files.removals.load(Ordering::SeqCst);
        overlaps.then(|| Self { fs: fs.clone(), path: path.into(), shared: shared.clone(), key, removals })
    }
}

impl<V: Vfs> Loader for ClosedTable<V> {
    fn with_file(&self, work: &mut dyn FnMut(&dyn VfsFile) -> bool) -> bool {
        let files = &self.shared.files;
        let file = files.get(self.key, || open_table(&self.fs, &self.path));
        // The handle of a deleted table would keep its disk space.
        if files.removals.load(Ordering::SeqCst) != self.removals {
            files.close(self.key);
        }
        file.is_ok_and(|file| work(&*file))
    }
}

impl FileCache {
    /// Keeps at most `max` handles (at least one).
    pub fn new(max: usize) -> Self {
        Self { inner: Mutex::new(Inner::default()), max: max.max(1), removals: AtomicU64::new(0) }
    }

    /// The handle of `key`, if the file is open.
    pub(super) fn get_open(&self, key: u64, shortcut: &Shortcut) -> Option<Arc<dyn VfsFile>> {
        let known = shortcut.0.lock().upgrade();
        let slot = known.or_else(|| {
            let slot = self.inner.lock().slot(key)?.clone();
            *shortcut.0.lock() = Arc::downgrade(&slot);
            Some(slot)
        })?;
        Some(slot.use_file())
    }

    /// The handle of `key`, opened by `open` if it is not there. Files are opened and closed outside the
    /// lock.
    pub(super) fn get<F: VfsFile>(
        &self,
        key: u64,
        open: impl Fn() -> IoResult<F>,
    ) -> IoResult<Arc<dyn VfsFile>> {
        // Evict before the open, so that it stays within the limit on descriptors.
        let mut evicted = Vec::new();
        {
            let mut inner = self.inner.lock();
            if let Some(file) = inner.get(key) {
                return Ok(file);
            }
            while inner.slots.len() >= self.max {
                match inner.evict() {
                    Some(file) => evicted.push(file),
                    None => break,
                }
            }
        }
        drop(core::mem::take(&mut evicted));

        let file: Arc<dyn VfsFile> = match open() {
            Err(e) if e.kind == IoErrorKind::TooManyFiles => {
                // Other code may have exhausted the descriptors, but only this cache's can be closed.
                self.close_all();
                Arc::new(open()?)
            }
            other => Arc::new(other?),
        };

        // The lock was released, so another thread may have opened this file, or filled the cache.
        let mut inner = self.inner.lock();
        if let Some(theirs) = inner.get(key) {
            return Ok(theirs);
        }
        while inner.slots.len() >= self.max {
            match inner.evict() {
                Some(file) => evicted.push(file),
                None => break,
            }
        }

        let at = inner.slots.len();
        inner.slots.push(Arc::new(Slot { key, used: AtomicBool::new(true), file: file.clone() }));
        inner.by_key.insert_unique(hash(key), (key, at), |(k, _)| hash(*k));
        drop(inner);
        drop(evicted);
        Ok(file)
    }

    /// Closes the handle of a table that is gone.
    pub(super) fn remove(&self, key: u64) {
        // ORDER: counted first, so that a loader that adds the handle afterwards sees the count.
        self.removals.fetch_add(1, Ordering::SeqCst);
        self.close(key);
    }

    fn close(&self, key: u64) {
        let file = self.inner.lock().remove(key);
        drop(file);
    }

    /// Closes every handle; the next read of each table opens it again.
    pub fn close_all(&self) {
        let all = core::mem::take(&mut *self.inner.lock());
        drop(all);
    }

    /// How many handles are open.
    pub fn len(&self) -> usize {
        self.inner.lock().slots.len()
    }

    /// True when none is open.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}
