//! Periodic tasks of a database without background threads: the WAL watchdog, value-log GC selection, early flushes
//! and hot-key maintenance.
//!
//! Called by [`crate::Db::run_background_work`] on any thread. Intervals are measured with the database's clock.

use std::sync::Arc;
use std::time::Duration;

use nokv_core::engine::{Engine, GcTick};
use nokv_core::{MemIndex, Result, Vfs};

use super::background::{IDLE_POLL, poll_gc};
use super::events::EventListener;
use super::hot::HotRings;
use super::options::Options;
use super::watchdog::watch;
use crate::sync::Mutex;
use crate::sync::atomic::AtomicU64;

/// The timers and state of the periodic tasks.
pub(crate) struct PeriodicTasks {
    pub(crate) listener: Option<Arc<dyn EventListener>>,
    /// The number of consecutive times that a caller timed out waiting for another thread's background step.
    pub(crate) idle_waits: AtomicU64,
    hot: Arc<HotRings>,
    due: Mutex<Due>,
}

struct Due {
    watchdog: Timer,
    /// The watchdog's warning has been logged and its condition still holds.
    warned: bool,
    collections: Timer,
    idle: Timer,
    hot: Timer,
}

/// The schedule of one periodic task.
#[derive(Default)]
struct Timer {
    /// The time between runs of the periodic task, in nanoseconds; `None` disables the task.
    interval: Option<u64>,
    next: u64,
}

impl Timer {
    fn new(interval: Option<Duration>, now: u64) -> Self {
        let interval = interval.map(|i| u64::try_from(i.as_nanos()).unwrap_or(u64::MAX));
        Self { interval, next: interval.map_or(0, |i| now.saturating_add(i)) }
    }

    /// Whether the task is due. If so, schedules the next run one interval from `now`.
    fn is_due(&mut self, now: u64) -> bool {
        let Some(interval) = self.interval else { return false };
        if now < self.next {
            return false;
        }
        self.next = now.saturating_add(interval);
        true
    }
}

impl PeriodicTasks {
    pub(crate) fn new(options: &Options, hot: Arc<HotRings>, now_ns: u64) -> Self {
        let interval = options.value_log_gc_interval;
        let due = Due {
            watchdog: Timer::new(options.watchdog_interval(), now_ns),
            warned: false,
            collections: Timer::new((!interval.is_zero()).then_some(interval), now_ns),
            idle: Timer::new(Some(IDLE_POLL), now_ns),
            hot: Timer::new(hot.step_interval(), now_ns),
        };
        Self { listener: options.listener.clone(), idle_waits: AtomicU64::new(0), hot, due: Mutex::new(due) }
    }

    /// Runs the tasks that are due. Returns true if they may have created new background work.
    pub(crate) fn run<V: Vfs, I: MemIndex>(&self, engine: &Engine<V, I>) -> Result<bool> {
        // If another thread is already running the tasks, leave them to it.
        let Some(mut due) = self.due.try_lock() else { return Ok(false) };
        let now = engine.monotonic_ns();
        let mut is_more = false;
        if due.watchdog.is_due(now) {
            let mut warned = due.warned;
            while watch(engine, self.listener.as_deref(), &mut warned)? {}
            due.warned = warned;
        }
        if due.collections.is_due(now) && matches!(poll_gc(engine), GcTick::Started(_)) {
            // Check again as soon as this GC pass ends: more segments may qualify.
            due.collections.next = now;
            is_more = true;
        }
        if due.idle.is_due(now) {
            engine.look_when_idle();
            is_more |= engine.has_flush_work();
        }
        if due.hot.is_due(now) {
            self.hot.step(engine);
        }
        Ok(is_more)
    }
}
