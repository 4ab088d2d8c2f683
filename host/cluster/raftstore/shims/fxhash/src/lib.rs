//! The hasher for the hash maps of the crate `raft`.
//!
//! Who may call it: `raft`. The root manifest patches it in, because fxhash is no longer maintained.
//!
//! 1. It is not randomly seeded: map order determines message order, and a simulation must be reproducible
//!    from its seed.
//! 2. The keys are member ids and ReadIndex contexts that NoKV allocates, so an attacker cannot choose
//!    colliding keys.
#![forbid(unsafe_code)]

use std::hash::Hasher;

/// An odd number near 2^64 divided by the golden ratio. Multiplying by it spreads consecutive ids over the
/// upper bits.
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

/// A fast hasher with a fixed seed.
#[derive(Debug, Clone, Copy, Default)]
pub struct FxHasher(u64);

impl Hasher for FxHasher {
    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.write_u64(u64::from(byte));
        }
    }

    fn write_u64(&mut self, value: u64) {
        self.0 = (self.0.rotate_left(5) ^ value).wrapping_mul(SPREAD);
    }

    fn finish(&self) -> u64 {
        // Hash maps pick the bucket from the low bits, which the multiplication mixes least.
        self.0 ^ (self.0 >> 32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn hash(write: impl Fn(&mut FxHasher)) -> u64 {
        let mut hasher = FxHasher::default();
        write(&mut hasher);
        hasher.finish()
    }

    #[test]
    fn consecutive_ids_hash_to_different_buckets() {
        let places: BTreeSet<u64> = (1000..1064).map(|id| hash(|h| h.write_u64(id)) % 1024).collect();
        assert!(places.len() > 56, "{} places for 64 ids", places.len());
    }

    #[test]
    fn the_hash_depends_on_byte_order_and_length() {
        let hashes: BTreeSet<u64> =
            [&b"ab"[..], b"ba", b"a", b"aa", b"b"].iter().map(|bytes| hash(|h| h.write(bytes))).collect();
        assert_eq!(hashes.len(), 5);
    }
}
