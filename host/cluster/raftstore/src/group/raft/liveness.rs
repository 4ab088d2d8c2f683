//! Adjusts how raft-rs detects a live or a dead leader. Nothing here affects safety.

use nokv_proto::v1::RaftMessage;
use raft::eraftpb::MessageType;
use raft::{ProgressState, StateRole};

use super::{Raft, convert};

/// A follower's progress when its last heartbeat was due.
#[derive(Debug, Clone, Copy)]
struct FollowerProgress {
    id: u64,
    next_idx: u64,
    matched: u64,
}

/// The state that suppresses redundant heartbeats. For each follower, as of the last heartbeat, it holds the
/// id, the next index to send, and the last acknowledged index.
#[derive(Debug, Default)]
pub(crate) struct HeartbeatFilter(Vec<FollowerProgress>);

impl Raft {
    /// Ticks, but sends no heartbeat to a follower that was sent entries and has acknowledged entries since
    /// the last one was due. The appends replace the heartbeat. When they stop, the second heartbeat after
    /// that is sent at the latest, with the final commit index.
    pub(crate) fn tick_filtered(&mut self, filter: &mut HeartbeatFilter) {
        let mut at = self.node.raft.msgs.len();
        self.tick();
        let raft = &mut self.node.raft;
        let before = if at < raft.msgs.len() { std::mem::take(&mut filter.0) } else { return };

        while let Some(message) = raft.msgs.get(at) {
            // A heartbeat with a context belongs to a ReadIndex round.
            let is_plain = message.get_msg_type() == MessageType::MsgHeartbeat && message.context.is_empty();
            let is_redundant = is_plain
                && raft.prs().get(message.to).is_some_and(|progress| {
                    filter.0.push(FollowerProgress {
                        id: message.to,
                        next_idx: progress.next_idx,
                        matched: progress.matched,
                    });
                    let has_advanced = |old: &FollowerProgress| {
                        old.id == message.to
                            && old.next_idx < progress.next_idx
                            && old.matched < progress.matched
                    };
                    progress.state == ProgressState::Replicate && before.iter().any(has_advanced)
                });

            if is_redundant {
                raft.msgs.remove(at);
            } else {
                at += 1;
            }
        }
    }

    /// Whether this member has won the pre-vote, and waits for the votes.
    pub(crate) fn awaits_votes(&self) -> bool {
        self.node.raft.state == StateRole::Candidate
    }

    /// Makes a follower forget its leader, so that it grants pre-votes before its election timeout has
    /// passed. The leader's next message undoes this.
    pub(crate) fn forget_leader(&mut self) {
        let raft = &mut self.node.raft;
        if raft.state == StateRole::Follower {
            raft.leader_id = raft::INVALID_ID;
        }
    }

    /// Whether `message` requests a pre-vote for a log that is not ahead of this member's.
    pub(crate) fn is_pre_vote_of_no_better(&self, message: &RaftMessage) -> bool {
        convert::kind_in(message.kind) == Some(MessageType::MsgRequestPreVote)
            && (message.log_term, message.index) <= (self.last_term(), self.last_index())
    }

    /// Whether the receiver of this member's `message` is known to have a replica.
    pub(crate) fn is_for_known_replica(&self, message: &RaftMessage) -> bool {
        match convert::kind_in(message.kind) {
            Some(MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse) => true,
            Some(MessageType::MsgAppend) => self.acknowledged_by(message.to) > 0,
            _ => false,
        }
    }
}
