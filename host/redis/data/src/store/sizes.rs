//! The logical size of live data, which `maxmemory` limits.
//!
//! ```text
//! key         name length + 32
//! string      value length
//! collection  about its size in Redis, according to its head
//! ```
//! The totals are among the [counters](super::counts).

use std::sync::Arc;

use nokv_core::formats::redis::value::weight_of;

use super::backend::{Backend, Stored};
use super::counts::Counts;
use super::effects::CountChanges;
use super::txn::Txn;
use crate::fail::Answer;

/// Accounted overhead per key, which approximates the engine's.
pub const ENTRY_BYTES: u64 = nokv_core::formats::redis::counters::ENTRY_BYTES;

/// The accounted size of a key name.
pub const fn of_key(key: &[u8]) -> u64 {
    key.len() as u64 + ENTRY_BYTES
}

/// The accounted size of a key, including its value or elements.
#[doc(hidden)]
pub fn of_entry(key: &[u8], stored: &Stored) -> u64 {
    of_key(key) + weight_of(stored.kind, &stored.value)
}

/// Bytes by space, for a program that tracks them apart from a keyspace.
pub struct Sizes(Counts);

impl Sizes {
    /// Loads the stored totals if they are still valid.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn open(txn: &mut Txn) -> Answer<Self> {
        Counts::load(txn).map(Self)
    }

    /// Starts measuring the data size, unless it is known or already being measured.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn need(&mut self, backend: &Arc<dyn Backend>) -> Answer<()> {
        self.0.need_bytes(backend)
    }

    /// Returns whether the totals are known or being measured.
    pub const fn are_needed(&self) -> bool {
        self.0.tracks_bytes()
    }

    /// Applies the deltas of a commit.
    pub fn apply(&mut self, changes: &CountChanges) {
        self.0.apply(changes);
    }

    /// Bytes of all spaces, if they are known by now.
    pub fn total(&mut self) -> Option<u64> {
        self.0.bytes()
    }

    /// Encodes the data sizes for a clean shutdown, if they are known.
    pub fn to_store(&mut self, seq: u64) -> Option<Vec<u8>> {
        self.0.bytes_to_store(seq)
    }
}
