//! All replicas of all stores, looked at when nothing goes wrong any more.

use std::collections::BTreeMap;

use nokv_db::CfId;
use nokv_proto::v1::Region;

use crate::world::World;

/// What a replica holds: the store, how far it has applied, and its rows.
type Held = (u64, u64, Vec<String>);

fn rows(world: &World, store: u64, region: &Region) -> Result<Vec<String>, String> {
    let db = world.store(store).ok_or_else(|| format!("store {store} has ended"))?.db();
    let end = (!region.end.is_empty()).then_some(&region.end[..]);
    let mut rows = Vec::new();
    for family in [CfId::DEFAULT, CfId::LOCK, CfId::WRITE] {
        let snapshot = db.snapshot().map_err(|error| error.to_string())?;
        let all = db.versions(&snapshot, family, &region.start, end).map_err(|error| error.to_string())?;
        for row in all {
            rows.push(format!("{} {:?}", family.0, row.map_err(|error| error.to_string())?));
        }
        if family == CfId::LOCK && rows.iter().any(|row| row.starts_with("1 ")) {
            return Err(format!("region {} of store {store} has locks left: {rows:?}", region.id));
        }
    }
    Ok(rows)
}

/// The regions as their newest replicas know them, by first key.
fn newest(world: &World) -> BTreeMap<u64, Region> {
    let mut newest: BTreeMap<u64, Region> = BTreeMap::new();
    let age = |region: &Region| (region.version, region.members_version);
    for store in world.stores().iter().filter_map(|store| world.store(store.id)) {
        for region in store.groups().map(nokv_raftstore::group::Group::region) {
            let known = newest.entry(region.id).or_insert_with(|| region.clone());
            if age(known) < age(region) {
                known.clone_from(region);
            }
        }
    }
    newest
}

/// A line for each replica, for who looks for the cause of a failure.
pub(crate) fn describe(world: &World) -> String {
    let mut lines = String::new();
    for store in world.stores().iter().filter_map(|store| world.store(store.id)) {
        for group in store.groups() {
            let (raft, region, id) = (group.raft(), group.region(), store.info().id);
            let Region { id: number, start, end, version, members_version, .. } = region;
            let range = format!("{}..{}", start.escape_ascii(), end.escape_ascii());
            lines += &format!(
                "\n  store {id} region {number} {range} v{version}.{members_version} peer {}: {:?} term {} leader {:?} \
                 applied {} committed {} last {} members {:?} {:?}",
                group.peer(),
                raft.role(),
                raft.term(),
                raft.leader(),
                raft.applied_index(),
                raft.committed(),
                raft.last_index(),
                raft.members(),
                group.borders(),
            );
        }
    }
    lines
}

/// See [`World::unfinished`].
pub(crate) fn unfinished(world: &World) -> Result<Option<String>, String> {
    let regions = newest(world);
    let mut by_start: Vec<&Region> = regions.values().collect();
    by_start.sort_by(|a, b| a.start.cmp(&b.start));
    let is_whole = by_start.windows(2).all(|pair| pair[0].end == pair[1].start);
    if !is_whole || by_start.last().is_none_or(|last| !last.end.is_empty()) {
        return Ok(Some(format!("the regions do not cover each key once: {by_start:?}")));
    }
    let mut first: BTreeMap<u64, Held> = BTreeMap::new();
    let mut replicas: BTreeMap<u64, usize> = BTreeMap::new();
    for store in world.stores() {
        let id = store.id;
        let Some(store) = world.store(id) else { continue };
        for group in store.groups() {
            let (region, applied) = (group.region(), group.applied_place().index);
            if regions.get(&region.id) != Some(region) || group.is_removed() || group.is_frozen() {
                return Ok(Some(format!("store {id} has an old replica: {region:?}")));
            }
            *replicas.entry(region.id).or_default() += 1;
            let rows = rows(world, id, region)?;
            match first.get(&region.id) {
                Some((_, at, _)) if *at != applied => {
                    let region = region.id;
                    return Ok(Some(format!(
                        "region {region} stands at {applied} in store {id}, elsewhere at {at}"
                    )));
                }
                Some((other, _, of_other)) if *of_other != rows => {
                    let row = rows.iter().zip(of_other).find(|(a, b)| a != b);
                    return Err(format!("region {} differs in stores {id} and {other}: {row:?}", region.id));
                }
                Some(_) => {}
                None => {
                    first.insert(region.id, (id, applied, rows));
                }
            }
        }
    }
    let missing = by_start.iter().find(|region| replicas.get(&region.id) != Some(&region.peers.len()));
    Ok(missing.map(|region| format!("a replica is missing: {region:?}")))
}
