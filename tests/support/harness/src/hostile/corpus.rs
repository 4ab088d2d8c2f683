//! The stored corpus of each fuzz target, in `tests/fuzz/corpus/TARGET.bin`.
//!
//! ```text
//! file = (length:u32le input)*      sorted by the hash of the input, without duplicates
//! ```

use std::path::{Path, PathBuf};

use nokv_core::formats::key::key_hash;
use nokv_core::formats::{CfId, KeyRef};

use super::Target;

/// Stored inputs are shorter than this.
pub const INPUT_BYTES_MAX: usize = 64 << 10;

/// The corpus file of a target.
pub fn path(target: &Target) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../fuzz/corpus/{}.bin", target.name))
}

/// The name of an input: a hash of its bytes.
pub fn name_of(bytes: &[u8]) -> String {
    format!("{:016x}", key_hash(KeyRef::new(CfId(0), bytes)))
}

/// Encodes a corpus file.
pub fn pack(mut inputs: Vec<Vec<u8>>) -> Vec<u8> {
    inputs.sort_by_cached_key(|input| name_of(input));
    inputs.dedup();
    inputs.iter().flat_map(|input| [&(input.len() as u32).to_le_bytes()[..], input].concat()).collect()
}

fn unpack(mut file: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut inputs = Vec::new();
    while !file.is_empty() {
        let (length, rest) = file.split_first_chunk()?;
        let (input, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        inputs.push(input.to_vec());
        file = rest;
    }
    Some(inputs)
}

/// The stored inputs of a target.
///
/// # Panics
/// If its file is unreadable or truncated.
pub fn stored(target: &Target) -> Vec<Vec<u8>> {
    let path = path(target);
    let file = std::fs::read(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    unpack(&file).unwrap_or_else(|| panic!("{} is truncated", path.display()))
}

/// The seeds and the stored inputs.
pub fn inputs(target: &Target) -> Vec<Vec<u8>> {
    [(target.seeds)(target.name), stored(target)].concat()
}
