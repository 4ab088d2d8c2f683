//! Answers that need a confirmed leader: reads, timestamps, and commands that found nothing to write.
//!
//! ```text
//! waiting    came since the last round started                      the next round is for them
//! running    one round: a quorum says that no other leader came     at most one at a time
//! confirmed  the leader was confirmed after they came               wait until what they rest on is applied
//! ```
//! A command without effects is a read of all that it saw: its answer leaves only when the leader was confirmed after it came
//! and the proposals that it saw are applied.

use super::Ticket;

/// Who waits.
#[derive(Debug)]
pub struct Waiter<T> {
    /// Whom to answer.
    pub ticket: Ticket,
    /// The entry that must be applied before.
    pub need: u64,
    /// What is answered then.
    pub what: T,
}

/// See the module.
#[derive(Debug)]
pub struct ReadIndexQueue<T> {
    waiting: Vec<Waiter<T>>,
    running: Option<(u64, Vec<Waiter<T>>)>,
    confirmed: Vec<Waiter<T>>,
}

impl<T> Default for ReadIndexQueue<T> {
    fn default() -> Self {
        Self { waiting: Vec::new(), running: None, confirmed: Vec::new() }
    }
}

impl<T> ReadIndexQueue<T> {
    /// Another one waits.
    pub fn push(&mut self, ticket: Ticket, need: u64, what: T) {
        self.waiting.push(Waiter { ticket, need, what });
    }

    /// How many wait.
    pub fn len(&self) -> usize {
        self.waiting.len() + self.confirmed.len() + self.running.as_ref().map_or(0, |(_, all)| all.len())
    }

    /// Do some wait while no round runs?
    pub const fn is_due(&self) -> bool {
        self.running.is_none() && !self.waiting.is_empty()
    }

    /// If a round is due, `start` starts one and gives its number, unless it cannot now.
    pub fn start(&mut self, start: impl FnOnce() -> Option<u64>) {
        if self.is_due() {
            self.running = start().map(|round| (round, std::mem::take(&mut self.waiting)));
        }
    }

    /// A round was confirmed; reads rest on what was committed up to `index`.
    pub fn done(&mut self, round: u64, index: u64) {
        if let Some((_, waiters)) = self.running.take_if(|(running, _)| *running == round) {
            self.confirmed.extend(waiters.into_iter().map(|w| Waiter { need: w.need.max(index), ..w }));
        }
    }

    /// Who can be answered now that everything up to `applied` is.
    pub fn ready(&mut self, applied: u64) -> Vec<Waiter<T>> {
        self.confirmed.extract_if(.., |w| w.need <= applied).collect()
    }

    /// Takes out all that rest on an entry from `index` on: it will never be.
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
        out
    }
}
