//! A ring of two generations.
//!
//! At each interval, the active generation becomes the warm one, and the old warm one is cleared and becomes
//! active. Cold keys drop out without per-key ageing, and hot keys stay tracked across the rotation.
//! - frequency of a key: the larger of its two counts;
//! - lists: the sum of the two, key by key.
//!
//! Thread-safe. Both rings have fixed addresses, so a touch needs no reference counting. A touch that races
//! with a rotation lands in the warm ring and still counts.

use alloc::vec::Vec;

use nokv_formats::KeyRef;

use super::{HotKey, HotRing, RingOptions, RingStats, report};
use crate::sync::{AtomicU64, Ordering};

/// A hot ring with two generations, or one if rotation is off.
#[derive(Debug)]
pub struct RotatingRing {
    even: HotRing,
    odd: Option<HotRing>,
    interval_ns: u64,
    /// How often it was rotated; its last bit says which ring is active.
    rotations: AtomicU64,
    rotate_at_ns: AtomicU64,
}

impl RotatingRing {
    /// Rotates each `interval_ns`; 0 = never.
    pub fn new(options: RingOptions, interval_ns: u64, now_ns: u64) -> Self {
        Self {
            even: HotRing::new(options, now_ns),
            odd: (interval_ns > 0).then(|| HotRing::new(options, now_ns)),
            interval_ns,
            rotations: AtomicU64::new(0),
            rotate_at_ns: AtomicU64::new(now_ns.saturating_add(interval_ns)),
        }
    }

    /// Whether touches use their `now_ns` argument.
    #[inline]
    pub const fn needs_time(&self) -> bool {
        self.even.needs_time()
    }

    /// The active ring, and the warm one where it rotates.
    #[inline]
    fn generations(&self) -> (&HotRing, Option<&HotRing>) {
        match &self.odd {
            Some(odd) if self.rotations.load(Ordering::Acquire) & 1 == 1 => (odd, Some(&self.even)),
            odd => (&self.even, odd.as_ref()),
        }
    }

    /// Counts a touch and returns the key's new frequency.
    #[inline]
    pub fn touch(&self, key: KeyRef<'_>, now_ns: u64) -> u64 {
        let (active, warm) = self.generations();
        // Both generations hash alike.
        let fingerprint = active.fingerprint(key);
        let count = active.touch_fingerprint(fingerprint, key, now_ns);
        warm.map_or(count, |warm| count.max(warm.frequency_of_fingerprint(fingerprint, now_ns)))
    }

    /// Counts a touch without computing the frequency.
    #[inline]
    pub fn record(&self, key: KeyRef<'_>, now_ns: u64) {
        self.generations().0.record(key, now_ns);
    }

    /// Counts a touch unless the key's frequency is at `limit` (0 = no limit): as
    /// [`HotRing::touch_and_clamp`].
    #[inline]
    pub fn touch_and_clamp(&self, key: KeyRef<'_>, limit: u64, now_ns: u64) -> (u64, bool) {
        let (active, warm) = self.generations();
        let fingerprint = active.fingerprint(key);
        let warm = warm.map_or(0, |warm| warm.frequency_of_fingerprint(fingerprint, now_ns));
        if limit > 0 && warm >= limit {
            active.count_clamp();
            return (warm, true);
        }
        let (count, limited) = active.clamp_fingerprint(fingerprint, key, limit, now_ns);
        (count.max(warm), limited)
    }

    /// Undoes a touch counted at `now_ns`, e.g. after a failed operation.
    pub fn untouch(&self, key: KeyRef<'_>, now_ns: u64) {
        self.generations().0.untouch(key, now_ns);
    }

    /// The larger of the key's counts.
    pub fn frequency(&self, key: KeyRef<'_>, now_ns: u64) -> u64 {
        let (active, warm) = self.generations();
        let fingerprint = active.fingerprint(key);
        let count = active.frequency_of_fingerprint(fingerprint, now_ns);
        warm.map_or(count, |warm| count.max(warm.frequency_of_fingerprint(fingerprint, now_ns)))
    }

    /// The hottest keys by the sum of both generations, by descending count, then by key.
    pub fn top_n(&self, n: usize, now_ns: u64) -> Vec<HotKey> {
        match self.generations() {
            (active, Some(warm)) => report::top(&[active, warm], n, now_ns),
            (active, None) => active.top_n(n, now_ns),
        }
    }

    /// All keys with a sum of at least `threshold`, by descending count, then by key.
    pub fn keys_above(&self, threshold: u64, now_ns: u64) -> Vec<HotKey> {
        match self.generations() {
            (active, Some(warm)) => report::above(&[active, warm], threshold, now_ns),
            (active, None) => active.keys_above(threshold, now_ns),
        }
    }

    /// Forgets a key; false if no generation tracked it.
    pub fn remove(&self, key: KeyRef<'_>) -> bool {
        let (active, warm) = self.generations();
        let was_warm = warm.is_some_and(|warm| warm.remove(key));
        active.remove(key) || was_warm
    }

    /// Rotates and decays if due; call it periodically.
    pub fn maintain(&self, now_ns: u64, unix_s: u64) {
        self.even.maintain(now_ns, unix_s);
        let Some(odd) = &self.odd else { return };
        odd.maintain(now_ns, unix_s);
        let due = self.rotate_at_ns.load(Ordering::Relaxed);
        if now_ns < due {
            return;
        }
        let passed = (now_ns - due) / self.interval_ns.max(1) + 1;
        let next = due.saturating_add(passed.saturating_mul(self.interval_ns));
        if self.rotate_at_ns.compare_exchange(due, next, Ordering::Relaxed, Ordering::Relaxed).is_err() {
            return;
        }
        let (active, warm) = self.generations();
        if passed > 1 {
            // More than one interval has passed, so the active generation is stale too.
            active.clear();
        }
        if let Some(warm) = warm {
            warm.clear();
        }
        self.rotations.fetch_add(1, Ordering::Release);
    }

    /// Returns the active generation's size statistics, with the operation counters summed over both
    /// generations.
    pub fn stats(&self) -> RingStats {
        let (active, warm) = self.generations();
        let mut stats = active.stats();
        let warm = warm.map(HotRing::stats).unwrap_or_default();
        stats.touches += warm.touches;
        stats.inserts += warm.inserts;
        stats.removes += warm.removes;
        stats.clamps += warm.clamps;
        stats.sample_drops += warm.sample_drops;
        stats
    }

    /// Memory that it holds now, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.even.memory_bytes() + self.odd.as_ref().map_or(0, HotRing::memory_bytes)
    }
}
