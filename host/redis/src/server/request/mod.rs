//! The life of a request, from its first byte to the last byte of its reply, on a server as on a gateway. Decision 42
//! has its states.
//!
//! ```text
//! mod          what a request waits for, and when it is cancelled
//! watch        the periodic check of all requests, and their statistics
//! stall        the order of requests after a standalone server has stood still
//! pool         who may hold how much memory
//! reservation  the memory of one attempt, which grows while it runs on any thread
//! memory       charges clients to the pool, and deals with those that are stuck
//! ```
//! 1. A request is cancelled only between attempts. An attempt that has committed is answered.
//! 2. A cancelled request gets an error, and nothing behind it on the connection runs.
//! 3. Waits are measured in ticks, so a request that does not wait reads no clock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::client::{Client, Close};
use super::socket::Socket;
use super::state::State;
use crate::planted::{self, Bug};
use crate::resp::reply::Reply;

pub use self::pool::RATION_BYTES;
pub(super) use self::pool::{Need, Pool};
pub use self::reservation::Meter;
pub(super) use self::watch::Watch;

mod memory;
#[cfg(test)]
mod model;
mod pool;
mod reservation;
mod stall;
mod watch;

/// For how long a request may be held up and still run for a client that closed its side at once.
const SHORT_WAIT_MS: u64 = 1000;
/// The same for the rest of a bulk load, which must outlast an election or the write stall of a node.
const LOAD_WAIT_MS: u64 = 5000;
/// The least backlog of a bulk load.
const LOAD_BYTES_MIN: usize = 16 << 10;
/// A close counts as immediate if it is seen within this time of a wait.
const AT_ONCE_MS: u64 = 200;
/// More than the buffers of a connection hold. A client that sends this much after a wait was still there.
const BUFFERED_BYTES_MAX: usize = 8 << 20;

const CANCELLED: &str = "ERR request cancelled: the client closed the connection while it was waiting";

/// What holds a request up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    Memory,
    /// `CLIENT PAUSE`.
    Pause,
    /// A leader, a lock or a retry.
    Cluster,
    /// The disk, a write stall, a worker, or another request on the same keys.
    Storage,
    /// A blocking command.
    Blocking,
}

impl Cause {
    /// In the order of the variants.
    const NAMES: [&str; 5] = ["memory", "pause", "cluster", "storage", "blocking"];
}

/// Tells other threads that a client's request must start no further attempt.
#[derive(Debug, Clone, Default)]
pub struct Cancellation(Arc<AtomicBool>);

impl Cancellation {
    #[inline]
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn set(&self) {
        self.0.store(!planted::is(Bug::RequestsOutliveClients), Ordering::Relaxed);
    }
}

/// The wait of a request. Each reply ends it.
#[derive(Debug, Default)]
struct Wait {
    /// A tick has found the request held up.
    is_noticed: bool,
    /// The time since then, except while the server itself works on the request or on its storage.
    held_ms: u64,
    /// The client has sent nothing for a whole tick of the wait. If it closes now, it has given up.
    is_awaited: bool,
    /// The bytes that have moved since the request was last held up.
    moved_bytes: usize,
}

/// How a client has closed its side.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Departure {
    /// Right after sending.
    AtOnce,
    /// The same, with some requests answered and a backlog of others.
    AfterLoad,
    /// During a wait, so it may have timed out.
    Late,
}

/// The state of a client's oldest unanswered request.
#[derive(Debug, Default)]
pub struct RequestState {
    pub cancellation: Cancellation,
    wait: Wait,
    departure: Option<Departure>,
    /// An earlier request was answered.
    has_reply: bool,
    /// On a gateway: a worker is running the units in flight.
    pub is_on_worker: bool,
    /// The connection is waiting for input, so it would see the client leave.
    pub(super) is_reading: bool,
    /// The connection is writing to the socket.
    pub(super) is_sending: bool,
    /// Bytes have arrived, or were sent, since the last tick.
    has_moved: bool,
    /// The unit in flight is waiting for the end of `CLIENT PAUSE`.
    pub(super) is_paused: bool,
    /// The last unit in flight is a blocking pop.
    pub(super) is_pop: bool,
    /// Also for a TLS connection.
    pub(super) socket: Option<Socket>,
    /// An I/O thread serves the socket.
    pub(super) is_piped: bool,
    pub(super) memory: memory::MemoryAccount,
}

impl RequestState {
    /// Starts over for the next request.
    #[inline]
    pub(super) fn end_wait(&mut self) {
        self.wait = Wait::default();
    }

    /// Records bytes that were received or sent.
    #[inline]
    pub(super) fn note_moved(&mut self, bytes: usize) {
        (self.has_moved, self.wait.is_awaited) = (true, false);
        self.memory.moved_bytes = self.memory.moved_bytes.saturating_add(bytes);
        self.wait.moved_bytes += bytes;
        if self.wait.moved_bytes > BUFFERED_BYTES_MAX {
            self.end_wait();
        }
    }

    /// Returns whether the client has closed its side, even behind unread input.
    pub(super) fn has_left(&self) -> bool {
        // An I/O thread may not have seen the close yet.
        let is_closed = |socket: &Socket| socket.is_read_closed() || (self.is_piped && socket.probe_close());
        self.departure.is_some() || self.socket.as_ref().is_some_and(is_closed)
    }

    /// Returns whether the request has waited for too long to run for a client that has left.
    #[inline]
    pub(super) const fn is_overdue(&self) -> bool {
        let held_ms_max = match self.departure {
            Some(Departure::AfterLoad) => LOAD_WAIT_MS,
            // A pop that waits could take what is pushed after its client has left.
            _ if self.is_pop => 1,
            _ => SHORT_WAIT_MS,
        };
        self.wait.held_ms >= held_ms_max
    }
}

impl Client {
    /// What the client's request waits for. Waiting for the client itself does not count.
    pub(super) fn held_up_by(&self, is_gateway: bool) -> Option<Cause> {
        if self.request.memory.is_waiting() {
            Some(Cause::Memory)
        } else if self.blocked.is_some() {
            Some(Cause::Blocking)
        } else if self.is_postponed || self.request.is_paused {
            Some(Cause::Pause)
        } else if self.in_flight && self.on_drained.is_none() {
            Some(if is_gateway { Cause::Cluster } else { Cause::Storage })
        } else {
            None
        }
    }

    /// Returns whether the connection has to read while units are in flight, to see the client leave.
    pub(super) const fn is_watched(&self) -> bool {
        self.request.wait.is_noticed || self.blocked.is_some()
    }

    /// Returns whether the request must start no further attempt.
    #[doc(hidden)]
    #[inline]
    pub fn is_cancelled(&self) -> bool {
        self.request.cancellation.is_set() || (self.request.departure.is_some() && self.blocked.is_some())
    }

    /// Records a reply. If it `is_progress`, a client that only closed early is served on, however slow the reply was.
    #[inline]
    pub(super) fn note_reply(&mut self, is_progress: bool) {
        let life = &mut self.request;
        (life.wait, life.has_reply) = (Wait::default(), true);
        if matches!(life.departure, Some(Departure::AtOnce | Departure::AfterLoad))
            && is_progress
            && self.close.is_none()
            && life.cancellation.is_set()
        {
            life.cancellation = Cancellation::default();
        }
    }

    fn note_departure(&mut self) {
        let life = &mut self.request;
        life.departure.get_or_insert(
            if life.wait.is_awaited || life.wait.held_ms > AT_ONCE_MS || self.blocked.is_some() {
                Departure::Late
            } else if life.has_reply && self.query_bytes + life.memory.unit_bytes >= LOAD_BYTES_MIN {
                Departure::AfterLoad
            } else {
                Departure::AtOnce
            },
        );
    }

    /// Records that a read has met the end of the input.
    pub(super) fn note_end_of_input(&mut self) {
        self.note_departure();
        if self.request.wait.is_awaited && self.request.departure == Some(Departure::Late) {
            self.request.cancellation.set();
        }
        self.check_presence();
    }

    /// Cancels an overdue or blocked request if its client has left, even if there is unread input.
    pub(super) fn check_presence(&mut self) {
        if self.request.has_left() {
            self.note_departure();
        }
        if self.request.departure.is_some() && (self.request.is_overdue() || self.blocked.is_some()) {
            self.request.cancellation.set();
            self.wake.notify_one();
        }
    }

    /// The request may have lain in its socket while the process was paused.
    pub(super) fn assume_overdue(&mut self) {
        (self.request.wait.is_noticed, self.request.wait.held_ms) = (true, SHORT_WAIT_MS);
        self.check_presence();
    }
}

impl State {
    /// Answers a cancelled request, and closes its connection. No attempt of it may be running.
    #[doc(hidden)]
    pub fn answer_cancelled(&mut self, client: &mut Client) {
        // A command that is blocked without keys, such as `SAVE` or `WAIT`, has taken effect.
        if client.close.is_none() && client.stop_waiting().is_none_or(|blocked| !blocked.keys.is_empty()) {
            self.watch.cancelled += 1;
            client.answer(&Reply::Error(CANCELLED.into()));
        }
        client.end(Close::AfterReplies);
    }
}
