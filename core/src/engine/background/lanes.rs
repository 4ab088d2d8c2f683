//! Hands out background work in the order of its urgency.
//!
//! One loop over [`Engine::next_work`] gets every kind. A host with many threads gives each a [`Lane`], so
//! that short steps never queue behind long ones.
//!
//! 1. Only [`Lane::Periodic`] reads the clock. Everything that writers wait for is due by bytes, so a clock
//!    may stand still.
//! 2. An idle host needs to wake only for that lane. Its idle check signals the work of the others that no
//!    event announces, such as files that a reader has let go.

use core::time::Duration;

use super::Work;
use super::timers::IDLE_CHECK_INTERVAL;
use crate::engine::Engine;
use crate::index::MemIndex;
use crate::vfs::Vfs;

/// The polling interval while a collection is pending. It may wait for writers that are in flight, whose end
/// signals no event.
const COLLECTION_POLL: Duration = Duration::from_millis(10);

/// A class of background work that a thread can ask for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Preallocation of the WAL and of the reserve file.
    Log,
    /// The work of `Log`, plus flushes and the other short steps.
    Flush,
    /// The work of `Flush`, plus compactions and reviews of the disk space.
    Compaction,
    /// Value-log GC.
    Collection,
    /// Write-backs of the value log.
    WriteBack,
    /// The checks that are due by the clock.
    Periodic,
    /// Everything that a writer may wait for.
    Backlog,
    /// Everything.
    All,
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// The next step of background work, claimed for the caller; `None` when there is nothing to do now. Ask
    /// again after writes, and at the latest after [`Engine::time_until_work`].
    ///
    /// `small_only` asks for short steps (flush, log). Another thread must then ask for the rest.
    pub fn next_work(&self, small_only: bool) -> Option<Work<I>> {
        self.next_work_in(if small_only { Lane::Flush } else { Lane::All })
    }

    /// How long a host may sleep after [`Engine::next_work`] has returned `None`, by its monotonic clock. A
    /// write or [`Signals::work_ready`](crate::heat::Signals::work_ready) ends that time early. Sleeping
    /// longer only delays the return of space.
    pub fn time_until_work(&self) -> Duration {
        self.time_until_work_in(Lane::All).unwrap_or(IDLE_CHECK_INTERVAL)
    }

    /// The part of `lane` that may run. While an open waits for space, the periodic checks try it again.
    fn working_part(&self, lane: Lane) -> Option<Lane> {
        if self.health.check_writable().is_ok() {
            return Some(lane);
        }
        (matches!(lane, Lane::Periodic | Lane::All) && self.health.is_deferred()).then_some(Lane::Periodic)
    }

    fn next_work_among(&self, lanes: &[Lane]) -> Option<Work<I>> {
        lanes.iter().find_map(|lane| self.next_work_in(*lane))
    }

    fn next_short_work(&self) -> Option<Work<I>> {
        self.seal_if_slowing_scans();
        if self.health.is_out_of_space()
            && let Some(removal) = self.claim_removal()
        {
            return Some(removal);
        }
        self.claim_flush().or_else(|| self.next_log_work()).or_else(|| self.claim_removal())
    }

    fn claim_removal(&self) -> Option<Work<I>> {
        (self.retired.has_removable() && self.schedule.removing.try_set()).then_some(Work::RemoveRetired)
    }

    fn next_compaction(&self) -> Option<Work<I>> {
        if self.health.is_stopping() {
            return None;
        }
        self.enable_space_reviews();
        self.claim_compaction().map(Work::Compact)
    }

    /// Whether any lane but the periodic one may have work. Claims none.
    pub(super) fn has_unclaimed_work(&self) -> bool {
        self.has_flush_work()
            || self.is_reserve_due()
            || self.wants_log_segment()
            || self.retired.has_removable()
            || self.vlog.is_write_back_due()
            || self.has_collections()
            || self.is_victim_pick_due()
            || self.is_compaction_due()
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// As [`Engine::next_work`], for one lane.
    #[inline(never)]
    pub fn next_work_in(&self, lane: Lane) -> Option<Work<I>> {
        match self.working_part(lane)? {
            Lane::Log => self.next_log_work(),
            Lane::Flush => self.next_short_work(),
            // A flush that lacks space is offered again and again, and would keep a single thread from
            // freeing any.
            Lane::Compaction if self.health.is_out_of_space() => {
                self.claim_removal().or_else(|| self.next_compaction()).or_else(|| self.next_short_work())
            }
            Lane::Compaction => self.next_short_work().or_else(|| self.next_compaction()),
            Lane::Collection => self.next_collection().or_else(|| self.claim_victim_pick()),
            Lane::WriteBack => self.claim_write_back(),
            Lane::Periodic => self.claim_periodic_check(),
            Lane::Backlog if self.health.is_out_of_space() => {
                self.next_work_among(&[Lane::Collection, Lane::Compaction])
            }
            Lane::All if self.health.is_out_of_space() => {
                self.next_work_among(&[Lane::Periodic, Lane::Backlog])
            }
            // A collection that cannot go on may just have sealed the memtable.
            Lane::Backlog => self.next_work_among(&[Lane::Compaction, Lane::Collection, Lane::Flush]),
            Lane::All => self.next_work_among(&[Lane::Backlog, Lane::WriteBack, Lane::Periodic]),
        }
    }

    /// As [`Engine::time_until_work`], for one lane. `None` if only a signal brings new work.
    pub fn time_until_work_in(&self, lane: Lane) -> Option<Duration> {
        let poll = || self.has_collections().then_some(COLLECTION_POLL);
        match self.working_part(lane)? {
            Lane::Log | Lane::Flush | Lane::Compaction | Lane::WriteBack => None,
            Lane::Collection | Lane::Backlog => poll(),
            Lane::Periodic => Some(self.time_until_periodic_check()),
            Lane::All => poll().into_iter().chain([self.time_until_periodic_check()]).min(),
        }
    }
}
