//! ReadIndex rounds. A read is answered only after a quorum has confirmed the leader in a round that started
//! after the read arrived.
//!
//! 1. Each request to raft-rs has a unique context.
//! 2. raft-rs silently drops pending rounds when the leader steps down. They are requested again if this
//!    member regains leadership.

use std::collections::BTreeMap;

use raft::ReadState;

use super::Raft;

/// ReadIndex rounds, numbered consecutively: those up to `started` have started, those up to `confirmed` are
/// complete.
#[derive(Debug, Default)]
pub(super) struct Reads {
    started: u64,
    confirmed: u64,
    /// The id of the last ReadIndex context that was created.
    contexts: u64,
    /// Maps the context id of each unanswered raft-rs ReadIndex request to the last ReadIndex round that it
    /// confirms.
    open: BTreeMap<u64, u64>,
}

impl Reads {
    /// Creates the context of a ReadIndex request that covers all rounds started so far.
    fn new_context(&mut self) -> Vec<u8> {
        self.contexts += 1;
        self.open.insert(self.contexts, self.started);
        self.contexts.to_be_bytes().to_vec()
    }

    /// The rounds that raft-rs has confirmed, each with the commit index at the time of its request.
    pub fn confirmed(&mut self, states: Vec<ReadState>) -> Vec<(u64, u64)> {
        let mut rounds = Vec::new();
        for state in states {
            let context =
                state.request_ctx.try_into().map(u64::from_be_bytes).expect("made by `new_context`");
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
    /// Starts a ReadIndex round for all reads that arrived before this call. Returns the round's number,
    /// which is reported in [`AfterPersist::reads`](super::AfterPersist::reads). Returns `None` unless this
    /// member is the leader and has committed an entry of its own term.
    ///
    /// If the member loses leadership, its readers should retry at the next leader. The round is kept, and
    /// may still be confirmed if this member leads again.
    pub fn read_index(&mut self) -> Option<u64> {
        if !self.can_confirm() {
            return None;
        }
        self.reads.started += 1;
        let context = self.reads.new_context();
        self.node.read_index(context);
        Some(self.reads.started)
    }

    /// Repeats the ReadIndex request for rounds that raft-rs has dropped.
    pub(super) fn retry_read_index(&mut self) {
        let raft = &self.node.raft;
        let is_waiting = raft.pending_read_count() + raft.ready_read_count() > 0;
        if self.reads.confirmed < self.reads.started && !is_waiting && self.can_confirm() {
            self.reads.open.clear();
            let context = self.reads.new_context();
            self.node.read_index(context);
        }
    }

    /// The read index of a round that starts now and that the caller confirms itself. `None` unless this
    /// member is the leader and has committed an entry of its own term.
    pub(crate) fn commit_for_reads(&self) -> Option<u64> {
        self.can_confirm().then_some(self.node.raft.raft_log.committed)
    }

    /// The highest number that a quorum has reached, given each voter's number. During joint consensus, both
    /// sets of voters must have such a quorum.
    pub(crate) fn reached_by_quorum(&self, number_of: impl Fn(u64) -> u64) -> u64 {
        let reached = |voters: &Vec<u64>| {
            let numbers = || voters.iter().map(|id| number_of(*id));
            let has_majority = |least: &u64| numbers().filter(|n| n >= least).count() * 2 > voters.len();
            numbers().filter(has_majority).max()
        };
        let members = self.members();
        reached(&members.voters).unwrap_or(0).min(reached(&members.voters_outgoing).unwrap_or(u64::MAX))
    }

    fn can_confirm(&self) -> bool {
        self.leads() && self.node.raft.commit_to_current_term()
    }
}

#[cfg(test)]
mod tests {
    use nokv_proto::v1::RaftMembers;

    use super::super::{Raft, Start};

    #[test]
    fn a_round_needs_a_majority_of_both_sets_of_voters_and_no_learner() {
        let reached = |voters: &[u64], outgoing: &[u64], rounds: [u64; 6]| {
            let voters = voters.to_vec();
            let voters_outgoing = outgoing.to_vec();
            let members =
                RaftMembers { voters, voters_outgoing, learners: vec![6], ..RaftMembers::default() };
            let raft = Raft::new(Start { members, ..Start::of_new_group(1, &[], 0) }).expect("a member");
            raft.reached_by_quorum(|id| rounds[id as usize - 1])
        };
        assert_eq!(reached(&[1], &[], [9, 0, 0, 0, 0, 0]), 9);
        assert_eq!(reached(&[1, 2], &[], [9, 0, 0, 0, 0, 9]), 0);
        assert_eq!(reached(&[1, 2, 3], &[], [9, 4, 7, 0, 0, 9]), 7);
        assert_eq!(reached(&[1, 2, 3], &[1, 4, 5], [9, 9, 9, 2, 3, 9]), 3);
        assert_eq!(reached(&[1, 2, 3], &[1, 4, 5], [9, 0, 1, 9, 9, 9]), 1);
    }
}
