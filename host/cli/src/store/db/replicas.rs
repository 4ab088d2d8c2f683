//! Reads the region replicas from a node's directory. The files of a running node may lag behind.

use nokv_db::{Db, Error, RegionEpoch, RegionMeta, RegionPeer, RegionState};
use nokv_node::internal::region_meta;
use nokv_raftstore::group::control::{REGION, map};
use nokv_raftstore::rows;

/// Returns the node's replicas of regions with user keys, sorted by region id. For a node that holds only the
/// control region, returns that region's map of the cluster. Returns `None` if the database belongs to no
/// cluster.
pub(crate) fn replicas(db: &Db) -> Result<Option<Vec<RegionMeta>>, Error> {
    if db.cf(rows::FAMILY_NAME).is_none() {
        return Ok(None);
    }
    let stored = rows::load(db)?;
    if stored.identity.is_none() {
        return Ok(None);
    }

    let mut regions: Vec<_> = stored
        .peers
        .into_iter()
        .filter_map(|(state, _)| Some((state.region?, state.installing == 0)))
        .collect();
    if regions.iter().all(|(region, _)| region.id == REGION) {
        regions = map::regions(db)?.into_iter().map(|region| (region, true)).collect();
    }

    regions.sort_by_key(|(region, _)| region.id);
    let shown = regions.into_iter().filter_map(|(region, runs)| {
        let meta = region_meta(&region, 0)?;
        Some(RegionMeta {
            id: region.id,
            start_key: meta.start_key.to_vec(),
            end_key: meta.end_key.to_vec(),
            epoch: RegionEpoch { version: region.version, conf_version: region.members_version },
            peers: region
                .peers
                .iter()
                .map(|peer| RegionPeer { store_id: peer.store, peer_id: peer.id })
                .collect(),
            state: if runs { RegionState::Running } else { RegionState::New },
        })
    });
    Ok(Some(shown.collect()))
}
