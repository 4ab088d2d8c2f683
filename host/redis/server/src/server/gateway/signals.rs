//! Messages between gateways about `maxmemory`, expiry and client-side caches. They travel on the message
//! bus, and may be lost.
//!
//! ```text
//! signal := 01 commit:u64                                          a database was flushed
//!         | 02 evictor:u64 at:u64 bytes:u64 limit:u64 freed:u64 evicted:u64 flags:u64
//!                                                                  the size; flags: 1 = full, 2 = behind
//!         | 03                                                     a request for the current size
//!         | 04 poll:u64 (space:u8 length:u64 key)*                 how cold are these keys?
//!         | 05 poll:u64 coldness:u64*                              the answer of one gateway
//!         | 06 cleaner:u64 lag_ms:u64 slows_writers:u64            how far expiry is behind
//!         | 07 cleaner:u64 deletions:u64                           the answer of a gateway with a backlog
//!         | 10 ...                                                 see `peers::message`
//! ```
//! Numbers are big-endian. A gateway ignores a signal that it cannot decode.

use nokv_redis_data::unit::SpaceKey;

use super::Frontend;
use super::backlog::Report;
use super::expiry::cleaner_id;
use super::memory::{Size, coldness};
use super::router::{Bus, BusEvent};
use crate::server::state::Server;

/// A message between gateways.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Signal {
    Flushed(u64),
    Size(Size),
    Measure,
    AskColdness(u64, Vec<SpaceKey>),
    Coldness(u64, Vec<u64>),
    Cleaning(u64, Report),
    Backlog(u64, u64),
}

pub(super) fn numbers(tag: u8, numbers: impl IntoIterator<Item = u64>) -> Vec<u8> {
    std::iter::once(tag).chain(numbers.into_iter().flat_map(u64::to_be_bytes)).collect()
}

pub(super) fn take_number(bytes: &mut &[u8]) -> Option<u64> {
    let (number, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(u64::from_be_bytes(*number))
}

impl Signal {
    fn encode(&self) -> Vec<u8> {
        match self {
            Self::Flushed(commit) => numbers(1, [*commit]),
            Self::Size(size) => {
                let flags = u64::from(size.is_full) | u64::from(size.is_behind) << 1;
                numbers(2, [size.evictor, size.at, size.bytes, size.limit, size.freed, size.evicted, flags])
            }
            Self::Measure => vec![3],
            Self::Cleaning(cleaner, report) => {
                numbers(6, [*cleaner, report.lag_ms, report.slows_writers.into()])
            }
            Self::Backlog(cleaner, deletions) => numbers(7, [*cleaner, *deletions]),
            Self::AskColdness(poll, keys) => {
                let mut bytes = numbers(4, [*poll]);
                for (space, key) in keys {
                    bytes.extend(numbers(*space, [key.len() as u64]));
                    bytes.extend_from_slice(key);
                }
                bytes
            }
            Self::Coldness(poll, values) => numbers(5, std::iter::once(*poll).chain(values.iter().copied())),
        }
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (tag, mut rest) = bytes.split_first()?;
        let mut number = || take_number(&mut rest);
        Some(match tag {
            1 => Self::Flushed(number()?),
            2 => {
                let evictor = number()?;
                let at = number()?;
                let bytes = number()?;
                let limit = number()?;
                let freed = number()?;
                let evicted = number()?;
                let flags = number()?;
                let is_full = flags & 1 != 0;
                let is_behind = flags & 2 != 0;
                Self::Size(Size { evictor, at, bytes, limit, freed, evicted, is_full, is_behind })
            }
            3 => Self::Measure,
            4 => {
                let poll = number()?;
                let mut keys = Vec::new();
                while let Some(space) = rest.split_off_first() {
                    let length = usize::try_from(take_number(&mut rest)?).ok()?;
                    keys.push((*space, rest.split_off(..length)?.to_vec()));
                }
                Self::AskColdness(poll, keys)
            }
            5 => Self::Coldness(number()?, std::iter::from_fn(number).collect()),
            6 => Self::Cleaning(number()?, Report { lag_ms: number()?, slows_writers: number()? != 0 }),
            7 => Self::Backlog(number()?, number()?),
            _ => return None,
        })
    }
}

/// Discards the events of a bus member that serves no clients. It still answers coldness queries, because the
/// evictor waits for every member.
pub(super) fn dismiss(bus: &dyn Bus, events: Vec<BusEvent>) {
    for event in events {
        if let BusEvent::Signal(bytes) = event
            && let Some(Signal::AskColdness(poll, _)) = Signal::decode(&bytes)
        {
            bus.publish(BusEvent::Signal(Signal::Coldness(poll, Vec::new()).encode()));
        }
    }
}

impl Frontend {
    /// Sends a signal to the other gateways.
    pub(super) fn signal(&self, signal: &Signal) {
        self.router.bus().publish(BusEvent::Signal(signal.encode()));
    }

    pub(super) fn handle_signal(&self, server: &mut Server, bytes: &[u8]) {
        let Some(signal) = Signal::decode(bytes) else {
            return self.receive_from_peer(&mut server.state, bytes);
        };

        match signal {
            Signal::Flushed(commit) => self.flush_caches(&mut server.state, commit),
            Signal::Size(size) => self.receive_size(&mut server.state, size),
            Signal::Cleaning(cleaner, report) => {
                self.backlog.reached_ms.set(server.clock.unix_ms().saturating_sub(report.lag_ms));
                if let deletions @ 1.. =
                    self.backlog.receive(report, cleaner, cleaner_id(server), self.router.now_ms())
                {
                    self.signal(&Signal::Backlog(cleaner, deletions as u64));
                }
            }
            Signal::Backlog(cleaner, deletions) => {
                if cleaner == cleaner_id(server) {
                    self.backlog.add(usize::try_from(deletions).unwrap_or(usize::MAX));
                }
            }
            Signal::Measure => self.wake_evictor(),
            Signal::AskColdness(poll, keys) => {
                let answer = Signal::Coldness(poll, coldness(server, &keys));
                self.signal(&answer);
            }
            Signal::Coldness(poll, values) => self.receive_coldness(poll, &values),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_round_trip_and_truncated_ones_are_ignored() {
        let size = Size { evictor: 1, at: 2, bytes: 3, limit: 4, freed: 5, evicted: 6, ..Size::default() };
        let ask = Signal::AskColdness(7, vec![(0, Vec::new()), (3, b"key".to_vec())]);
        for signal in [
            Signal::Flushed(9),
            Signal::Size(Size { is_full: true, ..size }),
            Signal::Size(Size { is_behind: true, ..size }),
            Signal::Measure,
            ask,
            Signal::Cleaning(1, Report { lag_ms: 2, slows_writers: true }),
            Signal::Backlog(1, 2),
            Signal::Coldness(7, Vec::new()),
        ] {
            let bytes = signal.encode();
            assert_eq!(Signal::decode(&bytes[..bytes.len() - 1]), None, "{signal:?}");
            assert_eq!(Signal::decode(&bytes), Some(signal));
        }
        let answer = b"\x05\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\x01\x02";
        assert_eq!(Signal::Coldness(7, vec![258]).encode(), answer);
        assert_eq!(Signal::decode(answer), Some(Signal::Coldness(7, vec![258])));
    }
}
