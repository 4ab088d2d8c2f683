//! The background jobs of one database. The engine decides which flushes, compactions and GC steps are needed; the jobs
//! only run them, on the threads of `pool`.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use nokv_core::engine::{Engine, GcReport, GcStep, GcTick, Work};
use nokv_core::{Error, MemIndex, Result, Vfs};

use super::events::{Event, EventListener};
use super::hot::HotRings;
use super::options::Options;
use super::pool::{Jobs, Role, Run};
use super::signals::HostSignals;
use super::waiting::WaitContext;
use super::watchdog::watch;
use crate::sync::atomic::{AtomicBool, Ordering};
use crate::sync::now;

/// How often an idle job polls for work that no event announces, such as compacting expired data.
pub(crate) const IDLE_POLL: Duration = Duration::from_secs(1);
/// How often a blocked value-log GC checks whether it can continue.
const GC_POLL: Duration = Duration::from_millis(10);
/// Delay before a failed background step is retried, for example after a full disk.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// The pause between two steps of freeing a deleted file.
const DELETION_PAUSE: Duration = Duration::from_millis(20);
/// Minimum time between two maintenance steps of the hot-key trackers.
const HOT_STEP_PAUSE: Duration = Duration::from_millis(100);

/// What the jobs of a database share.
pub(crate) struct Workers<V: Vfs, I: MemIndex> {
    engine: Arc<Engine<V, I>>,
    signals: Arc<HostSignals>,
    listener: Option<Arc<dyn EventListener>>,
    stop: AtomicBool,
}

/// The pause of a job whose step has failed. It ends early once another step succeeds, which may have freed space.
/// Other events do not count: two failing jobs would end each other's pause.
#[derive(Clone, Copy)]
struct Backoff {
    /// [`HostSignals::successes`] before the step.
    successes: u64,
    until: Instant,
}

type Retry = Option<Backoff>;

impl<V: Vfs, I: MemIndex> Workers<V, I> {
    /// Starts the jobs for the WAL, flushes and compactions, and the enabled periodic ones.
    pub(crate) fn start(
        engine: &Arc<Engine<V, I>>,
        signals: &Arc<HostSignals>,
        hot: &Arc<HotRings>,
        options: &Options,
    ) -> Result<Arc<Self>> {
        let engine = engine.clone();
        let listener = options.listener.clone();
        let workers =
            Arc::new(Self { engine, signals: signals.clone(), listener, stop: AtomicBool::new(false) });
        let mut jobs = vec![
            workers.work_job(Role::Log),
            workers.work_job(Role::Flush),
            workers.write_back_job(),
            workers.deletion_job(),
        ];
        jobs.extend((0..options.compactor_threads()).map(|_| workers.work_job(Role::Compact)));
        jobs.extend(options.watchdog_interval().map(|interval| workers.watchdog_job(interval)));
        jobs.extend(hot.step_interval().map(|interval| workers.hot_job(interval, hot.clone())));
        if !options.value_log_gc_interval.is_zero() {
            workers.engine.watch_value_log();
            jobs.push(workers.gc_job(Some(options.value_log_gc_interval)));
            jobs.extend((1..options.gc_parallelism()).map(|_| workers.gc_job(None)));
        }
        let jobs = Jobs::new(jobs)
            .map_err(|e| Error::InvalidArgument(format!("cannot start a background thread: {e}")))?;
        signals.jobs.get_or_init(|| jobs).wake();
        Ok(workers)
    }

    /// Waits until no flush or compaction is left, unless there are new writes.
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

    /// A job that repeats `step` until it returns the time of its next poll.
    fn job(
        self: &Arc<Self>,
        role: Role,
        mut step: impl FnMut(&Self, &mut Retry) -> Option<Instant> + Send + 'static,
    ) -> (Role, Run) {
        let workers = self.clone();
        let mut retry: Retry = None;
        let run = move || {
            while !workers.stop.load(Ordering::Acquire) && !workers.engine.has_panicked() {
                if let Some(backoff) = retry
                    && backoff.successes == workers.signals.successes()
                    && now() < backoff.until
                {
                    return backoff.until;
                }
                match catch_unwind(AssertUnwindSafe(|| step(&workers, &mut retry))) {
                    Ok(Some(poll)) => return poll,
                    Ok(None) => {}
                    Err(panic) if cfg!(shuttle) => std::panic::resume_unwind(panic),
                    // No other job would finish that step.
                    Err(_) => {
                        workers.engine.note_panic();
                        workers.signals.bump();
                    }
                }
            }
            now() + IDLE_POLL
        };
        (role, Box::new(run))
    }

    fn run(&self, work: Work<I>) -> Retry {
        let successes = self.signals.successes();
        if !run_step(&self.engine, &self.signals, work, self.listener.as_deref()) {
            return Some(Backoff { successes, until: now() + RETRY_AFTER });
        }
        None
    }

    fn work_job(self: &Arc<Self>, role: Role) -> (Role, Run) {
        let mut next_idle_check = now() + IDLE_POLL;
        self.job(role, move |workers, retry| {
            let engine = &workers.engine;
            let work = if role == Role::Log {
                engine.next_log_work()
            } else {
                engine.next_work(role == Role::Flush)
            };
            if let Some(work) = work {
                *retry = workers.run(work);
                return None;
            }
            if role == Role::Flush && next_idle_check <= now() && !engine.has_flush_work() {
                engine.look_when_idle();
                workers.signals.pace.sample(&engine.backlog());
                next_idle_check = now() + IDLE_POLL;
            }
            Some(now() + IDLE_POLL)
        })
    }

    /// Runs the steps of automatic value-log GC. The first GC job also selects segments to collect, every `interval` and
    /// whenever the value log has grown substantially.
    fn gc_job(self: &Arc<Self>, interval: Option<Duration>) -> (Role, Run) {
        let mut next = interval.map(after);
        let mut polled_at = now();
        self.job(Role::Gc, move |workers, retry| {
            let engine = &*workers.engine;
            if let Some(work) = engine.next_collection() {
                *retry = workers.run(work);
                return None;
            }
            let now = now();
            let is_urgent = || engine.is_short_of_space() && polled_at + IDLE_POLL <= now;
            if let Some(interval) = interval
                && let Some(at) = next
                && (at <= now || engine.is_collection_due() || is_urgent())
            {
                polled_at = now;
                // Check again as soon as this GC pass ends: more segments may qualify.
                next = Some(match poll_gc(engine) {
                    GcTick::Started(_) => now,
                    GcTick::Running => now + GC_POLL,
                    GcTick::Nothing | GcTick::Skipped => after(interval),
                });
                return None;
            }
            // A GC job may be waiting for in-flight writes. Their completion signals no event, so poll.
            let soon = engine.has_collections().then(|| now + GC_POLL);
            Some([soon, next].into_iter().flatten().fold(now + IDLE_POLL, Instant::min))
        })
    }

    fn write_back_job(self: &Arc<Self>) -> (Role, Run) {
        self.job(Role::Periodic, |workers, _| {
            if let Err(error) = workers.engine.write_back_values() {
                tracing::error!(%error, "writing the value log failed");
                workers.signals.bump();
            }
            Some(now() + IDLE_POLL)
        })
    }

    fn deletion_job(self: &Arc<Self>) -> (Role, Run) {
        let mut next = now();
        self.job(Role::Periodic, move |workers, _| {
            if now() < next {
                return Some(next);
            }
            match workers.engine.shrink_deleted_file() {
                Ok(false) => return Some(now() + IDLE_POLL),
                Ok(true) => {}
                Err(error) => tracing::warn!(%error, "a deleted file was freed at once instead of gradually"),
            }
            next = now() + DELETION_PAUSE;
            Some(next)
        })
    }

    fn watchdog_job(self: &Arc<Self>, interval: Duration) -> (Role, Run) {
        let mut next = after(interval);
        let mut warned = false;
        self.job(Role::Periodic, move |workers, _| {
            if now() < next {
                return Some(next);
            }
            if !watch(&workers.engine, workers.listener.as_deref(), &mut warned).unwrap_or(false) {
                next = after(interval);
            }
            None
        })
    }

    /// Maintains the hot-key trackers every `interval`, and soon after a flush or compaction, which moves hot keys to
    /// uncached blocks.
    fn hot_job(self: &Arc<Self>, interval: Duration, hot: Arc<HotRings>) -> (Role, Run) {
        let mut last = now();
        let mut seen = self.engine.view().id;
        self.job(Role::Periodic, move |workers, _| {
            let view = workers.engine.view().id;
            let next = last + if view == seen { interval } else { interval.min(HOT_STEP_PAUSE) };
            if now() < next {
                return Some(next);
            }
            hot.step(&workers.engine);
            last = now();
            seen = view;
            None
        })
    }
}

/// The end of an interval that starts now. It is capped at a century, so that it cannot overflow.
fn after(interval: Duration) -> Instant {
    now() + interval.min(Duration::from_secs(100 * 365 * 86_400))
}

/// Runs one background step, logs it and notifies the listener. Returns false if the step failed.
#[inline(never)]
pub(crate) fn run_step<V: Vfs, I: MemIndex>(
    engine: &Engine<V, I>,
    signals: &HostSignals,
    work: Work<I>,
    listener: Option<&dyn EventListener>,
) -> bool {
    let what = format!("{work:?}");
    // The inputs of a compaction differ from one attempt to the next.
    let kind = if matches!(work, Work::Compact(_)) { "compaction" } else { &what };
    let started = engine.monotonic_ns();
    let result = engine.run_work(work);
    let took = Duration::from_nanos(engine.monotonic_ns().saturating_sub(started));
    if matches!(result, Err(Error::Busy(_))) {
        // The step was cancelled because the database is closing. That is not a failure.
        return true;
    }
    if let Some(listener) = listener {
        listener.on_event(&Event::step(&what, took, &result));
    }
    match &result {
        Ok(()) => {
            signals.succeeded(kind);
            tracing::debug!(step = what, ?took, "background step");
        }
        Err(error) if signals.should_log_failure(kind, started) => {
            tracing::error!(step = kind, %error, "background step failed");
        }
        Err(error) => tracing::debug!(step = what, %error, "background step failed again"),
    }
    signals.bump();
    result.is_ok()
}

/// Starts a value-log GC pass if any segment qualifies. Errors are logged, and the next call retries.
pub(crate) fn poll_gc<V: Vfs, I: MemIndex>(engine: &Engine<V, I>) -> GcTick {
    engine.gc_tick().unwrap_or_else(|error| {
        if !matches!(error, Error::Closed | Error::ReadOnly(_)) {
            tracing::error!(%error, "value-log collection failed");
        }
        GcTick::Nothing
    })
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
            GcStep::Wait if target.periodic.is_some() => {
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
