//! The keys and values of the benchmark.

use std::rc::Rc;

use nokv_client::Bytes;

use crate::Result;
use crate::system::System;

const VALUE_BYTES: usize = 1024;
/// Consecutive keys in one write of the initial load, and of the load that causes compactions.
pub const BATCH_KEYS: u64 = 32;

pub fn key(number: u64) -> Bytes {
    format!("key-{number:010}").into()
}

/// SplitMix64.
pub fn mix(from: u64) -> u64 {
    let z = from.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Random bytes, and other ones for each write of a block: nobody gains by compression.
pub fn values() -> impl Fn(u64) -> Bytes + Clone {
    let pool: Bytes = (0..1 << 18).flat_map(|n| mix(n).to_le_bytes()).collect();
    move |n| {
        let at = mix(!n) as usize % (pool.len() - VALUE_BYTES);
        pool.slice(at..at + VALUE_BYTES)
    }
}

/// The batch with this `number`, of `keys` keys in all. `value` is given the number of each key.
pub fn batch(number: u64, keys: u64, value: impl Fn(u64) -> Bytes) -> Vec<(Bytes, Bytes)> {
    (number * BATCH_KEYS..keys.min((number + 1) * BATCH_KEYS)).map(|at| (key(at), value(at))).collect()
}

/// Reads the key with this `number`, which must have a value.
pub async fn read<S: System>(system: Rc<S>, number: u64) -> Result<()> {
    match system.get(key(number)).await? {
        Some(VALUE_BYTES) => Ok(()),
        other => Err(format!("a read found {other:?} bytes").into()),
    }
}
