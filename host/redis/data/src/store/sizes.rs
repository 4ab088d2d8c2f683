//! The logical size of live data, which `maxmemory` limits.
//!
//! ```text
//! key         name length + 32
//! string      value length
//! collection  about its size in Redis, according to its head
//! ```
//! The totals are among the [counters](super::counts).

use nokv_core::formats::redis::value::weight_of;

use super::backend::Stored;

/// Accounted overhead per key, which approximates the engine's.
pub const ENTRY_BYTES: u64 = nokv_core::formats::redis::counters::ENTRY_BYTES;

/// The accounted size of a key name.
pub const fn of_key(key: &[u8]) -> u64 {
    key.len() as u64 + ENTRY_BYTES
}

/// The accounted size of a key, including its value or elements.
pub fn of_entry(key: &[u8], stored: &Stored) -> u64 {
    of_key(key) + weight_of(stored.kind, &stored.value)
}
