//! Hot key tracking in bounded memory. Counting an access (a *touch*) to a tracked key is lock-free.
//!
//! Thread-safe. A ring starts no thread and reads no clock: the host passes the time, and calls `maintain`
//! periodically for decay and rotation.
//!
//! ```text
//!  key -> print (128 bits of hash) -> bucket -> nodes, 8 tags to a cache line
//!                                               found:  count it
//!                                               free:   take the slot
//!                                               full:   maybe replace the coldest (see `bucket`)
//! ```
//! 1. A count never exceeds the key's true touches in the window since its admission, except for touches that
//!    race with a node replacement.
//! 2. Without a cap counts are exact. With one they miss what came before the key entered: a key that is
//!    touched `t` times while the coldest node of its bucket has rank `m` stays outside with a probability of
//!    at most `e^(-t / (m + 1))`, and `m` is at most touches per node of the bucket.
//! 3. The number of nodes never passes the cap; a node holds at most [`REPORTED_KEY_BYTES_MAX`] bytes of its
//!    key.
//! 4. Touching a tracked key neither allocates nor blocks.
//!
//! # Memory
//! A bucket takes 72 bytes, plus about 100 once it is in use. A tracked key takes 72 bytes, 8 per window
//! slot, and its length plus 4. A full ring with the defaults (4,096 buckets, 65,536 keys, 8 slots) and
//! 24-byte keys therefore takes about 11 MiB, and rotation doubles that. Without a cap, memory grows with the
//! number of distinct keys.

mod bucket;
mod node;
mod once;
mod report;
mod ring;
mod rotate;
#[cfg(test)]
mod tests;
mod window;

pub use node::{HotKey, REPORTED_KEY_BYTES_MAX};
pub use ring::HotRing;
pub use rotate::RotatingRing;

/// The value used if [`RingOptions::bits`] is 0.
pub const DEFAULT_BITS: u8 = 12;
/// Upper limit on [`RingOptions::bits`].
pub const BITS_MAX: u8 = 24;

/// Shape of a ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RingOptions {
    /// 2^bits buckets; 0 = [`DEFAULT_BITS`]. With a cap, reduced so that each bucket has at least 16 nodes.
    pub bits: u8,
    /// Most keys that are tracked; 0 = any number.
    pub node_cap: u64,
    /// At the cap, only keys whose hash has this many low zero bits can be admitted; 0 = all keys.
    pub node_sample_bits: u8,
    /// Slots of the sliding window; 0 = none: counts are of all time.
    pub window_slots: u32,
    /// Nanoseconds of a slot; 0 = no window.
    pub window_slot_ns: u64,
    /// Nanoseconds between decays, which shift all counts right; 0 = never.
    pub decay_interval_ns: u64,
    /// Bits shifted per decay; 0 means 1.
    pub decay_shift: u32,
    /// Makes the hash differ from that of other rings.
    pub seed: u64,
}

/// A snapshot of a ring's statistics. Counters are cumulative.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct RingStats {
    /// Buckets.
    pub buckets: u64,
    /// Keys that are tracked.
    pub nodes: u64,
    /// Keys for each bucket.
    pub load_factor: f64,
    /// Slots of the window; 0 = no window.
    pub window_slots: u32,
    /// Nanoseconds of a slot.
    pub window_slot_duration: u64,
    /// Nanoseconds between two decays; 0 = none.
    pub decay_interval: u64,
    /// Bits that a decay shifts by.
    pub decay_shift: u32,
    /// Most keys that may be tracked; 0 = any number.
    pub node_cap: u64,
    /// At the cap, only keys with `hash & sample_mask == 0` can be admitted.
    pub sample_mask: u64,
    /// Touches, those that were not counted for a key included.
    pub touches: u64,
    /// Keys admitted.
    pub inserts: u64,
    /// Keys that left: removed, displaced by a hotter key, or forgotten in a rotation.
    pub removes: u64,
    /// Touches that were refused because the key was at its limit.
    pub clamps: u64,
    /// Touches that were not counted because their key is not tracked.
    pub sample_drops: u64,
    /// Decays.
    pub decay_runs: u64,
    /// Unix seconds of the last one; 0 = none yet.
    pub last_decay_unix: u64,
}
