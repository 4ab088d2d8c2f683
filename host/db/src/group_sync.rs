//! Group sync: concurrent writers share WAL syncs.
//!
//! While one sync runs, other writers append and wait for the next. The writers covered by a sync return
//! together and will probably write again soon. The next sync is therefore delayed until as many writers have
//! arrived as were present last time; otherwise they would split into two groups that alternate. The last
//! writer to arrive runs the sync.
//!
//! 1. A waiter has already appended, so any sync that starts after its removal from `waiting` covers it.
//! 2. While any writer waits, either a sync is running or one waiter is the *timekeeper*, which waits only
//!    until a deadline and then runs the sync. After such a timeout the delay is disabled for a number of
//!    syncs that doubles with each consecutive timeout.
//! 3. This module only schedules syncs. Each writer gets the result from the engine.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::mailbox::Mailbox;
use crate::sync::{Mutex, MutexGuard, now};

/// Upper bound on how long a WAL sync waits for more writers. Below this bound, it waits for half the
/// duration of the previous sync.
const DELAY_MAX: Duration = Duration::from_millis(1);
/// Caps the backoff: after `n` consecutive timeouts, the next `2^min(n, TIMEOUTS_MAX)` syncs are not delayed.
const TIMEOUTS_MAX: u32 = 6;

/// Why a waiting writer is woken: its data was synced, or it is now the timekeeper (the waiter that runs the
/// WAL sync when the delay expires).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wakeup {
    Synced,
    BecomeTimekeeper,
}

#[derive(Debug, Default)]
struct State {
    is_syncing: bool,
    /// The writers waiting for the next sync, oldest first.
    waiting: Vec<Arc<Mailbox<Wakeup>>>,
    /// The number of writers that the next WAL sync waits for: those that the last sync covered plus those
    /// that arrived during it.
    expected_writers: usize,
    /// How long the last sync took.
    took: Duration,
    /// The number of consecutive WAL syncs whose delay expired before the expected number of writers arrived.
    timeouts: u32,
    /// The number of upcoming syncs that will start without delay.
    undelayed_syncs: u32,
}

impl State {
    /// Whether a WAL sync should start now. `writers` is the number of waiting writers.
    fn is_sync_due(&self, writers: usize) -> bool {
        !self.is_syncing && (self.undelayed_syncs > 0 || writers >= self.expected_writers)
    }

    /// The time at which the timekeeper stops waiting for more writers and runs the sync.
    fn delay_deadline(&self) -> Instant {
        now() + (self.took / 2).min(DELAY_MAX)
    }

    /// Tells the writer that has waited longest for a group sync to run that WAL sync itself when the
    /// batching delay ends. A waiter has one message slot, so this happens under the lock: later, it could
    /// overwrite a `Synced` message.
    fn appoint_timekeeper(&self) {
        if let Some(timekeeper) = self.waiting.first() {
            timekeeper.send(Wakeup::BecomeTimekeeper);
        }
    }
}

/// Schedules shared WAL syncs for concurrent writers.
#[derive(Debug, Default)]
pub(crate) struct GroupSync {
    state: Mutex<State>,
}

impl GroupSync {
    /// Blocks until `is_done` is true or a sync that started after this call has finished. That sync is
    /// either `sync` or another writer's. `sync` must make all earlier appends durable.
    pub(crate) fn run(&self, is_done: impl Fn() -> bool, sync: impl FnOnce()) {
        if is_done() {
            return;
        }
        let mut state = self.state.lock();
        if state.is_sync_due(state.waiting.len() + 1) {
            return self.lead(state, sync);
        }

        let own = Arc::new(Mailbox::default());
        state.waiting.push(Arc::clone(&own));
        let mut until = None;
        // The first waiter becomes the timekeeper: it runs the sync if too few writers arrive by the
        // deadline.
        if !state.is_syncing && state.waiting.len() == 1 {
            until = Some(state.delay_deadline());
        }
        drop(state);

        loop {
            let wakeup = own.wait(until);
            if wakeup == Some(Wakeup::Synced) {
                return;
            }

            let mut state = self.state.lock();
            let Some(at) = state.waiting.iter().position(|one| Arc::ptr_eq(one, &own)) else {
                // A sync that covers this writer has started; wait for it to finish.
                until = None;
                continue;
            };
            if is_done() {
                // The WAL sync that was running when this writer arrived has already made the writer's data
                // durable.
                state.waiting.remove(at);
                return state.appoint_timekeeper();
            }

            // The delay expired, so the next syncs start without one.
            if wakeup.is_none() {
                state.timeouts = (state.timeouts + 1).min(TIMEOUTS_MAX);
                state.undelayed_syncs = 1 << state.timeouts;
            }

            if state.is_sync_due(state.waiting.len()) {
                state.waiting.remove(at);
                return self.lead(state, sync);
            }
            until = Some(state.delay_deadline());
        }
    }

    /// Runs `sync` on behalf of all waiting writers, and then wakes them.
    fn lead(&self, mut state: MutexGuard<'_, State>, sync: impl FnOnce()) {
        let leader = Leader { group: self, covered: std::mem::take(&mut state.waiting), started: now() };
        state.is_syncing = true;
        if state.undelayed_syncs > 0 {
            state.undelayed_syncs -= 1;
        } else {
            state.timeouts = 0;
        }
        drop(state);
        sync();
        drop(leader);
    }
}

/// The guard of a running sync. Dropping it, even on a panic, wakes the covered writers so that none waits
/// forever.
struct Leader<'a> {
    group: &'a GroupSync,
    covered: Vec<Arc<Mailbox<Wakeup>>>,
    started: Instant,
}

impl Drop for Leader<'_> {
    fn drop(&mut self) {
        let mut state = self.group.state.lock();
        state.is_syncing = false;
        state.took = now().saturating_duration_since(self.started);
        state.expected_writers = self.covered.len() + 1 + state.waiting.len();
        state.appoint_timekeeper();
        drop(state);
        for one in &self.covered {
            one.send(Wakeup::Synced);
        }
    }
}

/// A fake log of counters for testing [`GroupSync`].
#[cfg(any(test, shuttle))]
#[derive(Debug, Default)]
struct Log {
    end: Mutex<u64>,
    durable: Mutex<u64>,
    syncs: Mutex<u64>,
}

#[cfg(any(test, shuttle))]
impl Log {
    /// Simulates one writer: appends to the fake log and waits for a shared sync. If this thread runs that
    /// sync, it calls `meanwhile` during the sync.
    fn write(&self, group: &GroupSync, meanwhile: impl FnOnce()) {
        let own = {
            let mut end = self.end.lock();
            *end += 1;
            *end
        };
        let is_done = || *self.durable.lock() >= own;
        group.run(is_done, || {
            let end = *self.end.lock();
            meanwhile();
            *self.syncs.lock() += 1;
            *self.durable.lock() = end;
        });
        assert!(*self.durable.lock() >= own, "a write returned before its sync");
    }
}

/// A scenario for the shuttle model checker: concurrent writers share syncs, and none may be left waiting.
#[cfg(shuttle)]
pub fn race_for_syncs() {
    use crate::sync::thread::spawn;
    let shared = Arc::new((Log::default(), GroupSync::default()));
    // Use few writers with many writes each: the races need one writer to run a whole sync between two steps
    // of another.
    let writers: Vec<_> = [40, 40, 20]
        .into_iter()
        .map(|writes| {
            let shared = Arc::clone(&shared);
            spawn(move || (0..writes).for_each(|_| shared.0.write(&shared.1, || {})))
        })
        .collect();
    writers.into_iter().for_each(|writer| writer.join().expect("a thread that panics ends the execution"));
    assert!(shared.1.state.lock().waiting.is_empty());
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[test]
    fn writers_arriving_during_a_sync_share_the_next_one() {
        let log = Log::default();
        let group = GroupSync::default();
        let (began, begun) = mpsc::channel();
        let (go_on, may_go_on) = mpsc::channel();
        std::thread::scope(|scope| {
            let log = &log;
            let group = &group;
            scope.spawn(move || {
                log.write(group, || {
                    began.send(()).unwrap();
                    may_go_on.recv().unwrap();
                });
            });
            begun.recv().unwrap();
            for _ in 0..7 {
                scope.spawn(move || log.write(group, || {}));
            }
            while group.state.lock().waiting.len() < 7 {
                std::thread::yield_now();
            }
            go_on.send(()).unwrap();
        });
        assert_eq!(*log.syncs.lock(), 2);
        // A lone writer waits for others once, and after that syncs without delay.
        (0..100).for_each(|_| log.write(&group, || {}));
        assert_eq!(*log.syncs.lock(), 102);
        let state = group.state.lock();
        assert!(!state.is_syncing && state.waiting.is_empty() && state.expected_writers == 1);
    }

    #[test]
    fn a_panic_in_a_sync_blocks_no_other_writer() {
        let log = Log::default();
        let group = GroupSync::default();
        let panics = std::panic::AssertUnwindSafe(|| log.write(&group, || panic!("in a sync")));
        assert!(std::panic::catch_unwind(panics).is_err());
        log.write(&group, || {});
    }
}
