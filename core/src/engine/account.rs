//! The account of disk space, from which all limits on garbage follow.
//!
//! ```text
//! | live data | garbage in tables and value log | retained for readers and followers | WAL | spare | headroom | reserve |
//!                                                                                          '--------- free ----------'
//! ```
//!
//! 1. Each kind of garbage, and the log that followers retain, may take as much as is spare. All of them lower the spare
//!    space, so they shrink together as the disk fills, and the price of reclaiming rises gradually.
//! 2. Writers slow down as they take the space that a running sweep of the value log still needs.
//! 3. Once nothing is spare, they wait while anything can be reclaimed. A *review* of the current tree decides that, and
//!    takes back the files that backups hold.
//! 4. After that they use the headroom. They are refused only at the reserve: see `space`.

use crate::engine::{Engine, GcTick};
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::sync::{AtomicBool, AtomicU64, Ordering};
use crate::vfs::Vfs;

/// Garbage below this fraction of the stored bytes is never worth its price.
const GARBAGE_SHARE_MIN: u64 = 64;
/// A review flushes a memtable that has this fraction of its limit.
const FLUSHED_SHARE: u64 = 4;
/// Writers are told this often to wait for a reader or another writer, which may never finish.
const POLLS_MAX: u64 = 20;

/// What the last review found.
#[derive(Default)]
pub(super) struct Review {
    /// A writer waits for the next one.
    is_due: AtomicBool,
    /// One more than the id of the last view in which nothing was left to reclaim.
    exhausted_view: AtomicU64,
    /// See [`POLLS_MAX`]. It restarts when files are deleted.
    polls: AtomicU64,
}

impl Review {
    pub(super) fn claim(&self) -> bool {
        self.is_due.swap(false, Ordering::AcqRel)
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// For a host that itself refuses new data below `bytes` of free space: garbage then leaves that much.
    #[doc(hidden)]
    pub fn set_host_reserve(&self, bytes: u64) {
        self.space.host_reserve_bytes.store(bytes, Ordering::Relaxed);
    }

    /// The spare bytes that the host lets new data take.
    pub(super) fn usable_bytes(&self) -> u64 {
        self.space.last_spare_bytes().saturating_sub(self.space.host_reserve_bytes.load(Ordering::Relaxed))
    }

    /// The garbage of one kind that the disk has space for.
    pub(super) fn garbage_bytes_max(&self) -> u64 {
        self.usable_bytes().max(self.space.last_stored_bytes() / GARBAGE_SHARE_MIN)
    }

    /// The live values that a new sweep may copy. While earlier victims are still being read, a sweep only takes space.
    pub(super) fn sweep_bytes_max(&self) -> u64 {
        let free_bytes = self.space.last_free_bytes().saturating_sub(self.memtables_bytes());
        (free_bytes / 2).saturating_sub(self.retired.held_bytes())
    }

    /// From 0 while a sweep needs half of the free space, to 1 when it needs all.
    #[inline]
    pub(super) fn sweep_debt(&self) -> f64 {
        2.0 * self.gc.unmoved_bytes() as f64 / self.space.last_free_bytes().max(1) as f64 - 1.0
    }

    /// Whether a writer that lacks space is to wait. Asks for a review if that is unknown.
    pub(super) fn may_reclaim(&self) -> bool {
        let review = &self.space.review;
        if self.health.is_out_of_space() {
            return false;
        }
        if self.is_freeing_space() {
            return true;
        }
        let may_poll = || review.polls.fetch_add(1, Ordering::Relaxed) < POLLS_MAX;
        if let Some(barrier) = self.gc.sweep_barrier() {
            // The sweep may be waiting for this very writer.
            return self.in_flight.passed(barrier) || may_poll();
        }
        if review.exhausted_view.load(Ordering::Acquire) != self.view.load().id + 1
            || self.is_flush_worthwhile()
        {
            if !review.is_due.swap(true, Ordering::AcqRel) {
                self.signals.work_ready();
            }
            return true;
        }
        self.is_much_held() && may_poll()
    }

    fn is_much_held(&self) -> bool {
        self.retired.held_bytes() > self.space.last_stored_bytes() / GARBAGE_SHARE_MIN
    }

    /// Whether a background step is about to delete files. It cannot take long: its output must fit the little space left.
    fn is_freeing_space(&self) -> bool {
        let schedule = &self.schedule;
        self.has_flush_work()
            || schedule.flushing.is_set()
            || schedule.merges.load(Ordering::Acquire) > 0
            || self.retired.has_removable()
            || schedule.removing.is_set()
    }

    /// A flush releases the WAL, and shows what the memtable has overwritten.
    fn is_flush_worthwhile(&self) -> bool {
        self.unflushed_bytes(&self.view.load().active) >= self.space_share() / FLUSHED_SHARE
    }

    /// Starts whatever else frees space, now that view `id` has no compaction left.
    pub(super) fn review_space(&self, id: u64) -> Result<()> {
        if self.is_flush_worthwhile() {
            return match self.rotate_memtable() {
                Err(Error::Busy(_)) => Ok(()),
                rotated => rotated,
            };
        }
        if self.is_much_held() {
            self.retired.revoke_holds();
            self.remove_retired()?;
        }
        self.measure_free_bytes();
        if !self.gc.growth.is_enabled() || self.gc_tick()? == GcTick::Nothing {
            self.space.review.exhausted_view.store(id + 1, Ordering::Release);
        }
        Ok(())
    }

    /// Called after files were deleted.
    pub(super) fn note_space_freed(&self) {
        self.space.review.exhausted_view.store(0, Ordering::Release);
        self.space.review.polls.store(0, Ordering::Relaxed);
        if self.is_disk_small() || !self.is_disk_roomy() {
            self.measure_free_bytes();
        }
    }

    /// Whether the database could double.
    pub(super) fn is_disk_roomy(&self) -> bool {
        self.usable_bytes() > self.space.last_stored_bytes()
    }
}
