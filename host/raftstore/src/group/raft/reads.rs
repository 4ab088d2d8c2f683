//! Rounds that confirm a leader: a read is answered only when a quorum has said, after the read was asked, that nobody else
//! leads.
//!
//! 1. A round is asked under a context of its own, which is never used again.
//! 2. The crate drops rounds without a word when its leader steps down. They are asked again when this member leads again.

use std::collections::BTreeMap;

use raft::ReadState;

use super::Raft;

/// Rounds by number: those up to `confirmed` are answered, those up to `asked` were asked.
#[derive(Debug, Default)]
pub(super) struct Reads {
    asked: u64,
    confirmed: u64,
    contexts: u64,
    /// For each context that may still come back, the last round that it speaks for.
    open: BTreeMap<u64, u64>,
}

impl Reads {
    /// Gives the context for a question about all rounds so far.
    fn ask(&mut self) -> Vec<u8> {
        self.contexts += 1;
        self.open.insert(self.contexts, self.asked);
        self.contexts.to_be_bytes().to_vec()
    }

    /// Rounds that the crate has confirmed, with the index that was committed when they were asked.
    pub fn confirmed(&mut self, states: Vec<ReadState>) -> Vec<(u64, u64)> {
        let mut rounds = Vec::new();
        for state in states {
            let context = state.request_ctx.try_into().map(u64::from_be_bytes).expect("made by `ask`");
            let Some(round) = self.open.remove(&context) else { continue };
            if round > self.confirmed {
                self.confirmed = round;
                rounds.push((round, state.index));
            }
        }
        rounds
    }
}

impl Raft {
    /// Starts a round that confirms this leader for all reads that were asked before this call. Gives its number, which
    /// comes back in [`AfterPersist::reads`](super::After::reads). None if this member does not lead, or has not committed an
    /// entry of its own term yet.
    ///
    /// When it stops leading, its readers should ask the next leader. The round is kept, and may still be confirmed if this
    /// member leads again.
    pub fn read_index(&mut self) -> Option<u64> {
        if !self.can_confirm() {
            return None;
        }
        self.reads.asked += 1;
        let context = self.reads.ask();
        self.node().read_index(context);
        Some(self.reads.asked)
    }

    /// Asks again for rounds that the crate has dropped.
    pub(super) fn ask_again(&mut self) {
        let raft = &self.node.raft;
        let is_waiting = raft.pending_read_count() + raft.ready_read_count() > 0;
        if self.reads.confirmed < self.reads.asked && !is_waiting && self.can_confirm() {
            self.reads.open.clear();
            let context = self.reads.ask();
            self.node().read_index(context);
        }
    }

    fn can_confirm(&self) -> bool {
        self.leads() && self.node.raft.commit_to_current_term()
    }
}
