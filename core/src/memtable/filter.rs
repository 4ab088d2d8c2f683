//! The memtable Bloom filter. It rejects most absent keys with one cache line access instead of an index
//! descent.
//!
//! Each key sets four bits of one word. Inserts and lookups may be concurrent; a lookup sees all inserts
//! completed before it.
//!
//! A large filter is allocated only after [`FIRST_WRITES`], so that an idle database stays small.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::sync::{AtomicU64, Lazy, Mutex, Ordering};

/// Memtable bytes per filter byte.
const SHARE: usize = 64;
/// The largest filter. It is capped because the filter is allocated and zeroed while writers wait.
const BYTES_MAX: usize = 4 << 20;
/// The size of the first filter, and the writes that it takes.
const FIRST_BYTES: usize = 4 << 10;
const FIRST_WRITES: usize = 1024;

pub(super) struct KeyFilter {
    first: Box<[AtomicU64]>,
    /// The hashes that were added to `first`. They are kept until `full` is built from them.
    hashes: Mutex<Vec<u64>>,
    full: Lazy<Box<[AtomicU64]>>,
    full_bytes: usize,
}

fn zeroed(bytes: usize) -> Box<[AtomicU64]> {
    (0..bytes / size_of::<u64>()).map(|_| AtomicU64::new(0)).collect()
}

#[inline]
fn word_of(words: &[AtomicU64], hash: u64) -> &AtomicU64 {
    // The high half of the hash selects the word; the low half selects the bits.
    &words[(((hash >> 32) * words.len() as u64) >> 32) as usize]
}

#[inline]
fn set(words: &[AtomicU64], hash: u64) {
    let word = word_of(words, hash);
    let bits = bits_of(hash);
    if word.load(Ordering::Relaxed) & bits != bits {
        word.fetch_or(bits, Ordering::Release);
    }
}

/// A key's four bits, each selected by six bits of its hash.
#[inline]
const fn bits_of(hash: u64) -> u64 {
    1 << (hash & 63) | 1 << (hash >> 6 & 63) | 1 << (hash >> 12 & 63) | 1 << (hash >> 18 & 63)
}

impl KeyFilter {
    /// Creates a filter for a memtable of about `bytes`.
    pub(super) fn new(bytes: usize) -> Self {
        let full_bytes = (bytes / SHARE).clamp(8, BYTES_MAX);
        let first = zeroed(full_bytes.min(FIRST_BYTES));
        Self { first, hashes: Mutex::default(), full: Lazy::new(), full_bytes }
    }

    #[inline]
    fn words(&self) -> &[AtomicU64] {
        self.full.get().unwrap_or(&self.first)
    }

    #[inline]
    pub(super) fn add(&self, hash: u64) {
        match self.full.get() {
            Some(full) => set(full, hash),
            None if self.full_bytes <= FIRST_BYTES => set(&self.first, hash),
            None => self.add_early(hash),
        }
    }

    #[cold]
    fn add_early(&self, hash: u64) {
        let mut hashes = self.hashes.lock();
        set(self.words(), hash);
        if self.full.get().is_none() {
            hashes.push(hash);
        }
        if hashes.len() == FIRST_WRITES {
            let full = zeroed(self.full_bytes);
            for hash in core::mem::take(&mut *hashes) {
                set(&full, hash);
            }
            self.full.fill(full);
        }
    }

    #[inline]
    pub(super) fn prefetch(&self, hash: u64) {
        crate::prefetch::start_of(word_of(self.words(), hash));
    }

    /// False only if the key was not added.
    #[inline]
    pub(super) fn may_hold(&self, hash: u64) -> bool {
        let bits = bits_of(hash);
        word_of(self.words(), hash).load(Ordering::Acquire) & bits == bits
    }

    #[inline]
    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(self.words())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nokv_formats::key::key_hash;
    use nokv_formats::{CfId, KeyRef};

    fn hash(n: u32) -> u64 {
        key_hash(KeyRef::new(CfId::DEFAULT, &n.to_be_bytes()))
    }

    #[test]
    fn the_filter_has_no_false_negatives_and_few_false_positives() {
        // Entries of 64 bytes: as short as they come.
        let filter = KeyFilter::new(10_000 * 64);
        assert_eq!(filter.memory_bytes(), FIRST_BYTES);
        (0..10_000).for_each(|n| filter.add(hash(n)));
        assert!((0..10_000).all(|n| filter.may_hold(hash(n))));
        let wrong = (10_000..20_000).filter(|n| filter.may_hold(hash(*n))).count();
        assert!(wrong < 1000, "{wrong} of 10000");
    }

    #[test]
    fn the_smallest_filter_has_at_least_one_word() {
        let filter = KeyFilter::new(0);
        assert!(!filter.may_hold(hash(1)));
        filter.add(hash(1));
        assert!(filter.may_hold(hash(1)));
        assert_eq!(filter.memory_bytes(), 8);
    }
}
