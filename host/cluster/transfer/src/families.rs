//! Maps the column families of an embedded database to the key spaces of a cluster.
//!
//! A column family is mapped by its id. The Redis server's families are mapped by name, to the key spaces
//! that the Redis gateway uses.

use nokv_client::Bytes;
use nokv_client::space::front::{ELEMENTS, EXPIRIES, KEYS, NOTES, SCORES, SYSTEM};
use nokv_client::space::{FAMILIES, FAMILY_NAMES, Space, builtin_family, numbered_family};
use nokv_core::formats::redis;
use nokv_db::CfId;

/// The Redis server's column families and their key spaces.
pub(super) const REDIS: [(&str, Space); 5] = [
    (redis::FAMILY_KEYS, KEYS),
    (redis::FAMILY_ELEMENTS, ELEMENTS),
    (redis::FAMILY_SCORES, SCORES),
    (redis::FAMILY_EXPIRIES, EXPIRIES),
    (redis::FAMILY_SYSTEM, SYSTEM),
];

/// The column families that are mapped by id, with their key spaces.
pub(super) fn numbered() -> impl Iterator<Item = (CfId, Space)> {
    (0..FAMILIES).map(CfId).filter_map(|family| Some((family, Space::of_family(family).ok()?)))
}

pub(super) fn space_of(name: &str, family: CfId) -> nokv_client::Result<Space> {
    let of_redis = REDIS.iter().find(|(redis, _)| *redis == name);
    of_redis.map_or_else(|| Space::of_family(family), |(_, space)| Ok(*space))
}

/// Returns the key and the value of the row that names a family in a cluster, if the family needs one.
pub(super) fn name_row(name: &str, family: CfId) -> Option<(Bytes, u8)> {
    let is_of_redis = REDIS.iter().any(|(redis, _)| *redis == name);
    let is_implied = builtin_family(name).is_some() || numbered_family(name) == Some(family);
    if is_of_redis || is_implied || family.0 >= FAMILIES {
        return None;
    }
    Some((FAMILY_NAMES.key(name.as_bytes()).ok()?, family.0 as u8))
}

/// Returns whether this is a bookkeeping row that a Redis server writes on its own, and can do without.
pub(super) fn is_server_metadata(key: &[u8]) -> bool {
    let notes = [
        redis::SYSTEM_COUNTS,
        redis::SYSTEM_SIZES,
        redis::SYSTEM_STARTED,
        redis::SYSTEM_CHUNKS,
        redis::SYSTEM_UNCONFIRMED,
    ];
    NOTES.strip(key).is_some()
        || SYSTEM
            .strip(key)
            .is_some_and(|name| notes.contains(&name) || matches!(name, [redis::counters::PREFIX, _]))
}
