//! What the ReadIndex rounds of a store need from a Raft member.

use super::Raft;

impl Raft {
    /// The read index of a round that starts now. `None` unless this
    /// member is the leader and has committed an entry of its own term.
    pub(crate) fn commit_for_reads(&self) -> Option<u64> {
        let can_confirm = self.leads() && self.node.raft.commit_to_current_term();
        can_confirm.then_some(self.node.raft.raft_log.committed)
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
