//! Synchronisation primitives with virtual time for the shuttle model checker. Compiled only with
//! `--cfg shuttle`, and used through `sync`.
//!
//! 1. Time advances only when a thread reads it or waits, so replaying a schedule gives the same times.
//! 2. A timed wait that is not notified advances the time to its deadline.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use nokv_core::sync::model;
use nokv_core::sync::{Mutex, MutexGuard};

/// The model checker's atomics.
pub(crate) mod atomic {
    pub(crate) use nokv_core::sync::model::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};
}

/// Virtual time in nanoseconds. It is not reset between schedules, because only differences matter.
static PASSED: AtomicU64 = AtomicU64::new(0);

fn start() -> Instant {
    static START: OnceLock<Instant> = OnceLock::new();
    *START.get_or_init(Instant::now)
}

/// The virtual time. Each call advances it by one microsecond.
pub(crate) fn now() -> Instant {
    start() + Duration::from_nanos(PASSED.fetch_add(1000, Ordering::Relaxed))
}

/// A model of `parking_lot::Condvar`.
#[derive(Debug, Default)]
pub(crate) struct Condvar(model::Condvar);

/// A model of `parking_lot::WaitTimeoutResult`.
pub(crate) struct Waited(bool);

impl Waited {
    /// Whether the wait timed out.
    pub(crate) fn timed_out(&self) -> bool {
        self.0
    }
}

impl Condvar {
    /// Creates a condition variable without waiters.
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// Waits for a notification.
    pub(crate) fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
        self.0.wait(guard);
    }

    /// Waits for a notification, or until the deadline `until`.
    pub(crate) fn wait_until<T>(&self, guard: &mut MutexGuard<'_, T>, until: Instant) -> Waited {
        let was_called = self.0.wait_some(guard);
        if !was_called {
            let until = until.saturating_duration_since(start()).as_nanos() as u64;
            PASSED.fetch_max(until, Ordering::Relaxed);
        }
        Waited(!was_called)
    }

    /// Waits for a notification, or for the duration `at_most`.
    pub(crate) fn wait_for<T>(&self, guard: &mut MutexGuard<'_, T>, at_most: Duration) -> Waited {
        self.wait_until(guard, now() + at_most)
    }

    /// Wakes one waiter.
    pub(crate) fn notify_one(&self) {
        self.0.notify_one();
    }

    /// Wakes all waiters.
    pub(crate) fn notify_all(&self) {
        self.0.notify_all();
    }
}

/// A model of `parking_lot::RwLock<()>` whose readers never wait.
#[derive(Debug)]
pub(crate) struct CloseLock {
    state: Mutex<Calls>,
    left: model::Condvar,
}

#[derive(Debug, Default)]
struct Calls {
    inside: usize,
    is_taken: bool,
}

impl CloseLock {
    pub(crate) fn new((): ()) -> Self {
        Self { state: Mutex::new(Calls::default()), left: model::Condvar::new() }
    }

    /// Takes a shared lock, unless a writer holds the lock.
    pub(crate) fn try_read(&self) -> Option<CallGuard<'_>> {
        let mut state = self.state.lock();
        if state.is_taken {
            return None;
        }
        state.inside += 1;
        Some(CallGuard(self))
    }

    /// Takes the exclusive lock once all other holders have released it.
    pub(crate) fn write(&self) -> Taken<'_> {
        let mut state = self.state.lock();
        while state.is_taken || state.inside > 0 {
            self.left.wait(&mut state);
        }
        state.is_taken = true;
        Taken(self)
    }
}

/// The shared guard of a [`CloseLock`].
pub(crate) struct CallGuard<'a>(&'a CloseLock);

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        self.0.state.lock().inside -= 1;
        self.0.left.notify_all();
    }
}

/// The exclusive guard of a [`CloseLock`].
pub(crate) struct Taken<'a>(&'a CloseLock);

impl Drop for Taken<'_> {
    fn drop(&mut self) {
        self.0.state.lock().is_taken = false;
        self.0.left.notify_all();
    }
}
