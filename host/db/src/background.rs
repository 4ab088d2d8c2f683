//! The background threads. The engine decides which flushes, compactions and GC steps are needed; these threads only
//! run them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use nokv_core::engine::{Engine, GcReport, GcStep, GcTick, Work};
use nokv_core::{Error, MemIndex, Result, Vfs};

use super::events::{Event, EventListener};
use super::hot::HotRings;
use super::signals::HostSignals;
use super::waiting::WaitContext;
use super::watchdog::watchdog_loop;
use crate::sync::atomic::{AtomicBool, Ordering};
use crate::sync::thread::{self, JoinHandle};
use crate::sync::{Mutex, now};

/// How often an idle thread polls for work that no event announces, such as compacting expired data.
pub(crate) const IDLE_POLL: Duration = Duration::from_secs(1);
/// How often a blocked value-log GC checks whether it can continue.
const GC_POLL: Duration = Duration::from_millis(10);
/// Delay before a failed background step is retried, for example after a full disk.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// Minimum time between two maintenance steps of the hot-key trackers.
const HOT_STEP_PAUSE: Duration = Duration::from_millis(100);

/// The kinds of background work that a thread accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Takes {
    /// The thread only preallocates the next WAL segment, so that this work never queues behind a flush.
    Log,
    /// The thread accepts all background work except compactions.
    Short,
    All,
}

/// The background threads of one database.
pub(crate) struct Workers {
    stop: Arc<AtomicBool>,
    /// For each thread, the number of wake-up events signalled (the epoch) when it last found no work; `None` while the
    /// thread is busy.
    idle_at: Arc<Vec<Mutex<Option<u64>>>>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

pub(crate) struct WorkerOptions {
    pub(crate) compactors: usize,
    /// The interval of automatic value-log GC; `None` disables it.
    pub(crate) gc_interval: Option<Duration>,
    /// The number of value-log GC threads.
    pub(crate) gc_threads: usize,
    pub(crate) watchdog_interval: Option<Duration>,
    pub(crate) listener: Option<Arc<dyn EventListener>>,
    pub(crate) hot: Arc<HotRings>,
}

impl Workers {
    /// Starts the WAL thread, the flush thread, `compactors` threads that accept any work, and the enabled periodic
    /// threads.
    pub(crate) fn start<V: Vfs, I: MemIndex>(
        engine: &Arc<Engine<V, I>>,
        signals: &Arc<HostSignals>,
        options: WorkerOptions,
    ) -> Result<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let all_signals = signals.clone();
        let count = options.compactors + 2;
        let idle_at: Arc<Vec<Mutex<Option<u64>>>> = Arc::new((0..count).map(|_| Mutex::new(None)).collect());
        let workers = Self { stop: stop.clone(), idle_at: idle_at.clone(), threads: Mutex::default() };
        for n in 0..count {
            let (engine, signals, stop) = (engine.clone(), signals.clone(), stop.clone());
            let (idle_at, listener) = (idle_at.clone(), options.listener.clone());
            let (name, takes) = match n {
                0 => ("nokv-log".to_string(), Takes::Log),
                1 => ("nokv-flush".to_string(), Takes::Short),
                _ => (format!("nokv-compact-{}", n - 1), Takes::All),
            };
            let spawned = workers.spawn(name, move || {
                work_loop(&engine, &signals, &stop, &idle_at[n], takes, listener.as_deref());
            });
            spawned.inspect_err(|_| workers.stop(&all_signals))?;
        }
        if let Some(interval) = options.watchdog_interval {
            let (engine, signals, stop) = (engine.clone(), signals.clone(), stop.clone());
            let listener = options.listener.clone();
            let spawned = workers.spawn("nokv-watchdog".to_string(), move || {
                let _guard = OnPanic { engine: &*engine, signals: &signals };
                watchdog_loop(&engine, &signals, &stop, interval, listener.as_deref());
            });
            spawned.inspect_err(|_| workers.stop(&all_signals))?;
        }
        if let Some(interval) = options.gc_interval {
            for n in 0..options.gc_threads.max(1) {
                let (engine, signals, stop) = (engine.clone(), signals.clone(), stop.clone());
                let listener = options.listener.clone();
                let interval = (n == 0).then_some(interval);
                let spawned = workers.spawn(format!("nokv-gc-{n}"), move || {
                    gc_loop(&engine, &signals, &stop, interval, listener.as_deref());
                });
                spawned.inspect_err(|_| workers.stop(&all_signals))?;
            }
        }
        if let Some(interval) = options.hot.step_interval() {
            let (engine, signals) = (engine.clone(), signals.clone());
            let (hot, stop) = (options.hot, workers.stop.clone());
            let spawned = workers.spawn("nokv-hot".to_string(), move || {
                hot_loop(&engine, &signals, &stop, interval, &hot);
            });
            spawned.inspect_err(|_| workers.stop(&all_signals))?;
        }
        Ok(workers)
    }

    fn spawn(&self, name: String, run: impl FnOnce() + Send + 'static) -> Result<()> {
        let thread = thread::Builder::new()
            .name(name)
            .spawn(run)
            .map_err(|e| Error::InvalidArgument(format!("cannot start a background thread: {e}")))?;
        self.threads.lock().push(thread);
        Ok(())
    }

    /// Waits until every thread is idle and will stay idle unless there are new writes.
    pub(crate) fn wait_idle(&self, signals: &HostSignals, is_hopeless: impl Fn() -> bool) {
        while !is_hopeless() && !self.stop.load(Ordering::Acquire) {
            let epoch = signals.epoch();
            if self.idle_at.iter().all(|idle| *idle.lock() == Some(epoch)) {
                return;
            }
            signals.bump();
            let epoch = signals.epoch();
            signals.wait_change(epoch, Some(now() + Duration::from_millis(20)));
        }
    }

    /// Stops and joins the threads. Each finishes its current step first.
    pub(crate) fn stop(&self, signals: &HostSignals) {
        self.stop.store(true, Ordering::Release);
        signals.bump();
        for thread in self.threads.lock().drain(..) {
            // A background thread may drop the last database handle, and must not join itself.
            if thread.thread().id() != thread::current().id() {
                let _ = thread.join();
            }
        }
    }
}

fn work_loop<V: Vfs, I: MemIndex>(
    engine: &Engine<V, I>,
    signals: &HostSignals,
    stop: &AtomicBool,
    idle_at: &Mutex<Option<u64>>,
    takes: Takes,
    listener: Option<&dyn EventListener>,
) {
    // If a background step panics, the guard makes the database read-only: no other thread would finish that step.
    let _guard = OnPanic { engine, signals };
    let mut next_look = now() + IDLE_POLL;
    while let Some(epoch) = signals.epoch_unless(stop) {
        let work = match takes {
            Takes::Log => engine.next_log_work(),
            Takes::Short | Takes::All => engine.next_work(takes == Takes::Short),
        };
        let Some(work) = work else {
            *idle_at.lock() = Some(epoch);
            signals.wait_change(epoch, Some(now() + IDLE_POLL));
            *idle_at.lock() = None;
            if takes == Takes::Short && next_look <= now() && !engine.has_flush_work() {
                engine.look_when_idle();
                next_look = now() + IDLE_POLL;
            }
            continue;
        };
        // Throttle value-log GC while a flush runs.
        let _urgent = matches!(work, Work::Flush(_)).then(|| signals.urgent());
        if !run_step(engine, signals, work, listener) {
            retry_later(signals, stop);
        }
    }
}

/// Runs one background step, logs it and notifies the listener. Returns false if the step failed.
pub(crate) fn run_step<V: Vfs, I: MemIndex>(
    engine: &Engine<V, I>,
    signals: &HostSignals,
    work: Work<I>,
    listener: Option<&dyn EventListener>,
) -> bool {
    let what = format!("{work:?}");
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
            signals.succeeded(&what);
            tracing::debug!(step = what, ?took, "background step");
        }
        Err(error) if signals.should_log_failure(&what, started) => {
            tracing::error!(step = what, %error, "background step failed");
        }
        Err(error) => tracing::debug!(step = what, %error, "background step failed again"),
    }
    signals.bump();
    result.is_ok()
}

fn retry_later(signals: &HostSignals, stop: &AtomicBool) {
    if !stop.load(Ordering::Acquire) {
        let epoch = signals.epoch();
        signals.wait_change(epoch, Some(now() + RETRY_AFTER));
    }
}

struct OnPanic<'a, V: Vfs, I: MemIndex> {
    engine: &'a Engine<V, I>,
    signals: &'a HostSignals,
}

impl<V: Vfs, I: MemIndex> Drop for OnPanic<'_, V, I> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.engine.poison(&Error::InvalidArgument("a background thread died".to_string()));
            self.signals.bump();
        }
    }
}

/// Runs the steps of automatic value-log GC. The first GC thread also selects segments to collect, every `interval` and
/// whenever the value log has grown substantially.
fn gc_loop<V: Vfs, I: MemIndex>(
    engine: &Engine<V, I>,
    signals: &HostSignals,
    stop: &AtomicBool,
    interval: Option<Duration>,
    listener: Option<&dyn EventListener>,
) {
    let _guard = OnPanic { engine, signals };
    if interval.is_some() {
        engine.watch_value_log();
    }
    let mut next = interval.map(|interval| now() + interval);
    let mut looked = now();
    while let Some(epoch) = signals.epoch_unless(stop) {
        if let Some(work) = engine.next_collection() {
            if !run_step(engine, signals, work, listener) {
                retry_later(signals, stop);
            }
            continue;
        }
        let at_once = now();
        let is_urgent = || engine.is_short_of_space() && looked + IDLE_POLL <= at_once;
        if let (Some(interval), Some(at)) = (interval, next)
            && (at <= at_once || engine.is_collection_due() || is_urgent())
        {
            looked = at_once;
            // Check again as soon as this GC pass ends: more segments may qualify.
            next = match look_for_collections(engine) {
                GcTick::Started(_) => Some(at_once),
                GcTick::Running => Some(at_once + GC_POLL),
                GcTick::Nothing | GcTick::Skipped => Some(at_once + interval),
            };
            continue;
        }
        // A GC job may be waiting for in-flight writes. Their completion signals no event, so poll.
        let soon = engine.has_collections().then(|| at_once + GC_POLL);
        let until = [soon, next].into_iter().flatten().fold(at_once + IDLE_POLL, Instant::min);
        signals.wait_change(epoch, Some(until.max(at_once)));
    }
}

/// Starts a value-log GC pass if any segment qualifies. Errors are logged, and the next call retries.
pub(crate) fn look_for_collections<V: Vfs, I: MemIndex>(engine: &Engine<V, I>) -> GcTick {
    engine.gc_tick().unwrap_or_else(|error| {
        if !matches!(error, Error::Closed | Error::ReadOnly(_)) {
            tracing::error!(%error, "value-log collection failed");
        }
        GcTick::Nothing
    })
}

/// Maintains the hot-key trackers every `interval`, and soon after a flush or compaction, which moves hot keys to
/// uncached blocks.
fn hot_loop<V: Vfs, I: MemIndex>(
    engine: &Engine<V, I>,
    signals: &HostSignals,
    stop: &AtomicBool,
    interval: Duration,
    hot: &HotRings,
) {
    let soon = interval.min(HOT_STEP_PAUSE);
    let (mut last, mut seen) = (now(), engine.view().id);
    while let Some(epoch) = signals.epoch_unless(stop) {
        let next = last + if engine.view().id == seen { interval } else { soon };
        if now() < next {
            signals.wait_change(epoch, Some(next));
            continue;
        }
        seen = engine.view().id;
        hot.step(engine);
        last = now();
    }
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
