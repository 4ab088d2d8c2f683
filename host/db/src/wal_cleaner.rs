//! A background thread that removes old segments of a standalone [`Log`] by calling [`Log::clean_step`]
//! periodically. A database manages its own WAL and does not need it.
//!
//! 1. Dropping the guard waits for a running step and joins the thread.
//! 2. The guard's lock is not held during a step.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use nokv_core::wal::{Cleaned, Log};
use nokv_core::{Clock, Result, Vfs};

use crate::sync::thread::{self, JoinHandle};
use crate::sync::{Condvar, Mutex};

/// Lower bound on the cleaning interval; a shorter one would only waste CPU time.
const INTERVAL_MIN: Duration = Duration::from_millis(1);

/// Owns the thread that removes a log's old segments. Dropping the guard stops the thread.
#[must_use = "the cleaner stops when its guard is dropped"]
pub struct CleanerGuard {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    stop: bool,
    ended: bool,
    /// The number of calls to [`CleanerGuard::run_now`].
    asked: u64,
    /// The number of [`CleanerGuard::run_now`] calls that were made before the last completed cleaning step
    /// began.
    answered: u64,
    last: Option<Result<Cleaned>>,
}

impl CleanerGuard {
    /// Starts the cleaner, which runs immediately and then every `interval`. If `can_delete` returns false
    /// for a segment, that segment and all later ones are kept.
    ///
    /// # Errors
    /// The operating system's error if the thread cannot be spawned.
    pub fn start<V: Vfs>(
        log: Arc<Log<V>>,
        clock: Arc<dyn Clock>,
        interval: Duration,
        can_delete: impl Fn(u32) -> bool + Send + 'static,
    ) -> io::Result<Self> {
        let shared = Arc::new(Shared::default());
        let thread = {
            let shared = Arc::clone(&shared);
            thread::Builder::new().name("nokv-wal-clean".into()).spawn(move || {
                // On exit, including a panic in `can_delete`, this guard wakes the callers blocked in
                // `run_now`.
                let ending = NotifyOnExit(shared);
                while let Some(asked) = ending.0.next_step(interval) {
                    let done = log.clean_step(clock.unix_ms(), &can_delete);
                    if let Err(e) = &done {
                        tracing::warn!(error = %e, "removing old log segments failed");
                    }
                    ending.0.note(asked, done);
                }
            })?
        };
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Triggers a cleaning step now, waits for it and returns its result. Returns `None` if the cleaner
    /// thread has died.
    pub fn run_now(&self) -> Option<Result<Cleaned>> {
        let mut state = self.shared.state.lock();
        state.asked += 1;
        let wanted = state.asked;
        self.shared.changed.notify_all();
        while state.answered < wanted && !state.ended {
            self.shared.changed.wait(&mut state);
        }
        if state.answered < wanted { None } else { state.last.clone() }
    }

    /// The result of the last cleaning step; `None` before the first.
    pub fn last(&self) -> Option<Result<Cleaned>> {
        self.shared.state.lock().last.clone()
    }
}

impl Shared {
    /// Waits for the interval, a `run_now` call or a stop. Returns the number of `run_now` calls so far, or
    /// `None` on a stop.
    fn next_step(&self, interval: Duration) -> Option<u64> {
        let mut state = self.state.lock();
        if state.last.is_some() && !state.stop && state.answered == state.asked {
            self.changed.wait_for(&mut state, interval.max(INTERVAL_MIN));
        }
        (!state.stop).then_some(state.asked)
    }

    /// Records the result of a step that began after `asked` calls of `run_now`, and wakes those callers.
    fn note(&self, asked: u64, done: Result<Cleaned>) {
        let mut state = self.state.lock();
        state.last = Some(done);
        state.answered = asked;
        self.changed.notify_all();
    }
}

struct NotifyOnExit(Arc<Shared>);

impl Drop for NotifyOnExit {
    fn drop(&mut self) {
        self.0.state.lock().ended = true;
        self.0.changed.notify_all();
    }
}

impl Drop for CleanerGuard {
    fn drop(&mut self) {
        self.shared.state.lock().stop = true;
        self.shared.changed.notify_all();
        if let Some(thread) = self.thread.take() {
            // A panic in the caller's `can_delete` is not propagated.
            let _ = thread.join();
        }
    }
}
