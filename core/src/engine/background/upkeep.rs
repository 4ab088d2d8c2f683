//! The steps behind [`Work::Collect`]: those of value-log GC, and the routine ones that look for work.
//!
//! A routine step may succeed while the disk is full, so its success does not end a recorded transient error.

use core::time::Duration;

use super::Work;
use super::timers::{Check, Triggers};
use crate::engine::Engine;
use crate::engine::gc::CollectStep;
use crate::engine::space::{Waiter, When};
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::sync::Ordering;
use crate::vfs::Vfs;

/// A claimed step of upkeep.
#[derive(Debug)]
pub struct Upkeep(Task);

#[derive(Debug)]
enum Task {
    Collect(CollectStep),
    PickVictims,
    WriteBack,
    Periodic(Check),
}

impl Upkeep {
    pub(in crate::engine) const fn collect(step: CollectStep) -> Self {
        Self(Task::Collect(step))
    }

    pub(super) const fn is_routine(&self) -> bool {
        !matches!(self.0, Task::Collect(_))
    }

    pub(super) const fn name(&self) -> &'static str {
        match self.0 {
            Task::Collect(_) => "value-log collection",
            Task::PickVictims | Task::Periodic(Check::Gc) => "value-log check",
            Task::WriteBack => "value-log write-back",
            Task::Periodic(Check::Deletion) => "free a deleted file",
            Task::Periodic(Check::Watchdog) => "log watchdog",
            Task::Periodic(Check::Heat) => "hot-key maintenance",
            Task::Periodic(Check::Idle) => "idle check",
        }
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    pub(super) fn claim_victim_pick(&self) -> Option<Work<I>> {
        let is_claimed = self.is_victim_pick_due() && self.schedule.picking_victims.try_set();
        is_claimed.then(|| Work::Collect(Upkeep(Task::PickVictims)))
    }

    pub(super) fn claim_write_back(&self) -> Option<Work<I>> {
        self.vlog.is_write_back_due().then(|| Work::Collect(Upkeep(Task::WriteBack)))
    }

    pub(super) fn claim_periodic_check(&self) -> Option<Work<I>> {
        let check = self.timers.claim(self.triggers())?;
        Some(Work::Collect(Upkeep(Task::Periodic(check))))
    }

    pub(super) fn time_until_periodic_check(&self) -> Duration {
        self.timers.time_until_next(self.triggers())
    }

    fn triggers(&self) -> Triggers {
        Triggers { has_deleted_files: !self.deleted_files.is_empty(), view_id: self.view.load().id }
    }

    pub(super) fn run_upkeep(&self, upkeep: Upkeep) -> Result<()> {
        let result = match upkeep.0 {
            Task::Collect(step) => {
                let stamp = self.reserve_stamp();
                return self.finish_step(stamp, self.schedule.merging(|| self.run_collect(step)));
            }
            Task::PickVictims => {
                let tick = self.gc_tick();
                self.schedule.picking_victims.clear();
                if !self.is_disk_roomy() {
                    // On a tight disk, writers may go on even if nothing was started: the plan has changed.
                    self.signals.work_ready();
                }
                tick.map(drop)
            }
            Task::WriteBack => self.write_back_values(),
            Task::Periodic(check) => self.timers.time(check, || self.run_periodic_check(check)),
        };
        result.inspect_err(|_| self.counters.background_error())
    }

    fn run_periodic_check(&self, check: Check) -> Result<()> {
        match check {
            Check::Idle => self.run_idle_check(),
            _ if self.health.is_deferred() => {}
            Check::Deletion => return self.shrink_deleted_file(),
            Check::Watchdog => return self.run_watchdog_pass(),
            Check::Gc => {
                // ORDER: the request first. It stands until a running pass has ended.
                self.gc.request_pick();
                if let Some(pick) = self.claim_victim_pick() {
                    return self.run_work(pick);
                }
            }
            Check::Heat => self.heat.step(&|key| self.warm(key)),
        }
        Ok(())
    }

    fn run_watchdog_pass(&self) -> Result<()> {
        let started_ns = self.clock.monotonic_ns();
        let decision = match self.watchdog_step() {
            Err(Error::Closed | Error::ReadOnly(_)) => return Ok(()),
            decision => decision?,
        };
        let took_ns = self.clock.monotonic_ns().saturating_sub(started_ns);
        self.signals.watchdog_passed(&decision, Duration::from_nanos(took_ns));

        let is_behind = decision.removable > self.options.watchdog.max_batch.max(1).saturating_mul(2);
        if is_behind && decision.remove_below.is_some() {
            self.timers.repeat_watchdog();
        }
        Ok(())
    }

    /// For tests: makes the idle check now. [`Engine::next_work`] hands one out every second.
    pub fn look_when_idle(&self) {
        self.timers.postpone_idle_check();
        self.run_idle_check();
    }

    /// Looks for work and failures that no event announces. A fatal error makes the database read-only, which
    /// writers report.
    #[inline(never)]
    fn run_idle_check(&self) {
        if self.become_writable().is_err() {
            return;
        }
        if self.check_directory().is_err() {
            return self.signals.work_ready();
        }

        self.recheck_disk_when_idle();
        self.poll_free_space();
        if self.is_short_of_space() {
            self.gc.request_pick();
            self.request_review(Waiter::NewData);
        }
        if let Err(error) = self.review_unclaimed_backup(false).and_then(|()| self.trim_log_if_quiet()) {
            self.health.poison_if_fatal(&error);
        }
        self.seal_if_idle();

        if self.has_unclaimed_work() {
            self.signals.work_ready();
        } else if self.is_at_rest() {
            self.refill_reserve(When::AtRest);
        }
    }

    /// Whether nothing was written since the last idle check, and no merge runs or has failed.
    fn is_at_rest(&self) -> bool {
        self.schedule.is_idle()
            && self.schedule.merges.load(Ordering::Acquire) == 0
            && self.health.transient_error().is_none()
    }
}
