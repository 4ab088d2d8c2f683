//! The memtable Bloom filter. It rejects most absent keys with one cache line access instead of an index descent.
//!
//! Each key sets four bits of one word. Inserts and lookups may be concurrent; a lookup sees all inserts completed
//! before it.

use alloc::boxed::Box;

use crate::sync::{AtomicU64, Ordering};

/// Memtable bytes per filter byte.
const SHARE: usize = 64;
/// Capped because the filter is allocated and zeroed while writers wait.
const BYTES_MAX: usize = 4 << 20;

pub(super) struct KeyFilter {
    words: Box<[AtomicU64]>,
}

/// A key's four bits, each selected by six bits of its hash.
#[inline]
const fn bits_of(hash: u64) -> u64 {
    1 << (hash & 63) | 1 << (hash >> 6 & 63) | 1 << (hash >> 12 & 63) | 1 << (hash >> 18 & 63)
}

impl KeyFilter {
    /// For entries of about `bytes` together.
    pub(super) fn new(bytes: usize) -> Self {
        let words = (bytes / SHARE).clamp(8, BYTES_MAX) / size_of::<u64>();
        Self { words: (0..words).map(|_| AtomicU64::new(0)).collect() }
    }

    #[inline]
    fn word(&self, hash: u64) -> &AtomicU64 {
        // The high half of the hash selects the word; the low half selects the bits.
        let at = ((hash >> 32) * self.words.len() as u64) >> 32;
        &self.words[at as usize]
    }

    #[inline]
    pub(super) fn add(&self, hash: u64) {
        let (word, bits) = (self.word(hash), bits_of(hash));
        if word.load(Ordering::Relaxed) & bits != bits {
            word.fetch_or(bits, Ordering::Release);
        }
    }

    #[inline]
    pub(super) fn prefetch(&self, hash: u64) {
        crate::prefetch::start_of(self.word(hash));
    }

    /// False only if the key was not added.
    #[inline]
    pub(super) fn may_hold(&self, hash: u64) -> bool {
        let bits = bits_of(hash);
        self.word(hash).load(Ordering::Acquire) & bits == bits
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.words)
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
    fn holds_what_was_added_and_little_else() {
        // Entries of 64 bytes: as short as they come.
        let filter = KeyFilter::new(10_000 * 64);
        (0..10_000).for_each(|n| filter.add(hash(n)));
        assert!((0..10_000).all(|n| filter.may_hold(hash(n))));
        let wrong = (10_000..20_000).filter(|n| filter.may_hold(hash(*n))).count();
        assert!(wrong < 1000, "{wrong} of 10000");
    }

    #[test]
    fn is_never_without_a_word() {
        let filter = KeyFilter::new(0);
        assert!(!filter.may_hold(hash(1)));
        filter.add(hash(1));
        assert!(filter.may_hold(hash(1)));
        assert_eq!(filter.memory_bytes(), 8);
    }
}
