//! A bounded cache of table filters.
//!
//! A table registers its filter on load and removes it on drop.
//!
//! Up to half of the capacity, filters are *pinned* while their table is open, and probing one is a plain read.
//! Further filters are evicted by the CLOCK algorithm and reloaded on demand. With no capacity limit, all are
//! pinned.
//!
//! 1. The total size is within the capacity after every call. A filter that does not fit beside the pinned ones is
//!    dropped, and its table is searched without it.
//! 2. A probe writes to a shared cache line only if `used` is clear: once per clock sweep.
//! 3. An evicted filter is reloaded once lookups without it have cost about as much as the reload. An undersized
//!    cache thus costs at most about twice as much as having no filters.
//! 4. The lock is a leaf. No file is read under it and no memory freed.

use alloc::vec::Vec;

use nokv_formats::filter::Filter;

use crate::sync::{Arc, ArcCell, AtomicBool, AtomicU64, AtomicUsize, Mutex, Ordering};

/// About what one search without a filter reads, in bytes.
const SEARCH_BYTES: u64 = 4 << 10;

/// Filter cache statistics. Counters reset on open.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FilterStats {
    /// Filters in memory.
    pub filters: usize,
    /// Bytes they hold.
    pub bytes: usize,
    /// Filters evicted.
    pub evictions: u64,
    /// Evicted filters that were reloaded.
    pub reloads: u64,
}

/// Where the filter of a table is.
pub(super) enum Residency {
    /// The table has none, or it is too large to be kept.
    None,
    /// Pinned while the table is open.
    Stays(Filter),
    /// Evictable.
    Clock(Arc<Slot>),
}

/// The cache slot of an evictable filter.
pub(super) struct Slot {
    filter: ArcCell<Option<Filter>>,
    used: AtomicBool,
    /// Estimated bytes read by unfiltered lookups since the eviction.
    unfiltered_bytes: AtomicU64,
    is_loading: AtomicBool,
    /// Index in the ring; `usize::MAX` when it is not there. Changed under the ring's lock only.
    at: AtomicUsize,
    /// Memory of the filter.
    pub(super) bytes: usize,
}

const EVICTED: usize = usize::MAX;

impl Slot {
    /// Probes the filter; `None` if it was evicted.
    #[inline]
    pub(super) fn probe(&self, key_hash: u64) -> Option<bool> {
        let held = self.filter.load();
        let filter: &Option<Filter> = &held;
        let filter = filter.as_ref()?;
        if !self.used.load(Ordering::Relaxed) {
            self.used.store(true, Ordering::Relaxed);
        }
        Some(filter.may_contain(key_hash))
    }

    /// Counts an unfiltered lookup and returns whether to reload the filter. Only one caller at a time gets true,
    /// and must then call [`Slot::loaded`] or [`Slot::postpone`].
    pub(super) fn is_due(&self) -> bool {
        let unfiltered_bytes =
            self.unfiltered_bytes.fetch_add(SEARCH_BYTES, Ordering::Relaxed).saturating_add(SEARCH_BYTES);
        unfiltered_bytes >= self.bytes as u64 && !self.is_loading.swap(true, Ordering::Acquire)
    }

    /// Ends the reload that [`Slot::is_due`] requested, whether or not it succeeded.
    pub(super) fn loaded(&self) {
        self.unfiltered_bytes.store(0, Ordering::Relaxed);
        self.is_loading.store(false, Ordering::Release);
    }

    /// Leaves the read that [`Slot::is_due`] asked for to the next caller.
    pub(super) fn postpone(&self) {
        self.is_loading.store(false, Ordering::Release);
    }

    /// Is the filter in memory?
    pub(super) fn is_resident(&self) -> bool {
        self.filter.load().is_some()
    }
}

#[derive(Default)]
struct Ring {
    slots: Vec<Arc<Slot>>,
    hand: usize,
    /// Bytes of evictable filters.
    bytes: usize,
    /// Count and bytes of pinned filters.
    pinned: usize,
    pinned_bytes: usize,
}

/// The filters of a database. All methods may be called from any thread.
pub struct FilterCache {
    bound: usize,
    ring: Mutex<Ring>,
    nothing: Arc<Option<Filter>>,
    evictions: AtomicU64,
    reloads: AtomicU64,
}

impl Ring {
    /// Takes the slot at `at` out.
    fn take(&mut self, at: usize) -> Option<Arc<Slot>> {
        if at >= self.slots.len() {
            return None;
        }
        let slot = self.slots.swap_remove(at);
        slot.at.store(EVICTED, Ordering::Relaxed);
        if let Some(moved) = self.slots.get(at) {
            moved.at.store(at, Ordering::Relaxed);
        }
        self.bytes -= slot.bytes;
        Some(slot)
    }

    /// Evicts the first filter not probed since the clock hand last passed it.
    fn evict(&mut self) -> Option<Arc<Slot>> {
        // After one round all marks are clear, unless readers set them again meanwhile.
        for _ in 0..=2 * self.slots.len() {
            self.hand = if self.hand < self.slots.len() { self.hand } else { 0 };
            if !self.slots.get(self.hand)?.used.swap(false, Ordering::Relaxed) {
                return self.take(self.hand);
            }
            self.hand += 1;
        }
        self.take(self.hand.min(self.slots.len().checked_sub(1)?))
    }
}

impl FilterCache {
    /// Keeps at most `bound` bytes of filters; 0 = no bound.
    pub(super) fn new(bound: usize) -> Self {
        Self {
            bound,
            ring: Mutex::new(Ring::default()),
            nothing: Arc::new(None),
            evictions: AtomicU64::new(0),
            reloads: AtomicU64::new(0),
        }
    }

    /// The capacity in bytes; 0 = unlimited.
    pub fn bound(&self) -> usize {
        self.bound
    }

    /// Pins, caches or drops a newly read filter.
    pub(super) fn admit(&self, filter: Option<Filter>) -> Residency {
        let Some(filter) = filter else { return Residency::None };
        let bytes = filter.memory_bytes();
        let mut ring = self.ring.lock();
        let pinned = ring.pinned_bytes.saturating_add(bytes);
        if self.bound == 0 || pinned <= self.bound / 2 {
            ring.pinned += 1;
            ring.pinned_bytes = pinned;
            let evicted = self.evict_for(&mut ring, 0);
            drop(ring);
            drop(evicted);
            return Residency::Stays(filter);
        }
        drop(ring);
        if bytes > self.bound {
            return Residency::None;
        }
        let slot = Arc::new(Slot {
            filter: ArcCell::new(self.nothing.clone()),
            used: AtomicBool::new(true),
            unfiltered_bytes: AtomicU64::new(0),
            is_loading: AtomicBool::new(false),
            at: AtomicUsize::new(EVICTED),
            bytes,
        });
        self.insert(&slot, filter);
        Residency::Clock(slot)
    }

    /// Reinserts a reloaded filter.
    pub(super) fn put_back(&self, slot: &Arc<Slot>, filter: Filter) {
        self.reloads.fetch_add(1, Ordering::Relaxed);
        self.insert(slot, filter);
    }

    fn insert(&self, slot: &Arc<Slot>, filter: Filter) {
        let filter = Arc::new(Some(filter));
        let mut ring = self.ring.lock();
        if slot.at.load(Ordering::Relaxed) != EVICTED {
            return;
        }
        let evicted = self.evict_for(&mut ring, slot.bytes);
        if ring.pinned_bytes + ring.bytes + slot.bytes > self.bound {
            // Pinned filters leave too little space.
            return;
        }
        slot.at.store(ring.slots.len(), Ordering::Relaxed);
        slot.used.store(true, Ordering::Relaxed);
        ring.slots.push(slot.clone());
        ring.bytes += slot.bytes;
        // Store under the lock, so that an eviction cannot clear the slot first.
        slot.filter.store(filter);
        drop(ring);
        drop(evicted);
    }

    /// Evicts until `more` bytes fit. The caller drops what it gets outside the lock.
    fn evict_for(&self, ring: &mut Ring, more: usize) -> Vec<Arc<Option<Filter>>> {
        let mut evicted = Vec::new();
        while self.bound != 0 && ring.pinned_bytes + ring.bytes + more > self.bound {
            let Some(slot) = ring.evict() else { break };
            evicted.push(slot.filter.load_full());
            slot.filter.store(self.nothing.clone());
            self.evictions.fetch_add(1, Ordering::Relaxed);
        }
        evicted
    }

    /// Removes the filter of a dropped table.
    pub(super) fn remove(&self, home: &Residency) {
        let mut ring = self.ring.lock();
        let gone = match home {
            Residency::None => None,
            Residency::Stays(filter) => {
                ring.pinned -= 1;
                ring.pinned_bytes -= filter.memory_bytes();
                None
            }
            Residency::Clock(slot) => match slot.at.load(Ordering::Relaxed) {
                EVICTED => None,
                at => ring.take(at),
            },
        };
        drop(ring);
        drop(gone);
    }

    /// Returns current statistics.
    pub fn stats(&self) -> FilterStats {
        let ring = self.ring.lock();
        FilterStats {
            filters: ring.pinned + ring.slots.len(),
            bytes: ring.pinned_bytes + ring.bytes,
            evictions: self.evictions.load(Ordering::Relaxed),
            reloads: self.reloads.load(Ordering::Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A filter of 64 bytes for each eight keys or so.
    fn filter(keys: u64) -> Filter {
        let hashes: Vec<u64> = (0..keys).map(|k| k.wrapping_mul(0x9e37_79b9_7f4a_7c15)).collect();
        Filter::build(&hashes, 8)
    }

    fn slot(home: &Residency) -> &Arc<Slot> {
        match home {
            Residency::Clock(slot) => slot,
            _ => panic!("not on the clock"),
        }
    }

    #[test]
    fn without_a_bound_all_stay() {
        let cache = FilterCache::new(0);
        let homes: Vec<Residency> = (0..100).map(|_| cache.admit(Some(filter(1000)))).collect();
        assert!(homes.iter().all(|home| matches!(home, Residency::Stays(_))));
        assert_eq!(cache.stats().filters, 100);
        homes.iter().for_each(|home| cache.remove(home));
        assert_eq!(cache.stats(), FilterStats::default());
    }

    #[test]
    fn the_bound_holds_after_every_call_and_half_of_it_stays() {
        let one = filter(1000).memory_bytes();
        for bound in [1, one - 1, one, 2 * one, 5 * one, 10 * one + 7] {
            let cache = FilterCache::new(bound);
            let mut homes = Vec::new();
            for _ in 0..30 {
                homes.push(cache.admit(Some(filter(1000))));
                assert!(cache.stats().bytes <= bound, "{:?}", cache.stats());
            }
            let pinned = homes.iter().filter(|home| matches!(home, Residency::Stays(_))).count();
            assert_eq!(pinned, bound / 2 / one);
            for home in &homes {
                cache.remove(home);
            }
            let stats = cache.stats();
            assert_eq!((stats.filters, stats.bytes), (0, 0));
        }
    }

    #[test]
    fn a_filter_that_is_asked_outlives_those_that_are_not() {
        let one = filter(1000).memory_bytes();
        let cache = FilterCache::new(10 * one);
        let homes: Vec<Residency> = (0..10).map(|_| cache.admit(Some(filter(1000)))).collect();
        let hot = slot(&homes[9]);
        let mut rest = Vec::new();
        for _ in 0..50 {
            assert_eq!(hot.probe(0), Some(true));
            rest.push(cache.admit(Some(filter(1000))));
        }
        assert!(hot.is_resident());
        assert!(rest[..40].iter().all(|home| !slot(home).is_resident()));
        assert!(cache.stats().evictions >= 40);
    }

    #[test]
    fn a_filter_that_left_is_due_once_searches_have_cost_as_much() {
        let cache = FilterCache::new(1 << 20);
        let big = filter(60_000);
        let bytes = big.memory_bytes() as u64;
        let mut homes: Vec<Residency> = (0..40).map(|_| cache.admit(Some(big.clone()))).collect();
        let gone = homes.remove(20);
        let gone = slot(&gone);
        assert_eq!(gone.probe(7), None);
        let searches = bytes.div_ceil(SEARCH_BYTES);
        assert!((1..searches).all(|_| !gone.is_due()));
        assert!(gone.is_due());
        assert!(!gone.is_due(), "another thread reads it already");
        cache.put_back(gone, big);
        gone.loaded();
        assert_eq!(gone.probe(0), Some(true));
        assert_eq!(cache.stats().reloads, 1);
        assert!(cache.stats().bytes <= 1 << 20);
    }
}
