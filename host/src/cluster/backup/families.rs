//! Where the column families of an embedded database lie in a cluster.
//!
//! A family keeps its number. Those of the Redis server go by their names, to the spaces in which the gateway has its tables.

use nokv_client::space::front::{ELEMENTS, EXPIRIES, KEYS, NOTES, SCORES, SYSTEM};
use nokv_client::space::{FAMILIES, Space};
use nokv_core::formats::redis;

use crate::CfId;

/// The families of the Redis server.
pub(super) const REDIS: [(&str, Space); 5] = [
    (redis::FAMILY_KEYS, KEYS),
    (redis::FAMILY_ELEMENTS, ELEMENTS),
    (redis::FAMILY_SCORES, SCORES),
    (redis::FAMILY_EXPIRIES, EXPIRIES),
    (redis::FAMILY_SYSTEM, SYSTEM),
];

/// The families that go by their numbers.
pub(super) fn numbered() -> impl Iterator<Item = (CfId, Space)> {
    (0..FAMILIES).map(CfId).filter_map(|family| Some((family, Space::of_family(family).ok()?)))
}

pub(super) fn space_of(name: &str, family: CfId) -> nokv_client::Result<Space> {
    let of_redis = REDIS.iter().find(|(redis, _)| *redis == name);
    of_redis.map_or_else(|| Space::of_family(family), |(_, space)| Ok(*space))
}

/// Is this a row that a Redis server writes without any command, and makes again if it is missing?
pub(super) fn is_server_metadata(key: &[u8]) -> bool {
    let notes = [redis::SYSTEM_COUNTS, redis::SYSTEM_SIZES, redis::SYSTEM_STARTED];
    NOTES.strip(key).is_some() || SYSTEM.strip(key).is_some_and(|name| notes.contains(&name))
}
