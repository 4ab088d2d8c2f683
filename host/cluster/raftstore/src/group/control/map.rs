//! The cluster map: the store addresses and the region routing table, stored as rows of the control region.
//!
//! ```text
//! 00 "s" store u64 BE  -> StoreInfo   address and properties of a store
//! 00 "r" start         -> Region      the region that starts at this key
//! 00 "n"               -> u64         replication factor chosen at bootstrap
//! 00 "v"               -> u64         cluster version
//! 00 "l" store u64 BE  -> SetStore    a store that an administrator drains or removes
//! ```
//! 1. Only a region's leader reports its metadata, and only as applied.
//! 2. Of two overlapping regions, the one with the higher version wins: each split or merge takes a version
//!    above any that its keys had. After a split, one half may be missing from the map until both have been
//!    reported.

use std::collections::BTreeMap;

use nokv_db::core::formats::{CfId, Kind, Version};
use nokv_db::{Error, Result, WriteBatch};
use nokv_proto::Message;
use nokv_proto::v1::{Region, SetStore, StoreInfo, StoreState};

use super::{CONTROL_BYTE, number, put, settings};
use crate::data::Data;
use crate::group::writes::evaluate::push_op;
use crate::settings::Setting;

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
    M::decode(row).map_err(|_| Error::corrupt("control region", 0, "a row of the cluster map"))
}

/// Adds the initial cluster map to `batch`.
///
/// # Errors
/// Returns the batch's error if a key or row exceeds the engine's size limits.
pub fn first_rows(
    stores: &[StoreInfo],
    regions: &[Region],
    replicas: u64,
    batch: &mut WriteBatch,
) -> Result<()> {
    for store in stores {
        batch.put(CfId::DEFAULT, store_key(store.id), store.encode_to_vec())?;
    }
    for region in regions {
        batch.put(CfId::DEFAULT, region_key(&region.start), region.encode_to_vec())?;
    }
    batch.put(CfId::DEFAULT, REPLICAS, replicas.to_le_bytes())
}

/// The replication factor: the cluster setting, or else the value chosen at bootstrap. That is 0 if the cluster
/// has stored neither. Each region then keeps its current replica count.
///
/// # Errors
/// Returns the engine's error if a read fails or a row is corrupt.
pub fn replicas(data: &dyn Data) -> Result<u64> {
    settings::get(Setting::Replicas, data)?.map_or_else(|| number(data, REPLICAS), Ok)
}

/// The stored cluster version, or 0 if none is stored.
///
/// # Errors
/// Returns the engine's error if a read fails or a row is corrupt.
pub fn cluster_version(data: &dyn Data) -> Result<u32> {
    Ok(u32::try_from(number(data, CLUSTER_VERSION)?).unwrap_or(u32::MAX))
}

/// Adds the version of a new cluster to `batch`.
pub(crate) fn first_cluster_version(version: u32, batch: &mut WriteBatch) -> Result<()> {
    batch.put(CfId::DEFAULT, CLUSTER_VERSION, u64::from(version).to_le_bytes())
}

/// Appends the operation that stores a new cluster version to `ops`.
pub fn set_cluster_version(cluster_version: u32, ops: &mut Vec<u8>) {
    put(ops, CLUSTER_VERSION, &u64::from(cluster_version).to_le_bytes());
}

/// The stores that an administrator has marked as leaving or gone, by id.
///
/// # Errors
/// Returns the engine's error if a read fails or a row is corrupt.
pub fn states(data: &dyn Data) -> Result<BTreeMap<u64, StoreState>> {
    let rows = data.plain_rows(STATES)?;
    let set = rows.iter().map(|(_, row)| decode::<SetStore>(row).map(|set| (set.store, set.state())));
    set.collect()
}

/// Appends to `ops` the cluster map update that records the state which an administrator has set for a store,
/// such as draining or removed.
pub fn set_state(set: &SetStore, ops: &mut Vec<u8>) {
    let key = [STATES, &set.store.to_be_bytes()].concat();
    if set.state() == StoreState::Good {
        push_op(ops, Kind::Delete, (CfId::DEFAULT, &key), Version::MAX, 0, &[]);
    } else {
        put(ops, &key, &set.encode_to_vec());
    }
}

/// All stores of the cluster.
///
/// # Errors
/// Returns the engine's error if a read fails or a row is corrupt.
pub fn stores(data: &dyn Data) -> Result<Vec<StoreInfo>> {
    data.plain_rows(STORES)?.iter().map(|(_, row)| decode(row)).collect()
}

/// All regions of the cluster, in key order.
///
/// # Errors
/// Returns the engine's error if a read fails or a row is corrupt.
pub fn regions(data: &dyn Data) -> Result<Vec<Region>> {
    data.plain_rows(REGIONS)?.iter().map(|(_, row)| decode(row)).collect()
}

/// The region that contains `key` according to this replica of the cluster map, which may be stale.
///
/// # Errors
/// Returns the engine's error if a read fails or a row is corrupt.
pub fn locate(data: &dyn Data, key: &[u8]) -> Result<Option<Region>> {
    // Find the last region that starts at or before the key.
    let end = [&region_key(key)[..], &[0]].concat();
    data.last_plain(REGIONS, &end)?.map(|(_, row)| decode(&row)).transpose()
}

/// Appends to `ops` the map updates for a store heartbeat: the store's own info, and the regions that it
/// leads.
///
/// # Errors
/// Returns the engine's error if a read fails or a row is corrupt.
pub fn update_map(from: &StoreInfo, led: &[Region], data: &dyn Data, ops: &mut Vec<u8>) -> Result<()> {
    let key = store_key(from.id);
    let row = from.encode_to_vec();
    if data.plain(&key)?.as_ref() != Some(&row) {
        put(ops, &key, &row);
    }
    for region in led {
        update_region(region, data, ops)?;
    }
    Ok(())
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
        // The cluster map has an older region that starts before the reported region and overlaps it, so the
        // older one was split. Cut its range off at the reported region's start until its own leader reports
        // the new range.
        let key = region_key(&known.start);
        put(ops, &key, &Region { end: region.start.clone(), ..known }.encode_to_vec());
    }

    for known in behind.iter().filter(|known| known.start > region.start) {
        push_op(ops, Kind::Delete, (CfId::DEFAULT, &region_key(&known.start)), Version::MAX, 0, &[]);
    }
    put(ops, &key, &region.encode_to_vec());
    Ok(())
}

/// Returns the exclusive end key for scanning the cluster map's rows for all regions that may overlap
/// `region`.
fn end_key(region: &Region) -> Vec<u8> {
    if region.end.is_empty() { [&REGIONS[..1], &[REGIONS[1] + 1]].concat() } else { region_key(&region.end) }
}
