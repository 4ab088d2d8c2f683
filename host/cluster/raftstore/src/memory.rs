//! The sizes of the buffers and caches that a store has besides those of its engine and its clients.
//!
//! All sizes are multiples of one unit, the Raft log that one region keeps in memory, so they shrink
//! together. Each has a minimum that fits its largest single item.

use crate::limits::MESSAGE_BYTES_MAX;

const MIB: usize = 1 << 20;

/// The memory of one open connection: its socket, TLS and HTTP/2 buffers.
pub const CONNECTION_BYTES: usize = 128 << 10;
/// The number of unauthenticated connections that the memory total allows for.
const UNAUTHENTICATED: usize = 256;

/// The memory limits of a store's Raft logs, Raft messages, message bus and leader caches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftMemory {
    unit: usize,
    /// Whether the caches may borrow the memory that clients leave idle.
    pub lends: bool,
}

impl Default for RaftMemory {
    fn default() -> Self {
        Self::MAX
    }
}

impl RaftMemory {
    /// The smallest limits with which a store works.
    pub const MIN: Self = Self { unit: MIB, lends: false };
    /// The default limits. Larger ones gain nothing.
    pub const MAX: Self = Self { unit: 32 * MIB, lends: false };

    /// Returns the largest limits whose [`Self::total`] is at most `bytes`, or [`Self::MIN`].
    pub fn within(bytes: usize) -> Self {
        let all = (1..=Self::MAX.unit / MIB).map(|mib| Self { unit: mib * MIB, lends: false });
        all.rev().find(|memory| memory.total() <= bytes).unwrap_or(Self::MIN)
    }

    /// The value for `RaftOptions::log_bytes_kept`.
    pub const fn log_bytes_kept(self) -> usize {
        self.unit
    }

    /// The memory limit for incoming Raft batches that wait for the event loop.
    pub(crate) const fn waiting_bytes(self) -> usize {
        8 * self.unit
    }

    /// The maximum number of connections from other stores.
    pub fn store_connections(self) -> usize {
        (16 * (self.unit / MIB)).max(128)
    }

    /// The memory limit for all messages that other stores are sending.
    pub(crate) fn store_bytes(self) -> usize {
        (16 * self.unit).max(2 * MESSAGE_BYTES_MAX)
    }

    /// The memory limit for the events on the message bus. One event has up to 8 MiB.
    pub(crate) fn bus_bytes(self) -> usize {
        (2 * self.unit).max(12 * MIB)
    }

    /// The memory limit for the caches of all leaders.
    pub(crate) const fn cache_bytes(self) -> usize {
        4 * self.unit
    }

    /// The sum of all limits, in bytes.
    pub fn total(self) -> usize {
        // An append that is read from the disk fits the smallest unit.
        let logs = (crate::store::LOGS_KEPT + crate::store::FETCHES_MAX) * self.unit;
        let connections = (self.store_connections() + UNAUTHENTICATED) * CONNECTION_BYTES;
        logs + self.waiting_bytes() + self.store_bytes() + self.bus_bytes() + self.cache_bytes() + connections
    }
}

const _: () = assert!(RaftMemory::MAX.waiting_bytes() == crate::limits::RAFT_BYTES_WAITING);
