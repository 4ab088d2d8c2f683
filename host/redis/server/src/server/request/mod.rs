//! The life of a request, from its first byte to the last byte of its reply, on a server as on a gateway.
//! Decision 42 has the reasons.
//!
//! ```text
//! mod          the phase of a request, and what it waits for
//! wait         the rule that cancels it, as a pure state machine
//! cancel       feeds that machine, and answers a cancelled request
//! watch        the periodic check of all requests, and their statistics
//! stall        the order of requests after a standalone server has stood still
//! pool         who may hold how much memory
//! reservation  the memory of one attempt, which grows while it runs on any thread
//! memory       charges clients to the pool
//! ledger       the total of all clients, and who goes when it is too high
//! ```

use std::rc::Rc;

use tokio::sync::Notify;

use super::clients::client::Client;
use super::socket::Socket;

pub use self::cancel::Cancellation;
pub(super) use self::ledger::Ledger;
pub(super) use self::pool::{ALLOWANCE_BYTES_MAX, Pool};
pub use self::reservation::Meter;
pub(super) use self::wait::WaitEvent;
pub(super) use self::watch::Watch;

mod cancel;
mod ledger;
mod memory;
mod pool;
mod reservation;
mod stall;
#[cfg(test)]
mod tests;
mod wait;
mod watch;

/// A longer gap between two ticks means that the process has stood still.
const TICK_GAP_MS: u64 = 1000;

/// The processing phase of a client's oldest unanswered request. A blocked command is `Ready` between its
/// attempts.
///
/// ```text
/// Postponed <-> Ready <-> InFlight <-> Paused, Draining
/// ```
#[derive(Debug, Default)]
pub(super) enum Phase {
    /// The connection runs it as soon as it is complete.
    #[default]
    Ready,
    /// It waits in the connection's queue for the end of `CLIENT PAUSE`.
    Postponed,
    /// A task is running it, loading its blocks, or writing a step of its reply.
    InFlight,
    /// That task waits for the end of `CLIENT PAUSE`.
    Paused,
    /// That task waits for this signal, which comes when the earlier replies are sent.
    Draining(Rc<Notify>),
}

/// The I/O that a connection is waiting for. I/O can happen in every [`Phase`].
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transfer {
    #[default]
    Idle,
    /// It is reading, so it would notice that the client closes.
    Reading,
    /// Its replies wait for durability.
    Syncing,
    Sending,
}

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
    /// The names of the causes, in the order of the variants.
    const NAMES: [&str; 5] = ["memory", "pause", "cluster", "storage", "blocking"];
}

/// The state of a client's oldest unanswered request.
#[derive(Debug, Default)]
pub struct RequestState {
    phase: Phase,
    pub(super) transfer: Transfer,
    wait: wait::WaitState,
    pub cancellation: Cancellation,
    /// Bytes have arrived, or were sent, since the last tick.
    has_moved: bool,
    /// The client's socket. Set for a TLS connection too.
    pub(super) socket: Option<Socket>,
    /// An I/O thread serves the socket.
    pub(super) is_piped: bool,
    pub(super) memory: memory::MemoryAccount,
}

impl RequestState {
    /// Records bytes that were received or sent.
    #[inline]
    pub(super) fn note_moved(&mut self, bytes: usize) {
        self.has_moved = true;
        self.memory.moved_bytes = self.memory.moved_bytes.saturating_add(bytes);
    }
}

impl Client {
    /// Returns whether the client has no request in progress, and no reply.
    pub(in crate::server) fn is_between_requests(&self) -> bool {
        self.held_up_by(false).is_none()
            && matches!(self.request.transfer, Transfer::Idle | Transfer::Reading)
            && self.input.bytes == 0
            && self.queue.is_none()
            && self.waiting_bytes() == 0
            && self.output.rest.is_none()
    }

    #[inline]
    pub(super) fn enter(&mut self, next: Phase) {
        use Phase::{Draining, InFlight, Paused, Postponed, Ready};
        // A task that is dropped ends its flight from any phase.
        let is_allowed = matches!(
            (&self.request.phase, &next),
            (_, Ready)
                | (Ready, Postponed | InFlight)
                | (InFlight, Paused | Draining(_))
                | (Paused | Draining(_), InFlight)
        );
        debug_assert!(is_allowed, "a request went from {:?} to {next:?}", self.request.phase);
        self.is_postponed = matches!(next, Postponed);
        self.request.phase = next;
    }

    /// Returns whether a task has the request.
    #[inline]
    pub(crate) const fn is_in_flight(&self) -> bool {
        !matches!(self.request.phase, Phase::Ready | Phase::Postponed)
    }

    /// Lets units continue that have waited for the output to be sent.
    pub(super) fn note_drained(&mut self) {
        if let Phase::Draining(task) = &self.request.phase {
            task.notify_one();
            self.enter(Phase::InFlight);
        }
    }

    /// What the client's request waits for. Waiting for the client itself does not count.
    pub(super) fn held_up_by(&self, is_gateway: bool) -> Option<Cause> {
        match self.request.phase {
            _ if self.request.memory.is_waiting() => Some(Cause::Memory),
            _ if self.blocked.is_some() => Some(Cause::Blocking),
            Phase::Postponed | Phase::Paused => Some(Cause::Pause),
            Phase::InFlight => Some(if is_gateway { Cause::Cluster } else { Cause::Storage }),
            Phase::Ready | Phase::Draining(_) => {
                (self.request.transfer == Transfer::Syncing).then_some(Cause::Storage)
            }
        }
    }
}
