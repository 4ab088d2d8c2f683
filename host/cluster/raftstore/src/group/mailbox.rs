//! A replica's queued inputs and outputs. Each queue keeps its order.

use nokv_proto::v1::group_message::Note;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::response::Answer;

use super::inbox::Inbox;
use super::{INTERNAL_TICKET, Reply, Ticket};
use crate::refusal::refused;

#[derive(Default)]
pub(super) struct Mailbox {
    pub inbox: Inbox,
    pub replies: Vec<(Ticket, Reply)>,
    /// Outgoing non-Raft messages, each with the id of the receiving peer.
    notes: Vec<(u64, Note)>,
}

impl Mailbox {
    pub fn answer(&mut self, ticket: Ticket, answer: Answer) {
        self.replies.push((ticket, Reply::Answer(answer)));
    }

    pub fn refuse(&mut self, ticket: Ticket, why: Why) {
        self.answer(ticket, refused(why));
    }

    /// Takes the replies, without those to the replica's own commands.
    pub fn take_replies(&mut self) -> Vec<(Ticket, Reply)> {
        self.replies.retain(|(ticket, _)| *ticket != INTERNAL_TICKET);
        std::mem::take(&mut self.replies)
    }

    pub fn send(&mut self, to: u64, note: Note) {
        self.notes.push((to, note));
    }

    pub fn take_notes(&mut self) -> Vec<(u64, Note)> {
        std::mem::take(&mut self.notes)
    }
}
