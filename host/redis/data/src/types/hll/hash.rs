//! The hash of elements: MurmurHash64A of Austin Appleby, which he put into the public domain.

use super::REGISTERS;

/// The seed for HyperLogLog hashing.
const SEED: u64 = 0xadc8_3b19;
const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
const SHIFT: u32 = 47;

/// The hash of some bytes.
pub fn murmur(bytes: &[u8], seed: u64) -> u64 {
    let mut hash = seed ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    let (words, rest) = bytes.as_chunks::<8>();
    for word in words {
        let mut word = u64::from_le_bytes(*word).wrapping_mul(FACTOR);
        word ^= word >> SHIFT;
        hash = (hash ^ word.wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        hash = (hash ^ u64::from_le_bytes(last)).wrapping_mul(FACTOR);
    }
    hash = (hash ^ (hash >> SHIFT)).wrapping_mul(FACTOR);
    hash ^ (hash >> SHIFT)
}

/// An element's register index, and the 1-based position of the lowest set bit in the rest of its hash (at
/// most 51).
pub fn register_and_rank(element: &[u8]) -> (usize, u8) {
    let hash = murmur(element, SEED);
    let rest = (hash >> REGISTERS.ilog2()) | 1 << (64 - REGISTERS.ilog2());
    (hash as usize % REGISTERS, rest.trailing_zeros() as u8 + 1)
}
