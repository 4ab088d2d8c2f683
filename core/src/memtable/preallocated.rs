//! Estimates the fill of an index that allocates its capacity up front. By its own count it would be full at
//! once, and every write would seal a memtable.

use crate::sync::{AtomicUsize, Ordering};

/// The smallest size of an empty index that counts as preallocated. It is half of the smallest memtable, and
/// more than an empty built-in index holds.
const EMPTY_BYTES_MIN: usize = 32 << 10;
/// The assumed size of an entry's metadata and links.
const ENTRY_OVERHEAD_BYTES: usize = 64;

pub(super) struct Preallocated {
    empty_bytes: usize,
    inserted_bytes: AtomicUsize,
}

impl Preallocated {
    /// Returns an estimator if the empty index takes half of the memtable or more.
    pub(super) fn detect(empty_bytes: usize, memtable_bytes: usize) -> Option<Self> {
        (empty_bytes >= EMPTY_BYTES_MIN.max(memtable_bytes / 2))
            .then(|| Self { empty_bytes, inserted_bytes: AtomicUsize::new(0) })
    }

    pub(super) fn add_entry(&self, bytes: usize) {
        self.inserted_bytes.fetch_add(bytes + ENTRY_OVERHEAD_BYTES, Ordering::Relaxed);
    }

    /// The used part of the `held_bytes` that the index reports.
    pub(super) fn used_bytes(&self, held_bytes: usize) -> usize {
        self.inserted_bytes.load(Ordering::Relaxed).max(held_bytes.saturating_sub(self.empty_bytes))
    }
}
