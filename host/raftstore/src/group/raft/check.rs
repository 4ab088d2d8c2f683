//! Messages from the network, checked before the crate sees them: it takes them on trust, and panics.
//!
//! Honest members send nothing that is refused here. What is refused changes nothing.

use nokv_proto::v1::{RaftEntry, RaftEntryKind, RaftMessage, RaftSnapshot};
use protobuf::Message as _;
use raft::StateRole;
use raft::eraftpb::{ConfChangeV2, MessageType};

use super::change::{MEMBERS_MAX, check_members};
use super::log::Log;
use super::{LogPosition, NUMBER_MAX, convert};

/// A message that was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadMessage {
    /// It is not for this member, or has no sender.
    #[error("a message from member {from} to member {to} came to member {at}")]
    Misdirected {
        /// Sender.
        from: u64,
        /// Receiver.
        to: u64,
        /// This member.
        at: u64,
    },
    /// Members do not send this kind.
    #[error("members do not send each other messages of kind {0}")]
    Kind(u32),
    /// Its fields contradict each other, or what is committed here.
    #[error("message from member {from}: {what}")]
    Malformed {
        /// Sender.
        from: u64,
        /// What is wrong.
        what: &'static str,
    },
    /// The leader knows that this member had stored more than it has. It lost a part of its log, so it must not vote or
    /// acknowledge anything any more: replace it by a new member.
    #[error("entries up to {commit} were acknowledged here, but the log ends at {last}")]
    LostLog {
        /// Index that this member had acknowledged.
        commit: u64,
        /// End of its log.
        last: u64,
    },
}

/// Gives the kind of a message that the crate can take, and None for one that comes too late to matter.
pub(super) fn check(at: &raft::Raft<Log>, m: &RaftMessage) -> Result<Option<MessageType>, BadMessage> {
    if m.to != at.id || m.from == 0 || m.from == at.id {
        return Err(BadMessage::Misdirected { from: m.from, to: m.to, at: at.id });
    }
    let kind = convert::kind_in(m.kind).ok_or(BadMessage::Kind(m.kind))?;
    let bad = |what| Err(BadMessage::Malformed { from: m.from, what });
    let last = at.raft_log.last_index();
    // Term 0 means "from myself" to the crate.
    if m.term == 0 || m.term > NUMBER_MAX || m.index > NUMBER_MAX {
        return bad("its term or index is out of range");
    }
    let leads = at.state == StateRole::Leader && at.term == m.term;
    match kind {
        MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot if leads => {
            return bad("two members lead in one term");
        }
        MessageType::MsgAppend => {
            let before = LogPosition { term: m.log_term, index: m.index };
            if before.term == 0 || before.index == 0 {
                return bad("no log begins there");
            }
            if let Err(what) = check_entries(before, &m.entries, m.term) {
                return bad(what);
            }
        }
        MessageType::MsgHeartbeat if m.commit > last => {
            return Err(BadMessage::LostLog { commit: m.commit, last });
        }
        MessageType::MsgSnapshot => {
            let Some(snapshot) = &m.snapshot else { return bad("the snapshot is missing") };
            if let Err(what) = check_snapshot(at, snapshot, m.term) {
                return bad(what);
            }
        }
        MessageType::MsgAppendResponse => {
            if m.request_snapshot != 0 || m.reject_hint > m.index {
                return bad("no follower answers like that");
            }
            if leads && m.index > last {
                return bad("it answers to entries that were never sent");
            }
            // What was acknowledged cannot be missing: this is an old answer. The crate would step back.
            let matched = at.prs().get(m.from).map_or(0, |progress| progress.matched);
            if leads && m.reject && m.index <= matched {
                return Ok(None);
            }
        }
        // A leader sends it when this member has stored everything, so entries came in between.
        MessageType::MsgTimeoutNow if at.raft_log.persisted != last => return Ok(None),
        _ => {}
    }
    Ok(Some(kind))
}

/// Do these entries follow on `before`, in a log that a member of this term can have? Gives the place of the last one.
pub(super) fn check_entries(
    before: LogPosition,
    entries: &[RaftEntry],
    term: u64,
) -> Result<LogPosition, &'static str> {
    if before.index > NUMBER_MAX {
        return Err("the log begins out of range");
    }
    let mut last = before;
    for entry in entries {
        if entry.index != last.index + 1 || entry.index > NUMBER_MAX {
            return Err("the entries are not numbered without a hole");
        }
        if entry.term == 0 || entry.term < last.term || entry.term > term {
            return Err("the terms of the entries do not rise to that of the member");
        }
        match RaftEntryKind::try_from(entry.kind) {
            Ok(RaftEntryKind::Normal) => {}
            Ok(RaftEntryKind::ChangeV2) => {
                let mut change = ConfChangeV2::default();
                if change.merge_from_bytes(&entry.data).is_err() || change.changes.len() > MEMBERS_MAX {
                    return Err("an entry is not the change of members that it should be");
                }
            }
            // Nobody proposes the old kind of change.
            Ok(RaftEntryKind::Change) | Err(_) => return Err("an entry is of a kind that is not known here"),
        }
        last = LogPosition { term: entry.term, index: entry.index };
    }
    if last.term > term { Err("the log is ahead of the term") } else { Ok(last) }
}

fn check_snapshot(at: &raft::Raft<Log>, snapshot: &RaftSnapshot, term: u64) -> Result<(), &'static str> {
    let (index, committed) = (snapshot.index, at.raft_log.committed);
    if index == 0 || index > NUMBER_MAX || snapshot.term == 0 || snapshot.term > term {
        return Err("no snapshot is taken there");
    }
    if index == committed && !at.raft_log.match_term(index, snapshot.term) {
        return Err("the snapshot contradicts what is committed");
    }
    check_members(snapshot.members.as_ref().ok_or("the snapshot has no members")?)
}
