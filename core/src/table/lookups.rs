//! Counters of filter and index probes and their cache misses.
//!
//! A point read accumulates a [`Lookups`] on its stack and publishes it once. That costs a few additions on a
//! rarely shared cache line, however many tables it probed.

use crate::sync::{AtomicU64, Ordering};

const SHARDS: usize = 16;

/// Counts of one point read, or sums of all.
///
/// - *Filter hit rate*: the fraction of filter probes that found the filter in memory,
///   [`Lookups::filter_hit_rate`].
/// - *Index hit rate*: the same for indexes, [`Lookups::index_hit_rate`]. An index is probed unless the
///   filter excludes the key. It is loaded on the table's first use and then pinned, or read again in
///   partitions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lookups {
    /// Filter probes.
    pub filters: u64,
    /// Filter probes that excluded the key.
    pub filter_excluded: u64,
    /// Probes whose filter was not in memory, and was reloaded or skipped.
    pub filter_misses: u64,
    /// Index probes.
    pub indexes: u64,
    /// Index loads.
    pub index_misses: u64,
}

fn share(of: u64, misses: u64) -> f64 {
    if of == 0 { 0.0 } else { of.saturating_sub(misses) as f64 / of as f64 }
}

impl Lookups {
    /// The fraction of filter probes served from memory; 0 if there were none.
    pub fn filter_hit_rate(&self) -> f64 {
        share(self.filters, self.filter_misses)
    }

    /// The fraction of index probes served from memory; 0 if there were none.
    pub fn index_hit_rate(&self) -> f64 {
        share(self.indexes, self.index_misses)
    }
}

#[derive(Default)]
#[repr(align(128))]
struct Shard {
    filters: AtomicU64,
    excluded: AtomicU64,
    filter_misses: AtomicU64,
    indexes: AtomicU64,
    index_misses: AtomicU64,
}

/// The totals of all reads, sharded to avoid contention.
#[derive(Default)]
pub(super) struct LookupCounters {
    shards: [Shard; SHARDS],
}

impl LookupCounters {
    /// Adds up what one read counted.
    #[inline]
    pub(super) fn add(&self, counts: &Lookups) {
        let here = 0u8;
        // A number that differs between threads that run at once: stacks are at least 16 KiB apart. Only the
        // address is used.
        let shard = &self.shards[((&raw const here as usize) >> 14) % SHARDS];
        let add = |counter: &AtomicU64, by: u64| {
            if by != 0 {
                counter.fetch_add(by, Ordering::Relaxed);
            }
        };
        add(&shard.filters, counts.filters);
        add(&shard.excluded, counts.filter_excluded);
        add(&shard.filter_misses, counts.filter_misses);
        add(&shard.indexes, counts.indexes);
        add(&shard.index_misses, counts.index_misses);
    }

    pub(super) fn sum(&self) -> Lookups {
        let sum =
            |of: fn(&Shard) -> &AtomicU64| self.shards.iter().map(|s| of(s).load(Ordering::Relaxed)).sum();
        Lookups {
            filters: sum(|s| &s.filters),
            filter_excluded: sum(|s| &s.excluded),
            filter_misses: sum(|s| &s.filter_misses),
            indexes: sum(|s| &s.indexes),
            index_misses: sum(|s| &s.index_misses),
        }
    }
}
