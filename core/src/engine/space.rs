//! Low disk space handling: rejects new data while there is still enough space to reclaim more.
//!
//! Called by writers and background steps. A delete frees space only through flush, compaction and GC, which all
//! write before they delete. If the file system reports its free space, some is reserved for them:
//! 1. Large values and WAL preallocation are refused if less than [`Engine::reserve_bytes`] would remain.
//! 2. If no segment can be preallocated, the last quarter of the active one is reserved for batches that delete.
//!    Batches marked with [`WriteBatch::use_reserve`] share its first half.
//! 3. If a background step still runs out of space, because others use the disk too, the preallocated segment is
//!    deleted. None is preallocated while a flush waits for space.
//! 4. Spare WAL segments are deleted before anything is refused.
//! 5. WAL segments and memtables are limited to shares of the free space, so that flushes release the WAL in time. A
//!    writer that outruns them waits instead of being refused.
//! 6. On a small disk, level 0 is compacted while the result still fits, and writers wait for that.
//! 7. Files and compactions are small enough for the reserve: see `step_sizes`.
//! 8. Nothing is refused while space can be reclaimed: see `account`.

use alloc::string::ToString;

use nokv_formats::Kind;

use crate::engine::Engine;
use crate::engine::account::RECLAIMING;
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::memtable::Memtable;
use crate::sync::{AtomicBool, AtomicU64, Ordering};
use crate::vfs::{IoError, IoErrorKind, Vfs};
use crate::write::WriteBatch;

/// Maximum reserve for the manifest and the first WAL segment of the next open.
const RESERVE_MARGIN_BYTES: u64 = 1 << 20;
/// `1 / BUDGET_DIVISOR` of the unreserved free space may be written before it is checked again.
const BUDGET_DIVISOR: u64 = 8;
/// A WAL segment takes at most `1 / SEGMENT_SHARE` of the free space.
const SEGMENT_SHARE: u64 = 16;
/// A memtable with its separated values holds at most this many such segments.
const MEMTABLE_SEGMENTS: u64 = 2;

/// Cached free space state.
#[derive(Default)]
pub(crate) struct Space {
    /// Bytes that may be written before the next check.
    budget_bytes: AtomicU64,
    /// The last check found too little space.
    is_short: AtomicBool,
    /// No WAL segment can be preallocated.
    log_is_short: AtomicBool,
    /// Writers wait for a compaction of level 0.
    is_crowded: AtomicBool,
    /// The bitwise complement of the free bytes at the last check, so that the default is no limit.
    not_free_bytes: AtomicU64,
    /// The size of the tables and the value log at the last check.
    stored_bytes: AtomicU64,
    /// If the last merge ran out of space, the free bytes from which it is worth another try; otherwise 0.
    retry_from_bytes: AtomicU64,
}

impl Space {
    #[inline]
    pub(super) fn has_merge_run_out(&self) -> bool {
        self.last_free_bytes() < self.retry_from_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn last_stored_bytes(&self) -> u64 {
        self.stored_bytes.load(Ordering::Relaxed)
    }

    #[inline]
    pub(super) fn last_free_bytes(&self) -> u64 {
        !self.not_free_bytes.load(Ordering::Relaxed)
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    pub(super) fn memtables_bytes(&self) -> u64 {
        self.view.load().memtables().map(|m| m.memory_bytes().saturating_sub(m.filter_bytes()) as u64).sum()
    }

    /// The reserve for background work: enough to flush all memtables and run one compaction, plus a margin.
    pub(super) fn reserve_bytes(&self) -> u64 {
        // A cluster node must apply what is committed, so it refuses new data by a reserve of its own.
        let step = if self.wal.log().is_some_and(|log| log.has_groups()) { 0 } else { self.step_bytes() };
        (self.memtables_bytes() + step)
            .saturating_add(RESERVE_MARGIN_BYTES.min(self.options.wal_segment_bytes))
    }

    /// Checks that `bytes` of new data may be written.
    ///
    /// # Errors
    /// [`IoErrorKind::NoSpace`] if the write would use the reserve.
    #[inline]
    pub(crate) fn check_free_space(&self, bytes: u64) -> Result<()> {
        let take = |budget_bytes: u64| budget_bytes.checked_sub(bytes);
        match self.space.budget_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take) {
            Ok(_) => Ok(()),
            Err(_) => self.refresh_free_space(bytes),
        }
    }

    pub(super) fn measure_free_bytes(&self) -> u64 {
        let free_bytes = self.directory.free_bytes();
        self.space.not_free_bytes.store(!free_bytes, Ordering::Relaxed);
        if let Some(log) = self.wal.log().filter(|_| free_bytes != u64::MAX) {
            log.set_size_limit(free_bytes / SEGMENT_SHARE);
            self.space.stored_bytes.store(self.measure_stored_bytes(), Ordering::Relaxed);
            self.vlog.set_size_limit(self.segment_bytes());
        }
        self.update_account(free_bytes);
        free_bytes
    }

    /// Called by a writer, so that the reserve also holds while no background step looks at it.
    pub(super) fn note_new_segment(&self) {
        if self.measure_free_bytes() < self.reserve_bytes() {
            self.space.log_is_short.store(true, Ordering::Relaxed);
        }
    }

    pub(super) fn note_merge(&self, result: &Result<()>) {
        let retry_from = match result {
            Err(error) if error.is_no_space() => self.measure_free_bytes().saturating_mul(2).max(1),
            Err(_) => return,
            Ok(()) => 0,
        };
        self.space.retry_from_bytes.store(retry_from, Ordering::Relaxed);
    }

    /// Called at each idle check. Notices that space has come back.
    pub(super) fn poll_free_space(&self) {
        let free_bytes = self.measure_free_bytes();
        if self.space.log_is_short.load(Ordering::Relaxed)
            && !self.health.is_out_of_space()
            && self.wal.log().is_some_and(|log| free_bytes >= self.reserve_bytes() + log.next_bytes())
        {
            self.space.log_is_short.store(false, Ordering::Relaxed);
        }
    }

    /// Called after a flush. If the free space is unknown, only a failed allocation lowers the limit of segments, and
    /// this raises it again slowly.
    pub(super) fn note_log_released(&self) {
        if self.measure_free_bytes() == u64::MAX
            && let Some(log) = self.wal.log()
        {
            log.set_size_limit(log.size_limit().saturating_add(log.size_limit() / 64));
        }
    }

    /// The bytes of unflushed writes, or of value-log garbage, that the free space allows at a time.
    #[inline]
    pub(super) fn space_share(&self) -> u64 {
        self.wal.log().map_or(u64::MAX, |log| log.size_limit().saturating_mul(MEMTABLE_SEGMENTS))
    }

    /// Whether less than two full memtables fit the disk.
    #[inline]
    pub(super) fn is_disk_small(&self) -> bool {
        self.space.last_free_bytes() / 2 < self.options.memtable_bytes as u64
    }

    /// Whether level 0 has an eighth of the free space of a small disk.
    #[inline]
    pub(super) fn level0_crowds_disk(&self) -> bool {
        self.is_disk_small()
            && !self.space.has_merge_run_out()
            && !self.health.is_out_of_space()
            && self.view.load().tables.levels()[0].file_bytes() >= self.space_share()
    }

    /// Whether the active memtable must be sealed before the next write. While flushes lack space, it may grow to its
    /// full size, for the deletes that free some.
    #[inline]
    pub(super) fn is_full(&self, active: &Memtable<I>) -> bool {
        active.memory_bytes() >= self.options.memtable_bytes
            || (self.unflushed_bytes(active) >= self.space_share() && !self.health.is_out_of_space())
    }

    /// The size of a memtable's entries and separated values.
    #[inline]
    pub(super) fn unflushed_bytes(&self, memtable: &Memtable<I>) -> u64 {
        let bytes = memtable.memory_bytes().saturating_sub(memtable.filter_bytes()) as u64;
        if memtable.is_empty() { 0 } else { bytes + memtable.value_bytes() }
    }

    #[cold]
    pub(super) fn refresh_free_space(&self, bytes: u64) -> Result<()> {
        // If free space is unknown, rely on the write itself failing.
        let measure = || self.measure_free_bytes().checked_sub(self.reserve_bytes())?.checked_sub(bytes);
        let mut left = measure();
        if left.is_none() && self.drop_spare_segments() {
            left = measure();
        }
        self.space.is_short.store(left.is_none(), Ordering::Relaxed);
        self.space.budget_bytes.store(left.unwrap_or(0) / BUDGET_DIVISOR, Ordering::Relaxed);
        match left {
            Some(_) => Ok(()),
            None => Err(Error::io("write", self.dir().to_string(), IoError::new(IoErrorKind::NoSpace))),
        }
    }

    /// Whether the last free space check or background step ran out of space.
    pub fn is_short_of_space(&self) -> bool {
        self.space.is_short.load(Ordering::Relaxed) || self.health.is_out_of_space()
    }

    /// Is the next log segment to be made now?
    pub(super) fn wants_log_segment(&self) -> bool {
        let Some(log) = self.wal.log().filter(|log| log.wants_next()) else { return false };
        self.measure_free_bytes();
        let flush_waits = self.has_flush_work() && self.health.is_out_of_space();
        let is_short = flush_waits || self.check_free_space(log.next_bytes()).is_err();
        self.space.log_is_short.store(is_short, Ordering::Relaxed);
        !is_short
    }

    /// Whether a writer may have to wait for space.
    #[inline]
    pub(super) fn writers_wait_for_space(&self) -> bool {
        self.level0_crowds_disk()
            || ((self.account.spare_bytes() == 0 || self.space.log_is_short.load(Ordering::Relaxed))
                && self.may_reclaim())
    }

    /// Returns the error for a writer if the rest of the WAL is reserved for deletes. The caller holds `commit`.
    #[inline]
    pub(super) fn wal_reserve_error(&self) -> Option<Error> {
        if self.level0_crowds_disk() {
            // The free space may have shrunk since the last background step.
            if !self.space.is_crowded.swap(true, Ordering::Relaxed) {
                self.signals.work_ready();
            }
            return Some(Error::Busy("a compaction is about to free space"));
        }
        self.space.is_crowded.store(false, Ordering::Relaxed);
        if !self.space.log_is_short.load(Ordering::Relaxed) {
            return None;
        }
        let log = self.wal.log().filter(|log| log.is_running_out())?;
        // ORDER: before the measurement, which a step that ends meanwhile would outdate.
        let may_wait = self.may_reclaim();
        let full = self.refresh_free_space(log.next_bytes()).err()?;
        Some(if may_wait || self.may_reclaim() { RECLAIMING } else { full })
    }

    /// Whether batches marked with [`WriteBatch::use_reserve`] may still use the WAL's reserve.
    pub(super) fn is_wal_reserve_shared(&self) -> bool {
        self.wal.log().is_some_and(|log| !log.is_in_last_eighth())
    }

    /// Deletes the preallocated WAL segment after a background step ran out of space.
    pub(super) fn release_preallocated(&self) {
        // The cached budget is stale.
        self.space.budget_bytes.store(0, Ordering::Relaxed);
        if let Some(log) = self.wal.log() {
            self.space.log_is_short.store(true, Ordering::Relaxed);
            log.drop_next();
        }
        self.drop_spare_segments();
    }

    /// Returns whether that freed space. A spare that cannot be deleted is kept, and the close reports the error.
    fn drop_spare_segments(&self) -> bool {
        self.wal.log().is_some_and(|log| matches!(log.drop_spares(), Ok(true)))
    }
}

/// Whether the batch deletes something and writes only small values, as a queue pop does when it updates the head.
pub(super) fn frees_space(batch: &WriteBatch) -> bool {
    batch.value_bytes_max() <= 256
        && batch.iter().any(|op| matches!(op.kind, Kind::Delete | Kind::RangeDelete | Kind::Purge))
}
