//! Handles raft-rs's `Ready`: what to persist and send, and in which order.
//!
//! ORDER: a message may be sent before the state is persisted only if a crash cannot invalidate the message.
//! - A follower's responses and a candidate's requests promise a vote, a term or entries, so they are sent
//!   afterwards.
//! - A leader's appends promise nothing about its own disk, so they may be sent first. But its term must be
//!   durable, or after a crash it could lead the same term again with other entries. That can happen only if
//!   it is the sole voter.
//! - Heartbeat responses and pre-votes promise only the term, so they may be sent first once the term is
//!   durable.
//!
//! The member keeps running while its state is written. raft-rs reports an entry as committed only once it is
//! also durable in the member's own log.

use nokv_proto::v1::{RaftEntry, RaftMembers, RaftMessage, RaftSnapshot};
use raft::eraftpb::{Message, MessageType};

use super::{HardState, LogPosition, Raft, convert};
use crate::planted::{self, Bug};

/// What a member must persist and send: raft-rs's `Ready`. Everything except the messages must be persisted
/// in one atomic record.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Work {
    /// Raft messages that may be sent before the snapshot, entries and hard state are persisted.
    pub messages: Vec<RaftMessage>,
    /// A Raft snapshot to install before the entries and the hard state are persisted. It replaces the whole
    /// log and all applied state.
    pub snapshot: Option<RaftSnapshot>,
    /// Entries to append. They replace any existing entries from their first index on.
    pub entries: Vec<RaftEntry>,
    /// The hard state to persist. `None` if there is nothing new but the commit index.
    pub hard: Option<HardState>,
}

impl Work {
    /// Whether there is a snapshot, an entry or a hard state to persist. If not, the caller may report this
    /// `Ready` as durable at once.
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
}

/// The state of the log that a member writes to, as numbers of log batches. Batches become durable in order.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LogProgress {
    /// The last batch that is durable.
    pub durable: u64,
    /// The last batch that has any records.
    pub last: u64,
    /// The batch that receives new records.
    pub next: u64,
}

impl LogProgress {
    /// Whether a batch is being written.
    pub const fn is_writing(self) -> bool {
        self.next > self.durable + 1
    }
}

/// A `Ready` that is not yet durable.
pub(super) struct PendingReady {
    /// The log batch that makes it durable.
    batch: u64,
    /// raft-rs's number of the `Ready`.
    number: u64,
    /// The member's term and vote when the `Ready` was taken.
    vote: (u64, u64),
    messages: Vec<Message>,
    /// The index and the membership of the `Ready`'s snapshot.
    snapshot: Option<(u64, RaftMembers)>,
}

impl Raft {
    /// Whether raft-rs has a `Ready` for [`work`](Self::work) to return.
    #[must_use]
    pub fn has_work(&self) -> bool {
        self.node.has_ready()
    }

    /// Sets whether a new commit index is broadcast at once. Otherwise followers learn it from the next
    /// append or heartbeat. The commit of a membership change is always broadcast.
    pub fn announce_commits(&mut self, announces: bool) {
        self.node.skip_bcast_commit(!announces);
    }

    /// Sends the commit index to member `to` now, unless it already knows that `index` is committed.
    pub fn announce_commit(&mut self, to: u64, index: u64) {
        if self.leads()
            && self.node.raft.prs().get(to).is_some_and(|progress| progress.committed_index < index)
        {
            self.node.raft.send_append(to);
        }
    }

    /// Takes the state to persist and the messages to send, or `None` if there are none. Call
    /// [`stored`](Self::stored) once that state is durable.
    pub fn work(&mut self) -> Option<Work> {
        self.work_at(LogProgress::default())
    }

    /// Like [`work`](Self::work), for a caller that writes the state with the batch `log.next`, and reports
    /// durable batches to [`stored_up_to`](Self::stored_up_to).
    pub(crate) fn work_at(&mut self, log: LogProgress) -> Option<Work> {
        if !self.node.has_ready() {
            return None;
        }

        let mut ready = self.node.ready();
        // Only the index is needed: the caller reads committed entries from the Raft log itself.
        let committed = ready.committed_entries().last().map_or(0, |entry| entry.index);
        self.committed = self.committed.max(committed);

        let raft = &self.node.raft;
        if planted::is(Bug::AppliedBeforeSync) && ready.snapshot().is_empty() {
            self.committed = raft.raft_log.committed;
        }
        let hard = HardState { term: raft.term, vote: raft.vote, commit: raft.raft_log.committed };
        let vote = (hard.term, hard.vote);
        let promises = vote != self.durable;

        let mut early = ready.take_messages();
        let mut messages = ready.take_persisted_messages();
        if promises {
            // The term or vote is not yet durable, so every message waits for the log.
            messages.append(&mut early);
        } else {
            early.extend(messages.extract_if(.., |message| {
                matches!(
                    message.get_msg_type(),
                    MessageType::MsgHeartbeatResponse
                        | MessageType::MsgRequestPreVote
                        | MessageType::MsgRequestPreVoteResponse
                ) || planted::is(Bug::ResponsesPassTheLog)
            }));
        }

        let mut work = Work {
            messages: self.send(early),
            snapshot: (!ready.snapshot().is_empty()).then(|| convert::snapshot_out(ready.snapshot())),
            entries: ready.entries().iter().map(convert::entry_out).collect(),
            hard: None,
        };
        work.hard = (promises || work.stores()).then_some(hard);

        // From here on raft-rs reads the entries from `Log`.
        let snapshot = work.snapshot.as_ref().map(|snapshot| {
            self.node.mut_store().restart(LogPosition { term: snapshot.term, index: snapshot.index });
            (snapshot.index, convert::members_out(ready.snapshot().get_metadata().get_conf_state()))
        });
        self.node.mut_store().append(ready.take_entries());

        // ORDER: a response waits for all earlier records of the log, not only for this member's. Those of a
        // replica that this one replaced can hold its vote, and those of a parent region can hold the split
        // that created it.
        let batch = match (work.stores(), messages.is_empty()) {
            (true, _) => log.next,
            (false, false) => log.last,
            (false, true) => log.durable,
        };
        self.pending.push_back(PendingReady { batch, number: ready.number(), vote, messages, snapshot });
        self.node.advance_append_async(ready);
        Some(work)
    }

    /// Reports that every [`Work`] (raft-rs's `Ready`) taken so far is durable and its snapshot is installed.
    pub fn stored(&mut self) -> AfterPersist {
        let mut after = self.stored_up_to(u64::MAX);
        // Entries that have just become durable may be committed now. raft-rs reports them in another
        // `Ready`.
        let raft = &self.node.raft;
        let has_new_state = !raft.raft_log.unstable_entries().is_empty()
            || self.node.snap().is_some()
            || (raft.term, raft.vote) != self.durable;
        if !has_new_state && let Some(work) = self.work() {
            let more = self.stored_up_to(u64::MAX);
            after.messages.extend(work.messages.into_iter().chain(more.messages));
            after.committed = more.committed;
        }
        after
    }

    /// Reports that the log batches up to `durable` are durable. The next [`Work`] advances the commit index.
    pub(crate) fn stored_up_to(&mut self, durable: u64) -> AfterPersist {
        let mut messages = Vec::new();
        while let Some(mut ready) = self.pending.pop_front_if(|ready| ready.batch <= durable) {
            self.durable = ready.vote;
            self.node.on_persist_ready(ready.number);
            if let Some((index, members)) = ready.snapshot {
                self.members = members;
                self.committed = self.committed.max(index);
                self.node.advance_apply_to(index);
            }
            if messages.is_empty() {
                messages = ready.messages;
            } else {
                messages.append(&mut ready.messages);
            }
        }
        AfterPersist { messages: self.send(messages), committed: self.committed }
    }

    /// Whether any [`Work`] is not yet reported as durable.
    pub(crate) fn waits_for_log(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Converts outgoing messages and sorts them by receiver, because raft-rs emits them in hash map order.
    /// The sort is stable.
    fn send(&mut self, mut messages: Vec<Message>) -> Vec<RaftMessage> {
        messages.sort_by_key(|message| message.to);
        for message in messages.iter().filter(|m| m.get_msg_type() == MessageType::MsgSnapshot) {
            self.node.mut_store().offers.remove(&message.to);
            self.sent.add(message.to);
        }
        let everywhere = if self.leads() { self.everywhere } else { 0 };
        messages
            .into_iter()
            .map(|message| {
                let mut message = RaftMessage { everywhere, ..convert::message_out(message) };
                self.shorten_probe(&mut message);
                message
            })
            .collect()
    }
}
