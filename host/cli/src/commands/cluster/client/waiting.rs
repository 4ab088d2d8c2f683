//! Prints a note to standard error when a command has been waiting for its cluster for a while.
//!
//! The waiting thread calls [`Waiting::begin`]. A background thread checks the elapsed time and prints the
//! note; it exits when the [`Waiting`] is dropped.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The note is printed once a wait has lasted this long.
const NOTE_AFTER: Duration = Duration::from_millis(1500);
/// How often the background thread checks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// State shared with the background thread.
struct State {
    from: Instant,
    /// The start of the current wait in milliseconds after `from`, plus 1; 0 if there is no wait.
    since: AtomicU64,
}

impl State {
    fn now(&self) -> u64 {
        u64::try_from(self.from.elapsed().as_millis()).unwrap_or(u64::MAX).saturating_add(1)
    }

    /// Returns the start of the current wait if it has lasted at least [`NOTE_AFTER`] at the time `now`.
    fn slow(&self, now: u64) -> Option<u64> {
        let since = self.since.load(Ordering::Relaxed);
        let quiet = u64::try_from(NOTE_AFTER.as_millis()).unwrap_or(u64::MAX);
        (since != 0 && now.saturating_sub(since) >= quiet).then_some(since)
    }
}

/// Monitors the waits of one command.
pub(crate) struct Waiting(Arc<State>);

/// A guard that ends the wait when dropped.
pub(crate) struct Wait<'a>(&'a State);

impl Waiting {
    /// Starts the background thread. `addresses` appears in the note.
    pub(crate) fn new(addresses: String) -> Self {
        Self::with_cause(addresses, |_| None)
    }

    /// Like [`Self::new`]. If `cause` can explain a long wait for these addresses, its text is the note.
    pub(crate) fn with_cause(addresses: String, cause: fn(&str) -> Option<&'static str>) -> Self {
        let state = Arc::new(State { from: Instant::now(), since: AtomicU64::new(0) });
        let watched = Arc::downgrade(&state);
        std::thread::spawn(move || {
            let mut said = 0;
            while let Some(state) = watched.upgrade() {
                if let Some(since) = state.slow(state.now()).filter(|since| *since != said) {
                    said = since;
                    let what = cause(&addresses).unwrap_or("still trying to reach the cluster");
                    // Failing to print a note is not an error.
                    let _ = writeln!(std::io::stderr(), "nokv: note: {what}: {addresses}");
                }
                drop(state);
                std::thread::sleep(POLL_INTERVAL);
            }
        });
        Self(state)
    }

    /// Marks the start of a wait.
    pub(crate) fn begin(&self) -> Wait<'_> {
        self.0.since.store(self.0.now(), Ordering::Relaxed);
        Wait(&self.0)
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        self.0.since.store(0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_wait_prints_a_note() {
        let ago = |time| Instant::now().checked_sub(time).expect("the machine runs for longer");
        let state = State { from: ago(2 * NOTE_AFTER), since: AtomicU64::new(0) };
        let now = state.now();
        assert_eq!(state.slow(now), None);
        state.since.store(1, Ordering::Relaxed);
        assert_eq!(state.slow(now), Some(1));
        state.since.store(now, Ordering::Relaxed);
        assert_eq!(state.slow(now), None);
        drop(Wait(&state));
        assert_eq!(state.since.load(Ordering::Relaxed), 0);
    }
}
