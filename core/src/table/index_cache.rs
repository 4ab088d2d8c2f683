//! The memory of table indexes, which is taken out of the block cache's capacity.
//!
//! | what | limit | freed |
//! |---|---|---|
//! | whole indexes, the fastest to search | an eighth of the cache | with the table |
//! | top levels of the other indexes, and range deletes | under one byte for each data block, with short keys | with the table |
//! | partitions of the other indexes | half of what remains | by CLOCK eviction, together with their cached blocks |
//!
//! An index is about a fiftieth of its blocks, so a database of up to six times the cache has only whole
//! indexes. The lock is taken before those of the block cache.

use alloc::sync::Arc;

use super::TableShared;
use super::index::Partition;
use super::ring::{Cached, Evicted, Ring, Slots};

/// Whole indexes are pinned up to `1 / WHOLE_SHARE` of the cache.
const WHOLE_SHARE: usize = 8;
/// Partitions may take this much even if the block cache is smaller, or disabled.
const PARTITIONS_BYTES_MIN: usize = 128 << 10;
/// The block cache is resized in steps of this fraction of its capacity, because that locks all of its
/// shards.
const RESIZE_STEPS: usize = 128;

#[derive(Default)]
pub(super) struct IndexCache {
    partitions: Ring<Partition>,
    pinned_bytes: usize,
    /// What the block cache has given up.
    reserved_bytes: usize,
    /// Borrowed memory, which adds to the capacity.
    pub(super) loan: usize,
}

impl IndexCache {
    pub(super) const fn bytes(&self) -> usize {
        self.pinned_bytes + self.partitions.bytes
    }

    fn partitions_limit(&self, capacity: usize) -> usize {
        (capacity.saturating_add(self.loan).saturating_sub(self.pinned_bytes) / 2).max(PARTITIONS_BYTES_MIN)
    }
}

impl TableShared {
    /// Whether a whole index of about `bytes` may be pinned. Concurrent loads can each exceed the limit by
    /// one index.
    pub(super) fn may_pin_index(&self, bytes: usize) -> bool {
        self.indexes.lock().pinned_bytes.saturating_add(bytes) <= self.cache.capacity() / WHOLE_SHARE
    }

    /// Whether the partitions have about reached their limit.
    pub(super) fn evicts_partitions(&self) -> bool {
        let indexes = self.indexes.lock();
        indexes.partitions.bytes > indexes.partitions_limit(self.cache.capacity()) / 16 * 15
    }

    pub(super) fn pin(&self, bytes: usize) {
        self.change_indexes(|indexes| {
            indexes.pinned_bytes += bytes;
            indexes.partitions.shrink_to(indexes.partitions_limit(self.cache.capacity()))
        });
    }

    pub(super) fn set_block_loan(&self, bytes: usize) {
        self.change_indexes(|indexes| {
            indexes.loan = bytes;
            indexes.partitions.shrink_to(indexes.partitions_limit(self.cache.capacity()))
        });
    }

    /// Releases `bytes` of [`TableShared::pin`], and the cached `partitions`.
    pub(super) fn unpin(&self, bytes: usize, partitions: Option<&Slots<Partition>>) {
        self.change_indexes(|indexes| {
            indexes.pinned_bytes -= bytes;
            partitions.map(|slots| indexes.partitions.remove(slots)).unwrap_or_default()
        });
    }

    pub(super) fn cache_partition(
        &self,
        slots: &Arc<Slots<Partition>>,
        n: usize,
        cached: &Arc<Cached<Partition>>,
    ) {
        self.change_indexes(|indexes| {
            indexes.partitions.insert(slots, n, cached, indexes.partitions_limit(self.cache.capacity()))
        });
    }

    fn change_indexes(&self, change: impl FnOnce(&mut IndexCache) -> Evicted<Partition>) {
        let mut indexes = self.indexes.lock();
        let loan = indexes.loan;
        let evicted = change(&mut indexes);
        let bytes = indexes.bytes();
        let step = self.cache.capacity() / RESIZE_STEPS;
        if loan != indexes.loan || !(bytes..=bytes + 2 * step).contains(&indexes.reserved_bytes) {
            indexes.reserved_bytes = bytes + step;
            let capacity = self.cache.capacity().saturating_add(indexes.loan);
            self.cache.resize(capacity.saturating_sub(indexes.reserved_bytes));
        }
        drop(indexes);
        drop(evicted);
    }
}
