//! Handles raft-rs's `Ready`: what to persist and send, and in which order.
//!
//! ORDER: a message may be sent before the state is persisted only if a crash cannot invalidate the message.
//! - A follower's responses and a candidate's requests promise a vote, a term or entries, so they are sent afterwards.
//! - A leader's appends promise nothing about its own disk, so they may be sent first. But its term must be durable, or
//!   after a crash it could lead the same term again with other entries. That can happen only if it is the sole voter.

use nokv_proto::v1::{RaftEntry, RaftMessage, RaftSnapshot};
use raft::Ready;
use raft::eraftpb::{Message, MessageType};

use super::{HardState, LogPosition, Raft, convert};

/// What a member must persist and send: raft-rs's `Ready`. Everything except the messages must be persisted in one
/// atomic record.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Work {
    /// Raft messages that may be sent before the snapshot, entries and hard state are persisted.
    pub messages: Vec<RaftMessage>,
    /// A Raft snapshot to install before the entries and the hard state are persisted. It replaces the whole log and
    /// all applied state.
    pub snapshot: Option<RaftSnapshot>,
    /// Entries to append. They replace any existing entries from their first index on.
    pub entries: Vec<RaftEntry>,
    /// The hard state to persist. `None` if there is nothing new but the commit index.
    pub hard: Option<HardState>,
}

impl Work {
    /// Whether there is a snapshot, an entry or a hard state to persist. If not, the caller may report this `Ready` as
    /// durable at once.
    #[must_use]
    pub fn stores(&self) -> bool {
        self.snapshot.is_some() || !self.entries.is_empty() || self.hard.is_some()
    }
}

/// What a member may send and apply once a [`Work`] (raft-rs's `Ready`) is durable.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct AfterPersist {
    /// Messages to send.
    pub messages: Vec<RaftMessage>,
    /// The commit index. Entries up to it may be applied.
    pub committed: u64,
    /// Confirmed ReadIndex rounds in order, each with the index to apply before answering its reads. A round also
    /// confirms all earlier rounds.
    pub reads: Vec<(u64, u64)>,
}

/// The outstanding `Ready`, and the messages that wait until it is persisted.
pub(super) struct PendingReady {
    ready: Ready,
    messages: Vec<Message>,
}

impl Raft {
    /// Whether raft-rs has a `Ready` for [`work`](Self::work) to return.
    #[must_use]
    pub fn has_work(&self) -> bool {
        self.node.has_ready()
    }

    /// Sets whether a new commit index is broadcast at once. Otherwise followers learn it from the next append or
    /// heartbeat. The commit of a membership change is always broadcast.
    pub fn announce_commits(&mut self, announces: bool) {
        self.node().skip_bcast_commit(!announces);
    }

    /// Sends the commit index to member `to` now, unless it already knows that `index` is committed.
    pub fn announce_commit(&mut self, to: u64, index: u64) {
        if self.leads()
            && self.node.raft.prs().get(to).is_some_and(|progress| progress.committed_index < index)
        {
            self.node().raft.send_append(to);
        }
    }

    /// Takes the state to persist and the messages to send, or `None` if there are none. After `Some`,
    /// [`stored`](Self::stored) must be the next mutating call.
    pub fn work(&mut self) -> Option<Work> {
        let node = self.node();
        if !node.has_ready() {
            return None;
        }
        let mut ready = node.ready();
        // Discard raft-rs's committed entries: the caller reads them from the Raft log itself.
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

    /// Reports that the last [`Work`] (raft-rs's `Ready`) is durable and its snapshot is installed.
    ///
    /// # Panics
    /// Panics if no [`Work`] is outstanding.
    pub fn stored(&mut self) -> AfterPersist {
        let PendingReady { mut ready, mut messages } =
            self.pending_ready.take().expect("`work` comes before `stored`");
        self.durable = (self.node.raft.term, self.node.raft.vote);
        // From here on raft-rs reads the persisted entries from `Log`.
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

    /// Converts outgoing messages and sorts them by receiver, because raft-rs emits them in hash map order. The sort is
    /// stable.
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
