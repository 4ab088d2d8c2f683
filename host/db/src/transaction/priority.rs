//! Priority for a transaction that keeps conflicting: other threads' writes wait until its attempt ends.
//!
//! 1. Priority only delays writers. Commits are validated as always, so no result depends on it.
//! 2. Transactions get their turns in order of arrival. The writers that one turn delayed pass before the
//!    next begins.
//! 3. A turn begins by waiting for the writes in flight, so that its snapshot includes them.
//! 4. A turn is a lease. The transaction's closure may wait for a thread that writes, which would otherwise
//!    deadlock.
//! 5. The thread that has the turn is never delayed, so its closure can write and run other transactions.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nokv_core::{Error, Result};

use super::ATTEMPTS_MAX;
use crate::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use crate::sync::{Condvar, Mutex, MutexGuard, now, thread_id};

/// The conflict counts at which the next attempt has priority. If all six such attempts fail, other threads'
/// writes are not the cause.
const WITH_PRIORITY: std::ops::Range<usize> = 3..9;
/// The first lease is this plus four times the slowest attempt. Each further lease is twice as long.
const LEASE_MIN: Duration = Duration::from_millis(100);

/// The priority of one transaction: its ticket, its thread, and the end of its lease.
struct Turn {
    ticket: u64,
    thread: u64,
    expires: Instant,
}

#[derive(Default)]
struct State {
    turn: Option<Turn>,
    /// The tickets of the transactions that wait for a turn.
    queue: VecDeque<u64>,
    last_ticket: u64,
    delayed_writers: usize,
}

impl State {
    fn is_own_turn(&self) -> bool {
        self.turn.as_ref().is_some_and(|turn| turn.thread == thread_id())
    }
}

/// Admits the writes of one database.
#[derive(Default)]
pub(crate) struct WriteAdmission {
    /// Whether `state.turn` is set. A writer counts itself and then reads this; a turn sets this and then
    /// reads the count.
    is_reserved: AtomicBool,
    in_flight: AtomicUsize,
    state: Mutex<State>,
    changed: Condvar,
}

/// The guard of a write in flight.
pub(crate) struct Admitted<'a>(&'a WriteAdmission);

impl Drop for Admitted<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.0.in_flight.fetch_sub(1, Ordering::SeqCst) == 1 && self.0.is_reserved.load(Ordering::SeqCst) {
            drop(self.0.state.lock());
            self.0.changed.notify_all();
        }
    }
}

impl WriteAdmission {
    /// Waits while a transaction of another thread has priority.
    #[inline]
    pub(crate) fn admit(&self, deadline: Option<Instant>) -> Result<Admitted<'_>> {
        let admitted = self.count();
        if !self.is_reserved.load(Ordering::SeqCst) {
            return Ok(admitted);
        }
        drop(admitted);
        self.admit_after_turn(deadline)
    }

    #[inline]
    fn count(&self) -> Admitted<'_> {
        self.in_flight.fetch_add(1, Ordering::SeqCst);
        Admitted(self)
    }

    #[cold]
    fn admit_after_turn(&self, deadline: Option<Instant>) -> Result<Admitted<'_>> {
        let mut state = self.state.lock();
        if state.is_own_turn() {
            return Ok(self.count());
        }
        state.delayed_writers += 1;
        let waited = self.wait(&mut state, deadline, |state| state.turn.is_none());
        state.delayed_writers -= 1;
        if state.delayed_writers == 0 {
            self.changed.notify_all();
        }
        waited.map(|()| self.count())
    }

    /// Waits until `is_done`. Ends a turn whose lease expires meanwhile.
    fn wait(
        &self,
        state: &mut MutexGuard<'_, State>,
        deadline: Option<Instant>,
        is_done: impl Fn(&State) -> bool,
    ) -> Result<()> {
        while !is_done(state) {
            let now = now();
            let expires = state.turn.as_ref().map(|turn| turn.expires);
            match expires.into_iter().chain(deadline).min() {
                _ if expires.is_some_and(|expires| expires <= now) => self.set_turn(state, None),
                Some(until) if until <= now => return Err(Error::DeadlineExceeded),
                Some(until) => _ = self.changed.wait_until(state, until),
                None => self.changed.wait(state),
            }
        }
        Ok(())
    }

    fn set_turn(&self, state: &mut State, turn: Option<Turn>) {
        self.is_reserved.store(turn.is_some(), Ordering::SeqCst);
        state.turn = turn;
        self.changed.notify_all();
    }
}

/// The retry policy of one transaction. Dropping it gives up the transaction's priority.
pub struct Attempts {
    admission: Arc<WriteAdmission>,
    conflicts: usize,
    /// When the present attempt began, if it is a retry without priority.
    began: Option<Instant>,
    slowest: Duration,
    /// Set while the transaction waits for its turn, or has it.
    ticket: Option<u64>,
}

impl Attempts {
    pub(crate) const fn new(admission: Arc<WriteAdmission>) -> Self {
        Self { admission, conflicts: 0, began: None, slowest: Duration::ZERO, ticket: None }
    }

    /// Waits until the next attempt may begin. That attempt must run on the calling thread.
    ///
    /// # Errors
    /// [`Error::DeadlineExceeded`]. The transaction keeps its place in the queue, and the call can be
    /// repeated.
    pub fn wait(&mut self, deadline: Option<Instant>) -> Result<()> {
        if !WITH_PRIORITY.contains(&self.conflicts) {
            self.began = (self.conflicts > 0).then(now);
            return Ok(());
        }

        let admission = &*self.admission;
        let mut state = admission.state.lock();
        if self.ticket.is_none() && state.is_own_turn() {
            return Ok(());
        }

        let ticket = *self.ticket.get_or_insert_with(|| {
            let ticket = state.last_ticket + 1;
            state.last_ticket = ticket;
            state.queue.push_back(ticket);
            ticket
        });
        if state.queue.contains(&ticket) {
            admission.wait(&mut state, deadline, |state| {
                state.turn.is_none() && state.delayed_writers == 0 && state.queue.front() == Some(&ticket)
            })?;
            state.queue.pop_front();
            let lease = (LEASE_MIN + 4 * self.slowest) * (1 << (self.conflicts - WITH_PRIORITY.start));
            admission
                .set_turn(&mut state, Some(Turn { ticket, thread: thread_id(), expires: now() + lease }));
        }

        // Wait for the writes in flight, so that the attempt's snapshot includes them.
        admission.wait(&mut state, deadline, |state| {
            !state.is_own_turn() || admission.in_flight.load(Ordering::SeqCst) == 0
        })
    }

    /// Ends an attempt that conflicted. Returns false if it was the last.
    pub fn retry(&mut self) -> bool {
        self.release();
        if let Some(began) = self.began.take() {
            self.slowest = self.slowest.max(now().saturating_duration_since(began));
        }
        self.conflicts += 1;
        self.conflicts < ATTEMPTS_MAX
    }

    /// Gives up the turn, or the place in the queue.
    pub fn release(&mut self) {
        let Some(ticket) = self.ticket.take() else { return };
        let mut state = self.admission.state.lock();
        state.queue.retain(|other| *other != ticket);
        let turn = state.turn.take().filter(|turn| turn.ticket != ticket);
        self.admission.set_turn(&mut state, turn);
    }
}

impl Drop for Attempts {
    fn drop(&mut self) {
        self.release();
    }
}
