//! Whatever needs space asks here: it polls until waiting cannot help, and is then admitted or refused.

use alloc::format;

use nokv_formats::Kind;

use super::Waiter;
use crate::engine::Engine;
use crate::error::{Error, IoOp, Result};
use crate::index::MemIndex;
use crate::sync::Ordering;
use crate::vfs::{IoError, IoErrorKind, Vfs};
use crate::write::WriteBatch;

/// This fraction of the unreserved free space may be written before it is measured again.
const BUDGET_SHARE: u64 = 64;
/// Two mounts count as one disk if their free space differs by less than this fraction.
const SAME_DISK_SHARE: u64 = 32;

pub(super) const RECLAIMING: Error = Error::Busy("background work is about to free space");
/// The error for a write that has run out of space and may retry under a corrected space plan.
pub(in crate::engine) const FULLER_THAN_IT_SEEMED: Error = Error::Busy("the disk was fuller than it seemed");

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Fails with [`Error::Busy`] while new data is to wait for space. Call it before [`Engine::prepare`],
    /// because GC waits for prepared writers.
    #[inline]
    pub fn poll_space(&self, batch: &WriteBatch) -> Result<()> {
        if !self.space.lacks_room_for_writers() {
            return Ok(());
        }
        match Waiter::of(batch) {
            Waiter::Delete if !self.space.is_overdrawn() => Ok(()),
            waiter => self.poll_reclaim(waiter),
        }
    }

    /// Fails with [`Error::Busy`] if `bytes` outside the WAL would be refused, and space is being reclaimed
    /// for them.
    pub fn poll_space_for(&self, bytes: usize) -> Result<()> {
        let bytes = bytes as u64;
        if bytes < self.space.spare_bytes() / 2 || self.refresh_free_space(bytes).is_ok() {
            return Ok(());
        }
        self.poll_request(bytes)
    }

    /// Admits `bytes` of a file outside the database, whose disk has `free` bytes.
    ///
    /// # Errors
    /// If that is the database's own disk: [`Error::Busy`] while space is being reclaimed, and then a
    /// refusal.
    pub fn admit_copy(&self, free: u64, bytes: u64) -> Result<()> {
        let reading = self.read_disk();
        if !is_same_disk(reading.report, free) {
            return Ok(());
        }
        match self.admit_file(bytes) {
            // Garbage has been reclaimed in case the file counts against the database's quota. Only writing
            // the file shows whether it does.
            Err(error) if error.is_no_space() && reading.is_limited() => Ok(()),
            admitted => admitted,
        }
    }

    /// The size of the live data, if a copy of it would fit the database's disk without the garbage.
    pub fn copy_bytes_in_reach(&self) -> Option<u64> {
        let plan = self.measure_space();
        let live = self.view().tables.file_bytes() + self.value_log_live().values().sum::<u64>();
        let garbage = plan.stored_bytes.saturating_sub(live);
        plan.left_after(live.saturating_sub(garbage)).map(|_| live)
    }

    /// Whether a copy of `bytes` fits a destination that reports `free` bytes.
    pub fn has_room_for_copy(&self, free: u64, bytes: u64) -> bool {
        let plan = self.measure_space();
        let reading = self.read_disk();
        if !is_same_disk(reading.report, free) {
            return free >= bytes;
        }
        let needed = plan.reserve_bytes.saturating_add(plan.bytes_for_copy(bytes));
        reading.reported_bytes() == u64::MAX || free >= needed
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Requests space for `bytes` that do not fit now. Fails with `Busy` while space is being reclaimed for
    /// them.
    fn poll_request(&self, bytes: u64) -> Result<()> {
        let space = &self.space;
        // Garbage is limited to about the free space, so a much larger request is hopeless.
        if space.spare_bytes() > 0 && bytes / 2 > space.last_free_bytes() {
            return Ok(());
        }
        space.wanted_bytes.fetch_max(bytes, Ordering::Relaxed);
        self.measure_space();
        self.poll_reclaim(Waiter::NewData)?;
        space.wanted_bytes.store(0, Ordering::Relaxed);
        Ok(())
    }

    #[cold]
    fn poll_reclaim(&self, waiter: Waiter) -> Result<()> {
        let host_admits = self.space.host_reserve_bytes.load(Ordering::Relaxed) > 0;
        if !host_admits && self.may_reclaim(waiter) { Err(RECLAIMING) } else { Ok(()) }
    }

    /// As [`Engine::admit_copy`], on the database's own disk.
    pub(in crate::engine) fn admit_file(&self, bytes: u64) -> Result<()> {
        // Unlike a write, a file that does not fit does not count as a shortage, which would cost followers
        // their log.
        if self.left_after(bytes).is_some() {
            return Ok(());
        }
        self.poll_request(bytes)?;
        self.left_after(bytes).map(drop).ok_or_else(|| self.refusal())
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

    #[cold]
    pub(super) fn refresh_free_space(&self, bytes: u64) -> Result<()> {
        self.admit_if_left(self.left_after(bytes).or_else(|| self.yield_reserve_to_writer(bytes)))
    }

    /// As [`Engine::refresh_free_space`], for a request that no caller waits for, and that is thus worth no
    /// probe.
    pub(super) fn admit_in_background(&self, bytes: u64) -> Result<()> {
        self.admit_if_left(self.left_without_spares(bytes))
    }

    fn admit_if_left(&self, left: Option<u64>) -> Result<()> {
        self.space.is_short.store(left.is_none(), Ordering::Relaxed);
        let budget_bytes = (left.unwrap_or(0) / BUDGET_SHARE).min(self.space.reserve.budget_bytes());
        self.space.budget_bytes.store(budget_bytes, Ordering::Relaxed);
        left.map(drop).ok_or_else(|| self.refusal())
    }

    /// Returns the unreserved free space that `bytes` would leave, or `None` if they do not fit. If the free
    /// space is unknown, everything fits, and the write itself fails.
    fn left_after(&self, bytes: u64) -> Option<u64> {
        self.left_without_spares(bytes).or_else(|| {
            self.recheck_for_refusal();
            self.space.plan().left_after(bytes)
        })
    }

    fn left_without_spares(&self, bytes: u64) -> Option<u64> {
        self.measure_space().left_after(bytes).or_else(|| {
            self.drop_spare_segments();
            self.measure_space().left_after(bytes)
        })
    }

    fn refusal(&self) -> Error {
        self.no_space_for_gc(self.space.needed_for_gc_bytes.load(Ordering::Relaxed))
    }

    /// The error of a full disk. If less is free than GC has `needed`, it says how many bytes to free.
    pub(in crate::engine) fn no_space_for_gc(&self, needed: u64) -> Error {
        let no_space = IoError::new(IoErrorKind::NoSpace);
        let dir = self.dir();
        // Some writes will come before GC looks again.
        match (needed + needed / 8).saturating_sub(self.space.last_free_bytes()) {
            0 => Error::io(IoOp::Write.name(), dir, no_space),
            missing => Error::io(
                IoOp::Write.name(),
                format!("{dir} (free {missing} bytes so that GC can run)"),
                no_space,
            ),
        }
    }

    /// Whether any writer may have to wait for space. New data may have to wait longer, before it is refused.
    #[inline]
    pub(in crate::engine) fn writers_wait_for_space(&self) -> bool {
        self.level0_crowds_disk()
            || ((self.space.lacks_room_for_writers() || self.space.log_is_short.load(Ordering::Relaxed))
                && self.may_reclaim(Waiter::Delete))
    }
}

const fn is_same_disk(own_free: u64, other_free: u64) -> bool {
    own_free.abs_diff(other_free) <= own_free / SAME_DISK_SHARE
}

/// Whether the batch deletes something and writes only small values, as a queue pop does when it updates the
/// head.
pub(in crate::engine) fn frees_space(batch: &WriteBatch) -> bool {
    batch.value_bytes_max() <= 256
        && batch.iter().any(|op| matches!(op.kind, Kind::Delete | Kind::RangeDelete | Kind::Purge))
}
