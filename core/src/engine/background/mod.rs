//! Background work scheduling. The host polls for a step and runs it on a thread of its choice.

use nokv_formats::Seq;

use crate::engine::Engine;
use crate::engine::compaction::Claim;
use crate::engine::gc::CollectStep;
use crate::engine::state::is_transient;
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::memtable::Memtable;
use crate::sync::{Arc, Ordering};
use crate::vfs::Vfs;
use crate::wal::{Appended, BatchLog, Position};

pub(super) mod backlog;
pub(super) mod populate;

/// WAL bytes appended between checks for whether to preallocate the next segment.
const PREALLOCATE_CHECK_BYTES: u64 = 64 << 10;

/// A claimed background step. Always run it: dropping it never releases the claim.
pub enum Work<I> {
    /// Write the oldest sealed memtable as a table.
    Flush(Arc<Memtable<I>>),
    /// Merge or move tables.
    Compact(Claim),
    /// Unlink files that nobody reads any more.
    RemoveRetired,
    /// Preallocate the next WAL segment, or fault in pages ahead of the writers.
    PrepareLog,
    /// One step of an automatic value-log collection.
    Collect(CollectStep),
}

impl<I> core::fmt::Debug for Work<I> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(match self {
            Self::Flush(_) => "flush",
            Self::Compact(claim) => return claim.fmt(f),
            Self::RemoveRetired => "remove retired files",
            Self::PrepareLog => "prepare the log",
            Self::Collect(_) => "value-log collection",
        })
    }
}

/// The write stall state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stall {
    /// No stall.
    None,
    /// Delay each write in proportion to its size, so that the backlog stops growing.
    Slow {
        /// Nanoseconds per KiB written.
        ns_per_kib: u64,
    },
    /// Wait until background work has made progress.
    Stop,
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// The next step of background work, claimed for the caller; `None` when there is nothing to do now.
    /// `small_only` asks for short steps (flush, log) and leaves compactions to other threads.
    #[inline(never)]
    pub fn next_work(&self, small_only: bool) -> Option<Work<I>> {
        if self.health.check_writable().is_err() {
            return None;
        }
        self.seal_if_slowing_scans();
        if let Some(work) = self.claim_flush() {
            return Some(work);
        }
        if let Some(work) = self.next_log_work() {
            return Some(work);
        }
        if self.retired.has_removable() && self.schedule.removing.try_set() {
            return Some(Work::RemoveRetired);
        }
        if small_only || self.health.is_stopping() {
            return None;
        }
        self.claim_compaction().map(Work::Compact)
    }

    /// Like [`Engine::next_work`], but only for WAL preallocation. A dedicated thread for it keeps that work off
    /// the write path even when flushes and compactions occupy all other threads.
    pub fn next_log_work(&self) -> Option<Work<I>> {
        self.health.check_writable().ok()?;
        let wants_segment = self.wants_log_segment();
        let is_due = wants_segment || self.schedule.pages_due.is_set();
        (is_due && self.schedule.preallocating.try_set()).then(|| {
            self.schedule.segment_due.store(wants_segment, Ordering::Release);
            Work::PrepareLog
        })
    }

    /// Periodically checks whether [`Work::PrepareLog`] is due, and signals the host if so.
    #[inline]
    pub(super) fn note_appended(&self, log: &BatchLog<V>, Appended { start, end, .. }: Appended) {
        if start.segment != end.segment || start == Position::start_of(start.segment) {
            self.note_new_segment();
        }
        if start.offset / PREALLOCATE_CHECK_BYTES != end.offset / PREALLOCATE_CHECK_BYTES
            && (self.schedule_populate(log) || log.wants_next())
        {
            self.signals.work_ready();
        }
    }

    /// Runs a step. After a transient error, such as a full disk, the step is scheduled again. Any other error
    /// makes the database read-only.
    ///
    /// # Errors
    /// Returns the step's error.
    #[inline(never)]
    pub fn run_work(&self, work: Work<I>) -> Result<()> {
        let _watch = self.health.panics.watch();
        let result = match work {
            Work::Flush(memtable) => return self.run_flush(memtable),
            Work::Compact(claim) => self.schedule.merging(|| self.run_compaction(claim, &|| false)),
            Work::Collect(step) => self.schedule.merging(|| self.run_collect(step)),
            Work::RemoveRetired => {
                let result = self.remove_retired();
                self.note_space_freed();
                self.schedule.removing.clear();
                result
            }
            Work::PrepareLog => {
                self.populate();
                if !self.schedule.segment_due.load(Ordering::Acquire) {
                    self.schedule.preallocating.clear();
                    // Nothing was written, so a recorded transient error stands.
                    return Ok(());
                }
                let result = match self.wal.log() {
                    Some(batch_log) => batch_log.prepare_next_if_wanted().map(|_| ()),
                    None => Ok(()),
                };
                self.schedule.preallocating.clear();
                result
            }
        };
        self.finish_work(result)
    }

    /// Records the result of a background step.
    pub(super) fn finish_work(&self, result: Result<()>) -> Result<()> {
        match &result {
            Ok(()) => self.health.set_transient_error(None),
            // Cancelled by a close, or retryable: not a failure.
            Err(Error::Busy(_)) => {}
            Err(error) => {
                self.counters.background_error();
                if is_transient(error) {
                    self.health.set_transient_error(Some(error.clone()));
                } else {
                    self.health.poison(error);
                }
                // ORDER: after recording the transient error, which keeps other threads from making the segment again.
                if error.is_no_space() {
                    self.release_preallocated();
                }
            }
        }
        result
    }

    /// Does a sealed memtable hold a seq up to `seq`?
    pub fn has_sealed_up_to(&self, seq: Seq) -> bool {
        self.view.load().sealed.iter().any(|m| m.first_seq() <= seq)
    }

    /// Whether the flushes of all sealed memtables with a seq up to `seq` have ended. After its memtable has left the
    /// view, a flush still deletes WAL segments, unpins tables, and records its statistics and result.
    #[doc(hidden)]
    pub fn is_flushed_up_to(&self, seq: Seq) -> bool {
        let install = self.install.lock();
        install.flushing.is_none_or(|first| first > seq) && !self.has_sealed_up_to(seq)
    }

    /// Is anything sealed?
    pub fn has_flush_work(&self) -> bool {
        !self.view.load().sealed.is_empty()
    }

    /// Returns the current write stall. The delay grows from zero with the backlog.
    ///
    /// The backlog is the largest of three fractions: level-0 tables between the slowdown and stop thresholds, sealed
    /// memtables, and value-log garbage that is not collected yet. The delay is 64 us per KiB times the square of that
    /// fraction. With the defaults, 18 level-0 tables (halfway from 12 to 24) limit each writing thread to 61 MiB/s.
    pub fn stall(&self) -> Stall {
        self.stall_with(false)
    }

    /// As [`Engine::stall`], but writes also count as stopped if the pending flushes will stop them, or if they
    /// wait for disk space.
    #[doc(hidden)]
    pub fn stall_after_flushes(&self) -> Stall {
        if self.writers_wait_for_space() { Stall::Stop } else { self.stall_with(true) }
    }

    fn stall_with(&self, counts_flushes: bool) -> Stall {
        let view = self.view.load();
        let sealed = view.sealed.len();
        let level0 = view.tables.levels()[0].tables.len();
        let options = &self.options;
        let active_full = self.is_full(&view.active);
        let coming = if counts_flushes { sealed } else { 0 };
        // Without space for the compaction, only deletes can help. The reserve then limits the other writes.
        let is_level0_full = level0 + coming >= options.level0_stop_tables && !self.space.has_merge_run_out();
        if (sealed >= options.sealed_memtables_max && active_full) || is_level0_full {
            return Stall::Stop;
        }
        // 0 at the slowdown mark, 1 at the stop mark.
        let low = options.level0_slowdown_tables;
        let high = options.level0_stop_tables;
        let by_level0 = if level0 <= low { 0.0 } else { (level0 - low) as f64 / (high - low).max(1) as f64 };
        let memtables = options.sealed_memtables_max as f64;
        let waiting = if sealed >= 2 { (sealed as f64 - 1.0) / memtables } else { 0.0 };
        let by_sealed = waiting * waiting;
        let replaced = view.memtables().map(|memtable| memtable.replaced_values()).sum();
        // Memtables are small on a small disk, so they show little of the garbage.
        let replaced =
            if self.is_disk_small() { self.gc.growth.appended().saturating_mul(2) } else { replaced };
        let by_garbage = match self.gc.unmoved_bytes() {
            0 => self.gc.growth.debt(replaced),
            // What was written since the sweep began is the next one's garbage.
            _ => self.gc.growth.debt(replaced.max(self.gc.growth.appended())),
        };
        let share = by_level0.max(by_sealed).max(by_garbage).min(1.0).max(self.space.slowdown());
        if share <= 0.0 {
            return Stall::None;
        }
        // From 0 to 64 us per KiB (16 MiB/s). To keep the disk's margin, up to 1 ms.
        Stall::Slow { ns_per_kib: (share * share * 64_000.0) as u64 }
    }

    /// Runs background work on the calling thread until nothing is left, steps of collections included. For hosts
    /// without threads.
    ///
    /// # Errors
    /// The first error of a step.
    pub fn run_all_work(&self) -> Result<()> {
        let _full_speed = self.full_speed();
        while let Some(work) = self.next_work(false).or_else(|| self.next_collection()) {
            self.run_work(work)?;
        }
        Ok(())
    }
}
