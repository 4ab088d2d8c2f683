//! The map of the cluster: where stores are, and which region has which keys.
//!
//! ```text
//! 00 "s" store u64 BE  -> StoreInfo   where a store is
//! 00 "r" start         -> Region      the region that starts at this key
//! 00 "n"               -> u64         replicas that each region is to have
//! 00 "v"               -> u64         the level that all stores know
//! 00 "l" store u64 BE  -> SetStore    a store that an operator sends away
//! ```
//! 1. Only leaders say what a region is, and only what they have applied.
//! 2. Of two regions that share a key the one with the higher version counts: each split and each merge takes one that none of
//!    these keys had. Until both halves of a split were heard of, one of them may be missing here.

use std::collections::BTreeMap;

use nokv_db::core::formats::{CfId, Kind, Version};
use nokv_db::{Error, Result, WriteBatch};
use nokv_proto::Message;
use nokv_proto::v1::{Region, SetStore, StoreInfo, StoreState};

use super::{CONTROL_BYTE, number, put};
use crate::data::Data;
pub use crate::deprecated::map::*;
use crate::group::evaluate::push_op;

const STORES: &[u8] = &[CONTROL_BYTE, b's'];
const REGIONS: &[u8] = &[CONTROL_BYTE, b'r'];
const REPLICAS: &[u8] = &[CONTROL_BYTE, b'n'];
const CLUSTER_VERSION: &[u8] = &[CONTROL_BYTE, b'v'];
const STATES: &[u8] = &[CONTROL_BYTE, b'l'];

fn store_key(store: u64) -> Vec<u8> {
    [STORES, &store.to_be_bytes()].concat()
}

fn region_key(start: &[u8]) -> Vec<u8> {
    [REGIONS, start].concat()
}

fn decode<M: Message + Default>(row: &[u8]) -> Result<M> {
    M::decode(row).map_err(|_| Error::corrupt("control region", 0, "a row of the cluster's map"))
}

/// Adds the rows that a new cluster starts with.
///
/// # Errors
/// None that rows of this size can meet.
pub fn first_rows(
    stores: &[StoreInfo],
    regions: &[Region],
    replicas: u64,
    batch: &mut WriteBatch,
) -> Result<()> {
    for store in stores {
        batch.put(CfId::DEFAULT, &store_key(store.id), &store.encode_to_vec())?;
    }
    for region in regions {
        batch.put(CfId::DEFAULT, &region_key(&region.start), &region.encode_to_vec())?;
    }
    batch.put(CfId::DEFAULT, REPLICAS, &replicas.to_le_bytes())
}

/// How many replicas each region is to have; 0 in a cluster of an earlier release: as many as it has.
///
/// # Errors
/// What the store met.
pub fn replicas(data: &dyn Data) -> Result<u64> {
    number(data, REPLICAS)
}

/// The level that all stores know; 0 if none was noted.
///
/// # Errors
/// What the store met.
pub fn cluster_version(data: &dyn Data) -> Result<u32> {
    Ok(u32::try_from(number(data, CLUSTER_VERSION)?).unwrap_or(u32::MAX))
}

/// Writes down that all stores know this level.
pub fn set_cluster_version(cluster_version: u32, ops: &mut Vec<u8>) {
    put(ops, CLUSTER_VERSION, &u64::from(cluster_version).to_le_bytes());
}

/// What operators said of stores.
///
/// # Errors
/// What the store met.
pub fn states(data: &dyn Data) -> Result<BTreeMap<u64, StoreState>> {
    let rows = data.plain_rows(STATES)?;
    let set = rows.iter().map(|(_, row)| decode::<SetStore>(row).map(|set| (set.store, set.state())));
    set.collect()
}

/// Writes down what an operator says of a store.
pub fn set_state(set: &SetStore, ops: &mut Vec<u8>) {
    let key = [STATES, &set.store.to_be_bytes()].concat();
    if set.state() == StoreState::Good {
        push_op(ops, Kind::Delete, (CfId::DEFAULT, &key), Version::MAX, 0, &[]);
    } else {
        put(ops, &key, &set.encode_to_vec());
    }
}

/// The stores of the cluster.
///
/// # Errors
/// What the store met.
pub fn stores(data: &dyn Data) -> Result<Vec<StoreInfo>> {
    data.plain_rows(STORES)?.iter().map(|(_, row)| decode(row)).collect()
}

/// The regions of the cluster, in the order of their keys.
///
/// # Errors
/// What the store met.
pub fn regions(data: &dyn Data) -> Result<Vec<Region>> {
    data.plain_rows(REGIONS)?.iter().map(|(_, row)| decode(row)).collect()
}

/// The region that has a key, as far as this replica of the control region knows.
///
/// # Errors
/// What the store met.
pub fn locate(data: &dyn Data, key: &[u8]) -> Result<Option<Region>> {
    // The last region that starts at or before the key.
    let end = [&region_key(key)[..], &[0]].concat();
    data.last_plain(REGIONS, &end)?.map(|(_, row)| decode(&row)).transpose()
}

/// Writes down what is new in what a store says of itself and of the regions that it leads.
///
/// # Errors
/// What the store met.
pub fn update_map(from: &StoreInfo, led: &[Region], data: &dyn Data, ops: &mut Vec<u8>) -> Result<()> {
    let (key, row) = (store_key(from.id), from.encode_to_vec());
    if data.plain(&key)?.as_ref() != Some(&row) {
        put(ops, &key, &row);
    }
    led.iter().try_for_each(|region| update_region(region, data, ops))
}

fn update_region(region: &Region, data: &dyn Data, ops: &mut Vec<u8>) -> Result<()> {
    let key = region_key(&region.start);
    if let Some(known) = data.plain(&key)?.map(|row| decode::<Region>(&row)).transpose()?
        && known.id == region.id
        && known.version == region.version
    {
        if known.members_version < region.members_version {
            put(ops, &key, &region.encode_to_vec());
        }
        return Ok(());
    }
    let before = locate(data, &region.start)?.filter(|known| known.start < region.start);
    let before = before.filter(|known| known.end.is_empty() || known.end > region.start);
    let behind = data.plain_between(&key, &end_key(region))?;
    let behind = behind.iter().map(|(_, row)| decode(row)).collect::<Result<Vec<Region>>>()?;
    if before.iter().chain(&behind).any(|known| known.version >= region.version) {
        return Ok(());
    }
    if let Some(known) = before {
        // It was split. What is left of it says so itself soon.
        let key = region_key(&known.start);
        put(ops, &key, &Region { end: region.start.clone(), ..known }.encode_to_vec());
    }
    for known in behind.iter().filter(|known| known.start > region.start) {
        push_op(ops, Kind::Delete, (CfId::DEFAULT, &region_key(&known.start)), Version::MAX, 0, &[]);
    }
    put(ops, &key, &region.encode_to_vec());
    Ok(())
}

/// Behind the last key under which a region could stand that shares keys with this one.
fn end_key(region: &Region) -> Vec<u8> {
    if region.end.is_empty() { [&REGIONS[..1], &[REGIONS[1] + 1]].concat() } else { region_key(&region.end) }
}
