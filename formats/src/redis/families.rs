//! Recognises the Redis server's column families by their keys, for a repair that has lost their names.

use super::counters::PREFIX;
use super::{
    COLLECTION_PREFIX_BYTES, FAMILY_ELEMENTS, FAMILY_EXPIRIES, FAMILY_KEYS, FAMILY_SCORES, FAMILY_SYSTEM,
    SPACES, SYSTEM_BUILDING, SYSTEM_CHUNKS, SYSTEM_COUNTS, SYSTEM_FUNCTION, SYSTEM_LOAD, SYSTEM_LOCAL_WRITES,
    SYSTEM_MASTER, SYSTEM_NEXT, SYSTEM_SIZES, SYSTEM_SPACES, SYSTEM_STALE, SYSTEM_STARTED,
    SYSTEM_UNCONFIRMED,
};

/// The families in the order of their creation, which gives them consecutive ids.
pub const NAMES: [&str; 5] = [FAMILY_KEYS, FAMILY_ELEMENTS, FAMILY_SCORES, FAMILY_EXPIRIES, FAMILY_SYSTEM];

/// For each of [`NAMES`], whether that family can hold `key`.
pub fn can_hold(key: &[u8]) -> [bool; 5] {
    let has_space = key.first().is_some_and(|space| usize::from(*space) < SPACES);
    let is_row = has_space && key.len() >= COLLECTION_PREFIX_BYTES;
    let names = [
        SYSTEM_SPACES,
        SYSTEM_COUNTS,
        SYSTEM_SIZES,
        SYSTEM_NEXT,
        SYSTEM_LOAD,
        SYSTEM_STARTED,
        SYSTEM_MASTER,
        SYSTEM_CHUNKS,
        SYSTEM_LOCAL_WRITES,
        SYSTEM_UNCONFIRMED,
    ];
    let is_system = names.contains(&key)
        || matches!(key, [PREFIX, _])
        || [SYSTEM_BUILDING, SYSTEM_STALE, SYSTEM_FUNCTION].iter().any(|prefix| key.starts_with(prefix));
    [has_space && key.first() != Some(&0), is_row, is_row, is_row, is_system]
}
