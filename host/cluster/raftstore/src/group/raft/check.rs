//! Validates Raft messages from the network before they reach raft-rs, which trusts its input and panics on
//! bad messages.
//!
//! A correct member never sends a message that is rejected here. A rejected message changes no state.

use nokv_proto::v1::{RaftEntry, RaftEntryKind, RaftMessage, RaftSnapshot};
use protobuf::Message as _;
use raft::StateRole;
use raft::eraftpb::{ConfChangeV2, MessageType};

use super::change::{MEMBERS_MAX, check_members};
use super::log::Log;
use super::{LogPosition, NUMBER_MAX, convert};

/// Why a Raft message was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadMessage {
    /// The message is addressed to another member, or has no valid sender.
    #[error("a message from member {from} to member {to} came to member {at}")]
    Misdirected {
        /// The sender's id.
        from: u64,
        /// The id of the member that the message is addressed to.
        to: u64,
        /// The id of the member that received the message.
        at: u64,
    },
    /// The message type is not one that members send each other.
    #[error("unexpected Raft message type {0}")]
    Kind(u32),
    /// The message's fields contradict each other or the committed log.
    #[error("message from member {from}: {what}")]
    Malformed {
        /// The sender's id.
        from: u64,
        /// A description of what is wrong with the Raft message.
        what: &'static str,
    },
    /// This member once acknowledged more entries than its log now holds. It has lost data and must not vote
    /// or acknowledge again: replace it with a new member.
    #[error("entries up to {commit} were acknowledged here, but the log ends at {last}")]
    LostLog {
        /// The log index up to which this member had acknowledged entries.
        commit: u64,
        /// The last index of the local log.
        last: u64,
    },
}

/// Returns the type of a message that is safe for raft-rs, or `None` for a stale message that should be
/// ignored.
pub(super) fn check(at: &raft::Raft<Log>, m: &RaftMessage) -> Result<Option<MessageType>, BadMessage> {
    if m.to != at.id || m.from == 0 || m.from == at.id {
        return Err(BadMessage::Misdirected { from: m.from, to: m.to, at: at.id });
    }
    let kind = convert::kind_in(m.kind).ok_or(BadMessage::Kind(m.kind))?;

    let bad = |what| Err(BadMessage::Malformed { from: m.from, what });
    let last = at.raft_log.last_index();
    // Reject term 0: raft-rs treats a message with that term as locally generated.
    if m.term == 0 || m.term > NUMBER_MAX || m.index > NUMBER_MAX {
        return bad("the term or index is out of range");
    }

    let leads = at.state == StateRole::Leader && at.term == m.term;
    match kind {
        MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot if leads => {
            return bad("two leaders in one term");
        }
        MessageType::MsgAppend => {
            let before = LogPosition { term: m.log_term, index: m.index };
            if before.term == 0 || before.index == 0 {
                return bad("the previous log term or index is 0");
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
                return bad("the append response has invalid fields");
            }
            if leads && m.index > last {
                return bad("the response acknowledges entries that were never sent");
            }
            // Ignore a rejected append at or below the follower's matched index. The rejection is stale, and
            // raft-rs would move the follower's progress back.
            let matched = at.prs().get(m.from).map_or(0, |progress| progress.matched);
            if leads && m.reject && m.index <= matched {
                return Ok(None);
            }
        }
        // Ignore MsgTimeoutNow while entries are unpersisted. The leader sends it only to a follower that has
        // persisted its whole log, so the message is older than those entries.
        MessageType::MsgTimeoutNow if at.raft_log.persisted != last => return Ok(None),
        _ => {}
    }
    Ok(Some(kind))
}

/// Checks that `entries` validly follow `before` in the log of a member at `term`. Returns the last entry's
/// position.
pub(super) fn check_entries(
    before: LogPosition,
    entries: &[RaftEntry],
    term: u64,
) -> Result<LogPosition, &'static str> {
    if before.index > NUMBER_MAX {
        return Err("the first log index is out of range");
    }

    let mut last = before;
    for entry in entries {
        if entry.index != last.index + 1 || entry.index > NUMBER_MAX {
            return Err("the entry indexes are not contiguous");
        }
        if entry.term == 0 || entry.term < last.term || entry.term > term {
            return Err("an entry's term is 0, decreases or exceeds the member's term");
        }

        match RaftEntryKind::try_from(entry.kind) {
            Ok(RaftEntryKind::Normal) => {}
            Ok(RaftEntryKind::ChangeV2) => {
                let mut change = ConfChangeV2::default();
                if change.merge_from_bytes(&entry.data).is_err() || change.changes.len() > MEMBERS_MAX {
                    return Err("a membership change entry is malformed");
                }
            }
            // NoKV never proposes the legacy ConfChange (v1).
            Ok(RaftEntryKind::Change) | Err(_) => return Err("an entry has an unsupported type"),
        }

        last = LogPosition { term: entry.term, index: entry.index };
    }

    if last.term > term { Err("the log's last term exceeds the member's term") } else { Ok(last) }
}

fn check_snapshot(at: &raft::Raft<Log>, snapshot: &RaftSnapshot, term: u64) -> Result<(), &'static str> {
    let index = snapshot.index;
    let committed = at.raft_log.committed;
    if index == 0 || index > NUMBER_MAX || snapshot.term == 0 || snapshot.term > term {
        return Err("the snapshot's term or index is out of range");
    }
    if index == committed && !at.raft_log.match_term(index, snapshot.term) {
        return Err("the snapshot conflicts with the committed log");
    }
    check_members(snapshot.members.as_ref().ok_or("the snapshot has no members")?)
}
