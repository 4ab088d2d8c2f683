//! The queue of requests that wait for ReadIndex: reads, timestamp requests, and commands that wrote nothing.
//!
//! ```text
//! waiting    arrived after the current round started     covered by the next round
//! running    a follower has asked its leader             at most one round at a time
//! asked      a quorum is confirming the leader           any number of rounds: see `confirm`
//! confirmed  the leader was confirmed after they arrived wait until their log index is applied
//! ```
//! A command that writes nothing is a read of everything it saw. It is answered only after the leader is
//! confirmed and the proposals that it saw are applied.

use std::collections::VecDeque;

use crate::group::Ticket;

/// A request in the ReadIndex queue.
#[derive(Debug)]
pub struct Waiter<T> {
    /// The id of the request.
    pub ticket: Ticket,
    /// The log index that must be applied before the request is answered.
    pub need: u64,
    /// The action to take once the request is ready.
    pub what: T,
}

/// Batches requests into ReadIndex rounds.
#[derive(Debug)]
pub struct ReadIndexQueue<T> {
    waiting: Vec<Waiter<T>>,
    running: Option<(u64, Vec<Waiter<T>>)>,
    /// Requests with the numbers of their shared rounds, in ascending order.
    asked: VecDeque<(u64, Waiter<T>)>,
    confirmed: Vec<Waiter<T>>,
}

impl<T> Default for ReadIndexQueue<T> {
    fn default() -> Self {
        Self { waiting: Vec::new(), running: None, asked: VecDeque::new(), confirmed: Vec::new() }
    }
}

impl<T> ReadIndexQueue<T> {
    /// Queues a request for the next ReadIndex round.
    pub fn push(&mut self, ticket: Ticket, need: u64, what: T) {
        self.waiting.push(Waiter { ticket, need, what });
    }

    /// Queues a request that needs no round.
    pub fn push_confirmed(&mut self, ticket: Ticket, need: u64, what: T) {
        self.confirmed.push(Waiter { ticket, need, what });
    }

    /// The number of queued requests, in all stages.
    pub fn len(&self) -> usize {
        let running = self.running.as_ref().map_or(0, |(_, all)| all.len());
        self.waiting.len() + running + self.asked.len() + self.confirmed.len()
    }

    /// Whether requests are waiting and no ReadIndex round is in flight.
    pub const fn is_due(&self) -> bool {
        self.running.is_none() && !self.waiting.is_empty()
    }

    /// Starts a ReadIndex round if one is due. `start` returns the round's id, or `None` if no round can
    /// start now.
    pub fn start(&mut self, start: impl FnOnce() -> Option<u64>) {
        if self.is_due() {
            self.running = start().map(|round| (round, std::mem::take(&mut self.waiting)));
        }
    }

    /// Completes a ReadIndex round. Its requests now wait until `index` is applied.
    pub fn done(&mut self, round: u64, index: u64) {
        if let Some((_, waiters)) = self.running.take_if(|(running, _)| *running == round) {
            self.confirmed.extend(waiters.into_iter().map(|w| Waiter { need: w.need.max(index), ..w }));
        }
    }

    /// Whether any request is not yet part of a round.
    pub const fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Assigns the waiting requests to the shared round `round`, whose read index is `index`.
    pub fn start_shared(&mut self, round: u64, index: u64) {
        self.asked.extend(self.waiting.drain(..).map(|w| (round, Waiter { need: w.need.max(index), ..w })));
    }

    /// Whether any request waits for a shared round to complete.
    pub fn has_asked(&self) -> bool {
        !self.asked.is_empty()
    }

    /// Completes the shared rounds up to `round`. Returns whether a request waited for one of them.
    pub fn done_shared(&mut self, round: u64) -> bool {
        let count = self.asked.partition_point(|(asked, _)| *asked <= round);
        self.confirmed.extend(self.asked.drain(..count).map(|(_, waiter)| waiter));
        count > 0
    }

    /// Takes the confirmed requests whose log index is at most `applied`.
    pub fn ready(&mut self, applied: u64) -> Vec<Waiter<T>> {
        self.confirmed.extract_if(.., |w| w.need <= applied).collect()
    }

    /// Removes the requests that depend on a log entry at or after `index`, because that entry was dropped.
    pub fn take_from(&mut self, index: u64) -> Vec<Ticket> {
        let mut out = Vec::new();
        let mut take = |all: &mut Vec<Waiter<T>>| {
            all.retain(|w| {
                if w.need >= index {
                    out.push(w.ticket);
                }
                w.need < index
            });
        };
        take(&mut self.waiting);
        take(&mut self.confirmed);
        if let Some((_, running)) = &mut self.running {
            take(running);
        }
        out.extend(self.asked.iter().filter(|(_, w)| w.need >= index).map(|(_, w)| w.ticket));
        self.asked.retain(|(_, w)| w.need < index);
        out
    }
}
