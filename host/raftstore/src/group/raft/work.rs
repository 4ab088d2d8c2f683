//! What a member wants stored and sent, and in which order.
//!
//! ORDER: a message leaves before the store only if a crash right after it cannot break what it says.
//!   a. A follower's answers and a candidate's requests promise a vote, a term or entries: after the store.
//!   b. A leader's entries promise nothing for itself, so they may leave before. But its term must be durable: else it could
//!      lead the same term again after a crash, with other entries. That can only happen where it is the only voter.

use nokv_proto::v1::{RaftEntry, RaftMessage, RaftSnapshot};
use raft::Ready;
use raft::eraftpb::{Message, MessageType};

use super::{HardState, LogPosition, Raft, convert};

/// What is to be done for a member now. All but the messages goes into one atomic record.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Work {
    /// To send. They need not wait for the store.
    pub messages: Vec<RaftMessage>,
    /// To install before anything else here is stored. It replaces the whole log and all that was applied.
    pub snapshot: Option<RaftSnapshot>,
    /// To append to the log. They replace what stands at their index or behind it.
    pub entries: Vec<RaftEntry>,
    /// To store. A new commit index alone is no reason to store anything.
    pub hard: Option<HardState>,
}

impl Work {
    /// Is there anything to store? If not, `stored` can be called at once.
    #[must_use]
    pub fn stores(&self) -> bool {
        self.snapshot.is_some() || !self.entries.is_empty() || self.hard.is_some()
    }
}

/// What can be done now that all of a [`Work`] is durable.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct AfterPersist {
    /// To send.
    pub messages: Vec<RaftMessage>,
    /// Entries up to here are committed and may be applied.
    pub committed: u64,
    /// Rounds in which a quorum confirmed this leader, in order, each with the index to have applied before the reads are
    /// answered. A round speaks for all before it, too.
    pub reads: Vec<(u64, u64)>,
}

/// What `stored` needs to know of the work that is out.
pub(super) struct PendingReady {
    ready: Ready,
    messages: Vec<Message>,
}

impl Raft {
    /// Would [`work`](Self::work) give any?
    #[must_use]
    pub fn has_work(&self) -> bool {
        self.node.has_ready()
    }

    /// Does a commit get messages of its own? If not, followers hear of it with the next entries or the next heartbeat. That of
    /// a change of members always does.
    pub fn announce_commits(&mut self, announces: bool) {
        self.node().skip_bcast_commit(!announces);
    }

    /// Tells one member now that `index` is committed, unless it knows.
    pub fn announce_commit(&mut self, to: u64, index: u64) {
        if self.leads()
            && self.node.raft.prs().get(to).is_some_and(|progress| progress.committed_index < index)
        {
            self.node().raft.send_append(to);
        }
    }

    /// What is to be stored and sent; None if there is nothing to do. After it, [`stored`](Self::stored) comes before any
    /// other call that changes this member.
    pub fn work(&mut self) -> Option<Work> {
        let node = self.node();
        if !node.has_ready() {
            return None;
        }
        let mut ready = node.ready();
        // They are in the log, and `entries` gives them out.
        drop(ready.take_committed_entries());
        let raft = &node.raft;
        let hard = HardState { term: raft.term, vote: raft.vote, commit: raft.raft_log.committed };
        let promises = (hard.term, hard.vote) != self.durable;

        let mut early = ready.take_messages();
        let mut messages = ready.take_persisted_messages();
        if promises {
            messages.append(&mut early);
        }
        let mut work = Work {
            messages: self.send(early),
            snapshot: (!ready.snapshot().is_empty()).then(|| convert::snapshot_out(ready.snapshot())),
            entries: ready.entries().iter().map(convert::entry_out).collect(),
            hard: None,
        };
        work.hard = (promises || work.stores()).then_some(hard);
        self.pending_ready = Some(PendingReady { ready, messages });
        Some(work)
    }

    /// All of the last [`Work`] is durable, and its snapshot installed.
    ///
    /// # Panics
    ///
    /// No work is out.
    pub fn stored(&mut self) -> AfterPersist {
        let PendingReady { mut ready, mut messages } =
            self.pending_ready.take().expect("`work` comes before `stored`");
        self.durable = (self.node.raft.term, self.node.raft.vote);
        // The crate reads what it gave out from the log from now on.
        let log = self.node.mut_store();
        let metadata = ready.snapshot().get_metadata();
        let installed = LogPosition { term: metadata.term, index: metadata.index };
        if installed.index > 0 {
            self.members = convert::members_out(metadata.get_conf_state());
            log.restart(installed);
        }
        log.append(ready.take_entries());
        let reads = self.reads.confirmed(ready.take_read_states());
        let mut light = self.node.advance_append(ready);
        if installed.index > 0 {
            self.node.advance_apply_to(installed.index);
        }
        self.committed = self.node.raft.raft_log.committed;
        messages.append(&mut light.take_messages());
        AfterPersist { messages: self.send(messages), committed: self.committed, reads }
    }

    /// Messages by receiver: the crate has them in the order of a hash map. Those to one receiver keep their order.
    fn send(&mut self, mut messages: Vec<Message>) -> Vec<RaftMessage> {
        messages.sort_by_key(|message| message.to);
        for message in messages.iter().filter(|m| m.get_msg_type() == MessageType::MsgSnapshot) {
            self.node.mut_store().offers.remove(&message.to);
            self.sent.add(message.to);
        }
        let everywhere = if self.leads() { self.everywhere } else { 0 };
        messages
            .into_iter()
            .map(|message| RaftMessage { everywhere, ..convert::message_out(message) })
            .collect()
    }
}
