//! Converts between NoKV's wire messages and those of raft-rs, field by field. Payloads are shared, not
//! copied.
//!
//! The code uses accessors, iterators and `Default` instead of struct literals, so that it also compiles
//! against the published `raft-proto` and `protobuf` crates.
#![allow(clippy::field_reassign_with_default, reason = "the published messages have private fields")]

use nokv_proto::Bytes;
use nokv_proto::v1::{RaftEntry, RaftEntryKind, RaftMembers, RaftMessage, RaftSnapshot};
use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Message, MessageType, Snapshot};

/// The message types that members exchange, with their wire numbers. raft-rs also has local messages, and
/// requests forwarded by followers, which this wrapper never sends.
const KINDS: [(u32, MessageType); 10] = [
    (3, MessageType::MsgAppend),
    (4, MessageType::MsgAppendResponse),
    (5, MessageType::MsgRequestVote),
    (6, MessageType::MsgRequestVoteResponse),
    (7, MessageType::MsgSnapshot),
    (8, MessageType::MsgHeartbeat),
    (9, MessageType::MsgHeartbeatResponse),
    (14, MessageType::MsgTimeoutNow),
    (17, MessageType::MsgRequestPreVote),
    (18, MessageType::MsgRequestPreVoteResponse),
];

/// Converts a wire number to a raft-rs message type. In this file, `_in` converts to raft-rs and `_out` from
/// it.
pub(super) fn kind_in(number: u32) -> Option<MessageType> {
    KINDS.iter().find(|(known, _)| *known == number).map(|(_, kind)| *kind)
}

fn kind_out(kind: MessageType) -> u32 {
    let known = KINDS.iter().find(|(_, known)| *known == kind);
    known.expect("proposals are never forwarded, so only these types are sent").0
}

pub(super) fn entry_in(entry: RaftEntry) -> Entry {
    let mut to = Entry::default();
    to.set_entry_type(match entry.kind() {
        RaftEntryKind::Normal => EntryType::EntryNormal,
        RaftEntryKind::Change => EntryType::EntryConfChange,
        RaftEntryKind::ChangeV2 => EntryType::EntryConfChangeV2,
    });
    to.term = entry.term;
    to.index = entry.index;
    to.data = entry.data;
    to.context = entry.context;
    to
}

pub(super) fn entry_out(entry: &Entry) -> RaftEntry {
    let kind = match entry.get_entry_type() {
        EntryType::EntryNormal => RaftEntryKind::Normal,
        EntryType::EntryConfChange => RaftEntryKind::Change,
        EntryType::EntryConfChangeV2 => RaftEntryKind::ChangeV2,
    };
    RaftEntry {
        kind: kind.into(),
        term: entry.term,
        index: entry.index,
        data: entry.data.clone(),
        context: entry.context.clone(),
    }
}

pub(super) fn members_in(members: &RaftMembers) -> ConfState {
    let mut to = ConfState::default();
    to.set_voters(members.voters.clone());
    to.set_learners(members.learners.clone());
    to.set_voters_outgoing(members.voters_outgoing.clone());
    to.set_learners_next(members.learners_next.clone());
    to.auto_leave = members.auto_leave;
    to
}

/// Converts a raft-rs membership to its wire form. Sorts the ids, because raft-rs returns them in hash map
/// order.
pub(super) fn members_out(members: &ConfState) -> RaftMembers {
    let sorted = |ids: &[u64]| {
        let mut ids = ids.to_vec();
        ids.sort_unstable();
        ids
    };
    RaftMembers {
        voters: sorted(members.get_voters()),
        learners: sorted(members.get_learners()),
        voters_outgoing: sorted(members.get_voters_outgoing()),
        learners_next: sorted(members.get_learners_next()),
        auto_leave: members.auto_leave,
    }
}

/// Converts a wire snapshot to a raft-rs snapshot, whose data is the snapshot's file number.
pub(super) fn snapshot_in(snapshot: &RaftSnapshot) -> Snapshot {
    let mut to = Snapshot::default();
    to.data = Bytes::copy_from_slice(&snapshot.file.to_be_bytes());
    let metadata = to.mut_metadata();
    metadata.set_conf_state(members_in(&snapshot.members.clone().unwrap_or_default()));
    metadata.index = snapshot.index;
    metadata.term = snapshot.term;
    to
}

pub(super) fn snapshot_out(snapshot: &Snapshot) -> RaftSnapshot {
    let metadata = snapshot.get_metadata();
    let file = snapshot.data.as_ref().try_into().map(u64::from_be_bytes);
    RaftSnapshot {
        members: Some(members_out(metadata.get_conf_state())),
        index: metadata.index,
        term: metadata.term,
        file: file.expect("made by `snapshot_in`"),
    }
}

/// Converts a wire Raft message to a raft-rs message. It must have passed validation (`check`), which returns
/// its type `kind`.
pub(super) fn message_in(kind: MessageType, message: RaftMessage) -> Message {
    let mut to = Message::default();
    to.set_msg_type(kind);
    to.to = message.to;
    to.from = message.from;
    to.term = message.term;
    to.log_term = message.log_term;
    to.index = message.index;
    to.set_entries(message.entries.into_iter().map(entry_in).collect());
    to.commit = message.commit;
    to.commit_term = message.commit_term;
    if let Some(snapshot) = &message.snapshot {
        to.set_snapshot(snapshot_in(snapshot));
    }
    to.request_snapshot = message.request_snapshot;
    to.reject = message.reject;
    to.reject_hint = message.reject_hint;
    to.context = message.context;
    to.priority = message.priority;
    to
}

pub(super) fn message_out(mut message: Message) -> RaftMessage {
    let snapshot = message.get_snapshot();
    RaftMessage {
        kind: kind_out(message.get_msg_type()),
        to: message.to,
        from: message.from,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        snapshot: (!snapshot.is_empty()).then(|| snapshot_out(snapshot)),
        entries: message.take_entries().iter().map(entry_out).collect(),
        commit: message.commit,
        commit_term: message.commit_term,
        request_snapshot: message.request_snapshot,
        reject: message.reject,
        reject_hint: message.reject_hint,
        context: message.take_context(),
        priority: message.priority,
        everywhere: 0,
    }
}

pub(super) fn hard_in(hard: super::HardState) -> HardState {
    let mut to = HardState::default();
    to.term = hard.term;
    to.vote = hard.vote;
    to.commit = hard.commit;
    to
}
