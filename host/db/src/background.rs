//! The background jobs of one database. The engine decides what is due and when; each job runs one of its
//! lanes, on the threads of `pool`.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use nokv_core::engine::{Engine, GcReport, GcStep, Lane, Work};
use nokv_core::{Error, MemIndex, Result, Vfs};

use super::events::Event;
use super::options::Options;
use super::pool::{Jobs, Role, Run};
use super::signals::HostSignals;
use super::waiting::WaitContext;
use crate::sync::atomic::{AtomicBool, Ordering};
use crate::sync::now;

/// How often a blocked manual value-log GC checks whether it can continue.
const GC_POLL: Duration = Duration::from_millis(10);
/// Delay before a failed background step is retried, for example after a full disk.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// The state that the background jobs of a database share.
pub(crate) struct Workers<V: Vfs, I: MemIndex> {
    engine: Arc<Engine<V, I>>,
    signals: Arc<HostSignals>,
    stop: AtomicBool,
}

/// The pause of a job whose step has failed. It ends early once another step succeeds, which may have freed
/// space. Other events do not count: two failing jobs would end each other's pause.
#[derive(Clone, Copy)]
struct Backoff {
    /// The value of [`HostSignals::successes`] before the failed step.
    successes: u64,
    until: Instant,
}

impl<V: Vfs, I: MemIndex> Workers<V, I> {
    /// Starts at least one job for each lane.
    pub(crate) fn start(
        engine: &Arc<Engine<V, I>>,
        signals: &Arc<HostSignals>,
        options: &Options,
    ) -> Result<Arc<Self>> {
        let workers =
            Arc::new(Self { engine: engine.clone(), signals: signals.clone(), stop: AtomicBool::new(false) });
        let mut jobs = vec![
            workers.job(Role::Log, Lane::Log),
            workers.job(Role::Flush, Lane::Flush),
            workers.job(Role::Periodic, Lane::WriteBack),
            workers.job(Role::Periodic, Lane::Periodic),
        ];
        jobs.extend((0..options.compactor_threads()).map(|_| workers.job(Role::Compact, Lane::Compaction)));
        if !options.value_log_gc_interval.is_zero() {
            jobs.extend((0..options.gc_parallelism()).map(|_| workers.job(Role::Gc, Lane::Collection)));
        }

        let jobs = Jobs::new(jobs)
            .map_err(|e| Error::InvalidArgument(format!("cannot start a background thread: {e}")))?;
        signals.jobs.get_or_init(|| jobs).wake();
        Ok(workers)
    }

    /// Waits until no flush or compaction is left, unless there are new writes. Gives up once `is_hopeless`
    /// returns true.
    pub(crate) fn wait_idle(&self, is_hopeless: impl Fn() -> bool) {
        let Some(jobs) = self.signals.jobs.get() else { return };
        self.signals.bump();
        let roles = [Role::Log, Role::Flush, Role::Compact];
        while !is_hopeless() && !jobs.wait_asleep(&roles, now() + Duration::from_millis(20)) {}
    }

    /// Stops the jobs. Each finishes its current step first.
    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::Release);
        self.signals.jobs.get().inspect(|jobs| jobs.stop());
    }

    /// Builds the pool job that runs the steps of `lane`.
    fn job(self: &Arc<Self>, role: Role, lane: Lane) -> (Role, Run) {
        let workers = self.clone();
        let mut backoff = None;
        let run = move || match catch_unwind(AssertUnwindSafe(|| workers.run_lane(lane, &mut backoff))) {
            Ok(poll) => poll,
            Err(panic) if cfg!(shuttle) => std::panic::resume_unwind(panic),
            // Report the panic to the engine, because no other job would finish the interrupted step.
            Err(_) => {
                workers.engine.note_panic();
                workers.signals.bump();
                None
            }
        };
        (role, Box::new(run))
    }

    /// Runs the lane's steps until none is due, and returns the time of its next poll.
    fn run_lane(&self, lane: Lane, backoff: &mut Option<Backoff>) -> Option<Instant> {
        while !self.stop.load(Ordering::Acquire) {
            let successes = self.signals.successes();
            if let Some(backoff) = backoff
                && backoff.successes == successes
                && now() < backoff.until
            {
                return Some(backoff.until);
            }
            let Some(work) = self.engine.next_work_in(lane) else {
                return self.engine.time_until_work_in(lane).map(|sleep| now() + sleep);
            };

            *backoff = match run_step(&self.engine, &self.signals, work) {
                Ok(()) => None,
                Err(_) => Some(Backoff { successes, until: now() + RETRY_AFTER }),
            };
            if lane == Lane::Periodic {
                // The pace must know the write rate before the next flush starts.
                self.signals.pace.sample(&self.engine.backlog());
            }
        }
        None
    }
}

/// Runs one background step, logs it and notifies the listener.
#[inline(never)]
pub(crate) fn run_step<V: Vfs, I: MemIndex>(
    engine: &Engine<V, I>,
    signals: &HostSignals,
    work: Work<I>,
) -> Result<()> {
    let what = format!("{work:?}");
    // The inputs of a compaction differ from one attempt to the next.
    let kind = if matches!(work, Work::Compact(_)) { "compaction" } else { &what };
    let is_routine = work.is_routine();

    let started = engine.monotonic_ns();
    let result = engine.run_work(work);
    let took = Duration::from_nanos(engine.monotonic_ns().saturating_sub(started));
    match &result {
        // The step was cancelled because the database is closing. That is not a failure.
        Err(Error::Busy(_)) => return Ok(()),
        Ok(()) if is_routine => return Ok(()),
        Ok(()) => {
            signals.succeeded(kind);
            tracing::debug!(step = what, ?took, "background step");
        }
        Err(error) if signals.should_log_failure(kind, started) => {
            tracing::error!(step = kind, %error, "background step failed");
        }
        Err(error) => tracing::debug!(step = what, %error, "background step failed again"),
    }

    signals.notify(|| Event::step(&what, took, &result));
    signals.bump();
    result
}

/// Runs one value-log GC pass on the calling thread.
pub(crate) fn collect<V: Vfs, I: MemIndex>(target: &WaitContext<'_, V, I>, ratio: f64) -> Result<GcReport> {
    let mut gc = target.engine.gc_start(ratio)?;
    loop {
        if target.closing.load(Ordering::Acquire) {
            target.engine.gc_abandon(gc);
            return Err(Error::Closed);
        }
        let epoch = target.signals.epoch();
        match target.engine.gc_step(&mut gc)? {
            GcStep::Done(report) => return Ok(report),
            GcStep::Again => {}
            GcStep::Wait if target.is_inline => {
                if let Err(error) = target.wait_for_work(epoch, None) {
                    target.engine.gc_abandon(gc);
                    return Err(error);
                }
            }
            // GC is waiting for in-flight writes. Their completion signals no event, so poll.
            GcStep::Wait => {
                target.signals.wait_change(epoch, Some(now() + GC_POLL));
            }
        }
    }
}
