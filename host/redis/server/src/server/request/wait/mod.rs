//! The state machine that decides whether a close cancels a request. It is pure: `cancel` looks at the client
//! and its socket, and reports what it sees as events.
//!
//! A client may send requests and close without reading, and those must run. So a close cancels only after
//! two ticks have found the request held up, while the client was connected and expected a reply.

use crate::commands::{Entry, Flags};

#[cfg(test)]
mod tests;

/// An upper bound on what a connection's buffers hold. A client that sends this much after a wait was still
/// connected.
const BUFFERED_BYTES_MAX: usize = 8 << 20;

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

/// How long a request has waited. The requests queued behind it inherit a long wait.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Wait {
    #[default]
    None,
    /// A tick has found the request held up.
    Noticed,
    /// A later tick has found it still held up. `arrived` counts the bytes since the last such tick.
    Long { arrived: usize },
    /// A long wait of a request without a reply. The client may be waiting for a later request's reply.
    Silent,
}

/// The client's side of the connection.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Input {
    #[default]
    Open,
    Closed,
    /// It is known to have closed without waiting, so no later wait counts.
    Finished,
}

/// What happens to a client's oldest unanswered request. `replies_on` is false after `CLIENT REPLY OFF` or
/// `SKIP`.
#[derive(Debug, Clone, Copy)]
pub(in crate::server) enum WaitEvent {
    /// Its command is known.
    Expecting(Expects),
    /// `CLIENT PAUSE` holds it back.
    Postponed(Expects),
    /// The connection continues after a wait. `next` is `None` without a known command to start.
    Resumed { next: Option<Expects>, replies_on: bool },
    /// A tick has found it held up.
    HeldUp { has_left: bool, replies_on: bool },
    /// That tick has also found `maxclients` reached.
    OutOfConnections,
    /// The whole process has stood still.
    ProcessPaused,
    /// This many bytes have arrived.
    Received(usize),
    /// Whether the connection has stopped reading, because too much is buffered behind the request.
    Backlogged(bool),
    /// A read has met the end of the input.
    EndOfInput,
    /// It has its reply.
    Replied,
    /// No request has waited behind it, so the next one starts over.
    QueueEmpty,
}

/// What is known about a client's wait. Only [`WaitState::next`] changes it.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct WaitState {
    wait: Wait,
    input: Input,
    expects: Expects,
    /// The client is sending faster than it is served, as in a bulk load.
    is_backlogged: bool,
}

impl WaitState {
    /// The state after `event`. Each caller names one event, so inlining leaves one arm.
    #[inline(always)]
    #[must_use]
    pub(super) fn next(self, event: WaitEvent) -> Self {
        const LONG: Wait = Wait::Long { arrived: 0 };
        match event {
            WaitEvent::Expecting(expects) => Self { expects, ..self },
            // However short the pause, a pop must not take an element for a client that has left.
            WaitEvent::Postponed(Expects::Element) => Self { expects: Expects::Element, wait: LONG, ..self },
            WaitEvent::Postponed(expects) => Self { expects, ..self },
            WaitEvent::Resumed { next, replies_on } => {
                let wait = if self.ends_silent_wait(replies_on, || next) { LONG } else { self.wait };
                Self { wait, expects: next.unwrap_or(Expects::Reply), ..self }
            }
            WaitEvent::HeldUp { has_left, replies_on } => {
                let input = if has_left && self.is_short() { Input::Finished } else { self.input };
                let wait = match (self.wait, self.expects) {
                    (Wait::None, _) => Wait::Noticed,
                    (_, Expects::Element) => LONG,
                    (_, Expects::Reply) if replies_on => LONG,
                    _ => Wait::Silent,
                };
                Self { wait, input, ..self }
            }
            // Clients with very short timeouts must not use up `maxclients`.
            WaitEvent::OutOfConnections => match (self.wait, self.input) {
                (Wait::Long { .. }, Input::Finished) => Self { input: Input::Closed, ..self },
                _ => self,
            },
            // The client may have waited and left without a tick to see it.
            WaitEvent::ProcessPaused => Self { wait: LONG, ..self },
            WaitEvent::Received(bytes) => match self.wait {
                Wait::Long { arrived } if arrived + bytes > BUFFERED_BYTES_MAX => {
                    Self { wait: Wait::None, ..self }
                }
                Wait::Long { arrived } => Self { wait: Wait::Long { arrived: arrived + bytes }, ..self },
                Wait::Silent => Self { wait: Wait::Noticed, ..self },
                Wait::None | Wait::Noticed => self,
            },
            WaitEvent::Backlogged(is_backlogged) => Self { is_backlogged, ..self },
            WaitEvent::EndOfInput if self.input == Input::Open => Self { input: Input::Closed, ..self },
            WaitEvent::EndOfInput => self,
            // The requests behind it inherit only a long wait, and not that of a client that was still
            // sending.
            WaitEvent::Replied if self.wait == Wait::Noticed || self.is_backlogged => {
                Self { wait: Wait::None, ..self }
            }
            WaitEvent::Replied => self,
            WaitEvent::QueueEmpty => Self { input: self.input, ..Self::default() },
        }
    }

    /// Returns whether the request is cancelled if its client has closed the connection.
    #[inline]
    pub(super) fn close_cancels(&self, replies_on: bool) -> bool {
        match (self.wait, self.expects) {
            (Wait::Long { .. }, Expects::Element) => true,
            (Wait::Long { .. }, Expects::Reply) => replies_on && self.input != Input::Finished,
            _ => false,
        }
    }

    /// Returns whether `next` is the first request with a reply behind a long wait.
    #[inline]
    pub(super) fn ends_silent_wait(&self, replies_on: bool, next: impl FnOnce() -> Option<Expects>) -> bool {
        self.wait == Wait::Silent && replies_on && next().is_some_and(|next| next != Expects::Nothing)
    }

    #[inline]
    pub(super) fn has_waited(&self) -> bool {
        self.wait != Wait::None
    }

    /// Returns whether a client that has closed by now did so without waiting.
    #[inline]
    pub(super) fn is_short(&self) -> bool {
        matches!(self.wait, Wait::None | Wait::Noticed)
    }

    #[inline]
    pub(super) fn is_input_closed(&self) -> bool {
        self.input != Input::Open
    }
}
