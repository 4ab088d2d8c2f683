//! A leader's writes on their way through the Raft log, and the answers that wait for them.
//!
//! 1. The writes of all commands since the last proposal form one pending entry.
//! 2. An answer is released only when its entry is applied, in the order of the log.
//! 3. While a barrier is set, the leader evaluates no command. A barrier that only moves the safe point
//!    admits reads.

use std::collections::VecDeque;

use nokv_db::core::formats::cluster::{CHANGE_HEAD_BYTES, begin_change};
use nokv_proto::v1::response::Answer;

use crate::group::Ticket;

/// The answer to a command whose entry is proposed.
struct HeldAnswer {
    /// The log index that must be applied before the answer is sent.
    index: u64,
    ticket: Ticket,
    answer: Answer,
}

#[derive(Default)]
pub(in crate::group) struct Proposals {
    /// The pending Raft entry, and the answers to send once it is applied.
    entry: Vec<u8>,
    staged: Vec<(Ticket, Answer)>,
    proposed: VecDeque<HeldAnswer>,
    /// Set after a dropped proposal or a change to the region's metadata: the log index that must be applied.
    barrier: Option<Barrier>,
}

/// A log index that must be applied before the leader evaluates further commands.
#[derive(Clone, Copy)]
pub(in crate::group) struct Barrier {
    pub index: u64,
    pub admits_reads: bool,
}

impl Proposals {
    /// Starts the pending entry, unless it is already started.
    pub fn begin(&mut self) {
        if self.entry.is_empty() {
            begin_change(&mut self.entry);
        }
    }

    /// The pending entry, to append operations to after [`Self::begin`].
    pub const fn ops(&mut self) -> &mut Vec<u8> {
        &mut self.entry
    }

    /// Adds encoded operations to the pending entry, which it starts if necessary.
    pub fn append(&mut self, ops: &[u8]) {
        self.begin();
        self.entry.extend_from_slice(ops);
    }

    pub const fn has_pending(&self) -> bool {
        !self.entry.is_empty()
    }

    pub const fn pending_bytes(&self) -> usize {
        self.entry.len()
    }

    /// Drops the pending entry if it has no operations.
    pub fn discard_if_empty(&mut self) {
        if self.entry.len() == CHANGE_HEAD_BYTES {
            self.entry.clear();
        }
    }

    pub fn take_pending(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.entry)
    }

    /// Holds an answer until the pending entry is applied.
    pub fn stage(&mut self, ticket: Ticket, answer: Answer) {
        self.staged.push((ticket, answer));
    }

    /// Records that Raft has appended the pending entry at `index`.
    pub fn appended(&mut self, index: u64) {
        self.proposed.extend(self.staged.drain(..).map(|(ticket, answer)| HeldAnswer {
            index,
            ticket,
            answer,
        }));
    }

    /// Drops the answers of the pending entry, and returns their tickets.
    pub fn abandon_staged(&mut self) -> Vec<Ticket> {
        self.staged.drain(..).map(|(ticket, _)| ticket).collect()
    }

    /// Takes the next answer whose entry is at or below the applied index.
    pub fn pop_applied(&mut self, applied: u64) -> Option<(Ticket, Answer)> {
        if self.proposed.front()?.index > applied {
            return None;
        }
        self.proposed.pop_front().map(|held| (held.ticket, held.answer))
    }

    /// The number of answers that are held.
    pub fn waiting(&self) -> usize {
        self.proposed.len() + self.staged.len()
    }

    pub const fn has_barrier(&self) -> bool {
        self.barrier.is_some()
    }

    pub fn blocks_reads(&self) -> bool {
        self.barrier.is_some_and(|barrier| !barrier.admits_reads)
    }

    pub const fn set_barrier(&mut self, barrier: Barrier) {
        self.barrier = Some(barrier);
    }

    /// Lifts the barrier if its index is applied, and returns whether it did.
    pub fn lift_barrier(&mut self, applied: u64) -> bool {
        self.barrier.take_if(|barrier| applied >= barrier.index).is_some()
    }

    /// Forgets everything after a change of leadership. Returns the requests that were proposed, and those
    /// that were not.
    pub fn reset(&mut self) -> (impl Iterator<Item = Ticket> + use<>, Vec<Ticket>) {
        self.barrier = None;
        self.entry.clear();
        (std::mem::take(&mut self.proposed).into_iter().map(|held| held.ticket), self.abandon_staged())
    }
}
