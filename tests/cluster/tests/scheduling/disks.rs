//! Slow, hanging and full disks.

use nokv_proto::v1::Sickness;
use nokv_sim::Disk;
use nokv_testkit::sampled;

use super::*;

#[test]
fn leaders_leave_a_degraded_store_and_return_when_it_is_healthy() {
    for (disk, bytes) in [
        (Disk::Slow(100), 1),
        (Disk::Slow(20_000), 1),
        (Disk::Free(80), 1),
        (Disk::Free(0), 1),
        (Disk::Stalled, 6000),
    ] {
        let mut clients = regions(5, WorldOptions::default());
        assert!(led(&clients.world, 2) > 0);
        clients.world.set_disk(2, disk);
        with(&mut clients, async move |cluster| {
            for round in 0..50 {
                let row = |number: u8| put([&key(round % 5)[..], &[number]].concat(), vec![number; bytes]);
                cluster.write((0..30).map(row).collect()).await?;
                cluster.net().sleep(200).await;
            }
            Ok(())
        })
        .unwrap_or_else(|error| panic!("{disk:?}: {error}"));
        until(&mut clients, 5, |world| that(led(world, 1) + led(world, 3) == 6, disk));
        clients.world.set_disk(2, Disk::Well);
        until(&mut clients, 60, |world| {
            that(led(world, 1) + led(world, 3) < 6, (disk, world.store(2).map(|store| store.disk_health())))
                .and_then(|()| is_whole(world))
        });
    }
}

/// Writes one key in each of `count` regions at once, ten times. Returns the longest round in milliseconds.
fn longest_round(clients: &mut Clients, count: u64) -> u64 {
    let round = async move |cluster: Cluster<SimNet>| {
        let start_ms = cluster.net().now_ms();
        let writes = (0..count).map(|region| cluster.write(vec![put(key(region), "")]));
        futures_util::future::try_join_all(writes).await.map(|_| cluster.net().now_ms() - start_ms)
    };
    (0..10).map(|_| with(clients, round).expect("all writes")).max().expect("ten rounds")
}

#[test]
fn a_cluster_whose_disks_are_all_slow_keeps_its_leaders_and_replaces_a_dead_one() {
    for sync_ms in sampled(vec![900], vec![300, 500, 900]) {
        let mut clients = regions(10, WorldOptions::default());
        (1..=3).for_each(|store| clients.world.set_disk(store, Disk::Slow(sync_ms)));
        longest_round(&mut clients, 10);
        let longest = longest_round(&mut clients, 10);
        assert!(longest <= 6 * sync_ms, "{longest} ms with syncs of {sync_ms} ms");
        assert!(clients.world.running().all(|store| store.disk_health() == Sickness::Well));
        clients.world.kill(1);
        until(&mut clients, 30, |world| that(led(world, 2) + led(world, 3) == 11, sync_ms));
        longest_round(&mut clients, 10);
    }
}

#[test]
fn a_slow_store_keeps_voting_while_the_majority_needs_it() {
    for sync_ms in [500, 900] {
        let mut clients = regions(10, WorldOptions::default());
        clients.world.set_disk(1, Disk::Slow(sync_ms));
        clients.world.kill(3);
        until(&mut clients, 30, |world| that(led(world, 1) + led(world, 2) == 11, sync_ms));
        longest_round(&mut clients, 10);
    }
}

#[test]
fn a_silent_store_costs_a_client_one_timeout_for_all_its_regions() {
    let mut clients = regions(12, WorldOptions::default());
    let cluster = clients.client(ClusterOptions::default());
    let read_all = async |cluster: Cluster<SimNet>| {
        let start_ms = cluster.net().now_ms();
        for region in 0..12 {
            cluster.get(key(region)).await.expect("a read");
        }
        cluster.net().now_ms() - start_ms
    };
    clients.wait(60_000, read_all(cluster.clone())).expect("all reads");
    assert!(led(&clients.world, 2) >= 3);
    clients.world.pause(2);
    clients.run(10_000);
    let elapsed_ms = clients.wait(60_000, read_all(cluster)).expect("all reads");
    assert!(elapsed_ms < 2 * ClusterOptions::default().try_ms, "{elapsed_ms} ms");
}

#[test]
fn replicas_leave_a_full_store() {
    let mut clients = regions(3, WorldOptions { stores: 4, founders: 3, ..WorldOptions::default() });
    clients.world.set_disk(1, Disk::Free(30));
    until(&mut clients, 90, |world| {
        that(world.store(1).is_some_and(|store| store.groups().count() == 0), places(world))
    });
    until(&mut clients, 10, is_whole);
}

#[test]
fn a_full_cluster_takes_deletes_and_then_writes_again() {
    let mut clients = regions(1, WorldOptions { history_ms: 4_000, ..WorldOptions::default() });
    write(&mut clients);
    clients.run(25_000);
    (1..=3).for_each(|store| clients.world.set_disk(store, Disk::Free(92)));
    clients.run(1_000);
    let one = async |cluster: Cluster<SimNet>| cluster.write(vec![put(key(1), "")]).await.map(drop);
    assert_eq!(with(&mut clients, one), Err(ClusterError::DisksFull(2)));
    check(&mut clients);
    with(&mut clients, async |cluster| cluster.write((0..ROWS).map(key).map(delete).collect()).await)
        .expect("deleted");
    clients.run(40_000);
    assert_eq!(with(&mut clients, one), Ok(()));
}

#[test]
fn an_exhausted_store_that_nobody_can_relieve_comes_back_after_deletes() {
    let mut clients = regions(1, WorldOptions { history_ms: 4_000, ..WorldOptions::default() });
    let large = async |cluster: Cluster<SimNet>| {
        for number in 0..100 {
            cluster.write(vec![put(key(number), (0..150).flat_map(value).collect::<Vec<u8>>())]).await?;
        }
        Ok(())
    };
    with(&mut clients, large).expect("written");
    clients.run(25_000);
    clients.world.set_disk(3, Disk::Free(45));
    clients.run(3_000);
    with(&mut clients, async |cluster| cluster.write((1..100).map(key).map(delete).collect()).await)
        .expect("deleted");
    until(&mut clients, 180, |world| {
        that(places(world).iter().all(|stores| stores.len() == 3), places(world))
            .and_then(|()| is_whole(world))
    });
}
