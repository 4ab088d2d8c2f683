//! Keeps raft-rs from sending entries again while they are on their way. It takes each heartbeat response as
//! a sign that unacknowledged appends were lost, but heartbeats overtake them on a slow link.
//!
//! 1. A *probe*, which looks for the end of a follower's log and is repeated at each heartbeat, carries no
//!    large entries.
//! 2. A heartbeat response does not widen a full window. It causes an empty append, which is rejected after a
//!    loss.

use nokv_proto::v1::RaftMessage;
use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};

use super::{Raft, convert};

/// A probe with more bytes of entries is sent without them.
const PROBE_BYTES_MAX: usize = 16 << 10;
/// The context of a probe whose entries are left out. raft-rs ignores the context of an append.
const WITHHELD: &[u8] = b"w";

impl Raft {
    pub(crate) fn is_append(message: &RaftMessage) -> bool {
        convert::kind_in(message.kind) == Some(MessageType::MsgAppend)
    }

    /// Whether `message` carries entries, or is a probe whose entries follow once it is acknowledged.
    pub(crate) fn offers_entries(message: &RaftMessage) -> bool {
        !message.entries.is_empty() || message.context == WITHHELD && Self::is_append(message)
    }

    /// Removes the entries from an outgoing probe if they are large (rule 1).
    pub(super) fn shorten_probe(&self, message: &mut RaftMessage) {
        let is_probe = || {
            if !self.leads() {
                return false;
            }
            let progress = self.node.raft.prs().get(message.to);
            progress.is_some_and(|to| to.state == ProgressState::Probe && to.next_idx == message.index + 1)
        };
        let is_short = !message.entries.is_empty()
            && message.entries.iter().map(|entry| entry.data.len()).sum::<usize>() <= PROBE_BYTES_MAX;
        if !is_short && Self::is_append(message) && message.index < self.last_index() && is_probe() {
            message.entries = Vec::new();
            message.context = WITHHELD.into();
        }
    }

    /// Passes a validated message to raft-rs.
    pub(super) fn step_checked(&mut self, message: Message) {
        let kind = message.get_msg_type();
        let from = message.from;
        let index = message.index;
        let leads_in_term = self.leads() && message.term == self.term();
        let follower = if leads_in_term { self.node.raft.prs().get(from) } else { None };
        let full_window = follower
            .filter(|progress| kind == MessageType::MsgHeartbeatResponse && progress.ins.full())
            .map(|progress| (progress.ins.clone(), progress.next_idx));

        // raft-rs ends probing only if an acknowledgement raises the matched index.
        let ends_probing = kind == MessageType::MsgAppendResponse
            && !message.reject
            && follower.is_some_and(|progress| {
                progress.state == ProgressState::Probe
                    && (progress.matched, progress.next_idx) == (index, index + 1)
            });

        let sent = self.node.raft.msgs.len();
        // The only remaining errors are responses from members that have been removed.
        let _ = self.node.step(message);

        let raft = &mut self.node.raft;
        if ends_probing && let Some(progress) = raft.mut_prs().get_mut(from) {
            progress.become_replicate();
            if index < raft.raft_log.last_index() {
                raft.send_append(from);
            }
        } else if let Some(window) = full_window
            && let Some(progress) = raft.mut_prs().get_mut(from)
            && progress.state == ProgressState::Replicate
        {
            // Undo the widening of the window, and send the new appends without their entries.
            (progress.ins, progress.next_idx) = window;
            let appends =
                raft.msgs[sent..].iter_mut().filter(|sent| sent.get_msg_type() == MessageType::MsgAppend);
            for append in appends {
                append.entries.clear();
            }
        }
    }
}
