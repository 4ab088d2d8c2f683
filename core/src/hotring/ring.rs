//! One generation of a hot ring.
//!
//! Thread-safe. Times are nanoseconds of a monotonic clock; slightly stale values are harmless.

use alloc::boxed::Box;
use alloc::vec::Vec;

use nokv_formats::KeyRef;

use super::bucket::{Admission, Bucket, Entered};
use super::node::{At, Fingerprint, Head, HotKey, REMOVED};
use super::once::OnceBox;
use super::{BITS_MAX, DEFAULT_BITS, RingOptions, RingStats, report};
use crate::sync::{AtomicU64, Ordering};

/// Minimum nodes per bucket under a cap, so that eviction has enough candidates.
const WAYS_MIN: u64 = 16;

/// Counters kept off the cache lines that every touch reads.
#[repr(align(128))]
#[derive(Default)]
struct Counters {
    nodes: AtomicU64,
    inserts: AtomicU64,
    removes: AtomicU64,
    clamps: AtomicU64,
}

/// Counts touches of keys. See [`crate::hotring`].
pub struct HotRing {
    options: RingOptions,
    heads: Box<[OnceBox<Head>]>,
    admissions: Box<[Admission]>,
    /// Nodes that a bucket may have.
    ways: usize,
    sample_mask: u64,
    /// The cached number of the window slot of the last call, which saves a division.
    tick: AtomicU64,
    counters: Counters,
    /// When the next decay is due.
    decay_at_ns: AtomicU64,
    decay_runs: AtomicU64,
    last_decay_unix: AtomicU64,
}

impl HotRing {
    /// An empty ring.
    pub fn new(options: RingOptions, now_ns: u64) -> Self {
        let mut options = options;
        if options.window_slots == 0 || options.window_slot_ns == 0 {
            options.window_slots = 0;
            options.window_slot_ns = 0;
        }
        options.decay_shift = options.decay_shift.max(1);

        let bits = if options.bits == 0 { DEFAULT_BITS } else { options.bits.min(BITS_MAX) };
        let mut buckets = 1u64 << bits;
        let mut ways = usize::MAX;
        if options.node_cap > 0 {
            let fair = (options.node_cap / WAYS_MIN).max(1);
            buckets = buckets.min(1 << fair.ilog2());
            ways = usize::try_from(options.node_cap / buckets).unwrap_or(usize::MAX);
        }

        Self {
            heads: (0..buckets).map(|_| OnceBox::new()).collect(),
            admissions: (0..buckets).map(|_| Admission::default()).collect(),
            ways,
            sample_mask: 1u64.checked_shl(u32::from(options.node_sample_bits)).unwrap_or(0).wrapping_sub(1),
            tick: AtomicU64::new(0),
            counters: Counters::default(),
            decay_at_ns: AtomicU64::new(now_ns.saturating_add(options.decay_interval_ns)),
            decay_runs: AtomicU64::new(0),
            last_decay_unix: AtomicU64::new(0),
            options,
        }
    }

    /// Whether touches use their `now_ns` argument.
    pub const fn needs_time(&self) -> bool {
        self.options.window_slots > 0
    }

    /// Counts a touch and returns the key's new count; 0 if the key is not tracked.
    #[inline(always)] // A call would store the key and registers, and the addition waits for all stores.
    pub fn touch(&self, key: KeyRef<'_>, now_ns: u64) -> u64 {
        self.touch_fingerprint(self.fingerprint(key), key, now_ns)
    }

    #[inline(always)]
    pub(super) fn touch_fingerprint(&self, fingerprint: Fingerprint, key: KeyRef<'_>, now_ns: u64) -> u64 {
        let tick = self.tick(now_ns);
        match self.enter(fingerprint, key, tick) {
            Some(at) => self.hit(at, key, tick),
            None => 0,
        }
    }

    /// Counts a touch without computing the count. Cheaper than [`HotRing::touch`] with a window.
    #[inline]
    pub fn record(&self, key: KeyRef<'_>, now_ns: u64) {
        let tick = self.tick(now_ns);
        if let Some(at) = self.enter(self.fingerprint(key), key, tick) {
            self.add(at, key, tick);
        }
    }

    /// Counts a touch unless the key has reached `limit` (0 = no limit). Returns the count and whether the
    /// touch was rejected. Concurrent touches cannot exceed the limit. Untracked keys are not limited.
    #[inline]
    pub fn touch_and_clamp(&self, key: KeyRef<'_>, limit: u64, now_ns: u64) -> (u64, bool) {
        self.clamp_fingerprint(self.fingerprint(key), key, limit, now_ns)
    }

    #[inline]
    pub(super) fn clamp_fingerprint(
        &self,
        fingerprint: Fingerprint,
        key: KeyRef<'_>,
        limit: u64,
        now_ns: u64,
    ) -> (u64, bool) {
        if limit == 0 {
            return (self.touch_fingerprint(fingerprint, key, now_ns), false);
        }

        let tick = self.tick(now_ns);
        let Some(at) = self.enter(fingerprint, key, tick) else { return (0, false) };
        if at.is_removed() {
            return (self.hit(at, key, tick), false);
        }

        let (count, limited) = if at.window().is_none() {
            let base = at.node().base.load(Ordering::Relaxed);
            let below = |touches: u64| (touches.saturating_sub(base) < limit).then(|| touches + 1);
            match at.node().touches.fetch_update(Ordering::Relaxed, Ordering::Relaxed, below) {
                Ok(before) => ((before + 1).saturating_sub(base), false),
                Err(at_limit) => (at_limit.saturating_sub(base), true),
            }
        } else {
            let (count, limited, passed) = at.window().add_below(tick, limit);
            add_expired(at, passed);
            (count, limited)
        };

        if limited {
            self.count_clamp();
        }
        (count, limited)
    }

    #[cold]
    pub(super) fn count_clamp(&self) {
        self.counters.clamps.fetch_add(1, Ordering::Relaxed);
    }

    /// Undoes a touch counted at `now_ns`, e.g. after a failed operation.
    pub fn untouch(&self, key: KeyRef<'_>, now_ns: u64) {
        let fingerprint = self.fingerprint(key);
        let Some(at) = self.bucket(fingerprint).find(fingerprint) else { return };
        if at.window().is_none() {
            let base = at.node().base.load(Ordering::Relaxed);
            let less = |touches: u64| (touches > base).then(|| touches - 1);
            let _ = at.node().touches.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less);
        } else {
            at.window().undo_touch(self.tick(now_ns));
        }
    }

    /// The key's count.
    pub fn frequency(&self, key: KeyRef<'_>, now_ns: u64) -> u64 {
        self.frequency_of_fingerprint(self.fingerprint(key), now_ns)
    }

    #[inline]
    pub(super) fn frequency_of_fingerprint(&self, fingerprint: Fingerprint, now_ns: u64) -> u64 {
        self.bucket(fingerprint).find(fingerprint).map_or(0, |at| at.count(self.tick(now_ns)))
    }

    /// The hottest keys, by descending count, then by key.
    pub fn top_n(&self, n: usize, now_ns: u64) -> Vec<HotKey> {
        report::top(&[self], n, now_ns)
    }

    /// All keys with a count of at least `threshold`, by descending count, then by key.
    pub fn keys_above(&self, threshold: u64, now_ns: u64) -> Vec<HotKey> {
        report::above(&[self], threshold, now_ns)
    }

    /// Removes a key; false if it was not tracked. Its slot stays reserved until another key replaces it at
    /// the cap.
    pub fn remove(&self, key: KeyRef<'_>) -> bool {
        let fingerprint = self.fingerprint(key);
        let bucket = self.bucket(fingerprint);
        // Block replacements, so that the mark cannot land on another key.
        let _claim = bucket.admission.claim.lock();
        let Some(at) = bucket.find(fingerprint) else { return false };
        *at.node().key.lock() = Box::default();
        at.node().touches.fetch_add(at.window().clear(), Ordering::Relaxed);
        at.node().head_start.store(0, Ordering::Relaxed);
        let was_there = at.node().base.swap(REMOVED, Ordering::Relaxed) != REMOVED;
        if was_there {
            self.counters.nodes.fetch_sub(1, Ordering::Relaxed);
            self.counters.removes.fetch_add(1, Ordering::Relaxed);
            bucket.reset_coldest();
        }
        was_there
    }

    /// Runs a decay if one is due; call it periodically. `unix_s`: the time for
    /// [`RingStats::last_decay_unix`]. Intervals that were missed are made up for.
    pub fn maintain(&self, now_ns: u64, unix_s: u64) {
        let interval = self.options.decay_interval_ns;
        let due = self.decay_at_ns.load(Ordering::Relaxed);
        if interval == 0 || now_ns < due {
            return;
        }
        let runs = (now_ns - due) / interval + 1;
        let next = due.saturating_add(runs.saturating_mul(interval));
        if self.decay_at_ns.compare_exchange(due, next, Ordering::Relaxed, Ordering::Relaxed).is_err() {
            return;
        }
        let shift = runs.saturating_mul(u64::from(self.options.decay_shift)).min(64) as u32;
        for bucket in self.buckets() {
            bucket.decay(shift);
        }
        self.decay_runs.fetch_add(runs, Ordering::Relaxed);
        self.last_decay_unix.store(unix_s, Ordering::Relaxed);
    }

    /// Forgets every key.
    pub fn clear(&self) {
        for bucket in self.buckets() {
            let gone = bucket.clear();
            self.counters.nodes.fetch_sub(gone, Ordering::Relaxed);
            self.counters.removes.fetch_add(gone, Ordering::Relaxed);
        }
    }

    /// Computes statistics. Scans every node, so keep it off hot paths.
    pub fn stats(&self) -> RingStats {
        let mut touches = 0u64;
        let mut drops = 0u64;
        for bucket in self.buckets() {
            bucket.each(|at| touches += at.touches());
            touches += bucket.admission.retired.load(Ordering::Relaxed);
            drops += bucket.admission.drops.load(Ordering::Relaxed);
        }

        // A removal may be counted before its insert, making the counter briefly negative.
        let nodes = (self.counters.nodes.load(Ordering::Relaxed) as i64).max(0) as u64;
        let interval = self.options.decay_interval_ns;
        RingStats {
            buckets: self.heads.len() as u64,
            nodes,
            load_factor: nodes as f64 / self.heads.len().max(1) as f64,
            window_slots: self.options.window_slots,
            window_slot_duration: self.options.window_slot_ns,
            decay_interval: interval,
            decay_shift: self.options.decay_shift,
            node_cap: self.options.node_cap,
            sample_mask: self.sample_mask,
            touches: touches + drops,
            inserts: self.counters.inserts.load(Ordering::Relaxed),
            removes: self.counters.removes.load(Ordering::Relaxed),
            clamps: self.counters.clamps.load(Ordering::Relaxed),
            sample_drops: drops,
            decay_runs: self.decay_runs.load(Ordering::Relaxed),
            last_decay_unix: self.last_decay_unix.load(Ordering::Relaxed),
        }
    }

    /// Memory that it holds now, in bytes. Looks at every node.
    pub fn memory_bytes(&self) -> usize {
        let fixed =
            self.heads.len() * size_of::<OnceBox<Head>>() + self.admissions.len() * size_of::<Admission>();
        size_of::<Self>() + fixed + self.buckets().map(Bucket::memory_bytes).sum::<usize>()
    }

    pub(super) const fn seed(&self) -> u64 {
        self.options.seed
    }

    pub(super) fn buckets(&self) -> impl Iterator<Item = Bucket<'_>> {
        self.heads.iter().zip(&self.admissions).map(|(head, admission)| self.bucket_of(head, admission))
    }

    #[inline]
    pub(super) fn fingerprint(&self, key: KeyRef<'_>) -> Fingerprint {
        Fingerprint::of(key, self.options.seed)
    }

    #[inline]
    fn bucket(&self, fingerprint: Fingerprint) -> Bucket<'_> {
        // The number of buckets is a power of two and at least one.
        let i = (fingerprint.tag >> 32) as usize & (self.heads.len() - 1);
        self.bucket_of(&self.heads[i], &self.admissions[i])
    }

    #[inline]
    const fn bucket_of<'r>(&'r self, head: &'r OnceBox<Head>, admission: &'r Admission) -> Bucket<'r> {
        Bucket {
            head,
            admission,
            ways: self.ways,
            window_slots: self.options.window_slots,
            sample_mask: self.sample_mask,
        }
    }

    /// The window slot of `now_ns`; 0 without a window.
    #[inline]
    pub(super) fn tick(&self, now_ns: u64) -> u32 {
        let slot_ns = self.options.window_slot_ns;
        if slot_ns == 0 {
            return 0;
        }
        // Most calls fall into the slot of the last one: no division.
        let last = self.tick.load(Ordering::Relaxed);
        if now_ns.wrapping_sub(last.wrapping_mul(slot_ns)) < slot_ns {
            return last as u32;
        }
        let tick = now_ns / slot_ns;
        self.tick.store(tick, Ordering::Relaxed);
        tick as u32
    }

    #[inline]
    fn enter(&self, fingerprint: Fingerprint, key: KeyRef<'_>, tick: u32) -> Option<At<'_>> {
        let bucket = self.bucket(fingerprint);
        bucket.find_first(fingerprint).or_else(|| self.enter_bucket(bucket, fingerprint, key, tick))
    }

    #[inline(never)]
    fn enter_bucket<'r>(
        &'r self,
        bucket: Bucket<'r>,
        fingerprint: Fingerprint,
        key: KeyRef<'_>,
        tick: u32,
    ) -> Option<At<'r>> {
        let (at, is_instead) = match bucket.enter(fingerprint, key, tick) {
            Entered::Was(at) => return Some(at),
            Entered::New(at) => (at, false),
            Entered::Instead(at) => (at, true),
            Entered::Dropped => return None,
        };
        if is_instead {
            self.counters.removes.fetch_add(1, Ordering::Relaxed);
        } else {
            self.counters.nodes.fetch_add(1, Ordering::Relaxed);
        }
        self.counters.inserts.fetch_add(1, Ordering::Relaxed);
        Some(at)
    }

    /// Counts a touch of the node.
    #[inline]
    fn add(&self, at: At<'_>, key: KeyRef<'_>, tick: u32) {
        if at.is_removed() {
            self.revive(at, key);
        }
        if at.window().is_none() {
            at.node().touches.fetch_add(1, Ordering::Relaxed);
        } else {
            add_expired(at, at.window().add(tick));
        }
    }

    #[inline(always)]
    fn hit(&self, at: At<'_>, key: KeyRef<'_>, tick: u32) -> u64 {
        if at.window().is_none() && !at.is_removed() {
            let touches = at.node().touches.fetch_add(1, Ordering::Relaxed) + 1;
            return touches.saturating_sub(at.node().base.load(Ordering::Relaxed));
        }
        self.add(at, key, tick);
        at.count(tick)
    }

    /// Tracks a removed key again, unless the bucket is locked.
    #[cold]
    fn revive(&self, at: At<'_>, key: KeyRef<'_>) {
        let fingerprint = self.fingerprint(key);
        // A replacement checks the removed mark under this lock to keep the node count right.
        let Some(_claim) = self.bucket(fingerprint).admission.claim.try_lock() else { return };
        if !at.is(fingerprint) {
            return;
        }
        let base = if at.window().is_none() { at.node().touches.load(Ordering::Relaxed) } else { 0 };
        if at.node().base.compare_exchange(REMOVED, base, Ordering::Relaxed, Ordering::Relaxed).is_ok() {
            at.keep_key(key);
            self.counters.nodes.fetch_add(1, Ordering::Relaxed);
            self.counters.inserts.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Adds expired window counts to the node's touch total.
#[inline]
fn add_expired(at: At<'_>, passed: u32) {
    if passed > 0 {
        at.node().touches.fetch_add(u64::from(passed), Ordering::Relaxed);
    }
}

impl core::fmt::Debug for HotRing {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("HotRing").field("options", &self.options).finish_non_exhaustive()
    }
}
