//! Background work. The engine decides what is due, and the host runs it on a thread of its choice.
//!
//! | file | decides |
//! |---|---|
//! | `lanes` | which step comes next, and when to ask again |
//! | `timers` | when the periodic checks are due |
//! | `upkeep` | what those checks do |
//! | `stall` | whether writers are delayed or stopped, and by how much |
//! | `populate` | which pages to fault in ahead of the writers |
//! | `backlog` | how fast the work must run |

use nokv_formats::Seq;

use crate::engine::Engine;
use crate::engine::compaction::Claim;
use crate::engine::space::ReserveStamp;
use crate::engine::state::is_transient;
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::memtable::Memtable;
use crate::sync::{Arc, Ordering};
use crate::vfs::Vfs;
use crate::wal::{Appended, BatchLog, Position};

pub(super) mod backlog;
pub(super) mod lanes;
pub(super) mod populate;
pub(super) mod stall;
pub(super) mod timers;
pub(super) mod upkeep;

use upkeep::Upkeep;

/// WAL bytes appended between checks for whether to preallocate the next segment.
const PREALLOCATE_CHECK_BYTES: u64 = 64 << 10;
/// WAL bytes appended between charges to the space budget. A small database has only a few blocks to spare.
const SPACE_CHECK_BYTES: u64 = 4 << 10;
const _: () = assert!(PREALLOCATE_CHECK_BYTES.is_multiple_of(SPACE_CHECK_BYTES));

/// A claimed background step. Always run it: dropping it never releases the claim.
pub enum Work<I> {
    /// Write the oldest sealed memtable as a table.
    Flush(Arc<Memtable<I>>),
    /// Merge or move tables.
    Compact(Claim),
    /// Unlink files that nobody reads any more.
    RemoveRetired,
    /// Preallocate the next WAL segment or the reserve file, or fault in pages ahead of the writers.
    PrepareLog,
    /// One step of an automatic value-log collection, or a check for what can be reclaimed.
    Collect(Upkeep),
}

impl<I> Work<I> {
    /// Whether the step is routine: its success is no event, and ends no wait.
    #[doc(hidden)]
    pub const fn is_routine(&self) -> bool {
        matches!(self, Self::Collect(upkeep) if upkeep.is_routine())
    }
}

impl<I> core::fmt::Debug for Work<I> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(match self {
            Self::Flush(_) => "flush",
            Self::Compact(claim) => return claim.fmt(f),
            Self::RemoveRetired => "remove retired files",
            Self::PrepareLog => "prepare the log",
            Self::Collect(upkeep) => upkeep.name(),
        })
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Periodically checks whether [`Work::PrepareLog`] is due, and signals the host if so.
    #[inline]
    pub(super) fn note_appended(&self, log: &BatchLog<V>, Appended { start, end, .. }: Appended) {
        if start.segment != end.segment || start == Position::start_of(start.segment) {
            self.note_new_segment();
        }
        let crosses = |bytes: u64| start.offset / bytes != end.offset / bytes;
        if crosses(SPACE_CHECK_BYTES) {
            self.note_log_grew(end.offset.saturating_sub(start.offset).max(SPACE_CHECK_BYTES));
            if crosses(PREALLOCATE_CHECK_BYTES) && (self.schedule_populate(log) || log.wants_next()) {
                self.signals.work_ready();
            }
        }
    }

    /// Runs a step. After a transient error, such as a full disk, the step is scheduled again. Any other
    /// error makes the database read-only.
    ///
    /// # Errors
    /// Returns the step's error.
    #[inline(never)]
    pub fn run_work(&self, work: Work<I>) -> Result<()> {
        let _watch = self.health.panics.watch();
        let result = match work {
            Work::Flush(memtable) => self.run_flush(memtable),
            Work::Compact(claim) => self.finish_work(self.run_compaction(claim, &|| false)),
            Work::Collect(upkeep) => self.run_upkeep(upkeep),
            Work::RemoveRetired => self.run_removal(),
            Work::PrepareLog => self.run_preallocation(),
        };
        self.reclaim_borrowed_reserve();
        result
    }

    fn run_removal(&self) -> Result<()> {
        let stamp = self.reserve_stamp();
        let result = self.remove_retired();
        self.note_space_freed();
        self.schedule.removing.clear();
        self.finish_step(stamp, result)
    }

    fn run_preallocation(&self) -> Result<()> {
        self.populate();

        // ORDER: the probe first, because the size of the segment depends on what it finds.
        let mut wants_segment = self.schedule.segment_due.load(Ordering::Acquire);
        if self.is_reserve_due() {
            self.tend_reserve();
            wants_segment = wants_segment && self.wants_log_segment();
        }
        if !wants_segment {
            self.schedule.preallocating.clear();
            // Nothing was written, so a recorded transient error stands.
            return Ok(());
        }

        let stamp = self.reserve_stamp();
        let result = self.wal.log().map_or(Ok(()), |log| log.prepare_next_if_wanted().map(drop));
        self.schedule.preallocating.clear();
        self.finish_step(stamp, result)
    }

    /// As [`Engine::finish_work`], for a step that began at `stamp` and is scheduled again if it fails. If it
    /// has run out of space and another attempt may fit, the error is not reported to writers.
    pub(super) fn finish_step(&self, stamp: ReserveStamp, result: Result<()>) -> Result<()> {
        if result.as_ref().is_err_and(Error::is_no_space) && self.learn_from_no_space(stamp) {
            return Ok(());
        }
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
                // ORDER: after recording the transient error, which keeps other threads from making the
                // segment again.
                if error.is_no_space() {
                    self.release_preallocated();
                }
            }
        }
        result
    }

    /// Runs all background work that is due, on the calling thread. Call it again after
    /// [`Engine::time_until_work`].
    ///
    /// # Errors
    /// The first error of a step.
    pub fn run_all_work(&self) -> Result<()> {
        let _full_speed = self.full_speed();
        self.resume_open();
        while let Some(work) = self.next_work(false) {
            self.run_work(work)?;
        }
        Ok(())
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Like [`Engine::next_work`], but only for WAL preallocation. A dedicated thread for it keeps that work
    /// off the write path even when flushes and compactions occupy all other threads.
    pub fn next_log_work(&self) -> Option<Work<I>> {
        self.health.check_writable().ok()?;
        let wants_segment = self.wants_log_segment();
        let is_due = wants_segment || self.schedule.pages_due.is_set() || self.is_reserve_due();
        (is_due && self.schedule.preallocating.try_set()).then(|| {
            self.schedule.segment_due.store(wants_segment, Ordering::Release);
            Work::PrepareLog
        })
    }

    /// Does a sealed memtable hold a seq up to `seq`?
    pub fn has_sealed_up_to(&self, seq: Seq) -> bool {
        self.view.load().sealed.iter().any(|m| m.first_seq() <= seq)
    }

    /// Whether the flushes of all sealed memtables with a seq up to `seq` have ended. After its memtable has
    /// left the view, a flush still deletes WAL segments, unpins tables, and records its statistics and
    /// result.
    pub fn is_flushed_up_to(&self, seq: Seq) -> bool {
        let install = self.install.lock();
        install.flushing.is_none_or(|first| first > seq) && !self.has_sealed_up_to(seq)
    }

    /// Whether any sealed memtable awaits a flush.
    pub fn has_flush_work(&self) -> bool {
        !self.view.load().sealed.is_empty()
    }
}
