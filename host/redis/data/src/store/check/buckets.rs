//! Compares two multisets in constant memory.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

const BUCKETS: usize = 1 << 14;

/// A hash that is the same in every run.
pub(super) fn hash(item: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(item)
}

/// For each bucket, the hashes of the items that were added, minus those of the items that were removed.
pub(super) struct Buckets(Vec<u64>);

impl Buckets {
    pub(super) fn new() -> Self {
        Self(vec![0; BUCKETS])
    }

    fn index(id: impl Hash) -> usize {
        (hash(id) % BUCKETS as u64) as usize
    }

    /// Adds an item. Only its `id` selects the bucket.
    pub(super) fn add(&mut self, id: impl Hash + Copy, detail: impl Hash) {
        let sum = &mut self.0[Self::index(id)];
        *sum = sum.wrapping_add(hash((id, detail)));
    }

    pub(super) fn remove(&mut self, id: impl Hash + Copy, detail: impl Hash) {
        let sum = &mut self.0[Self::index(id)];
        *sum = sum.wrapping_sub(hash((id, detail)));
    }

    /// Returns whether the bucket of `id` is out of balance.
    pub(super) fn differs_at(&self, id: impl Hash) -> bool {
        self.0[Self::index(id)] != 0
    }

    pub(super) fn is_balanced(&self) -> bool {
        self.0.iter().all(|sum| *sum == 0)
    }
}

/// A single sum of hashes, for comparing two multisets as a whole.
#[derive(Default)]
pub(super) struct Balance(u64);

impl Balance {
    pub(super) fn add(&mut self, item: impl Hash, times: u64) {
        self.0 = self.0.wrapping_add((hash(item) | 1).wrapping_mul(times));
    }

    pub(super) fn remove(&mut self, item: impl Hash) {
        self.0 = self.0.wrapping_sub(hash(item) | 1);
    }

    pub(super) const fn is_even(&self) -> bool {
        self.0 == 0
    }
}
