//! Hot-key tracking. A *hot ring* is an approximate per-key access counter; a database has up to three.
//!
//! | ring | counts | used for |
//! |---|---|---|
//! | read | point reads | statistics, block cache warming, compaction scores |
//! | write | each key of a batch, before it is logged | statistics, throttling, larger commit groups |
//! | value log | each value written to the value log | routing values to hot buckets |
//!
//! Called by [`Db`]. A ring that no option needs is not allocated, and then costs one branch per operation.
//! 1. A batch is admitted or throttled as a whole, before any of it is written. Throttling undoes the counts
//!    of the batch's earlier keys.
//! 2. All times come from the database's clock.
//! 3. A node counts through [`ClientKeys`] instead.

mod clients;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use nokv_core::clock::Clock;
use nokv_core::formats::{CfId, KeyBuf, KeyRef, Kind};
use nokv_core::heat::Heat;
use nokv_core::hotring::{HotKey, RingOptions, RingStats, RotatingRing};
use nokv_core::write::WriteBatch;
use nokv_core::{Error, MemIndex, Result, Vfs};

pub use self::clients::ClientKeys;
use super::Db;
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The value used when `hot_ring_top_k` is 0.
const TOP_K_DEFAULT: usize = 16;
/// Minimum read count for a top key's block to be prefetched into the cache.
const WARM_COUNT_MIN: u64 = 2;
/// Maximum interval between two maintenance steps of the hot-key trackers.
const STEP_MAX: Duration = Duration::from_secs(1);
const STEP_MIN: Duration = Duration::from_millis(10);

/// The size, counting mode and rotation interval of one hot ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RotatingOptions {
    pub(crate) ring: RingOptions,
    pub(crate) rotation_ns: u64,
}

impl RotatingOptions {
    /// Whether the hot-key tracker's access counts decrease over time, through a sliding window, decay or
    /// rotation.
    pub(crate) const fn forgets(&self) -> bool {
        self.ring.window_slots > 0 || self.ring.decay_interval_ns > 0 || self.rotation_ns > 0
    }
}

/// The configuration of all hot rings.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HotOptions {
    /// Enables hot-key tracking.
    pub(crate) enabled: bool,
    /// Whether the database is read-only. If so, only the hot-key tracker for reads is needed.
    pub(crate) read_only: bool,
    /// The configuration of the read ring and the write ring.
    pub(crate) shape: RotatingOptions,
    pub(crate) value_log: RotatingOptions,
    /// How many top keys the statistics list and the block cache keeps warm; 0 selects the default.
    pub(crate) top_k: usize,
    /// The write count at which a key's values go to a hot value-log bucket; 0 disables this.
    pub(crate) value_log_threshold: u32,
    /// The write count at which a key is throttled; 0 disables throttling.
    pub(crate) write_limit: u32,
    /// The write count above which a key's writers get larger commit groups; 0 disables this.
    pub(crate) burst_threshold: u32,
    pub(crate) batch_multiplier: u32,
}

/// A snapshot of one hot-key tracker.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct HotRingReport {
    /// The tracker's size and counters.
    pub ring: RingStats,
    /// Up to `hot_ring_top_k` of the hottest keys, hottest first.
    pub top: Vec<HotKey>,
    /// The tracker's memory usage in bytes.
    pub memory_bytes: u64,
}

/// A snapshot of all hot-key trackers of a database. A disabled tracker is `None`.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct HotReport {
    /// The most frequently read keys.
    pub read: Option<HotRingReport>,
    /// The most frequently written keys.
    pub write: Option<HotRingReport>,
    /// The keys whose values are most frequently written to the value log.
    pub value_log: Option<HotRingReport>,
    /// The number of batches rejected because a key had reached `write_hot_key_limit`.
    pub hot_key_limited: u64,
}

/// The read, write and value-log hot-key trackers of one database.
pub(crate) struct HotRings {
    clock: Arc<dyn Clock>,
    read: Option<RotatingRing>,
    write: Option<RotatingRing>,
    value_log: Option<RotatingRing>,
    options: HotOptions,
    /// The number of writes that were throttled.
    limited: AtomicU64,
    /// Whether only [`ClientKeys`] counts reads and writes.
    is_for_clients: AtomicBool,
    /// The small rings that [`ClientKeys`] uses if tracking is off.
    small: OnceLock<Arc<Self>>,
    /// The busiest keys of clients as of the last maintenance step.
    rates: Mutex<clients::Rates>,
    start_ns: u64,
    /// The most frequently read keys as of the last maintenance step.
    read_most: Mutex<Arc<[KeyBuf]>>,
}

impl HotRings {
    pub(crate) fn new(options: HotOptions, clock: Arc<dyn Clock>) -> Self {
        let now = clock.monotonic_ns();
        let ring =
            |wanted: bool, o: &RotatingOptions| wanted.then(|| RotatingRing::new(o.ring, o.rotation_ns, now));
        let writes = options.enabled && !options.read_only;
        Self {
            read: ring(options.enabled, &options.shape),
            write: ring(writes, &options.shape),
            value_log: ring(writes && options.value_log_threshold > 0, &options.value_log),
            clock,
            options,
            limited: AtomicU64::new(0),
            is_for_clients: AtomicBool::new(false),
            small: OnceLock::new(),
            rates: Mutex::default(),
            start_ns: now,
            read_most: Mutex::default(),
        }
    }

    #[inline]
    fn now(&self, ring: &RotatingRing) -> u64 {
        if ring.needs_time() { self.clock.monotonic_ns() } else { 0 }
    }

    /// Counts a point read of `key`.
    #[inline]
    pub(crate) fn on_read(&self, key: KeyRef<'_>) {
        if let Some(ring) = &self.read
            && !self.is_for_clients.load(Ordering::Relaxed)
        {
            ring.record(key, self.now(ring));
        }
    }

    /// Counts a batch's keys before it is written, and throttles it if one is too hot. Returns the multiplier
    /// for its commit group's size limits.
    #[inline]
    pub(crate) fn admit(&self, batch: &WriteBatch) -> Result<u32> {
        match &self.write {
            Some(ring) if !self.is_for_clients.load(Ordering::Relaxed) => self.admit_to(ring, batch),
            _ => Ok(1),
        }
    }

    fn admit_to(&self, ring: &RotatingRing, batch: &WriteBatch) -> Result<u32> {
        let now = self.now(ring);
        let limit = u64::from(self.options.write_limit);
        let counts_are_used = limit > 0 || self.options.burst_threshold > 0;
        let mut hottest = 0;

        for (n, op) in batch.iter().take(batch.data_len()).enumerate() {
            // Hot-key tracking skips range deletes, which have no single key to count.
            if op.kind == Kind::RangeDelete {
                continue;
            }
            if !counts_are_used {
                ring.record(op.key, now);
                continue;
            }

            let (count, limited) = ring.touch_and_clamp(op.key, limit, now);
            if limited {
                // A throttled batch is not written, so undo the counts of its earlier keys.
                for op in batch.iter().take(n).filter(|op| op.kind != Kind::RangeDelete) {
                    ring.untouch(op.key, now);
                }
                self.limited.fetch_add(1, Ordering::Relaxed);
                return Err(Error::HotKeyWriteThrottle);
            }
            hottest = hottest.max(count);
        }
        Ok(self.scale(hottest))
    }

    fn top_k(&self) -> usize {
        if self.options.top_k == 0 { TOP_K_DEFAULT } else { self.options.top_k }
    }

    /// The current multiplier of the commit group's size limits for a write to `key`.
    pub(crate) fn scale_of(&self, key: KeyRef<'_>) -> u32 {
        self.write.as_ref().map_or(1, |ring| self.scale(ring.frequency(key, self.now(ring))))
    }

    fn scale(&self, count: u64) -> u32 {
        let burst = u64::from(self.options.burst_threshold);
        if burst > 0 && count > burst { self.options.batch_multiplier.max(1) } else { 1 }
    }

    fn report_of(&self, ring: &Option<RotatingRing>) -> Option<HotRingReport> {
        ring.as_ref().map(|ring| HotRingReport {
            ring: ring.stats(),
            top: ring.top_n(self.top_k(), self.clock.monotonic_ns()),
            memory_bytes: ring.memory_bytes() as u64,
        })
    }

    pub(crate) fn report(&self) -> HotReport {
        HotReport {
            read: self.report_of(&self.read),
            write: self.report_of(&self.write),
            value_log: self.report_of(&self.value_log),
            hot_key_limited: self.limited.load(Ordering::Relaxed),
        }
    }
}

impl Heat for HotRings {
    fn is_hot(&self, key: KeyRef<'_>) -> bool {
        let Some(ring) = &self.value_log else { return false };
        ring.touch(key, self.now(ring)) >= u64::from(self.options.value_log_threshold)
    }

    fn read_most(&self) -> Arc<[KeyBuf]> {
        self.read_most.lock().clone()
    }

    fn step_interval(&self) -> Option<Duration> {
        let rings = [
            (&self.read, &self.options.shape),
            (&self.write, &self.options.shape),
            (&self.value_log, &self.options.value_log),
        ];
        let mut interval = None;
        for (_, o) in rings.into_iter().filter(|(ring, _)| ring.is_some()) {
            let own = [o.ring.decay_interval_ns, o.rotation_ns].into_iter().filter(|ns| *ns > 0).min();
            let own = own.map_or(STEP_MAX, Duration::from_nanos).clamp(STEP_MIN, STEP_MAX);
            interval = Some(interval.map_or(own, |i: Duration| i.min(own)));
        }
        interval
    }

    /// Periodic maintenance: rotates and decays the hot-key counters, and prefetches the hottest keys'
    /// blocks.
    fn step(&self, warm: &dyn Fn(KeyRef<'_>) -> Result<()>) {
        let now = self.clock.monotonic_ns();
        let unix_s = self.clock.unix_ms() / 1000;
        for ring in [&self.read, &self.write, &self.value_log].into_iter().flatten() {
            ring.maintain(now, unix_s);
        }
        if self.is_for_clients.load(Ordering::Relaxed) {
            let rates = self.rank();
            *self.rates.lock() = rates;
        }
        let Some(read) = &self.read else { return };
        let mut top = read.top_n(self.top_k(), now);
        top.retain(|hot| hot.count >= WARM_COUNT_MIN);
        let keys: Arc<[KeyBuf]> = top.into_iter().map(|hot| hot.key).collect();
        *self.read_most.lock() = keys.clone();
        for key in keys.iter() {
            // Only log a failed prefetch: a real read of the key will report the error.
            if let Err(error) = warm(key.as_ref()) {
                tracing::debug!(%error, "prefetching a hot key's block failed");
            }
        }
    }
}

impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// Returns a snapshot of the hot-key trackers. Takes time proportional to the number of tracked keys.
    pub fn hot_report(&self) -> HotReport {
        self.inner.hot.report()
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// The current multiplier of `write_batch_max_count` and `write_batch_max_bytes` for a write to `key` in
    /// the default column family: `hot_write_batch_multiplier` if the key is hot, otherwise 1.
    pub fn write_scale(&self, key: &[u8]) -> u32 {
        self.inner.hot.scale_of(KeyRef::new(CfId::DEFAULT, key))
    }

    /// Runs hot-key maintenance now: applies the rotation and decay that are due by the database's clock, and
    /// prefetches the hottest keys' blocks into the cache. With background threads this happens
    /// automatically.
    pub fn hot_step(&self) {
        self.inner.hot.step(&|key| self.inner.engine.warm(key));
    }
}
