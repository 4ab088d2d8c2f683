//! Concurrent recording of latencies: the buckets of [`crate::histogram`], counted with relaxed atomics.
//!
//! Thread-safe.
//!
//! Times below 16 ns have a bucket each; each power of two above is cut into eight, up to 2^44 ns (4.9
//! hours), which longer times count as. So a percentile is at most an eighth too high, and never too low.

use alloc::boxed::Box;

use super::shards::shard_of_thread;
use crate::sync::{AtomicU64, Ordering};

/// Eight buckets for each power of two.
type Buckets = crate::histogram::Histogram<3>;

/// Longer times are counted as this one.
const NS_MAX: u64 = (1 << 44) - 1;
const BUCKETS: usize = bucket_of(NS_MAX) + 1;

const fn bucket_of(ns: u64) -> usize {
    Buckets::bucket_of(if ns < NS_MAX { ns } else { NS_MAX })
}

#[repr(align(128))]
struct Counts {
    buckets: [AtomicU64; BUCKETS],
    sum_ns: AtomicU64,
    max_ns: AtomicU64,
}

impl Counts {
    fn new() -> Self {
        Self {
            buckets: core::array::from_fn(|_| AtomicU64::new(0)),
            sum_ns: AtomicU64::new(0),
            max_ns: AtomicU64::new(0),
        }
    }

    fn record(&self, ns: u64) {
        if let Some(bucket) = self.buckets.get(bucket_of(ns)) {
            bucket.fetch_add(1, Ordering::Relaxed);
        }
        self.sum_ns.fetch_add(ns, Ordering::Relaxed);
        if ns > self.max_ns.load(Ordering::Relaxed) {
            self.max_ns.fetch_max(ns, Ordering::Relaxed);
        }
    }
}

/// An unsharded histogram, for rare events.
pub struct Histogram(Box<Counts>);

impl Histogram {
    pub(super) fn new() -> Self {
        Self(Box::new(Counts::new()))
    }

    pub(crate) fn record(&self, ns: u64) {
        self.0.record(ns);
    }

    pub(super) fn values(&self) -> Latency {
        Latency::of(core::slice::from_ref(&*self.0))
    }
}

/// A histogram sharded by thread, for frequent events.
pub struct Sharded(Box<[Counts]>);

impl Sharded {
    pub(super) fn new(shards: usize) -> Self {
        Self((0..shards).map(|_| Counts::new()).collect())
    }

    pub(crate) fn record(&self, ns: u64) {
        if let Some(counts) = self.0.get(shard_of_thread() % self.0.len().max(1)) {
            counts.record(ns);
        }
    }

    pub(super) fn values(&self) -> Latency {
        Latency::of(&self.0)
    }
}

/// A snapshot of a latency histogram.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Latency {
    /// Measured operations.
    pub count: u64,
    /// Their time, in nanoseconds.
    pub sum_ns: u64,
    /// The longest, in nanoseconds.
    pub max_ns: u64,
    buckets: Buckets,
}

impl Latency {
    fn of(parts: &[Counts]) -> Self {
        let mut sum = Self::default();
        let mut counts = alloc::vec![0; BUCKETS];
        for part in parts {
            for (total, bucket) in counts.iter_mut().zip(&part.buckets) {
                *total += bucket.load(Ordering::Relaxed);
            }
            sum.sum_ns = sum.sum_ns.saturating_add(part.sum_ns.load(Ordering::Relaxed));
            sum.max_ns = sum.max_ns.max(part.max_ns.load(Ordering::Relaxed));
        }
        sum.count = counts.iter().sum();
        sum.buckets = Buckets::from_counts(counts);
        sum
    }

    /// The latency at quantile `per_mille / 1000`; 0 if there are no samples.
    pub fn quantile_ns(&self, per_mille: u64) -> u64 {
        let wanted = self.count.saturating_mul(per_mille).div_ceil(1000).max(1);
        self.buckets.value_at_rank(wanted).map_or(self.max_ns, |ns| ns.min(self.max_ns))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_contiguous_and_contain_their_values() {
        assert_eq!(bucket_of(0), 0);
        for bucket in 0..BUCKETS {
            let end = Buckets::upper_bound(bucket);
            assert_eq!(bucket_of(end), bucket);
            assert_eq!(bucket_of(end + 1), (bucket + 1).min(BUCKETS - 1), "behind {end}");
        }
        assert_eq!(bucket_of(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn percentiles_are_never_too_low_and_at_most_an_eighth_too_high() {
        let histogram = Histogram::new();
        (1..=1000).for_each(|n| histogram.record(n * 977));
        let values = histogram.values();
        assert_eq!((values.count, values.max_ns), (1000, 977_000));
        for per_mille in [1, 10, 500, 900, 990, 999, 1000] {
            let exact = per_mille * 977;
            let reported = values.quantile_ns(per_mille);
            assert!(
                reported >= exact && reported <= exact + exact / 8,
                "{per_mille}: {reported} for {exact}"
            );
        }
    }

    #[test]
    fn an_empty_histogram_reports_zero() {
        assert_eq!(Histogram::new().values().quantile_ns(500), 0);
    }

    #[test]
    fn a_latency_beyond_the_last_bucket_is_reported_exactly() {
        let sharded = Sharded::new(4);
        sharded.record(u64::MAX / 2);
        assert_eq!(sharded.values().quantile_ns(999), Buckets::upper_bound(BUCKETS - 1));
        assert_eq!(sharded.values().max_ns, u64::MAX / 2);
    }
}
