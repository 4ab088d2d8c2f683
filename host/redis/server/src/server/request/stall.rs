//! Orders the requests that arrived while a standalone server stood still: its process was paused, or one
//! command held its thread.
//!
//! Their clients had no other server to go to, and nothing was acknowledged meanwhile. So all of them run, as
//! in Redis. Those on closed connections run first, so that a write that has timed out cannot undo one that
//! gets a reply.

use std::time::{Duration, Instant};

use super::Transfer;
use crate::server::state::Clients;
use crate::server::state::State;

/// A longer gap between two ticks is a stall.
const GAP_MAX: Duration = Duration::from_millis(super::TICK_GAP_MS);
/// The time for the runtime to accept and read the closed connections.
const HEAD_START: Duration = Duration::from_millis(20);

/// Whether the server has just stalled, as detected by a late tick.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) enum Stall {
    #[default]
    Unwatched,
    /// The next tick is due before this time.
    NotBefore(Instant),
    /// Only clients that have left are served until this time.
    Draining(Instant),
}

impl Stall {
    /// Returns whether connected clients must wait until the requests of closed connections have run.
    #[inline]
    pub(in crate::server) fn is_draining(&mut self, now: Instant) -> bool {
        match *self {
            Self::NotBefore(due) if now >= due => *self = Self::Draining(now + HEAD_START),
            Self::Draining(end) if now >= end => *self = Self::NotBefore(now + GAP_MAX),
            _ => {}
        }
        matches!(self, Self::Draining(_))
    }

    pub(super) fn note_tick(&mut self, now: Instant) {
        if !self.is_draining(now) {
            *self = Self::NotBefore(now + GAP_MAX);
        }
    }
}

impl Clients {
    #[cold]
    fn awaits_last_input(&self) -> bool {
        self.by_id.values().map(|client| client.borrow()).any(|client| {
            client.request.is_piped
                && client.request.transfer == Transfer::Reading
                && client.request.has_left()
        })
    }
}

impl State {
    /// Returns whether closed connections still run first, like [`Stall::is_draining`]. Their head start
    /// lasts up to [`GAP_MAX`] longer while an I/O thread has yet to deliver the input of a client that has
    /// left.
    #[inline]
    pub(in crate::server) fn is_draining(&mut self, now: Instant) -> bool {
        let is_extended = |end| (end..end + GAP_MAX).contains(&now) && self.clients.awaits_last_input();
        matches!(self.watch.stall, Stall::Draining(end) if is_extended(end))
            || self.watch.stall.is_draining(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_between_ticks_starts_one_head_start_whether_a_tick_or_a_request_meets_it() {
        for is_tick_first in [false, true] {
            let mut stall = Stall::default();
            let start = Instant::now();
            stall.note_tick(start);
            assert!(!stall.is_draining(start + GAP_MAX / 2));
            if is_tick_first {
                stall.note_tick(start + GAP_MAX);
            }
            let states = [0, 1, 2, 3].map(|n| stall.is_draining(start + GAP_MAX + HEAD_START / 2 * n));
            assert_eq!(states, [true, true, false, false]);
        }
    }
}
