//! Inspects the stores' databases: compares replicas, and looks for missing replicas and leftover data.

use std::collections::BTreeMap;

use nokv_db::core::formats::cluster::Version;
use nokv_db::{CfId, Db, Vfs};
use nokv_proto::receipt::is_receipt;
use nokv_proto::v1::Region;
use nokv_raftstore::internal::check_counters;
use nokv_raftstore::snapshot::Export;
use nokv_raftstore::store::Store;
use nokv_vfs_mem::MemFs;

use crate::world::World;

const FAMILIES: [CfId; 3] = [CfId::DEFAULT, CfId::LOCK, CfId::WRITE];

/// A stored row: column family, key, version, user metadata byte, value.
type Row = (u32, Vec<u8>, u64, u8, Vec<u8>);

fn shown(row: Option<&Row>) -> String {
    row.map_or_else(String::new, |(family, key, version, ..)| {
        format!("{} at {version} in family {family}", key.escape_ascii())
    })
}

/// Returns the first rows in the key range `start..end`, at most `count` from each column family.
fn rows(
    db: &Db<MemFs>,
    families: &[CfId],
    (start, end): (&[u8], &[u8]),
    count: usize,
) -> Result<Vec<Row>, String> {
    let read = || {
        let snapshot = db.snapshot()?;
        let mut rows = Vec::new();
        for family in families {
            for row in db.versions(&snapshot, *family, start, (!end.is_empty()).then_some(end))?.take(count) {
                let row = row?;
                rows.push((family.0, row.key, row.version.0, row.meta, row.value.into_vec()));
            }
        }
        Ok(rows)
    };
    read().map_err(|error: nokv_db::Error| error.to_string())
}

/// The descriptor of each region, taken from the replica with the newest epoch.
fn newest(world: &World) -> BTreeMap<u64, Region> {
    let mut newest: BTreeMap<u64, Region> = BTreeMap::new();
    let age = |region: &Region| (region.version, region.members_version);
    for store in world.running() {
        for region in store.groups().map(nokv_raftstore::group::Group::region) {
            let known = newest.entry(region.id).or_insert_with(|| region.clone());
            if age(known) < age(region) {
                known.clone_from(region);
            }
        }
    }
    newest
}

/// Describes the Raft state of every replica, one per line, for failure reports.
pub(crate) fn describe(world: &World) -> String {
    let mut lines = String::new();
    for store in world.running() {
        for group in store.groups() {
            let raft = group.raft();
            let region = group.region();
            let id = store.info().id;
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

/// Checks that replicas of a region with the same applied index hold the same rows, and that their counters
/// match those rows. This must hold at all times.
pub(crate) fn compare(world: &World) -> Result<(), String> {
    let mut first = BTreeMap::new();
    for store in world.running() {
        for group in store.groups() {
            // Read the applied index from the database: the Raft group learns of an installed snapshot only
            // later.
            let Some(export) = Export::new(store.db(), group.peer()).map_err(|error| error.to_string())?
            else {
                continue;
            };
            let state = export.head().state.as_ref().filter(|state| state.installing == 0);
            let Some(region) = state.and_then(|state| state.region.as_ref()) else { continue };
            let id = store.info().id;
            let index = export.head().applied.unwrap_or_default().index;

            if let Some(wrong) =
                check_counters(store.db(), group.peer()).map_err(|error| error.to_string())?
            {
                return Err(format!(
                    "region {} at {index}: store {id} has wrong counters: {wrong}",
                    region.id
                ));
            }

            let rows = rows(store.db(), &FAMILIES, (&region.start, &region.end), usize::MAX)?;
            let Some((other, theirs)) = first.get(&(region.id, index)) else {
                first.insert((region.id, index), (id, rows));
                continue;
            };
            if let Some(at) = (0..=rows.len()).find(|at| rows.get(*at) != theirs.get(*at)) {
                let region = region.id;
                let row = shown(rows.get(at));
                let their = shown(theirs.get(at));
                return Err(format!(
                    "region {region} at {index}: store {id} has ({row}), store {other} ({their})"
                ));
            }
        }
    }
    Ok(())
}

/// Describes a gap or overlap between regions, or a stale, missing or lagging replica. `None` if there is
/// none.
fn layout_error(world: &World) -> Option<String> {
    let regions = newest(world);
    let mut by_start: Vec<&Region> = regions.values().collect();
    by_start.sort_by(|a, b| a.start.cmp(&b.start));
    let is_whole = by_start.windows(2).all(|pair| pair[0].end == pair[1].start);
    if !is_whole || by_start.last().is_none_or(|last| !last.end.is_empty()) {
        return Some(format!("the regions do not cover each key once: {by_start:?}"));
    }

    let mut applied: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
    for store in world.running() {
        for group in store.groups() {
            let region = group.region();
            if regions.get(&region.id) != Some(region) || group.is_removed() || group.is_frozen() {
                return Some(format!("store {} has a stale replica: {region:?}", store.info().id));
            }
            applied.entry(region.id).or_default().push(group.applied_position().index);
        }
    }

    let lags = |(region, all): &(&Region, &Vec<u64>)| {
        all.len() != region.peers.len() || all.iter().any(|at| *at != all[0])
    };
    let lagging = regions.values().zip(applied.values()).find(lags);
    lagging.map(|(region, all)| {
        format!("replicas are missing or lagging, with applied indexes {all:?}: {region:?}")
    })
}

/// Finds a row outside the key ranges of all the store's replicas.
fn stray_row(store: &Store<MemFs>) -> Result<Option<Row>, String> {
    let mut ranges: Vec<_> =
        store.groups().map(|group| (&group.region().start[..], &group.region().end[..])).collect();
    ranges.sort_unstable();
    let mut from = &[0][..];
    for (start, end) in ranges.into_iter().chain([(&[][..], &[][..])]) {
        if from != start
            && let Some(row) = rows(store.db(), &FAMILIES, (from, start), 1)?.pop()
        {
            return Ok(Some(row));
        }
        from = end;
    }
    Ok(None)
}

/// Finds an MVCC version that garbage collection should remove: a tombstone, or a version that has been
/// superseded.
fn old_version(db: &Db<MemFs>) -> Result<Option<Row>, String> {
    let all = rows(db, &[CfId::DEFAULT], (&[1], &[]), usize::MAX)?;
    let deleted = all.iter().find(|(.., value)| matches!(Version::decode(value), Ok(Version::Deleted)));
    Ok(deleted.or_else(|| all.windows(2).find(|two| two[0].1 == two[1].1)?.last()).cloned())
}

/// Describes a region layout error or leftover data, for [`World::unfinished`]. With `is_swept`, transaction
/// status records and old MVCC versions also count as leftovers.
pub(crate) fn leftovers(world: &World, is_swept: bool) -> Result<Option<String>, String> {
    if let Some(what) = layout_error(world) {
        return Ok(Some(what));
    }

    let families: &[CfId] = if is_swept { &[CfId::WRITE, CfId::LOCK] } else { &[CfId::LOCK] };
    for store in world.running() {
        let id = store.info().id;
        let db = store.db();
        // Receipts stay for longer than a run waits.
        let left = rows(db, families, (&[0], &[]), usize::MAX)?;
        let mut left =
            left.into_iter().filter(|(family, key, ..)| *family != CfId::WRITE.0 || !is_receipt(key));
        if let Some(row) = left.next().or(stray_row(store)?) {
            return Ok(Some(format!("store {id} still has {}", shown(Some(&row)))));
        }
        if let Some(lock) =
            store.groups().flat_map(|group| &group.state().flushes).find_map(|of| of.locks.first())
        {
            return Ok(Some(format!("store {id} still has {lock:?}")));
        }
        if is_swept && let Some(row) = old_version(db)? {
            return Ok(Some(format!("store {id} still has the old version {}", shown(Some(&row)))));
        }
        if let Some(file) = db.engine().fs().list("db/snapshots").unwrap_or_default().pop() {
            return Ok(Some(format!("store {id} still has the file {}", file.name)));
        }
    }
    Ok(None)
}
