//! Keeps the WAL and the memtables within the free space, and a part of the WAL for deletes.
//!
//! 1. WAL segments and memtables are limited to shares of the free space, so that flushes release the WAL in
//!    time.
//! 2. If no segment can be preallocated, the last quarter of the active one is reserved for batches that
//!    delete. Batches marked with [`crate::write::WriteBatch::use_reserve`] share its first half.
//! 3. If a background step still runs out of space, because others use the disk too, the preallocated segment
//!    is deleted. None is preallocated while a flush waits for space.
//! 4. On a small disk, level 0 is compacted while the result still fits, and writers wait for that.

use super::admission::RECLAIMING;
use super::policy::wal_segment_bytes_max;
use super::{Reading, Waiter};
use crate::engine::Engine;
use crate::error::Error;
use crate::index::MemIndex;
use crate::memtable::Memtable;
use crate::sync::Ordering;
use crate::vfs::Vfs;

/// A memtable with its separated values holds at most this many WAL segments.
const MEMTABLE_SEGMENTS: u64 = 2;

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    pub(super) fn limit_log(&self, reading: &Reading) {
        self.wal.retention.note_free_bytes(reading.free_bytes, self.space.review.is_enabled());
        if let Some(log) = self.wal.log() {
            log.set_size_limit(wal_segment_bytes_max(reading.free_bytes, reading.capacity.reserve_bytes));
        }
    }

    pub(in crate::engine) fn memtables_bytes(&self) -> u64 {
        self.view.load().memtables().map(|m| m.entry_bytes() as u64).sum()
    }

    /// Checks the free space when a writer starts a new WAL segment, so that the reserve also holds while no
    /// background step looks at it.
    pub(in crate::engine) fn note_new_segment(&self) {
        if self.measure_space().left_after(0).is_none() {
            self.space.log_is_short.store(true, Ordering::Relaxed);
        }
    }

    /// Called at each idle check. Notices that space has come back.
    pub(in crate::engine) fn poll_free_space(&self) {
        let plan = self.measure_space();
        if self.space.log_is_short.load(Ordering::Relaxed)
            && !self.health.is_out_of_space()
            && self.wal.log().is_some_and(|log| plan.left_after(log.next_bytes()).is_some())
        {
            self.space.log_is_short.store(false, Ordering::Relaxed);
        }
    }

    /// The bytes of unflushed writes, or of value-log garbage, that the free space allows at a time.
    #[inline]
    pub(in crate::engine) fn space_share(&self) -> u64 {
        self.wal.log().map_or(u64::MAX, |log| log.size_limit().saturating_mul(MEMTABLE_SEGMENTS))
    }

    /// Whether less than two full memtables fit the disk.
    #[inline]
    pub(in crate::engine) fn is_disk_small(&self) -> bool {
        self.space.last_free_bytes() / 2 < self.options.memtable_bytes as u64
    }

    /// Whether level 0 has an eighth of the free space of a small disk.
    #[inline]
    pub(in crate::engine) fn level0_crowds_disk(&self) -> bool {
        self.is_disk_small()
            && !self.space.lacks_room_for_merges()
            && !self.health.is_out_of_space()
            && self.view.load().tables.levels()[0].file_bytes() >= self.space_share()
    }

    /// Whether the active memtable must be sealed before the next write. While flushes lack space, it may
    /// grow to its full size, for the deletes that free some.
    #[inline]
    pub(in crate::engine) fn is_full(&self, active: &Memtable<I>) -> bool {
        let bytes = active.memory_bytes();
        let share = self.space_share();
        // The memory is an upper bound of the entries, and spares most writes the exact statistic.
        let fills_share =
            bytes as u64 + active.value_bytes() >= share && self.unflushed_bytes(active) >= share;
        bytes >= self.options.memtable_bytes || (fills_share && !self.health.is_out_of_space())
    }

    /// The size of a memtable's entries and separated values.
    #[inline]
    pub(in crate::engine) fn unflushed_bytes(&self, memtable: &Memtable<I>) -> u64 {
        memtable.entry_bytes() as u64 + memtable.value_bytes()
    }

    /// Is the next log segment to be made now?
    pub(in crate::engine) fn wants_log_segment(&self) -> bool {
        let Some(log) = self.wal.log().filter(|log| log.wants_next()) else { return false };
        let flush_waits =
            self.has_flush_work() && (self.health.is_out_of_space() || self.space.reserve.has_run_out());
        let is_short = flush_waits || self.admit_in_background(log.next_bytes()).is_err();
        self.space.log_is_short.store(is_short, Ordering::Relaxed);
        !is_short
    }

    /// Returns the error for a writer if the rest of the WAL is reserved for deletes. The caller holds
    /// `commit`. `waiter` is called only if space is short.
    #[inline]
    pub(in crate::engine) fn wal_reserve_error(&self, waiter: impl FnOnce() -> Waiter) -> Option<Error> {
        if self.level0_crowds_disk() {
            // The free space may have shrunk since the last background step.
            if !self.space.is_crowded.swap(true, Ordering::Relaxed) {
                self.signals.work_ready();
            }
            return Some(Error::Busy("a compaction is about to free space"));
        }
        self.space.is_crowded.store(false, Ordering::Relaxed);
        let needed_bytes = if self.space.is_overdrawn() {
            0
        } else if self.space.log_is_short.load(Ordering::Relaxed) {
            self.wal.log().filter(|log| log.is_running_out())?.next_bytes()
        } else {
            return None;
        };
        let waiter = waiter();
        // ORDER: before the measurement, which a step that ends meanwhile would outdate.
        let may_wait = self.may_reclaim(waiter);
        let full = self.refresh_free_space(needed_bytes).err()?;
        Some(if may_wait || self.may_reclaim(waiter) { RECLAIMING } else { full })
    }

    /// Whether batches marked with `use_reserve` may still use the WAL's reserve.
    pub(in crate::engine) fn is_wal_reserve_shared(&self) -> bool {
        self.wal.log().is_some_and(|log| !log.is_in_last_eighth())
    }

    /// Deletes the preallocated WAL segment after a background step ran out of space.
    pub(in crate::engine) fn release_preallocated(&self) {
        // The cached budget is stale.
        self.space.budget_bytes.store(0, Ordering::Relaxed);
        if let Some(log) = self.wal.log() {
            self.space.log_is_short.store(true, Ordering::Relaxed);
            log.drop_next();
        }
        self.drop_spare_segments();
    }

    /// Deletes the spare WAL segments. One that cannot be deleted is kept, and the close reports the error.
    pub(super) fn drop_spare_segments(&self) {
        if let Some(log) = self.wal.log() {
            let _ = log.drop_spares();
        }
    }
}
