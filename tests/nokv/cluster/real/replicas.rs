//! The end of a run: stops the stores, opens their directories and compares the replicas row by row.

use std::collections::BTreeMap;

use nokv::cluster::Client;
use nokv::{CfId, Db, Options};
use nokv_db::StoredVersion;
use nokv_proto::v1::{Region, RegionOverview};
use rustix::process::Signal;

use super::hosts::{self, Hosts, STORES};
use super::{in_seconds, sleep_ms, until};

struct Replica {
    store: u64,
    region: Region,
    applied: u64,
    rows: Vec<(CfId, StoredVersion)>,
}

/// Returns the number of rows that were compared.
pub fn compare(hosts: &mut Hosts, client: &Client) -> usize {
    await_sweeps(client);
    // The cluster never quite rests. If the stop catches a change half way, it runs again.
    until(in_seconds(180), "the replicas agree on their regions and logs", || {
        hosts.assert_alive();
        STORES.for_each(|store| hosts.signal(store, Signal::TERM));
        STORES.for_each(|store| hosts.reap(store, Signal::TERM));
        check(STORES.flat_map(read).collect()).inspect_err(|why| {
            println!("not at rest: {why}");
            STORES.for_each(|store| hosts.start(store));
            sleep_ms(15_000);
        })
    })
}

/// Waits until every region of data says that it has no lock from before now.
fn await_sweeps(client: &Client) {
    let end = in_seconds(180);
    let now =
        until(end, "a timestamp", || client.wait(client.cluster().timestamps(1)).map_err(|e| e.to_string()));
    let is_swept = |one: &RegionOverview| {
        one.region.as_ref().is_some_and(|region| region.id == nokv_raftstore::group::control::REGION)
            || one.report.as_ref().is_some_and(|report| report.clean || report.settled > now)
    };
    until(end, "the stores resolve all locks", || {
        sleep_ms(1000);
        let overview = client.wait(client.cluster().overview()).map_err(|error| error.to_string())?;
        overview.regions.iter().find(|one| !is_swept(one)).map_or(Ok(()), |one| Err(format!("{one:?}")))
    });
}

fn read(store: u64) -> Vec<Replica> {
    let db =
        Db::open(Options { read_only: true, ..Options::new(hosts::workdir(store)) }).expect("a database");
    let snapshot = db.snapshot().expect("a snapshot");
    let mut replicas = Vec::new();
    for (state, applied) in nokv_raftstore::rows::load(&db).expect("a store").peers {
        let (region, mut rows) = (state.region.expect("a region"), Vec::new());
        let end = (!region.end.is_empty()).then_some(&region.end[..]);
        for family in [CfId::DEFAULT, CfId::LOCK, CfId::WRITE] {
            let versions = db.versions(&snapshot, family, &region.start, end).expect("rows");
            rows.extend(versions.map(|row| (family, row.expect("a row"))));
        }
        replicas.push(Replica { store, region, applied: applied.index, rows });
    }
    replicas
}

/// Returns an error for what may still pass, and panics at what is wrong for good.
fn check(replicas: Vec<Replica>) -> Result<usize, String> {
    let mut regions: BTreeMap<_, Vec<&Replica>> = BTreeMap::new();
    for replica in &replicas {
        regions.entry((&replica.region.start, replica.region.id)).or_default().push(replica);
    }
    let mut boundary = None;
    for ((start, id), all) in regions {
        let first = all[0];
        if all.len() != first.region.peers.len() || all.iter().any(|other| other.applied != first.applied) {
            let places: Vec<_> = all.iter().map(|replica| (replica.store, replica.applied)).collect();
            return Err(format!("{:?} is at (store, index) {places:?}", first.region));
        }
        assert!(boundary.is_none_or(|end| end == start), "region {id} does not start at {boundary:?}");
        boundary = Some(&first.region.end);
        for other in &all[1..] {
            assert_eq!(first.region, other.region);
            for at in 0..first.rows.len().max(other.rows.len()) {
                let stores = (first.store, other.store);
                assert_eq!(
                    first.rows.get(at),
                    other.rows.get(at),
                    "region {id} differs in stores {stores:?}"
                );
            }
        }
        assert_eq!(first.rows.iter().find(|row| row.0 == CfId::LOCK), None, "region {id} has a lock left");
    }
    assert!(boundary.is_some_and(|end| end.is_empty()), "no region has the last keys");
    Ok(replicas.iter().map(|replica| replica.rows.len()).sum())
}
