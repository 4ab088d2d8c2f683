//! A bounded cache of open files, for tables and for the sealed segments of the value log.
//!
//! Handles are evicted by the CLOCK algorithm. One that is in use stays open until its reader finishes, so
//! the limit may be exceeded by the number of readers. A reader reaches an open file by a [`Shortcut`],
//! without the cache's lock.

use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;

use hashbrown::HashTable;

use crate::sync::{AtomicBool, AtomicU64, Mutex, Ordering};
use crate::vfs::{IoErrorKind, IoResult, VfsFile};

struct Slot<F: ?Sized> {
    key: u64,
    used: AtomicBool,
    file: Arc<F>,
}

impl<F: ?Sized> Slot<F> {
    fn use_file(&self) -> Arc<F> {
        self.used.store(true, Ordering::Relaxed);
        self.file.clone()
    }
}

/// A reference to the slot of one file. It does not keep the file open.
pub(crate) struct Shortcut<F: ?Sized = dyn VfsFile>(Mutex<Weak<Slot<F>>>);

impl<F: ?Sized> Shortcut<F> {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(Weak::new()))
    }
}

struct Inner<F: ?Sized> {
    slots: Vec<Arc<Slot<F>>>,
    /// Maps a key to its index in `slots`.
    by_key: HashTable<(u64, usize)>,
    /// The hand of the CLOCK algorithm: an index into `slots`.
    hand: usize,
}

/// A bounded set of open files.
pub struct FileCache<F: ?Sized = dyn VfsFile> {
    inner: Mutex<Inner<F>>,
    max: usize,
    /// The number of files that are gone.
    removals: AtomicU64,
}

fn hash(key: u64) -> u64 {
    key.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl<F: ?Sized> Inner<F> {
    const fn new() -> Self {
        Self { slots: Vec::new(), by_key: HashTable::new(), hand: 0 }
    }

    fn slot(&self, key: u64) -> Option<&Arc<Slot<F>>> {
        self.slots.get(self.by_key.find(hash(key), |(k, _)| *k == key)?.1)
    }

    fn get(&self, key: u64) -> Option<Arc<F>> {
        self.slot(key).map(|slot| slot.use_file())
    }

    fn remove(&mut self, key: u64) -> Option<Arc<F>> {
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
    fn evict(&mut self) -> Option<Arc<F>> {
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

impl<F: ?Sized> FileCache<F> {
    /// Keeps at most `max` handles (at least one).
    pub fn new(max: usize) -> Self {
        Self { inner: Mutex::new(Inner::new()), max: max.max(1), removals: AtomicU64::new(0) }
    }

    /// The handle of `key`, if the file is open.
    pub(crate) fn get_open(&self, key: u64, shortcut: &Shortcut<F>) -> Option<Arc<F>> {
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
    pub(crate) fn get(&self, key: u64, open: impl Fn() -> IoResult<Arc<F>>) -> IoResult<Arc<F>> {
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

        let file = match open() {
            Err(e) if e.kind == IoErrorKind::TooManyFiles => {
                // Other code may have exhausted the descriptors, but only this cache's can be closed.
                self.close_all();
                open()?
            }
            other => other?,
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

    /// The number of calls of [`FileCache::remove`] so far.
    pub(crate) fn removals(&self) -> u64 {
        self.removals.load(Ordering::SeqCst)
    }

    /// As [`FileCache::get`], for a file that may be deleted at any time. It existed when
    /// [`FileCache::removals`] returned `removals`.
    pub(crate) fn get_unpinned(
        &self,
        key: u64,
        removals: u64,
        open: impl Fn() -> IoResult<Arc<F>>,
    ) -> IoResult<Arc<F>> {
        let file = self.get(key, open);
        // The handle of a deleted file would keep its disk space.
        if self.removals() != removals {
            self.close(key);
        }
        file
    }

    /// One of the open files.
    pub(crate) fn any(&self) -> Option<Arc<F>> {
        self.inner.lock().slots.first().map(|slot| slot.file.clone())
    }

    /// Closes the handle of a file that is gone.
    pub(crate) fn remove(&self, key: u64) {
        // ORDER: counted first, so that a loader that adds the handle afterwards sees the count.
        self.removals.fetch_add(1, Ordering::SeqCst);
        self.close(key);
    }

    fn close(&self, key: u64) {
        let file = self.inner.lock().remove(key);
        drop(file);
    }

    /// Closes every handle; the next read of each file opens it again.
    pub fn close_all(&self) {
        let all = core::mem::replace(&mut *self.inner.lock(), Inner::new());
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
