//! Wake-ups between background threads and waiting writers, based on an *epoch*: a counter that every event
//! increments.
//!
//! A waiter reads the epoch, checks the engine's state, and sleeps only while the epoch is unchanged. An
//! event between the check and the sleep is therefore never missed.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use nokv_core::engine::ValueLogStep;
use nokv_core::engine::watchdog::Decision;
use nokv_core::heat::Signals;
use nokv_core::pace::{Backlog, Priority};

use super::background_pace::BackgroundPace;
use super::events::{Event, EventListener};
use super::limit::RateLimit;
use super::options::Options;
use super::pool::{Jobs, Role};
use crate::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};
use crate::sync::{Condvar, Mutex, spin_loop, spins};

/// A step that fails repeatedly, for example on a full disk, is logged as an error at most once in this
/// interval.
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(30);
/// The maximum number of failing steps tracked for log suppression.
const FAILING_MAX: usize = 64;

/// Coordinates the threads of one database: wakes them on engine events, lets writers wait until their writes
/// are visible, and paces background I/O.
#[derive(Default)]
pub(crate) struct HostSignals {
    epoch: Mutex<u64>,
    changed: Condvar,
    /// The background jobs. Unset if the database is read-only or `background_threads` is off.
    pub(crate) jobs: OnceLock<Jobs>,
    publish_waiters: AtomicUsize,
    publish_lock: Mutex<()>,
    published: Condvar,
    io: RateLimit,
    pub(crate) pace: BackgroundPace,
    /// Log value-log events at level `info` instead of `debug`.
    verbose: bool,
    /// For each failing step, when its failure was last logged, in nanoseconds of the engine's clock.
    failing: Mutex<BTreeMap<String, u64>>,
    successes: AtomicU64,
    listener: Option<Arc<dyn EventListener>>,
    /// The watchdog's warning has been logged, and its condition still holds.
    has_watchdog_warned: AtomicBool,
    has_reserve_warned: AtomicBool,
    /// Without background threads, how often in a row a caller has timed out waiting for another thread's
    /// step.
    pub(crate) idle_waits: AtomicU64,
}

impl HostSignals {
    pub(crate) fn new(options: &Options) -> Self {
        // The rate limiter sleeps. Without background threads it would stall the caller, so it is disabled.
        let io_limit = if options.background_threads { options.background_bytes_per_second } else { 0 };
        Self {
            io: RateLimit::new(io_limit),
            verbose: options.value_log_verbose,
            listener: options.listener.clone(),
            ..Self::default()
        }
    }

    /// Sends an event to the listener, if there is one.
    pub(crate) fn notify(&self, event: impl FnOnce() -> Event) {
        if let Some(listener) = &self.listener {
            listener.on_event(&event());
        }
    }

    /// Whether to log this failure of a background step as an error. False if the same step was logged
    /// recently.
    pub(crate) fn should_log_failure(&self, step: &str, now_ns: u64) -> bool {
        let mut failing = self.failing.lock();
        let quiet = u64::try_from(FAILURE_LOG_INTERVAL.as_nanos()).unwrap_or(u64::MAX);
        if failing.get(step).is_some_and(|said| now_ns.saturating_sub(*said) < quiet) {
            return false;
        }
        if failing.len() >= FAILING_MAX {
            failing.clear();
        }
        failing.insert(step.to_string(), now_ns);
        true
    }

    /// Logs that writers wait for background work, at most as often as a failure.
    pub(crate) fn note_throttle(&self, now_ns: u64) {
        if self.should_log_failure("throttle", now_ns) {
            tracing::info!("writes are throttled until flushes, compactions or garbage collection catch up");
        }
    }

    /// Records that a background step succeeded, so that its next failure is logged as an error.
    pub(crate) fn succeeded(&self, step: &str) {
        self.failing.lock().remove(step);
        self.successes.fetch_add(1, Ordering::AcqRel);
    }

    /// The number of background steps that have succeeded.
    pub(crate) fn successes(&self) -> u64 {
        self.successes.load(Ordering::Acquire)
    }

    /// Disables the background I/O limit. Called when the database closes.
    pub(crate) fn stop_limit(&self) {
        self.io.stop();
    }

    /// Returns the number of background I/O requests that went through the rate limiter while a limit was
    /// set.
    pub(crate) fn limit_waits(&self) -> u64 {
        self.io.waits()
    }

    /// Returns the wake-up epoch: a counter that every engine event increments.
    #[inline]
    pub(crate) fn epoch(&self) -> u64 {
        *self.epoch.lock()
    }

    /// Signals an engine event: increments the wake-up epoch and wakes the waiting threads and the background
    /// jobs.
    pub(crate) fn bump(&self) {
        *self.epoch.lock() += 1;
        self.changed.notify_all();
        self.jobs.get().inspect(|jobs| jobs.wake());
    }

    /// Sleeps until the epoch differs from `seen`. Returns false if `until` passes first.
    pub(crate) fn wait_change(&self, seen: u64, until: Option<Instant>) -> bool {
        let mut epoch = self.epoch.lock();
        while *epoch == seen {
            match until {
                None => self.changed.wait(&mut epoch),
                Some(until) => {
                    if self.changed.wait_until(&mut epoch, until).timed_out() {
                        return *epoch != seen;
                    }
                }
            }
        }
        true
    }

    /// Wakes the writers that wait for the visible sequence number to advance, if there are any.
    #[inline]
    pub(crate) fn wake_published(&self) {
        // Pairs with the fence in `wait_published`: either the waiter sees the new sequence number or this
        // thread sees the waiter.
        fence(Ordering::SeqCst);
        if self.publish_waiters.load(Ordering::Relaxed) > 0 {
            drop(self.publish_lock.lock());
            self.published.notify_all();
        }
    }

    /// Blocks until `is_published` returns true. The predicate must depend on the visible sequence number.
    pub(crate) fn wait_published(&self, is_published: impl Fn() -> bool) {
        // Spin first: another writer is inserting a few entries, which is usually faster than sleeping.
        for _ in 0..spins(64) {
            if is_published() {
                return;
            }
            spin_loop();
        }
        self.publish_waiters.fetch_add(1, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        let mut lock = self.publish_lock.lock();
        while !is_published() {
            // The condition variable's timeout is only a safeguard: the fence above ensures that no wake-up
            // is lost.
            self.published.wait_for(&mut lock, Duration::from_millis(100));
        }
        drop(lock);
        self.publish_waiters.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Signals for HostSignals {
    fn work_ready(&self) {
        self.bump();
    }

    fn background_io(&self, bytes: u64) {
        self.io.take(bytes);
    }

    fn pace(&self, priority: Priority, bytes: u64, backlog: &dyn Fn() -> Backlog) -> bool {
        // Without jobs, the work runs on a caller's thread.
        self.jobs.get().is_some() && self.pace.wait(priority, bytes, backlog)
    }

    // Keep the epoch: a new one would cut the delay of a throttled writer short.
    fn write_back_due(&self) {
        self.jobs.get().inspect(|jobs| jobs.wake_role(Role::Periodic));
    }

    fn reserve_failed(&self, error: &nokv_core::Error) {
        if !self.has_reserve_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(%error, "the reserve file failed; a full disk or quota may stop writes until space is freed");
        }
    }

    fn watchdog_passed(&self, decision: &Decision, took: Duration) {
        let had_warned = self.has_watchdog_warned.swap(decision.warn, Ordering::Relaxed);
        if decision.warn && !had_warned {
            tracing::warn!(reason = decision.reason, "the log holds many raft records");
        }
        if decision.remove_below.is_some() {
            self.notify(|| Event::step("log watchdog", took, &Ok(())));
        }
    }

    fn value_log(&self, step: &ValueLogStep) {
        match step {
            ValueLogStep::Refused(refusal) => tracing::warn!("value log: {refusal}"),
            step if self.verbose => tracing::info!("value log: {step}"),
            step => tracing::debug!("value log: {step}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: on a full disk, a background step such as a flush failed ten times a second and
    /// flooded the error log.
    #[test]
    fn a_repeated_background_failure_is_reported_once() {
        let signals = HostSignals::default();
        assert!(signals.should_log_failure("flush", 5) && !signals.should_log_failure("flush", 100_000_005));
        assert!(signals.should_log_failure("compaction", 6));
        assert!(signals.should_log_failure("flush", 30_000_000_005));
        signals.succeeded("flush");
        assert!(signals.should_log_failure("flush", 30_000_000_006));
    }
}
