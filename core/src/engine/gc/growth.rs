//! Triggers value-log GC ahead of its interval when the value log grows quickly.
//!
//! Repeated overwrites produce garbage at the full write rate. So GC checks the log whenever it has grown by
//! an eighth, and writes are throttled once overwrites in the memtables alone reach several times that
//! amount.

use crate::sync::{AtomicU64, Ordering};

/// A GC check is due when the log has grown by `1 / LOG_SHARE` of its size.
const LOG_SHARE: u64 = 8;
/// The minimum growth is `1 / SEGMENT_SHARE` of a segment, the size at which a head segment becomes
/// collectable.
const SEGMENT_SHARE: u64 = 16;
/// Write throttling starts at this multiple of the growth threshold.
const THROTTLE_START: u64 = 2;
/// Write throttling peaks at this multiple of the growth threshold.
const THROTTLE_PEAK: u64 = 6;

/// How much the value log grew.
pub(crate) struct Growth {
    /// Bytes appended since the last GC check.
    appended: AtomicU64,
    /// Bytes of values that merges have dropped since then. After a burst, these show the garbage when
    /// nothing grows.
    dropped: AtomicU64,
    /// Growth threshold for the next check; [`u64::MAX`] if automatic GC is off.
    threshold: AtomicU64,
}

impl Default for Growth {
    fn default() -> Self {
        Self { appended: AtomicU64::new(0), dropped: AtomicU64::new(0), threshold: AtomicU64::new(u64::MAX) }
    }
}

impl Growth {
    /// The growth threshold for a log of `log_bytes`.
    fn threshold_for(log_bytes: u64, segment_bytes: u64) -> u64 {
        (log_bytes / LOG_SHARE).max(segment_bytes / SEGMENT_SHARE).max(1)
    }

    /// Counts appended bytes. Returns true if they cross the threshold.
    pub(crate) fn add(&self, bytes: u64) -> bool {
        let before = self.appended.fetch_add(bytes, Ordering::Relaxed);
        let threshold = self.threshold.load(Ordering::Relaxed);
        before < threshold && before.saturating_add(bytes) >= threshold
    }

    pub(crate) fn add_dropped(&self, bytes: u64) {
        self.dropped.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Starts tracking, with the threshold of an empty log.
    pub(super) fn enable(&self, segment_bytes: u64) {
        self.threshold.store(Self::threshold_for(0, segment_bytes), Ordering::Relaxed);
    }

    pub(crate) fn appended(&self) -> u64 {
        self.appended.load(Ordering::Relaxed)
    }

    /// The growth after which a running sweep should have ended: three quarters of what starts to throttle
    /// writers.
    pub(crate) fn runway_bytes(&self) -> u64 {
        let throttled_from = self.threshold.load(Ordering::Relaxed).saturating_mul(THROTTLE_START);
        (throttled_from / 4 * 3).saturating_sub(self.appended())
    }

    pub(crate) fn exceeds_threshold(&self) -> bool {
        // Under steady overwrites both grow alike, and further checks would only make the sweeps smaller.
        self.appended().max(self.dropped.load(Ordering::Relaxed) / 2)
            >= self.threshold.load(Ordering::Relaxed)
    }

    /// Resets the counter and the threshold after a GC check.
    pub(super) fn reset(&self, log_bytes: u64, segment_bytes: u64) {
        if self.threshold.load(Ordering::Relaxed) != u64::MAX {
            self.threshold.store(Self::threshold_for(log_bytes, segment_bytes), Ordering::Relaxed);
            self.appended.store(0, Ordering::Relaxed);
            self.dropped.store(0, Ordering::Relaxed);
        }
    }

    /// The throttling factor, from 0 to 1, for `replaced` bytes of values overwritten within the memtables.
    #[inline]
    pub(crate) fn debt(&self, replaced: u64) -> f64 {
        let threshold = self.threshold.load(Ordering::Relaxed);
        let from = threshold.saturating_mul(THROTTLE_START);
        if replaced <= from {
            return 0.0;
        }
        let most = threshold.saturating_mul(THROTTLE_PEAK - THROTTLE_START);
        ((replaced - from) as f64 / most as f64).min(1.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gc_check_is_due_once_per_eighth_of_growth() {
        let growth = Growth::default();
        assert!(!growth.add(u64::MAX / 2), "nobody collects");
        growth.reset(0, 160);
        assert!(!growth.exceeds_threshold());
        growth.threshold.store(10, Ordering::Relaxed);
        growth.reset(0, 160);
        assert!(!growth.add(9) && growth.add(1) && !growth.add(1), "told once");
        assert!(growth.exceeds_threshold());
        growth.reset(800, 160);
        assert!(!growth.add(99) && growth.add(1));
    }

    #[test]
    fn writers_are_slowed_down_smoothly() {
        let growth = Growth::default();
        assert_eq!(growth.debt(u64::MAX), 0.0, "nobody collects");
        growth.threshold.store(100, Ordering::Relaxed);
        assert_eq!([0, 200, 400, 600, 9000].map(|bytes| growth.debt(bytes)), [0.0, 0.0, 0.5, 1.0, 1.0]);
    }
}
