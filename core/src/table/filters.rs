//! The filters of tables, and the cache that bounds their memory.
//!
//! Up to half of the capacity, filters are *pinned* whole while their table is open, and probing one is a
//! plain read. Further filters are divided into partitions, which are read on demand and evicted. A probe
//! needs one partition. With no capacity limit, all filters are pinned.
//!
//! 1. The total size is within the capacity and the loan after every call.
//! 2. A full cache reads a partition only after searches for absent keys have cost about as much as that. An
//!    undersized cache thus costs at most about twice as much as having no filters, and holds the filters
//!    that exclude keys.
//! 3. The first probe verifies the whole filter, a partition at a time, and keeps a checksum for each.
//! 4. The lock is a leaf. No file is read under it.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use nokv_formats::block::{self, TRAILER_BYTES};
use nokv_formats::filter::{Filter, FilterShape};
use nokv_formats::{Malformed, crc};

use super::compress::Compression;
use super::lookups::Lookups;
use super::open::Table;
use super::ring::{Cached, Ring, Slots};
use crate::access::budget::ReadTier;
use crate::error::{Error, Result};
use crate::sync::{AtomicBool, AtomicU32, Mutex, MutexGuard, Ordering};
use crate::vfs::Vfs;

/// The size of a filter partition. It is a multiple of the size of a filter's line.
const PARTITION_BYTES: u64 = if cfg!(test) { 128 } else { 16 << 10 };
/// About what one search without a filter reads, in bytes.
const SEARCH_BYTES: u32 = 4 << 10;
/// What follows the lines in a filter's section.
const TAIL_BYTES: usize = FilterShape::BYTES + TRAILER_BYTES;

/// Filter cache statistics. Counters reset on open.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FilterStats {
    /// Whole filters and partitions in memory.
    pub filters: usize,
    /// Bytes they hold.
    pub bytes: usize,
    /// Partitions evicted.
    pub evictions: u64,
    /// Partitions that were read on demand.
    pub reloads: u64,
}

/// The filter of one table.
pub(super) enum TableFilter {
    None,
    Pinned(Filter),
    Partitioned(Partitioned),
}

pub(super) struct Partitioned {
    shape: FilterShape,
    /// Where the lines lie in the file.
    extent: Range<u64>,
    /// The section's running checksum before each partition, and after the last.
    checksums: Box<[u32]>,
    /// For each partition, the bytes that searches for absent keys have read without it.
    wasted_bytes: Box<[AtomicU32]>,
    slots: Arc<Slots<Vec<u8>>>,
}

impl Partitioned {
    fn pinned_bytes(&self) -> usize {
        size_of_val(&*self.checksums) + size_of_val(&*self.wasted_bytes) + self.slots.memory_bytes()
    }
}

impl TableFilter {
    pub(super) fn memory_bytes(&self) -> usize {
        match self {
            Self::None => 0,
            Self::Pinned(filter) => filter.memory_bytes(),
            Self::Partitioned(parts) => parts.pinned_bytes() + parts.slots.resident_bytes(),
        }
    }
}

/// A filter's answer.
pub(super) enum Probe<'t> {
    Absent,
    Maybe,
    /// The key's partition is not in memory.
    Unfiltered(&'t AtomicU32),
}

impl Probe<'_> {
    #[inline]
    const fn of(may_contain: bool) -> Self {
        if may_contain { Self::Maybe } else { Self::Absent }
    }

    /// Records that the filter would have been of use.
    #[inline]
    pub(super) fn note_wasted_search(&self) {
        if let Self::Unfiltered(wasted_bytes) = self {
            wasted_bytes.fetch_add(SEARCH_BYTES, Ordering::Relaxed);
        }
    }
}

#[derive(Default)]
struct State {
    partitions: Ring<Vec<u8>>,
    pinned: usize,
    pinned_bytes: usize,
    /// The size of all partitioned filters, in memory or not.
    partitioned_bytes: u64,
    /// Borrowed memory, which adds to the capacity.
    loan: usize,
    reloads: u64,
}

/// The filters of a database. All methods may be called from any thread.
pub struct FilterCache {
    bound: usize,
    state: Mutex<State>,
    /// A partition did not fit, and nothing has changed since. It lets cold reads skip the lock.
    is_full: AtomicBool,
}

// Part of the public API.
impl core::panic::UnwindSafe for FilterCache {}

impl FilterCache {
    /// Keeps at most `bound` bytes of filters; 0 = no bound.
    pub(super) fn new(bound: usize) -> Self {
        Self { bound, state: Mutex::new(State::default()), is_full: AtomicBool::new(false) }
    }

    /// The capacity in bytes; 0 = unlimited.
    pub fn bound(&self) -> usize {
        self.bound
    }

    /// Returns current statistics.
    pub fn stats(&self) -> FilterStats {
        let state = self.state.lock();
        FilterStats {
            filters: state.pinned + state.partitions.count,
            bytes: state.pinned_bytes + state.partitions.bytes,
            evictions: state.partitions.evictions,
            reloads: state.reloads,
        }
    }

    /// Borrows as much of `offered` as the filters lack, and returns that.
    pub(super) fn set_loan(&self, offered: usize) -> usize {
        let mut state = self.change();
        let own = self.bound.saturating_sub(state.pinned_bytes);
        let loan = state.partitioned_bytes.saturating_sub(own as u64).min(offered as u64) as usize;
        state.loan = loan;
        let _evicted = state.partitions.shrink_to(own + loan);
        drop(state);
        loan
    }

    pub(super) fn loan(&self) -> usize {
        self.state.lock().loan
    }

    fn try_pin(&self, bytes: usize) -> bool {
        let mut state = self.change();
        let pinned_bytes = state.pinned_bytes.saturating_add(bytes);
        if self.bound != 0 && pinned_bytes > self.bound / 2 {
            return false;
        }
        state.pinned += 1;
        state.pinned_bytes = pinned_bytes;
        let limit = (self.bound + state.loan).saturating_sub(pinned_bytes);
        let _evicted = state.partitions.shrink_to(limit);
        drop(state);
        true
    }

    fn unpin(&self, bytes: usize) {
        let mut state = self.change();
        state.pinned -= 1;
        state.pinned_bytes -= bytes;
    }

    fn change(&self) -> MutexGuard<'_, State> {
        let state = self.state.lock();
        self.is_full.store(false, Ordering::Relaxed);
        state
    }

    fn admits(&self, bytes: usize, may_evict: bool) -> bool {
        if !may_evict && self.is_full.load(Ordering::Relaxed) {
            return false;
        }
        let state = self.state.lock();
        let room = (self.bound + state.loan).saturating_sub(state.pinned_bytes);
        let fits = bytes + state.partitions.bytes <= room;
        self.is_full.store(!fits, Ordering::Relaxed);
        fits || (may_evict && bytes <= room)
    }

    fn insert(&self, slots: &Arc<Slots<Vec<u8>>>, n: usize, lines: Vec<u8>) {
        let bytes = lines.len();
        let cached = Cached::new(lines, bytes);
        let mut state = self.change();
        let limit = self.bound + state.loan - state.pinned_bytes;
        let _evicted = state.partitions.insert(slots, n, &cached, limit);
        state.reloads += 1;
        drop(state);
    }
}

impl<V: Vfs> Table<V> {
    /// False if no entry of a key with this hash is in the table. A filter that cannot be read excludes
    /// nothing and is an error.
    ///
    /// # Errors
    /// Fails if the table cannot be loaded.
    #[inline]
    pub fn may_contain(&self, key_hash: u64) -> Result<bool> {
        let mut counts = Lookups::default();
        let may = self.probe_without_search(key_hash, &mut counts);
        self.shared.lookups.add(&counts);
        may
    }

    /// Like [`Table::may_contain`], for compaction: does not count as a lookup, and returns true on error.
    pub(crate) fn may_hold(&self, key_hash: u64) -> bool {
        self.probe_without_search(key_hash, &mut Lookups::default()).unwrap_or(true)
    }

    fn probe_without_search(&self, key_hash: u64, counts: &mut Lookups) -> Result<bool> {
        let probe = self
            .probe_filter(key_hash, counts, ReadTier::Disk)
            .inspect_err(|error| self.note_error(error))?;
        probe.note_wasted_search();
        Ok(!matches!(probe, Probe::Absent))
    }

    #[inline]
    pub(super) fn probe_filter(
        &self,
        key_hash: u64,
        counts: &mut Lookups,
        tier: ReadTier,
    ) -> Result<Probe<'_>> {
        let probe = match self.filter_from(tier)? {
            TableFilter::None => return Ok(Probe::Maybe),
            TableFilter::Pinned(filter) => Probe::of(filter.may_contain(key_hash)),
            TableFilter::Partitioned(parts) => self.probe_partition(parts, key_hash, counts, tier)?,
        };
        counts.filters += 1;
        counts.filter_excluded += u64::from(matches!(probe, Probe::Absent));
        Ok(probe)
    }

    fn probe_partition<'t>(
        &self,
        parts: &'t Partitioned,
        key_hash: u64,
        counts: &mut Lookups,
        tier: ReadTier,
    ) -> Result<Probe<'t>> {
        let line = parts.shape.offset_of(key_hash);
        let n = (line / PARTITION_BYTES) as usize;
        let within = line % PARTITION_BYTES;
        let probe = |lines: &[u8]| Probe::of(parts.shape.may_contain(&lines[within as usize..], key_hash));
        if let Some(cached) = parts.slots.get(n) {
            return Ok(probe(&cached.value));
        }

        let offset = parts.extent.start + line - within;
        let wasted_bytes = &parts.wasted_bytes[n];
        let len = PARTITION_BYTES.min(parts.extent.end - offset) as usize;
        let mut answer = Probe::Unfiltered(wasted_bytes);
        // Rule 2: evict for this partition only once its absence has cost as much as reading it.
        if self.shared.filters.admits(len, wasted_bytes.load(Ordering::Relaxed) as usize >= len) {
            let lines = self.read_stored(offset, len, tier)?;
            if crc::extend(parts.checksums[n], &lines) != parts.checksums[n + 1] {
                return Err(Error::corrupt(self.path(), offset, "the filter changed since it was last read"));
            }
            answer = probe(&lines);
            wasted_bytes.store(0, Ordering::Relaxed);
            self.shared.filters.insert(&parts.slots, n, lines);
        }

        counts.filter_misses += 1;
        Ok(answer)
    }

    /// Returns the table's filter, and loads it on first use. Only a read that may wait does that load.
    #[inline]
    pub(super) fn filter_from(&self, tier: ReadTier) -> Result<&TableFilter> {
        match self.filter.get() {
            Some(filter) => Ok(filter),
            None => {
                tier.check_may_wait()?;
                self.filter.get_or_try(|| self.load_filter())
            }
        }
    }

    fn load_filter(&self) -> Result<TableFilter> {
        let section = self.loaded()?.filter_at.clone();
        if section.is_empty() {
            return Ok(TableFilter::None);
        }
        let line_bytes = (section.end - section.start).saturating_sub(TAIL_BYTES as u64);
        if let Ok(bytes) = usize::try_from(line_bytes)
            && self.shared.filters.try_pin(bytes)
        {
            let filter = self.read_filter(section).inspect_err(|_| self.shared.filters.unpin(bytes));
            return filter.map(TableFilter::Pinned);
        }
        let parts = self.partition_filter(section.start..section.start + line_bytes)?;
        self.shared.pin(parts.pinned_bytes());
        self.shared.filters.state.lock().partitioned_bytes += line_bytes;
        Ok(TableFilter::Partitioned(parts))
    }

    pub(super) fn read_filter(&self, section: Range<u64>) -> Result<Filter> {
        let origin = self.origin(section.start);
        Filter::decode(&self.read_section(section)?).map_err(|m| origin.malformed(m))
    }

    /// Verifies the filter whose lines lie at `extent`.
    fn partition_filter(&self, extent: Range<u64>) -> Result<Partitioned> {
        let origin = self.origin(extent.start);
        let mut sum = block::checksum(origin.uid, origin.offset, &[]);
        let mut checksums = Vec::from([sum]);
        for offset in extent.clone().step_by(PARTITION_BYTES as usize) {
            let len = PARTITION_BYTES.min(extent.end - offset) as usize;
            sum = crc::extend(sum, &self.read_stored(offset, len, ReadTier::Disk)?);
            checksums.push(sum);
        }

        let tail = self.read_stored(extent.end, TAIL_BYTES, ReadTier::Disk)?;
        let (covered, stored_sum) = tail.split_at(TAIL_BYTES - size_of::<u32>());
        if crc::extend(sum, covered).to_le_bytes() != stored_sum {
            return Err(origin.malformed(Malformed::new(0, "block checksum")));
        }
        if origin.codec(covered[FilterShape::BYTES])? != Compression::None {
            return Err(origin.malformed(Malformed::new(0, "uncompressed section")));
        }

        let count = checksums.len() - 1;
        Ok(Partitioned {
            shape: FilterShape::decode(covered, extent.end - extent.start)
                .map_err(|m| origin.malformed(m))?,
            extent,
            checksums: checksums.into(),
            wasted_bytes: (0..count).map(|_| AtomicU32::new(0)).collect(),
            slots: Slots::new(count),
        })
    }

    /// Releases the filter's charges when the table is dropped.
    pub(super) fn release_filter(&self) {
        match self.filter.get() {
            None | Some(TableFilter::None) => {}
            Some(TableFilter::Pinned(filter)) => self.shared.filters.unpin(filter.memory_bytes()),
            Some(TableFilter::Partitioned(parts)) => {
                let mut state = self.shared.filters.change();
                state.partitioned_bytes -= parts.extent.end - parts.extent.start;
                let _evicted = state.partitions.remove(&parts.slots);
                drop(state);
                self.shared.unpin(parts.pinned_bytes(), None);
            }
        }
    }
}
