//! How writers wait while flushes and compactions are behind.

use std::time::{Duration, Instant};

use nokv_core::engine::{Lane, Stall};
use nokv_core::{Error, MemIndex, Result, Vfs};

use super::{CommitQueue, Reply, WOULD_WAIT};
use crate::pacing::{DELAY_NS_MAX, Debt};
use crate::sync::now;
use crate::waiting::WaitContext;

impl<I: MemIndex> CommitQueue<I> {
    /// Calls `again` to retry the WAL append of the group-commit leader's batch for as long as the engine
    /// returns `Busy`. Between attempts, waits for the engine to make progress.
    #[inline]
    pub(super) fn retry_while_busy<V: Vfs, T>(
        &self,
        target: &WaitContext<'_, V, I>,
        deadline: Option<Instant>,
        no_wait: bool,
        mut epoch: u64,
        mut logged: Result<T>,
        mut again: impl FnMut() -> Result<T>,
    ) -> Result<T> {
        if !matches!(logged, Err(Error::Busy(_))) {
            return logged;
        }
        let since = self.clock.monotonic_ns();
        while matches!(logged, Err(Error::Busy(_))) {
            if let Err(error) = self.wait_while_busy(target, deadline, no_wait, epoch) {
                logged = Err(error);
                break;
            }
            epoch = target.signals.epoch();
            logged = again();
        }
        self.counters.waited(self.clock.monotonic_ns().saturating_sub(since));
        logged
    }

    /// Blocks the group-commit leader, whose batch the engine rejected with `Busy`, until a retry may
    /// succeed.
    #[cold]
    fn wait_while_busy<V: Vfs>(
        &self,
        target: &WaitContext<'_, V, I>,
        deadline: Option<Instant>,
        no_wait: bool,
        epoch: u64,
    ) -> Result<()> {
        if !target.engine.is_drained() {
            // Wait for the logged batches to reach the memtable. The wait is short, because their writers
            // insert them without needing to be the group-commit leader.
            target.signals.wait_published(|| target.engine.is_drained() || target.engine.has_panicked());
            return Ok(());
        }
        if no_wait {
            return Err(WOULD_WAIT);
        }
        self.reject_no_wait_requests();
        target.wait_for_work(epoch, deadline)
    }

    /// Marks the leader as stalled on background work, and fails queued and future `no_wait` requests with
    /// `Busy`.
    fn reject_no_wait_requests(&self) {
        let mut state = self.state.lock();
        state.is_stalled = true;
        state.waiting.retain(|request| {
            if request.params.no_wait {
                request.mailbox.send(Reply::Outcome(Err(WOULD_WAIT)));
            }
            !request.params.no_wait
        });
    }
}

/// A shorter wait, as for the next log segment of a new database, is not logged as throttling.
const ORDINARY_WAIT_NS: u64 = 100_000_000;

/// Waits for background work until `poll` succeeds.
#[inline]
pub(super) fn wait_for_space<V: Vfs, I: MemIndex>(
    target: &WaitContext<'_, V, I>,
    deadline: Option<Instant>,
    poll: impl Fn() -> Result<()>,
) -> Result<()> {
    // The epoch must be read before any poll that is followed by a wait. Most writers never wait, so it is
    // read only after the first poll has failed.
    let mut epoch = None;
    let mut waits_since_ns = None;
    while poll().is_err() {
        if let Some(epoch) = epoch {
            let now_ns = target.engine.monotonic_ns();
            if now_ns.saturating_sub(*waits_since_ns.get_or_insert(now_ns)) >= ORDINARY_WAIT_NS {
                target.signals.note_throttle(now_ns);
            }
            target.wait_for_work(epoch, deadline)?;
        }
        epoch = Some(target.signals.epoch());
    }
    Ok(())
}

/// Applies the write stall: delays or blocks the writer while flushes and compactions are behind.
#[inline]
pub(super) fn slow_down<V: Vfs, I: MemIndex>(
    target: &WaitContext<'_, V, I>,
    bytes: usize,
    deadline: Option<Instant>,
    debt: Option<&Debt>,
) -> Result<()> {
    match target.engine.stall() {
        Stall::None => Ok(()),
        Stall::Slow { ns_per_kib }
            if debt.is_some_and(|debt| debt.try_add(ns_per_kib * (bytes as u64).div_ceil(1024))) =>
        {
            Ok(())
        }
        stall => wait_for_debt(target, bytes, deadline, stall),
    }
}

/// The slow path of `slow_down`: sleeps during a slowdown, and waits for background work during a stop.
#[cold]
fn wait_for_debt<V: Vfs, I: MemIndex>(
    target: &WaitContext<'_, V, I>,
    bytes: usize,
    deadline: Option<Instant>,
    mut stall: Stall,
) -> Result<()> {
    use std::cell::Cell;
    thread_local!(static PENDING_DELAY_NS: Cell<u64> = const { Cell::new(0) });

    loop {
        let epoch = target.signals.epoch();
        match stall {
            Stall::None => return Ok(()),
            Stall::Slow { .. } if target.is_inline => {
                // Without background threads, run one flush or compaction step instead of sleeping. Ignore
                // its error, which surfaces in the call that needs the step's result.
                let _ = target.run_step(Lane::Backlog);
                return Ok(());
            }
            Stall::Slow { ns_per_kib } => {
                // Accumulate delays per thread until they reach 1 ms; shorter sleeps are not worthwhile.
                let delay_ns = PENDING_DELAY_NS.get() + ns_per_kib * (bytes as u64).div_ceil(1024);
                if delay_ns < 1_000_000 {
                    PENDING_DELAY_NS.set(delay_ns);
                    return Ok(());
                }

                PENDING_DELAY_NS.set(0);
                target.signals.note_throttle(target.engine.monotonic_ns());
                let until = now() + Duration::from_nanos(delay_ns.min(DELAY_NS_MAX));
                if deadline.is_some_and(|d| d < until) {
                    return Err(Error::DeadlineExceeded);
                }
                target.signals.wait_change(epoch, Some(until));
                return Ok(());
            }
            Stall::Stop => {
                target.signals.note_throttle(target.engine.monotonic_ns());
                target.wait_for_work(epoch, deadline)?;
            }
        }

        stall = target.engine.stall();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::Arc;

    use nokv_core::clock::ManualClock;

    use super::*;
    use crate::{Db, Options};

    /// Whether throttling is logged if a writer finds no space three times, `step_ms` apart.
    fn is_logged(step_ms: u64) -> bool {
        let dir = tempfile::tempdir().unwrap();
        let clock = Arc::new(ManualClock::new(1_000));
        let options =
            Options { clock: Some(clock.clone()), background_threads: false, ..Options::new(dir.path()) };
        let db = Db::open(options).unwrap();
        let target = db.target();

        let polls = Cell::new(0);
        let poll = || {
            polls.set(polls.get() + 1);
            clock.advance_ms(step_ms);
            target.signals.bump();
            if polls.get() > 3 { Ok(()) } else { Err(WOULD_WAIT) }
        };
        wait_for_space(&target, None, poll).unwrap();
        !target.signals.should_log_failure("throttle", target.engine.monotonic_ns())
    }

    #[test]
    fn only_a_long_wait_for_space_is_logged_as_throttling() {
        assert_eq!([is_logged(99), is_logged(100)], [false, true]);
    }
}
