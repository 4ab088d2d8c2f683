//! A request is cancelled if its client is seen waiting for the reply, and then closes the connection.
//!
//! 1. A request is cancelled only between attempts. An attempt that has committed is answered.
//! 2. A cancelled request gets an error, and nothing behind it on the connection runs.
//! 3. Waits are measured in ticks, so a request that does not wait reads no clock.
//!
//! The rule itself is the state machine in `wait`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::wait::{Expects, WaitEvent};
use super::{RequestState, Transfer};
use crate::commands::Entry;
use crate::planted::{self, Bug};
use crate::resp::reply::Reply;
use crate::server::clients::client::{Client, Close, ReplyMode};
use crate::server::state::State;

pub(super) const CANCELLED: &str =
    "ERR request cancelled: the client closed the connection while it was waiting";

/// Tells other threads that a client's request must start no further attempt.
#[derive(Debug, Clone, Default)]
pub struct Cancellation(Arc<AtomicBool>);

impl Cancellation {
    /// Returns whether the request is cancelled.
    #[inline]
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    pub(in crate::server) fn set(&self) {
        self.0.store(!planted::is(Bug::RequestsOutliveClients), Ordering::Relaxed);
    }
}

impl RequestState {
    /// Advances the state machine.
    #[inline(always)]
    pub(in crate::server) fn apply(&mut self, event: WaitEvent) {
        self.wait = self.wait.next(event);
    }

    #[inline]
    pub(in crate::server) fn note_received(&mut self, bytes: usize) {
        self.note_moved(bytes);
        self.apply(WaitEvent::Received(bytes));
    }

    /// Returns whether the client has closed its side, even behind unread input.
    pub(in crate::server) fn has_left(&self) -> bool {
        self.wait.is_input_closed()
            || self.socket.as_ref().is_some_and(|socket| socket.is_read_closed() || socket.probe_close())
    }

    /// Returns whether a tick has found the request waiting.
    #[inline]
    pub(in crate::server) fn has_waited(&self) -> bool {
        self.wait.has_waited()
    }
}

impl Client {
    /// Returns whether the request must start no further attempt.
    #[inline]
    pub(crate) fn is_cancelled(&self) -> bool {
        self.request.cancellation.is_set() || (self.request.wait.is_input_closed() && self.waits_for_others())
    }

    /// Returns whether the client is blocked until others act, and not for its own work, such as `SAVE`.
    pub(in crate::server) fn waits_for_others(&self) -> bool {
        self.blocked.as_ref().is_some_and(|blocked| {
            !blocked.keys.is_empty() || matches!(self.last_command, "wait" | "waitaof")
        })
    }

    /// Names the command of the oldest unanswered request.
    #[inline]
    pub(crate) fn set_expected_reply(&mut self, entry: Option<&Entry>) {
        self.request.apply(WaitEvent::Expecting(entry.map_or(Expects::Reply, Expects::of)));
    }

    /// Records that `CLIENT PAUSE` holds back this command.
    pub(in crate::server) fn note_postponed(&mut self, entry: Option<&Entry>) {
        self.request.apply(WaitEvent::Postponed(entry.map_or(Expects::Reply, Expects::of)));
    }

    /// Records that the connection continues with `next` after a wait, and looks for a close.
    pub(in crate::server) fn note_resumed(&mut self, next: Option<&Entry>) {
        // The oldest request of a blocked client is the one that blocks it.
        let next = if self.blocked.is_none() { next.map(Expects::of) } else { None };
        let replies_on = self.replies_on();
        self.request.apply(WaitEvent::Resumed { next, replies_on });
        self.check_cancelled();
    }

    #[inline]
    fn replies_on(&self) -> bool {
        self.output.reply_mode == ReplyMode::On
    }

    /// Returns whether `next` is the first request with a reply behind a long wait.
    #[inline]
    pub(in crate::server) fn ends_silent_wait(&self, next: impl FnOnce() -> Option<&'static Entry>) -> bool {
        self.request.wait.ends_silent_wait(self.replies_on(), || next().map(Expects::of))
    }

    #[inline]
    fn close_cancels(&self) -> bool {
        self.waits_for_others() || self.request.wait.close_cancels(self.replies_on())
    }

    /// Looks for a close if that would cancel the request. Returns whether it is cancelled.
    #[inline]
    pub(in crate::server) fn check_cancelled(&self) -> bool {
        if self.close_cancels() && !self.request.cancellation.is_set() && self.request.has_left() {
            self.request.cancellation.set();
            self.wake.notify_one();
        }
        self.is_cancelled()
    }

    /// Records a reply. If the client has disconnected during the wait, its later requests are cancelled.
    #[inline]
    pub(in crate::server) fn note_reply(&mut self) {
        if self.request.has_waited() {
            self.check_cancelled();
            self.request.apply(WaitEvent::Replied);
        }
    }

    /// Records that a read has met the end of the input.
    pub(in crate::server) fn note_end_of_input(&mut self) {
        self.request.apply(WaitEvent::EndOfInput);
        self.check_cancelled();
    }

    /// Advances the wait state, and checks for a close. Called on each tick at which the request is waiting.
    pub(super) fn note_held_up(&mut self, lacks_connections: bool) {
        if lacks_connections {
            self.request.apply(WaitEvent::OutOfConnections);
        }
        if !self.waits_for_others() {
            // The probe is a system call, and its result matters only during a short wait.
            let has_left = self.request.wait.is_short() && self.request.has_left();
            let replies_on = self.replies_on();
            self.request.apply(WaitEvent::HeldUp { has_left, replies_on });
        }
        // A connection that reads sees the close by itself, so idle waiters cost no system call.
        if self.request.transfer != Transfer::Reading {
            self.check_cancelled();
            self.wake.notify_one();
        }
    }
}

impl State {
    /// Answers a cancelled request, and closes its connection. No attempt of it may be running.
    pub(crate) fn answer_cancelled(&mut self, client: &mut Client) {
        // After `WAIT`, the error would seem to be about the writes before it.
        if client.close.is_none() && client.stop_waiting().is_none_or(|blocked| !blocked.keys.is_empty()) {
            self.diagnostics.counters.totals.cancelled += 1;
            client.answer(&Reply::Error(CANCELLED.into()));
        }
        client.end(Close::AfterReplies);
    }
}
