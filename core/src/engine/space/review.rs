//! Decides whether waiting for space can help.
//!
//! It can while a step runs that deletes files. If none does, a *review* starts the next thing that frees
//! space: a flush, taking back the files that backups hold, a sweep, the rewrite of one table without what
//! newer ones hide, and at last the log that followers retain.
//! If it finds nothing, nobody waits until the tree has changed or space has come back.

use super::When;
use crate::engine::{Engine, GcTick};
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::splitmix;
use crate::sync::{AtomicBool, AtomicU64, Ordering};
use crate::vfs::Vfs;

/// A review flushes a memtable that has this fraction of its limit.
const FLUSHED_SHARE: u64 = 4;
/// The number of times that writers are told to wait for a reader or another writer, which may never finish.
const POLLS_MAX: u64 = 20;
/// The bit of a review's stamp for a disk without headroom. Such a review tries all that another does.
const IS_SHORT: u64 = 2;

#[derive(Default)]
pub(super) struct Review {
    /// See [`Engine::enable_space_reviews`].
    is_enabled: AtomicBool,
    is_due: AtomicBool,
    /// The [`Engine::review_stamp`] at which nothing was left to reclaim; otherwise 0.
    exhausted_at: AtomicU64,
    /// See [`POLLS_MAX`]. It restarts when files are deleted.
    polls: AtomicU64,
}

impl Review {
    /// Called when space has come back, with which more may be reclaimed.
    pub(super) fn reopen(&self) {
        self.exhausted_at.store(0, Ordering::Release);
        self.polls.store(0, Ordering::Relaxed);
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Called once the host has shown that it runs all background work. Until then a writer could wait for
    /// ever for a review, so it is refused instead.
    #[inline]
    pub fn enable_space_reviews(&self) {
        if !self.space.review.is_enabled() {
            self.space.review.is_enabled.store(true, Ordering::Relaxed);
        }
    }

    pub(in crate::engine) fn is_review_due(&self) -> bool {
        self.space.review.is_due.load(Ordering::Acquire)
    }

    pub(in crate::engine) fn claim_review(&self) -> bool {
        self.space.review.is_due.swap(false, Ordering::AcqRel)
    }

    /// Returns a nonzero hash of the state that a review depends on: the tree, the oldest snapshot in it, the
    /// memtable's deletes, and whether the headroom is used up.
    pub(in crate::engine) fn review_stamp(&self) -> u64 {
        let view = self.view.load();
        let oldest = self.snapshots.oldest().0.min(self.flushed_seq());
        // Only the leading bits count, or a steady stream of deletes would keep other writers waiting for
        // ever.
        let deletes = view.active.deletes() + view.active.range_fragments() as u64;
        let ignored_bits = deletes.checked_ilog2().unwrap_or(0).saturating_sub(3);
        let parts = [view.id, oldest.0, deletes >> ignored_bits << ignored_bits];
        let state = parts.into_iter().fold(0, splitmix::nth) & !IS_SHORT | 1;
        if self.is_short_of_space() { state | IS_SHORT } else { state }
    }

    /// Whether a writer that lacks space is to wait. Asks for a review if that is unknown.
    pub(in crate::engine) fn may_reclaim(&self) -> bool {
        let review = &self.space.review;
        if self.health.check_writable().is_err() {
            return false;
        }
        if self.health.is_out_of_space() {
            // The step that has failed may go on failing, so nobody waits.
            self.request_review();
            return false;
        }
        if self.is_freeing_space() {
            return true;
        }
        if !review.is_enabled() {
            return false;
        }
        if self.space.reserve.is_overdue() {
            return true;
        }

        let may_poll = || review.polls.fetch_add(1, Ordering::Relaxed) < POLLS_MAX;
        if let Some(barrier) = self.gc.sweep_barrier() {
            // The sweep may be waiting for this very writer.
            return self.in_flight.passed(barrier) || may_poll();
        }

        self.request_review() || (self.space.plan().is_much_held && may_poll())
    }

    /// Asks for a review, unless the last one found nothing to reclaim in this same state. Returns whether it
    /// did.
    pub(in crate::engine) fn request_review(&self) -> bool {
        let review = &self.space.review;
        let stamp = self.review_stamp();
        let is_exhausted = [stamp, stamp | IS_SHORT].contains(&review.exhausted_at.load(Ordering::Acquire));
        let is_worthwhile = !is_exhausted || self.is_flush_worthwhile();
        if is_worthwhile && !review.is_due.swap(true, Ordering::AcqRel) {
            self.signals.work_ready();
        }
        is_worthwhile
    }

    /// Whether a background step is about to delete files. It cannot take long: its output must fit the
    /// little space left.
    pub(super) fn is_freeing_space(&self) -> bool {
        let schedule = &self.schedule;
        self.has_flush_work()
            || schedule.flushing.is_set()
            || schedule.merges.load(Ordering::Acquire) > 0
            || self.retired.has_removable()
            || schedule.removing.is_set()
    }

    /// Whether the active memtable is large enough to flush for space. A flush releases the WAL, and shows
    /// what the memtable has overwritten.
    fn is_flush_worthwhile(&self) -> bool {
        let view = self.view.load();
        view.sealed.is_empty() && self.unflushed_bytes(&view.active) >= self.space_share() / FLUSHED_SHARE
    }

    /// Starts whatever else frees space, since no compaction was left at `stamp`.
    pub(in crate::engine) fn review_space(&self, stamp: u64) -> Result<()> {
        // A few deletes can hide large values, and the idle check that would notice them may be far away.
        // After a read error, the survey of the flushed table repeats the lookups and reports it.
        let hides_much = || {
            let view = self.view();
            view.sealed.is_empty()
                && !view.active.is_empty()
                && self.memtable_hides_much(&view).unwrap_or(true)
        };

        if self.is_flush_worthwhile() || hides_much() {
            return match self.rotate_memtable() {
                Err(Error::Busy(_)) => Ok(()),
                rotated => rotated,
            };
        }

        // Segments that were sized for a larger disk are free space that only takes a flush.
        if self.is_short_of_space() && !self.has_flush_work() {
            self.trim_log_above(2 * self.space_share())?;
            if self.has_flush_work() {
                return Ok(());
            }
        }

        if self.lacks_spare_space() && self.measure_space().is_much_held {
            self.retired.revoke_holds();
            self.remove_retired()?;
        }

        self.measure_space();
        let is_sweeping = self.gc.is_automatic && self.gc_tick()? != GcTick::Nothing;
        let has_found_work = is_sweeping || (self.is_short_of_space() && self.shrink_a_table()?);
        if !has_found_work {
            self.release_retained_log()?;
            if self.is_short_of_space() {
                // Writers are about to be refused, and others could take what the last step has left.
                self.refill_reserve(When::AtRest);
            }
            self.space.review.exhausted_at.store(stamp, Ordering::Release);
            self.space.wanted_bytes.store(0, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Releases the WAL that is retained for followers. This is the last resort, just before a write would be
    /// refused.
    fn release_retained_log(&self) -> Result<()> {
        if self.is_short_of_space() && self.wal.retention.bytes() > 0 {
            self.wal.retention.release_before(self.flush_floor(None));
            self.advance_log_floor()?;
            self.measure_space();
        }
        Ok(())
    }

    /// Called after files were deleted.
    pub(in crate::engine) fn note_space_freed(&self) {
        self.space.review.reopen();
        if self.is_disk_small() || !self.is_disk_roomy() || self.is_short_of_space() || self.has_collections()
        {
            self.measure_space();
        }
    }
}
