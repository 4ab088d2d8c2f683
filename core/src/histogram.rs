//! Log-linear histogram, shared by the engine's latency statistics and the Redis server's command timings.
//!
//! Each power of two is divided into `2^BITS` buckets of equal width, and each value below `2^BITS` has its
//! own bucket. A bucket is reported by its upper bound, which exceeds a value in it by at most
//! `value / 2^BITS`.

use alloc::vec::Vec;

/// Counts per bucket. Memory grows with the largest recorded value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Histogram<const BITS: u32> {
    counts: Vec<u64>,
}

impl<const BITS: u32> Histogram<BITS> {
    /// The index of the bucket that contains `value`.
    #[inline]
    pub const fn bucket_of(value: u64) -> usize {
        if value < 1 << BITS {
            return value as usize;
        }
        let shift = value.ilog2() - BITS;
        ((shift as usize) << BITS) + (value >> shift) as usize
    }

    /// The largest value in `bucket`.
    pub const fn upper_bound(bucket: usize) -> u64 {
        if bucket < 1 << BITS {
            return bucket as u64;
        }
        let shift = (bucket >> BITS) - 1;
        let lowest = ((bucket - (shift << BITS)) as u64) << shift;
        lowest + ((1 << shift) - 1)
    }

    /// A histogram with the given count for each bucket, starting at bucket 0.
    pub const fn from_counts(counts: Vec<u64>) -> Self {
        Self { counts }
    }

    /// Counts one occurrence of `value`.
    #[inline]
    pub fn record(&mut self, value: u64) {
        let bucket = Self::bucket_of(value);
        if self.counts.len() <= bucket {
            self.counts.resize(bucket + 1, 0);
        }
        self.counts[bucket] += 1;
    }

    /// For each non-empty bucket in ascending order: its upper bound, and the number of values up to that
    /// bound.
    pub fn cumulative(&self) -> impl Iterator<Item = (u64, u64)> {
        let mut total = 0;
        self.counts.iter().enumerate().filter(|(_, count)| **count > 0).map(move |(bucket, count)| {
            total += count;
            (Self::upper_bound(bucket), total)
        })
    }

    /// The upper bound of the bucket with the `rank`-th smallest value, counted from 1. `None` if fewer were
    /// recorded.
    pub fn value_at_rank(&self, rank: u64) -> Option<u64> {
        self.cumulative().find(|(_, total)| *total >= rank).map(|(bound, _)| bound)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_the_upper_bounds_of_their_buckets() {
        let mut histogram = Histogram::<3>::default();
        [3, 16, 17, u64::MAX].into_iter().for_each(|value| histogram.record(value));
        assert_eq!(histogram.cumulative().collect::<Vec<_>>(), [(3, 1), (17, 3), (u64::MAX, 4)]);
        assert_eq!([1, 2, 5].map(|rank| histogram.value_at_rank(rank)), [Some(3), Some(17), None]);
    }
}
