//! A request is cancelled if its client is seen waiting for the reply, and then closes the connection.
//!
//! 1. A request is cancelled only between attempts. An attempt that has committed is answered.
//! 2. A cancelled request gets an error, and nothing behind it on the connection runs.
//! 3. Waits are measured in ticks, so a request that does not wait reads no clock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::{RequestState, Transfer};
use crate::commands::{Entry, Flags};
use crate::planted::{self, Bug};
use crate::resp::reply::Reply;
use crate::server::client::{Client, Close, ReplyMode};
use crate::server::state::State;

/// More than the buffers of a connection hold. A client that sends this much after a wait was still there.
const BUFFERED_BYTES_MAX: usize = 8 << 20;

pub(super) const CANCELLED: &str =
    "ERR request cancelled: the client closed the connection while it was waiting";

/// Tells other threads that a client's request must start no further attempt.
#[derive(Debug, Clone, Default)]
pub struct Cancellation(Arc<AtomicBool>);

impl Cancellation {
    #[inline]
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    pub(in crate::server) fn set(&self) {
        self.0.store(!planted::is(Bug::RequestsOutliveClients), Ordering::Relaxed);
    }
}

/// What the client of a waiting request wants back.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(in crate::server) enum Expects {
    #[default]
    Reply,
    /// The request turns replies off.
    Nothing,
    /// It is a blocking pop, which could take what is pushed after its client has left.
    Element,
}

impl Expects {
    pub(in crate::server) fn of(entry: &Entry) -> Self {
        match entry.command {
            command if command.flags.has(Flags::BLOCKING.and(Flags::WRITE)) => Self::Element,
            _ if entry.full == "client|reply" => Self::Nothing,
            _ => Self::Reply,
        }
    }
}

/// The wait of a request. Those that have waited behind it inherit a long one.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wait {
    #[default]
    None,
    /// A tick has found the request held up.
    Noticed,
    /// A later tick has found it still held up. `arrived` counts the bytes since the last such tick.
    Long { arrived: usize },
    /// As long, but for a request without a reply. The client may be waiting for one behind it.
    Silent,
}

/// The client's side of the connection.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Input {
    #[default]
    Open,
    Closed,
    /// It is known to have closed without waiting, so no later wait counts.
    Finished,
}

impl RequestState {
    /// Starts over for the next request.
    #[inline]
    pub(in crate::server) fn end_wait(&mut self) {
        (self.wait, self.expects, self.is_backlogged) = Default::default();
    }

    #[inline]
    pub(in crate::server) fn note_received(&mut self, bytes: usize) {
        self.note_moved(bytes);
        if let Wait::Long { arrived } = self.wait {
            let arrived = arrived + bytes;
            self.wait = if arrived > BUFFERED_BYTES_MAX { Wait::None } else { Wait::Long { arrived } };
        } else if self.wait == Wait::Silent {
            self.wait = Wait::Noticed;
        }
    }

    /// Returns whether the client has closed its side, even behind unread input.
    pub(in crate::server) fn has_left(&self) -> bool {
        self.input != Input::Open
            || self.socket.as_ref().is_some_and(|socket| socket.is_read_closed() || socket.probe_close())
    }

    /// Returns whether a tick has found the request held up.
    #[inline]
    pub(in crate::server) fn has_waited(&self) -> bool {
        self.wait != Wait::None
    }
}

impl Client {
    /// Returns whether the request must start no further attempt.
    #[doc(hidden)]
    #[inline]
    pub fn is_cancelled(&self) -> bool {
        self.request.cancellation.is_set() || (self.request.input != Input::Open && self.waits_for_others())
    }

    /// Returns whether the client is blocked until others act, and not for its own work, such as `SAVE`.
    pub(in crate::server) fn waits_for_others(&self) -> bool {
        self.blocked.as_ref().is_some_and(|blocked| {
            !blocked.keys.is_empty() || matches!(self.last_command, "wait" | "waitaof")
        })
    }

    /// Names the command of the oldest unanswered request.
    #[doc(hidden)]
    #[inline]
    pub fn wait_for(&mut self, entry: Option<&Entry>) {
        self.request.expects = entry.map_or(Expects::Reply, Expects::of);
    }

    /// Returns whether `next` is the first request with a reply behind a long wait.
    #[inline]
    pub(in crate::server) fn ends_silent_wait(&self, next: impl FnOnce() -> Option<&'static Entry>) -> bool {
        self.request.wait == Wait::Silent
            && self.reply_mode == ReplyMode::On
            && next().is_some_and(|entry| Expects::of(entry) != Expects::Nothing)
    }

    /// The rule.
    #[inline]
    fn close_cancels(&self) -> bool {
        self.waits_for_others()
            || match (self.request.wait, self.request.expects) {
                (Wait::Long { .. }, Expects::Element) => true,
                (Wait::Long { .. }, Expects::Reply) => {
                    self.reply_mode == ReplyMode::On && self.request.input != Input::Finished
                }
                _ => false,
            }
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

    /// Records a reply. A client that has given up meanwhile loses the requests behind this one.
    #[inline]
    pub(in crate::server) fn note_reply(&mut self) {
        if self.request.has_waited() {
            self.check_cancelled();
            if self.request.wait == Wait::Noticed || self.request.is_backlogged {
                self.request.wait = Wait::None;
            }
        }
    }

    /// Records that a read has met the end of the input.
    pub(in crate::server) fn note_end_of_input(&mut self) {
        self.request.input = self.request.input.max(Input::Closed);
        self.check_cancelled();
    }

    /// Called on each tick at which the request is held up.
    pub(super) fn note_held_up(&mut self, lacks_connections: bool) {
        // Clients with very short timeouts must not use up `maxclients`.
        if lacks_connections && matches!(self.request.wait, Wait::Long { .. }) {
            self.request.input = self.request.input.min(Input::Closed);
        }
        if !self.waits_for_others() {
            let request = &mut self.request;
            if !matches!(request.wait, Wait::Long { .. } | Wait::Silent) && request.has_left() {
                request.input = Input::Finished;
            }
            let is_waiting = match request.expects {
                Expects::Reply => self.reply_mode == ReplyMode::On,
                expects => expects == Expects::Element,
            };
            request.wait = match (request.has_waited(), is_waiting) {
                (false, _) => Wait::Noticed,
                (true, false) => Wait::Silent,
                (true, true) => Wait::Long { arrived: 0 },
            };
        }
        // A connection that reads sees the close by itself, so idle waiters cost no system call.
        if self.request.transfer != Transfer::Reading {
            self.check_cancelled();
            self.wake.notify_one();
        }
    }

    /// The client may have waited and left while the process was paused.
    pub(in crate::server) fn assume_long_wait(&mut self) {
        self.request.wait = Wait::Long { arrived: 0 };
    }
}

impl State {
    /// Answers a cancelled request, and closes its connection. No attempt of it may be running.
    #[doc(hidden)]
    pub fn answer_cancelled(&mut self, client: &mut Client) {
        // After `WAIT`, the error would seem to be about the writes before it.
        if client.close.is_none() && client.stop_waiting().is_none_or(|blocked| !blocked.keys.is_empty()) {
            self.watch.cancelled += 1;
            client.answer(&Reply::Error(CANCELLED.into()));
        }
        client.end(Close::AfterReplies);
    }
}
