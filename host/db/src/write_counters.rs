//! Counters of the group-commit queue. Statistics read them as a [`WriteSnapshot`].
//!
//! 1. The leader's counters are protected by the queue's lock, which the leader takes anyway to hand over the
//!    leadership.
//! 2. The other counters are sharded by thread. A writer updates them only on a slow path (sleeping in the
//!    queue, writing to the value log) or when its batch is sampled.

use nokv_core::sync::thread_number;

use crate::sync::atomic::{AtomicU64, Ordering};

const SHARDS: usize = 16;
/// One batch in `2^APPLY_SAMPLE_BITS` has its memtable insertion timed, because reading the clock costs a
/// tenth of a small write.
const APPLY_SAMPLE_BITS: u32 = 6;

/// The counters that only the group-commit leader updates.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct LeaderCounts {
    records: u64,
    batches: u64,
    entries: u64,
    bytes: u64,
    record_batches_max: u64,
}

impl LeaderCounts {
    /// Counts one commit group that was appended to the WAL.
    #[inline]
    pub(crate) fn logged(&mut self, batches: usize, entries: usize, bytes: usize) {
        self.records += 1;
        self.batches += batches as u64;
        self.entries += entries as u64;
        self.bytes += bytes as u64;
        self.record_batches_max = self.record_batches_max.max(batches as u64);
    }

    /// Adds each write counter of `other` to the same counter of `self`.
    #[inline]
    pub(crate) fn add(&mut self, other: &Self) {
        self.records += other.records;
        self.batches += other.batches;
        self.entries += other.entries;
        self.bytes += other.bytes;
        self.record_batches_max = self.record_batches_max.max(other.record_batches_max);
    }
}

#[derive(Debug, Default)]
#[repr(align(128))]
struct Shard {
    waits: AtomicU64,
    wait_ns: AtomicU64,
    separated: AtomicU64,
    value_log_ns: AtomicU64,
    applies: AtomicU64,
    apply_ns: AtomicU64,
    refused: AtomicU64,
    coalescing_waits: AtomicU64,
}

/// The write counters that any writer may update, sharded by thread.
#[derive(Debug, Default)]
pub(crate) struct WriteCounters {
    shards: [Shard; SHARDS],
}

/// A snapshot of the write path's statistics. Counters restart at 0 when the database is opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WriteSnapshot {
    /// Batches currently waiting in the commit queue.
    pub queue_depth: u64,
    /// Operations in the queued batches.
    pub queue_entries: u64,
    /// Encoded size of the queued batches, in bytes.
    pub queue_bytes: u64,
    /// Commit groups: sets of batches that were logged together.
    pub records: u64,
    /// Batches in all commit groups.
    pub batches: u64,
    /// Operations in all commit groups.
    pub entries: u64,
    /// Encoded bytes in all commit groups. A value in the value log counts as the size of its pointer.
    pub bytes: u64,
    /// The largest number of batches in one commit group.
    pub record_batches_max: u64,
    /// How often a group leader waited for more batches (`write_batch_wait`).
    pub coalescing_waits: u64,
    /// How often a writer slept: in the queue, waiting for more batches, or waiting for a memtable flush.
    /// Brief spinning is not counted.
    pub waits: u64,
    /// Total time that writers slept, in nanoseconds.
    pub wait_ns: u64,
    /// Batches that wrote values to the value log.
    pub separated: u64,
    /// Total time spent writing to the value log, in nanoseconds.
    pub value_log_ns: u64,
    /// Batches whose insertion into the memtable was timed: about one in 64.
    pub applies_sampled: u64,
    /// Total time of the sampled memtable insertions, in nanoseconds.
    pub apply_ns: u64,
    /// Batches rejected for exceeding `max_batch_count` or `max_batch_bytes`.
    pub refused: u64,
}

fn mean(sum: u64, count: u64) -> f64 {
    if count == 0 { 0.0 } else { sum as f64 / count as f64 }
}

impl WriteSnapshot {
    /// Mean number of operations per commit group; 0 before the first group.
    pub fn record_entries_mean(&self) -> f64 {
        mean(self.entries, self.records)
    }

    /// Mean encoded bytes per commit group; 0 before the first group.
    pub fn record_bytes_mean(&self) -> f64 {
        mean(self.bytes, self.records)
    }

    /// Mean wait per batch, including batches that did not wait, in milliseconds.
    pub fn wait_ms_mean(&self) -> f64 {
        mean(self.wait_ns, self.batches) / 1e6
    }

    /// Mean value-log write time of the batches that used the value log, in milliseconds.
    pub fn value_log_ms_mean(&self) -> f64 {
        mean(self.value_log_ns, self.separated) / 1e6
    }

    /// Mean time of the sampled memtable insertions, in milliseconds.
    pub fn apply_ms_mean(&self) -> f64 {
        mean(self.apply_ns, self.applies_sampled) / 1e6
    }
}

impl WriteCounters {
    fn shard(&self) -> &Shard {
        &self.shards[thread_number() % SHARDS]
    }

    /// Counts a leader's wait for more batches.
    pub(crate) fn coalesces(&self) {
        self.shard().coalescing_waits.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a writer's wait of `ns` nanoseconds.
    #[cold]
    pub(crate) fn waited(&self, ns: u64) {
        let shard = self.shard();
        shard.waits.fetch_add(1, Ordering::Relaxed);
        shard.wait_ns.fetch_add(ns, Ordering::Relaxed);
    }

    /// Counts a batch that spent `ns` nanoseconds writing to the value log.
    pub(crate) fn separated(&self, ns: u64) {
        let shard = self.shard();
        shard.separated.fetch_add(1, Ordering::Relaxed);
        shard.value_log_ns.fetch_add(ns, Ordering::Relaxed);
    }

    /// Whether to time the batch that ends at `seq`. Hashing the sequence number keeps the sample uniform for
    /// any batch size.
    #[inline]
    pub(crate) const fn samples(seq: u64) -> bool {
        seq.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - APPLY_SAMPLE_BITS) == 0
    }

    /// Counts a sampled memtable insertion that took `ns` nanoseconds.
    #[cold]
    pub(crate) fn applied(&self, ns: u64) {
        let shard = self.shard();
        shard.applies.fetch_add(1, Ordering::Relaxed);
        shard.apply_ns.fetch_add(ns, Ordering::Relaxed);
    }

    /// Counts a batch rejected as too large.
    #[cold]
    pub(crate) fn refused(&self) {
        self.shard().refused.fetch_add(1, Ordering::Relaxed);
    }

    /// Sums the counters. The `queue_*` fields are left at 0 for the caller to fill in.
    pub(crate) fn snapshot(&self, leader: &LeaderCounts) -> WriteSnapshot {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let sum = |of: fn(&Shard) -> &AtomicU64| self.shards.iter().map(|s| load(of(s))).sum();
        WriteSnapshot {
            records: leader.records,
            batches: leader.batches,
            entries: leader.entries,
            bytes: leader.bytes,
            record_batches_max: leader.record_batches_max,
            coalescing_waits: sum(|s| &s.coalescing_waits),
            waits: sum(|s| &s.waits),
            wait_ns: sum(|s| &s.wait_ns),
            separated: sum(|s| &s.separated),
            value_log_ns: sum(|s| &s.value_log_ns),
            applies_sampled: sum(|s| &s.applies),
            apply_ns: sum(|s| &s.apply_ns),
            refused: sum(|s| &s.refused),
            ..WriteSnapshot::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sample_takes_one_in_64_whatever_the_sizes_of_batches_are() {
        for stride in [1, 2, 3, 7, 64, 100, 1000] {
            let taken = (0..64_000u64).filter(|n| WriteCounters::samples(n * stride)).count();
            assert!((800..1200).contains(&taken), "{taken} of 64000 at stride {stride}");
        }
    }

    #[test]
    fn means_without_samples_are_zero() {
        let none = WriteCounters::default().snapshot(&LeaderCounts::default());
        assert_eq!(none, WriteSnapshot::default());
        assert_eq!((none.wait_ms_mean(), none.record_entries_mean()), (0.0, 0.0));
    }
}
