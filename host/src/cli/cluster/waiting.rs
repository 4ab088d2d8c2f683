//! Says on standard error that a command still waits for its cluster.
//!
//! Who may call it: the thread that waits. Another thread looks at the time and writes; it ends with the [`Waiting`].

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// A wait that takes longer is worth a note.
const NOTE_AFTER: Duration = Duration::from_millis(1500);
/// How often the other thread looks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What the two threads share.
struct State {
    from: Instant,
    /// When the wait began, in milliseconds from `from`, plus 1; 0 while nothing waits.
    since: AtomicU64,
}

impl State {
    fn now(&self) -> u64 {
        u64::try_from(self.from.elapsed().as_millis()).unwrap_or(u64::MAX).saturating_add(1)
    }

    /// When the wait began that is worth a note by now.
    fn slow(&self) -> Option<u64> {
        let since = self.since.load(Ordering::Relaxed);
        let quiet = u64::try_from(NOTE_AFTER.as_millis()).unwrap_or(u64::MAX);
        (since != 0 && self.now().saturating_sub(since) >= quiet).then_some(since)
    }
}

/// Watches the waits of one command.
pub(super) struct Waiting(Arc<State>);

/// A wait; it is over when this is dropped.
pub(super) struct Wait<'a>(&'a State);

impl Waiting {
    /// For waits for the cluster at `addresses`.
    pub(super) fn new(addresses: String) -> Self {
        let state = Arc::new(State { from: Instant::now(), since: AtomicU64::new(0) });
        let watched = Arc::downgrade(&state);
        std::thread::spawn(move || {
            let mut said = 0;
            while let Some(state) = watched.upgrade() {
                if let Some(since) = state.slow().filter(|since| *since != said) {
                    said = since;
                    // A note that cannot be shown is no reason to fail.
                    let _ = writeln!(
                        std::io::stderr(),
                        "nokv: note: still trying to reach the cluster: {addresses}"
                    );
                }
                drop(state);
                std::thread::sleep(POLL_INTERVAL);
            }
        });
        Self(state)
    }

    /// A wait begins.
    pub(super) fn begin(&self) -> Wait<'_> {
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
    fn only_a_long_wait_is_worth_a_note() {
        let ago = |time| Instant::now().checked_sub(time).expect("the machine runs for longer");
        let state = State { from: ago(2 * NOTE_AFTER), since: AtomicU64::new(0) };
        assert_eq!(state.slow(), None);
        state.since.store(1, Ordering::Relaxed);
        assert_eq!(state.slow(), Some(1));
        state.since.store(state.now(), Ordering::Relaxed);
        assert_eq!(state.slow(), None);
        drop(Wait(&state));
        assert_eq!(state.since.load(Ordering::Relaxed), 0);
    }
}
