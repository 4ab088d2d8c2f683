//! What a leader keeps in memory between commands: the region's locked keys, its recent writes, and range
//! indexes.
//!
//! 1. The cache shows the newest proposed state. The overlay passes every proposed version and lock on to it,
//!    whichever command wrote it.
//! 2. The cache is dropped when the leadership or the region's range changes, and when a proposal is dropped.
//!    [`RecentWrites`] has its own rules.
//! 3. The caches of a store share one [`CacheMemory`]. An index in use is never evicted for another one, so
//!    indexes that do not fit together cannot keep each other from completing.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use nokv_db::Result;
use nokv_proto::Bytes;
use nokv_proto::v1::{Region, Value};

use super::range_index::{ColdRanges, Progress, RangeIndex};
use super::recent::RecentWrites;
use crate::data::Data;
use crate::group::reads::dead_ranges::DeadRanges;
use crate::group::writes::overlay::Overlay;
use crate::memory::RaftMemory;
use crate::region::upper;

/// An index is dropped when it has not been used for this long.
const IDLE_MS: u64 = 300_000;
/// Replaces `IDLE_MS` while more than three quarters of the store's cache memory are in use.
const IDLE_MS_WHEN_FULL: u64 = 10_000;
/// The memory limit for one region's locked keys, and the overhead that each key is charged in addition to
/// its length.
const LOCKS_BYTES_MAX: usize = 256 << 10;
const LOCK_BYTES: usize = 64;
/// How long a region that failed to load its locks waits before it reads them again, and how often that time
/// doubles.
const LOCKS_RETRY_MS: u64 = 100;
const LOCKS_RETRY_DOUBLINGS: u32 = 5;

/// The bytes that the caches of one store use, and their limit.
#[derive(Debug, Clone)]
pub(crate) struct CacheMemory {
    used: Arc<AtomicUsize>,
    max: usize,
}

impl Default for CacheMemory {
    fn default() -> Self {
        Self::new(RaftMemory::default().cache_bytes())
    }
}

impl CacheMemory {
    pub(crate) fn new(max: usize) -> Self {
        Self { used: Arc::default(), max }
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    pub(super) fn reservation(&self) -> Reservation {
        Reservation { memory: self.clone(), bytes: 0 }
    }
}

/// A share of [`CacheMemory`], which is released on drop.
#[derive(Debug)]
pub(super) struct Reservation {
    memory: CacheMemory,
    bytes: usize,
}

impl Reservation {
    /// Changes the size. Returns false, and changes nothing, if the store's limit does not allow it.
    pub(super) fn resize(&mut self, bytes: usize) -> bool {
        let CacheMemory { used, max } = &self.memory;
        if bytes < self.bytes {
            used.fetch_sub(self.bytes - bytes, Ordering::Relaxed);
        } else if let more @ 1.. = bytes - self.bytes
            && used.fetch_add(more, Ordering::Relaxed) + more > *max
        {
            used.fetch_sub(more, Ordering::Relaxed);
            return false;
        }
        self.bytes = bytes;
        true
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// All locked keys of a region.
#[derive(Debug)]
struct Locks {
    keys: BTreeSet<Bytes>,
    reservation: Reservation,
}

impl Locks {
    /// Records whether `key` is locked. Returns false if the set has become too large.
    fn set(&mut self, key: &[u8], is_locked: bool) -> bool {
        let mut bytes = self.reservation.bytes;
        let size = LOCK_BYTES + key.len();
        if is_locked && self.keys.insert(Bytes::copy_from_slice(key)) {
            bytes += size;
        } else if !is_locked && self.keys.remove(key) {
            bytes -= size;
        }
        bytes <= LOCKS_BYTES_MAX && self.reservation.resize(bytes)
    }
}

/// The cache of one region's leader.
#[derive(Debug, Default)]
pub(crate) struct LeaderCache {
    memory: CacheMemory,
    /// The monotonic time of the last coprocessor request.
    now_ms: u64,
    /// `None` if the locks are not known.
    locks: Option<Locks>,
    /// The monotonic time before which the locks are not read again.
    locks_retry_ms: u64,
    /// The number of consecutive attempts that have failed to load the locks.
    locks_attempts: u32,
    pub(crate) recent: RecentWrites,
    /// Indexes of disjoint ranges, by start key.
    indexes: BTreeMap<Bytes, RangeIndex>,
    /// The index builds that missed the cache in the last coprocessor request.
    pub(in crate::group) cold_ranges: ColdRanges,
    pub(in crate::group) dead: DeadRanges,
}

impl LeaderCache {
    /// Makes this cache count towards `memory`.
    pub(crate) fn share(&mut self, memory: &CacheMemory) {
        if !Arc::ptr_eq(&self.memory.used, &memory.used) {
            *self = Self { memory: memory.clone(), ..Self::default() };
        }
    }

    /// Forgets the locks and the indexes.
    pub(crate) fn clear(&mut self) {
        self.locks = None;
        self.locks_retry_ms = 0;
        self.locks_attempts = 0;
        self.indexes.clear();
        self.dead = DeadRanges::default();
    }

    /// Evicts idle range indexes, and frees the slots of `recent` if they are idle.
    pub(crate) fn evict(&mut self, now_ms: u64) {
        let idle_ms = if self.memory.used() > self.memory.max / 4 * 3 { IDLE_MS_WHEN_FULL } else { IDLE_MS };
        self.indexes.retain(|_, index| now_ms < index.used_ms + idle_ms);
        self.recent.evict();
    }

    /// Records a proposed version.
    pub(crate) fn write(&mut self, key: &[u8], version: &Value) {
        self.recent.add_version(key, version.version, || self.memory.reservation());
        if !version.deleted {
            self.dead.cut(key);
        }
        if let Some(index) = self.index_of(key) {
            index.write(key, version);
        }
    }

    /// Records a proposed status record.
    pub(crate) fn set_outcome(&mut self, key: &[u8], start: u64) {
        self.recent.add_outcome(key, start, || self.memory.reservation());
    }

    /// Records that a lock is proposed, or its removal.
    pub(crate) fn set_lock(&mut self, key: &[u8], is_locked: bool) {
        self.dead.cut(key);
        if let Some(locks) = &mut self.locks
            && !locks.set(key, is_locked)
        {
            self.locks = None;
        }
    }

    /// Prepares for a coprocessor request.
    pub(super) fn prepare(&mut self, now_ms: u64) {
        self.cold_ranges = ColdRanges::default();
        self.now_ms = now_ms;
    }

    /// Whether the region's locks are unknown, and it is time to read them.
    pub(crate) const fn wants_locks(&self, now_ms: u64) -> bool {
        self.locks.is_none() && now_ms >= self.locks_retry_ms
    }

    /// Whether `key` may be locked in the newest proposed state.
    pub(crate) fn may_be_locked(&self, key: &[u8]) -> bool {
        self.locked().is_none_or(|locked| locked.contains(key))
    }

    /// Reads the region's locks, and keeps them unless they are too many.
    ///
    /// # Errors
    /// Returns the engine's error if a read fails or a row is corrupt.
    pub(crate) fn load_locks(
        &mut self,
        region: &Region,
        data: &dyn Data,
        overlay: &Overlay,
        now_ms: u64,
    ) -> Result<()> {
        self.locks_retry_ms = now_ms + (LOCKS_RETRY_MS << self.locks_attempts.min(LOCKS_RETRY_DOUBLINGS));
        self.locks_attempts = self.locks_attempts.saturating_add(1);
        let page = data.locks(&region.start, upper(region))?;
        let mut locks = Locks { keys: BTreeSet::new(), reservation: self.memory.reservation() };
        let mut all = page.found.iter().map(|lock| (&lock.key, true)).chain(overlay.locks());
        if page.next.is_none() && all.all(|(key, is_locked)| locks.set(key, is_locked)) {
            self.locks = Some(locks);
            self.locks_attempts = 0;
        }
        Ok(())
    }

    /// The region's locked keys, if they are known.
    pub(in crate::group) fn locked(&self) -> Option<&BTreeSet<Bytes>> {
        self.locks.as_ref().map(|locks| &locks.keys)
    }

    fn index_of(&mut self, key: &[u8]) -> Option<&mut RangeIndex> {
        let (_, index) = self.indexes.range_mut::<[u8], _>((Unbounded, Included(key))).next_back()?;
        (*key < *index.end).then_some(index)
    }

    /// An upper bound of the versions of `key`, if an index knows one.
    pub(super) fn newest(&mut self, key: &[u8]) -> Option<u64> {
        self.index_of(key).filter(|index| index.progress == Progress::Complete).map(|index| index.newest)
    }

    /// The complete index that covers `start..end`, if any.
    pub(super) fn complete(&mut self, (start, end): (&[u8], &[u8])) -> Option<&RangeIndex> {
        let now_ms = self.now_ms;
        let index = self
            .index_of(start)
            .filter(|index| index.progress == Progress::Complete && *end <= *index.end)?;
        index.used_ms = now_ms;
        Some(index)
    }

    /// The index of exactly this range, which is created if there is none. Returns `None` if the range
    /// overlaps another index, or cannot be indexed.
    pub(super) fn open(&mut self, (start, end): (&[u8], &[u8])) -> Option<&mut RangeIndex> {
        let last = self.indexes.range::<[u8], _>((Unbounded, Excluded(end))).next_back();
        if last.is_none_or(|(_, last)| *last.end <= *start) {
            let range = (Bytes::copy_from_slice(start), Bytes::copy_from_slice(end));
            let index = RangeIndex::new(range, self.memory.reservation(), self.now_ms)?;
            self.indexes.insert(index.start.clone(), index);
        }
        let index = self.indexes.get_mut(start)?;
        if *index.end != *end || index.progress == Progress::Abandoned {
            return None;
        }
        index.used_ms = self.now_ms;
        Some(index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(expires_at: u64) -> Value {
        Value { version: 7, expires_at, ..Value::default() }
    }

    #[test]
    fn indexes_do_not_overlap_and_release_their_memory_when_idle() {
        let mut cache = LeaderCache::default();
        let memory = CacheMemory::default();
        cache.share(&memory);
        assert!(cache.open((b"c", b"e")).is_some() && cache.open((b"e", b"f")).is_some());
        for (start, end) in [(b"a", b"d"), (b"c", b"d"), (b"d", b"e"), (b"a", b"z")] {
            assert!(cache.open((start, end)).is_none());
        }
        cache.write(b"d", &version(0));
        cache.evict(IDLE_MS - 1);
        assert_eq!(cache.open((b"c", b"e")).map(|index| index.rank(b"d")), Some((0, true)));
        cache.evict(IDLE_MS);
        assert_eq!(memory.used(), 0);
    }

    #[test]
    fn an_index_is_abandoned_when_memory_runs_out_or_a_row_expires() {
        let mut cache = LeaderCache::default();
        assert!(cache.open((b"a", b"b")).is_some() && cache.open((b"b", b"c")).is_some());
        cache.write(b"a", &version(1));
        assert!(cache.open((b"a", b"b")).is_none());
        let mut others = cache.memory.reservation();
        assert!(others.resize(cache.memory.max - cache.memory.used()));
        cache.write(b"b", &version(0));
        assert!(cache.open((b"b", b"c")).is_none() && cache.open((b"c", b"d")).is_none());
        assert_eq!(cache.memory.used(), cache.memory.max);
        cache.evict(IDLE_MS_WHEN_FULL);
        assert!(cache.open((b"b", b"c")).is_some());
    }
}
