//! Decides whether waiting for space can help.
//!
//! It can while a step runs that deletes files. If none does, a *review* starts the next thing that frees
//! space: a flush, taking back the files that backups hold, a sweep, the rewrite of one table without what
//! newer ones hide, the manifest's history, and at last the log that followers retain.
//!
//! 1. If it finds nothing, nobody waits until the tree has changed or space has come back.
//! 2. Further deletes in the memtable ask for a review only on behalf of new data. Otherwise a series of
//!    deletes would wait for a flush after every few of them, and those tiny tables would use up the floor.
//! 3. The tables are searched once for each state of the tree.

use super::{When, frees_space};
use crate::engine::{Engine, GcTick};
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::planted::{self, Bug};
use crate::splitmix;
use crate::sync::{AtomicBool, AtomicU64, Ordering};
use crate::vfs::Vfs;
use crate::write::WriteBatch;

/// A review flushes a memtable that has this fraction of its limit.
const FLUSHED_SHARE: u64 = 4;
/// A memtable's size counts whole chunks of its arenas, so one below this size may hold a single entry.
const FLUSHED_BYTES_MIN: u64 = 16 << 10;
/// A review trims a WAL that is larger than this many segments of the planned size.
const WAL_SEGMENTS_MAX: u64 = 3;
/// A review rewrites a manifest that has this much history.
const MANIFEST_HISTORY_BYTES: u64 = 2 << 10;
/// The number of times that writers are told to wait for a reader or another writer, which may never finish.
const POLLS_MAX: u64 = 20;
/// The bit of a review's stamp for a disk without headroom. Such a review tries all that another does.
const IS_SHORT: u64 = 2;

/// The kind of write that waits for space (rule 2).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::engine) enum Waiter {
    /// It is accepted even if nothing can be reclaimed.
    Delete,
    NewData,
}

impl Waiter {
    pub(in crate::engine) fn of(batch: &WriteBatch) -> Self {
        if frees_space(batch) { Self::Delete } else { Self::NewData }
    }

    /// The kind of a commit group. A batch that may use the WAL's reserve goes with the deletes.
    pub(in crate::engine) fn of_all<'b>(mut batches: impl Iterator<Item = &'b WriteBatch>) -> Self {
        if batches.all(|batch| batch.uses_reserve || frees_space(batch)) {
            Self::Delete
        } else {
            Self::NewData
        }
    }
}

#[derive(Default)]
pub(super) struct Review {
    /// See [`Engine::enable_space_reviews`].
    is_enabled: AtomicBool,
    is_due: AtomicBool,
    /// The [`Engine::review_stamp`] at which nothing was left to reclaim; otherwise 0.
    exhausted_at: AtomicU64,
    /// The [`Engine::rounded_deletes`] that this review has seen.
    seen_deletes: AtomicU64,
    /// See [`POLLS_MAX`]. It restarts when files are deleted.
    polls: AtomicU64,
    /// The same for readers. It restarts when they keep less than the `held_bytes` of the last poll, because
    /// a small memtable is flushed, and files are deleted, after every few writes.
    reader_polls: AtomicU64,
    held_bytes: AtomicU64,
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

    /// Returns a nonzero hash of the state that a review depends on: the tree, the oldest snapshot in it,
    /// and whether the headroom is used up.
    pub(in crate::engine) fn review_stamp(&self) -> u64 {
        let oldest = self.snapshots.oldest().0.min(self.flushed_seq());
        let state = [self.view.load().id, oldest.0].into_iter().fold(0, splitmix::nth) & !IS_SHORT | 1;
        if self.is_short_of_space() { state | IS_SHORT } else { state }
    }

    /// The deletes in the active memtable. Only the leading bits count, or a steady stream of deletes would
    /// keep other writers waiting for ever.
    fn rounded_deletes(&self) -> u64 {
        let view = self.view.load();
        let deletes = view.active.deletes() + view.active.range_fragments() as u64;
        let ignored_bits = deletes.checked_ilog2().unwrap_or(0).saturating_sub(3);
        deletes >> ignored_bits << ignored_bits
    }

    /// Whether a writer that lacks space is to wait. Asks for a review if that is unknown.
    pub(in crate::engine) fn may_reclaim(&self, waiter: Waiter) -> bool {
        let review = &self.space.review;
        if self.health.check_writable().is_err() {
            return false;
        }
        if self.health.is_out_of_space() {
            // The step that has failed may go on failing, so nobody waits. If it is a flush, the deletes in
            // the memtable are all that can free space.
            self.request_review(Waiter::NewData);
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

        if let Some(barrier) = self.gc.sweep_barrier() {
            // The sweep may be waiting for this very writer.
            return self.in_flight.passed(barrier)
                || review.polls.fetch_add(1, Ordering::Relaxed) < POLLS_MAX;
        }

        self.request_review(waiter) || (self.space.plan().is_much_held && self.may_poll_readers())
    }

    fn may_poll_readers(&self) -> bool {
        let review = &self.space.review;
        review.held_bytes.store(self.retired.held_bytes(), Ordering::Relaxed);
        review.reader_polls.fetch_add(1, Ordering::Relaxed) < POLLS_MAX
    }

    /// Asks for a review, unless the last one found nothing to reclaim in this same state. Returns whether it
    /// did.
    pub(in crate::engine) fn request_review(&self, waiter: Waiter) -> bool {
        let review = &self.space.review;
        let stamp = self.review_stamp();
        let is_exhausted = [stamp, stamp | IS_SHORT].contains(&review.exhausted_at.load(Ordering::Acquire));
        let waiter = if planted::is(Bug::DeletesAskForReviews) { Waiter::NewData } else { waiter };
        let has_new_deletes = waiter == Waiter::NewData
            && self.rounded_deletes() != review.seen_deletes.load(Ordering::Relaxed);
        let is_worthwhile = !is_exhausted || has_new_deletes || self.is_flush_worthwhile();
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

    /// Whether the active memtable is large enough to flush for space, or keeps a full WAL segment. A flush
    /// releases the WAL, and shows what the memtable has overwritten.
    fn is_flush_worthwhile(&self) -> bool {
        let view = self.view.load();
        let bytes_min = (self.space_share() / FLUSHED_SHARE).max(FLUSHED_BYTES_MIN);
        let bytes = self.unflushed_bytes(&view.active);
        let keeps_segment =
            || self.wal.log().is_some_and(|log| view.active.wal_segment() < log.end().segment);
        view.sealed.is_empty() && (bytes >= bytes_min || (bytes > 0 && keeps_segment()))
    }

    /// Starts whatever else frees space, since no compaction was left at `stamp`.
    pub(in crate::engine) fn review_space(&self, stamp: u64) -> Result<()> {
        let review = &self.space.review;
        let deletes = self.rounded_deletes();

        // Segments that were sized for a larger disk are free space that only takes a flush.
        if self.is_short_of_space() && !self.has_flush_work() {
            let bytes_max = WAL_SEGMENTS_MAX * self.space.plan().wal_segment_bytes;
            if self.wal.log().is_some_and(|log| log.file_bytes() > bytes_max) {
                // The small segment is made before the large ones go.
                self.yield_reserve_to_step();
                self.trim_log_above(bytes_max)?;
            }
            if self.has_flush_work() {
                return Ok(());
            }
        }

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

        if self.lacks_spare_space() && self.measure_space().is_much_held {
            self.retired.revoke_holds();
            self.remove_retired()?;
        }

        self.measure_space();
        let is_sweeping = self.gc.is_automatic && self.gc_tick()? != GcTick::Nothing;
        // Rule 3. While no flush fits, the search also counts the deletes in memtables.
        let is_searched = review.exhausted_at.load(Ordering::Acquire) == stamp | IS_SHORT
            && !self.is_flush_stuck()
            && !planted::is(Bug::TablesSearchedAgain);
        if is_sweeping || (self.is_short_of_space() && !is_searched && self.shrink_a_table()?) {
            return Ok(());
        }

        if self.is_short_of_space() {
            self.shrink_manifest()?;
        }
        self.release_retained_log()?;
        if self.is_short_of_space() {
            // Writers are about to be refused, and others could take what the last step has left.
            self.refill_reserve(When::AtRest);
        }
        review.seen_deletes.store(deletes, Ordering::Relaxed);
        review.exhausted_at.store(stamp, Ordering::Release);
        self.space.wanted_bytes.store(0, Ordering::Relaxed);
        Ok(())
    }

    /// Drops the manifest's history, which can be larger than a small database.
    fn shrink_manifest(&self) -> Result<()> {
        let mut install = self.install.lock();
        // The new file has less than half of the old one's size.
        if install.manifest.len_bytes() <= self.space.plan().held_bytes {
            match self.retry_with_reserve(|| install.manifest.shrink(MANIFEST_HISTORY_BYTES)) {
                // The old file still holds, and the review's next step needs no space.
                Err(error) if error.is_no_space() && install.manifest.dead().is_none() => {}
                shrunk => shrunk?,
            }
        }
        self.space.manifest_bytes.store(install.manifest.len_bytes(), Ordering::Relaxed);
        drop(install);
        self.measure_space();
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
        let review = &self.space.review;
        review.reopen();
        if self.retired.held_bytes() < review.held_bytes.load(Ordering::Relaxed) {
            review.reader_polls.store(0, Ordering::Relaxed);
        }
        if self.is_disk_small() || !self.is_disk_roomy() || self.is_short_of_space() || self.has_collections()
        {
            self.measure_space();
        }
    }
}
