//! The inputs of a replica that the store has routed to it. A worker handles them in the order of their
//! arrival.

use nokv_db::Result;
use nokv_proto::v1::{RaftMessage, Request};

use super::{Group, StoreContext, Ticket};

/// The capacity, in inputs, that an empty inbox keeps.
const CAPACITY_KEPT: usize = 8;

enum Input {
    Call(Ticket, Request),
    Message(RaftMessage),
}

#[derive(Default)]
pub(super) struct Inbox(Vec<Input>);

impl Inbox {
    /// The tickets of the queued requests.
    pub fn tickets(&self) -> impl Iterator<Item = Ticket> {
        self.0.iter().filter_map(|input| match input {
            Input::Call(ticket, _) => Some(*ticket),
            Input::Message(_) => None,
        })
    }

    /// Removes the queued requests, and returns their tickets. The Raft messages stay.
    pub fn take_calls(&mut self) -> Vec<Ticket> {
        let tickets = self.tickets().collect();
        self.0.retain(|input| matches!(input, Input::Message(_)));
        tickets
    }
}

impl Group {
    /// Queues a client request for [`Group::call`].
    pub(crate) fn queue_call(&mut self, ticket: Ticket, request: Request) {
        self.mailbox.inbox.0.push(Input::Call(ticket, request));
    }

    /// Queues a Raft message for [`Group::message`].
    pub(crate) fn queue_message(&mut self, message: RaftMessage) {
        self.mailbox.inbox.0.push(Input::Message(message));
    }

    /// The number of queued inputs.
    pub(crate) const fn queued(&self) -> usize {
        self.mailbox.inbox.0.len()
    }

    /// Handles the queued inputs.
    pub(crate) fn drain_inbox(&mut self, ctx: &StoreContext<'_>) -> Result<()> {
        let mut inputs = std::mem::take(&mut self.mailbox.inbox.0);
        let used = inputs.len();
        for input in inputs.drain(..) {
            match input {
                Input::Call(ticket, request) => self.call(ticket, request, ctx)?,
                Input::Message(message) => self.message(message)?,
            }
        }
        if inputs.capacity() <= CAPACITY_KEPT.max(4 * used) {
            self.mailbox.inbox.0 = inputs;
        }
        Ok(())
    }
}
