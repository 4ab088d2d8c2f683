//! Regions that split, move and heal by themselves.
#![allow(missing_docs)]

use std::collections::BTreeSet;

use nokv_client::{
    Bytes, Cluster, ClusterError, ClusterOptions, Net, ReadFrom, Span, StoreState, delete, put,
};
use nokv_db::CfId;
use nokv_sim::{Clients, Rng, SimNet, World, WorldOptions};

mod affinity;
mod contention;
mod disks;
mod failover;
mod forming;
mod history;
mod idle;
mod keys_only;
mod large_regions;
mod leaders;
mod lifetime;
mod logs;
mod outages;
mod partial;
mod range_index;
mod removals;
mod settings;
mod shutdown;
mod store_ids;
mod traffic;
mod upgrades;
mod versions;
mod voters;

const ROWS: u64 = 3000;

fn key(number: u64) -> Bytes {
    format!("\x01row{number:05}").into()
}

/// 1000 bytes that no compression makes smaller.
fn value(number: u64) -> Vec<u8> {
    let mut rng = Rng::new(number);
    (0..125).flat_map(|_| rng.next().to_le_bytes()).collect()
}

/// Runs a model for some seeds. `NOKV_MODEL_SEEDS` sets their number.
fn for_seeds(model: fn(u64)) {
    let count = std::env::var("NOKV_MODEL_SEEDS").map(|count| count.parse().expect("a number"));
    for seed in 1..=count.unwrap_or_else(|_| nokv_testkit::sampled(2, 20)) {
        assert!(std::panic::catch_unwind(|| model(seed)).is_ok(), "seed {seed}");
    }
}

/// Lets time pass until `look` is content.
fn until(clients: &mut Clients, seconds: u64, mut look: impl FnMut(&World) -> Result<(), String>) {
    for second in 1..=seconds {
        // The control region writes once a second. A long wait must not always look at that moment.
        clients.run(if second > 30 { 993 } else { 1000 });
        assert_eq!(clients.world.ended(), [""; 0]);
        match look(&clients.world) {
            Ok(()) => return,
            Err(what) => assert!(second < seconds, "after {seconds} s: {what}"),
        }
    }
}

/// Runs `work` with a new client.
fn with<T: Send + 'static, F>(
    clients: &mut Clients,
    work: impl FnOnce(Cluster<SimNet>) -> F,
) -> Result<T, ClusterError>
where
    F: Future<Output = Result<T, ClusterError>> + Send + 'static,
{
    let work = work(clients.client(ClusterOptions::default()));
    clients.wait(600_000, work).expect("an end")
}

/// A cluster with a region for each of the first keys, which has come to rest.
fn regions(count: u64, options: WorldOptions) -> Clients {
    let cuts = (1..count).map(|number| key(number).to_vec()).collect();
    let mut clients = Clients::new(World::new(WorldOptions { cuts, ..options }));
    clients.run(15_000);
    clients
}

/// Regions that a store leads.
fn led(world: &World, store: u64) -> usize {
    world.store(store).map_or(0, |store| store.groups().filter(|group| group.serves()).count())
}

fn that(is_so: bool, what: impl std::fmt::Debug) -> Result<(), String> {
    if is_so { Ok(()) } else { Err(format!("{what:?}")) }
}

fn is_whole(world: &World) -> Result<(), String> {
    world.unfinished()?.map_or(Ok(()), Err)
}

/// Stores of the replicas of each region.
fn places(world: &World) -> Vec<BTreeSet<u64>> {
    let regions = world.stores().into_iter().filter_map(|store| world.store(store.id)).flat_map(|store| {
        store.groups().filter(|group| group.serves()).map(|group| group.region().clone()).collect::<Vec<_>>()
    });
    regions.map(|region| region.peers.iter().map(|peer| peer.store).collect()).collect()
}

fn write(clients: &mut Clients) {
    let cluster = clients.client(ClusterOptions::default());
    let written = clients.wait(600_000, async move {
        for first in (0..ROWS).step_by(100) {
            cluster
                .write((first..first + 100).map(|number| put(key(number), value(number))).collect())
                .await?;
        }
        Ok::<_, nokv_client::ClusterError>(())
    });
    written.expect("an end").expect("all is written");
}

fn check(clients: &mut Clients) {
    let cluster = clients.client(ClusterOptions::default());
    let found = clients.wait(600_000, async move {
        let (mut found, mut rest) =
            (Vec::new(), Some(Span { start: key(0), end: key(ROWS), ..Span::default() }));
        let at = cluster.timestamps(1).await?;
        while let Some(span) = rest {
            let page = cluster.scan(at, &span, 1000).await?;
            found.extend(page.pairs.into_iter().map(|pair| pair.key));
            rest = page.rest;
        }
        Ok::<_, nokv_client::ClusterError>(found)
    });
    let found = found.expect("an end").expect("all is read");
    assert!(found.iter().cloned().eq((0..ROWS).map(key)), "{} rows", found.len());
}

#[test]
fn a_cluster_grows_spreads_and_survives_the_loss_of_a_store() {
    let options = WorldOptions { stores: 5, founders: 3, split_bytes: 512 << 10, ..WorldOptions::default() };
    let mut clients = Clients::new(World::new(options));
    write(&mut clients);
    until(&mut clients, 120, |world| {
        is_whole(world)?;
        let places = places(world);
        let count = |store: u64| places.iter().filter(|stores| stores.contains(&store)).count();
        let counts: Vec<usize> = (1..=5).map(count).collect();
        let is_spread = places.len() >= 5 && counts.iter().all(|count| *count > 0);
        if is_spread {
            Ok(())
        } else {
            Err(format!("{} regions, replicas by store {counts:?}", places.len()))
        }
    });
    check(&mut clients);

    clients.world.kill(1);
    let cluster = clients.client(ClusterOptions::default());
    let reply = clients.wait(60_000, async move { cluster.set_store(1, StoreState::Gone).await });
    reply.expect("an answer").expect("the store is given up");
    until(&mut clients, 120, |world| {
        is_whole(world)?;
        let places = places(world);
        let is_healed = places.iter().all(|stores| stores.len() == 3 && !stores.contains(&1));
        if is_healed { Ok(()) } else { Err(format!("{places:?}")) }
    });
    check(&mut clients);
}

#[test]
fn a_split_outlives_a_loss_of_power_of_all_stores() {
    let mut clients = Clients::new(World::new(WorldOptions::default()));
    let cluster = clients.client(ClusterOptions::default());
    let written = clients.wait(60_000, async move {
        cluster.write(vec![put(key(1), "1"), put(key(7), "7")]).await?;
        cluster.split_at(key(5)).await?;
        // Only the new region's log has it.
        cluster.write(vec![put(key(8), "8")]).await
    });
    written.expect("an end").expect("all is written");
    (1..=3).for_each(|store| clients.world.power_cut(store));
    (1..=3).for_each(|store| clients.world.start(store));
    let cluster = clients.client(ClusterOptions::default());
    let keys = [key(1), key(7), key(8)];
    let found = clients.wait(60_000, async move { cluster.get_many(&keys).await });
    let found: Vec<_> = found.expect("an end").expect("all is read").into_iter().flatten().collect();
    assert_eq!(found.iter().map(|value| &value.value[..]).collect::<Vec<_>>(), [b"1", b"7", b"8"]);
    until(&mut clients, 30, is_whole);
}

#[test]
fn gc_deletes_versions_that_no_reader_can_see() {
    let mut clients = Clients::new(World::new(WorldOptions { history_ms: 5_000, ..WorldOptions::default() }));
    let cluster = clients.client(ClusterOptions::default());
    let written = clients.wait(60_000, async move {
        for value in 0..50 {
            cluster.write(vec![put(key(1), value.to_string()), put(key(2), value.to_string())]).await?;
        }
        cluster.write(vec![delete(key(2))]).await
    });
    written.expect("an end").expect("all is written");
    let versions = |world: &World| {
        let db = world.store(2).expect("it runs").db();
        let all = db.versions(&db.snapshot().expect("a snapshot"), CfId::DEFAULT, b"\x01", None);
        all.expect("versions").map(|version| version.expect("a version").key).collect::<Vec<_>>()
    };
    // Followers hear of the last commit with a heartbeat.
    clients.run(200);
    assert_eq!(versions(&clients.world).len(), 101);
    until(&mut clients, 30, |world| {
        let left = versions(world);
        if left == [&key(1)[..]] { Ok(()) } else { Err(format!("{} versions are left", left.len())) }
    });
    // Whoever reads from then on is not told that the key was never there.
    let cluster = clients.client(ClusterOptions::default());
    let found = clients.wait(60_000, async move { cluster.get_many_at(1 << 18, &[key(1)]).await });
    assert_eq!(found.expect("an answer"), Err(ClusterError::RolledBack));
}

#[test]
fn an_open_snapshot_keeps_what_it_sees_until_it_ends() {
    let mut clients = regions(1, WorldOptions { history_ms: 4_000, ..WorldOptions::default() });
    let found = with(&mut clients, async |cluster| {
        cluster.write(vec![put(key(1), "old")]).await?;
        let mut txn = cluster.begin().await?;
        cluster.write(vec![put(key(1), "new")]).await?;
        cluster.net().sleep(30_000).await;
        let (at, held) = (txn.start(), txn.get(key(1)).await?);
        drop(txn);
        cluster.net().sleep(20_000).await;
        Ok((held.map(|found| found.value), cluster.get_many_at(at, &[key(1)]).await))
    });
    assert_eq!(found, Ok((Some("old".into()), Err(ClusterError::RolledBack))));
}

#[test]
fn emptied_regions_merge_except_at_manual_split_points() {
    let options = WorldOptions {
        stores: 5,
        founders: 3,
        split_bytes: 512 << 10,
        history_ms: 4_000,
        ..WorldOptions::default()
    };
    let mut clients = regions(2, options);
    write(&mut clients);
    until(&mut clients, 60, |world| that(places(world).len() >= 8, places(world)));
    clients.run(15_000);
    let deletes = (0..ROWS).filter(|number| number % 50 != 0).map(|number| delete(key(number))).collect();
    with(&mut clients, async |cluster| cluster.write(deletes).await).expect("deleted");
    clients.run(1000);
    until(&mut clients, 240, |world| {
        that(places(world).len() == 3, places(world)).and_then(|()| is_whole(world))
    });
    let keys: Vec<Bytes> = (0..ROWS).map(key).collect();
    let found = with(&mut clients, async move |cluster| cluster.get_many(&keys).await).expect("read");
    assert!(found.into_iter().flatten().map(|found| found.value).eq((0..ROWS).step_by(50).map(value)));
    clients.run(35_000);
    assert_eq!(places(&clients.world).len(), 3);
}

#[test]
fn a_busy_region_is_split_and_merged_again_when_it_is_calm() {
    let mut clients = regions(1, WorldOptions { split_load: 40, ..WorldOptions::default() });
    with(&mut clients, async |cluster| {
        for number in 0..1500 {
            cluster.get(key(number * 7 % 20)).await?;
            cluster.net().sleep(10).await;
        }
        Ok(())
    })
    .expect("read");
    assert!(places(&clients.world).len() > 2);
    until(&mut clients, 90, |world| that(places(world).len() == 2, places(world)));
}

#[test]
fn replicas_spread_over_zones_and_a_client_can_read_in_its_own() {
    let zones = ["a", "a", "b", "c"].map(String::from).to_vec();
    let mut clients = regions(1, WorldOptions { stores: 4, founders: 3, zones, ..WorldOptions::default() });
    until(&mut clients, 60, |world| {
        let places = places(world);
        that(
            places.iter().all(|stores| stores.len() == 3 && stores.contains(&3) && stores.contains(&4)),
            &places,
        )
    });
    with(&mut clients, async |cluster| {
        cluster.move_leader(2, 3).await?;
        cluster.write(vec![put(key(1), "1")]).await
    })
    .expect("written");
    for (zone, at_followers) in [("b", 0..=0), ("nowhere", 0..=0), ("c", 9..=10)] {
        let cluster = clients.client(ClusterOptions {
            read_from: ReadFrom::Zone(zone.to_owned()),
            ..ClusterOptions::default()
        });
        let before = clients.world.counts().follower_reads;
        for cluster in vec![cluster; 10] {
            let found = clients.wait(60_000, async move { cluster.get(key(1)).await });
            assert_eq!(found.expect("an end").expect("read").expect("found").value, "1");
        }
        assert!(at_followers.contains(&(clients.world.counts().follower_reads - before)), "{zone}");
    }
}

#[test]
fn gc_deletes_values_that_expire_in_turn_between_permanent_ones() {
    let mut clients = regions(1, WorldOptions { history_ms: 2_000, ..WorldOptions::default() });
    let rows = |now: u64| {
        let times = (0..).zip([0, now + 30_000, now + 10_000, 0, now + 50_000, 0]);
        times
            .map(|(number, expires_at)| nokv_client::Mutation { expires_at, ..put(key(number), "") })
            .collect::<Vec<_>>()
    };
    with(&mut clients, async move |cluster| cluster.write_with(rows).await).expect("written");
    clients.run(5_000);
    for left in [5, 4, 3] {
        clients.run(20_000);
        let db = clients.world.store(2).expect("it runs").db();
        let all = db.versions(&db.snapshot().expect("a snapshot"), CfId::DEFAULT, b"\x01", None);
        assert_eq!(all.expect("versions").count(), left);
    }
}

#[test]
fn gc_deletes_a_value_that_expires_long_after_the_last_write() {
    let mut clients = regions(1, WorldOptions { history_ms: 2_000, ..WorldOptions::default() });
    let expiring = |now: u64| vec![nokv_client::Mutation { expires_at: now + 25_000, ..put(key(1), "") }];
    with(&mut clients, async move |cluster| cluster.write_with(expiring).await).expect("written");
    for rows in [1, 0] {
        clients.run(20_000);
        let db = clients.world.store(2).expect("it runs").db();
        let all = db.versions(&db.snapshot().expect("a snapshot"), CfId::DEFAULT, b"\x01", None);
        assert_eq!(all.expect("versions").count(), rows);
    }
}
