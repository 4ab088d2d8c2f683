//! Leader transfers and graceful shutdowns, as writing clients see them. All times are simulated.

use std::sync::{Arc, Mutex};

use nokv_testkit::sampled;

use super::*;

/// The longest acceptable latency of a write, in milliseconds.
const PAUSE_MS_MAX: u64 = 100;

/// Starts a client that writes `key` in a loop, and checks that its commit timestamps rise. Returns the
/// longest latency.
fn writer(clients: &Clients, key: Bytes) -> Arc<Mutex<u64>> {
    let (cluster, longest) = (clients.client(ClusterOptions::default()), Arc::new(Mutex::new(0)));
    let shared = longest.clone();
    clients.spawn(async move {
        let mut last = 0;
        loop {
            let begun_ms = cluster.net().now_ms();
            let commit = cluster.write(vec![put(key.clone(), "")]).await.expect("written");
            assert!(std::mem::replace(&mut last, commit) < commit);
            let mut longest = shared.lock().expect("no panic");
            *longest = (cluster.net().now_ms() - begun_ms).max(*longest);
        }
    });
    longest
}

/// Terminates the stores, and returns the milliseconds until all of them have ended.
fn terminate(clients: &mut Clients, stores: &[u64]) -> u64 {
    let begun_ms = clients.world.time();
    stores.iter().for_each(|store| clients.world.terminate(*store));
    while stores.iter().any(|store| clients.world.store(*store).is_some()) {
        assert!(clients.world.time() < begun_ms + 10_000, "the shutdown does not end");
        clients.run(1);
    }
    assert_eq!(clients.world.ended(), [""; 0]);
    clients.world.time() - begun_ms
}

fn control_leader(world: &World) -> u64 {
    let leads = |store: &&nokv_raftstore::store::Store<_>| {
        store.groups().any(|group| group.region().id == 1 && group.leader_term().is_some())
    };
    world.running().find(leads).expect("a leader").id()
}

#[test]
fn a_rolling_restart_pauses_writes_only_briefly() {
    let cases = [(1, 3, 1), (2, 3, 2), (3, 5, 1)];
    for (seed, stores, turn_ms) in cases.into_iter().take(sampled(1, cases.len())) {
        let mut clients = regions(4, WorldOptions { seed, stores, turn_ms, ..WorldOptions::default() });
        let writers: Vec<_> = (0..3).map(|number| writer(&clients, key(number))).collect();
        clients.run(500);
        for store in 1..=3 {
            let store = if store == 2 { store } else { control_leader(&clients.world) };
            assert!(terminate(&mut clients, &[store]) < 500);
            clients.run(300);
            clients.world.start(store);
            clients.run(2_500);
        }
        let longest = writers.iter().map(|longest| *longest.lock().expect("no panic")).max();
        println!("{stores} stores, {turn_ms} ms per iteration: the longest write took {longest:?} ms");
        assert!(longest.is_some_and(|ms| (1..PAUSE_MS_MAX).contains(&ms)), "seed {seed}: {longest:?}");
    }
}

#[test]
fn moving_the_control_leader_does_not_wait_for_its_timestamp_window() {
    let mut clients = regions(1, WorldOptions::default());
    let longest = writer(&clients, key(0));
    for to in [2, 3, 1] {
        with(&mut clients, async move |cluster| cluster.move_leader(1, to).await).expect("moved");
    }
    clients.run(500);
    assert!((1..PAUSE_MS_MAX).contains(&*longest.lock().expect("no panic")), "{longest:?}");
}

#[test]
fn idle_regions_have_new_leaders_when_the_store_ends() {
    let mut clients = regions(30, WorldOptions::default());
    assert!(
        clients.world.store(2).is_some_and(|store| store.idle_groups() == 30) && led(&clients.world, 2) > 0
    );
    terminate(&mut clients, &[2]);
    assert_eq!(led(&clients.world, 1) + led(&clients.world, 3), 31);
}

#[test]
fn two_of_five_stores_stop_at_once_and_one_has_died_unnoticed() {
    let mut clients = regions(10, WorldOptions { stores: 5, ..WorldOptions::default() });
    terminate(&mut clients, &[1, 2]);
    assert_eq!((3..=5).map(|store| led(&clients.world, store)).sum::<usize>(), 11);
    [1, 2].into_iter().for_each(|store| clients.world.start(store));
    clients.run(15_000);
    let expected = 11 - led(&clients.world, 5);
    (1..=4).for_each(|store| clients.world.cut(store, 5));
    clients.world.pause(5);
    terminate(&mut clients, &[3]);
    assert!([1, 2, 4].into_iter().map(|store| led(&clients.world, store)).sum::<usize>() >= expected);
}

#[test]
fn a_shutdown_without_a_successor_completes_the_write_in_flight_and_ends() {
    for stores in [1, 3] {
        let mut clients = regions(2, WorldOptions { stores, ..WorldOptions::default() });
        let cluster = clients.client(ClusterOptions::default());
        let warm = cluster.clone();
        clients
            .wait(60_000, async move { warm.write(vec![put(key(0), "")]).await })
            .expect("an end")
            .expect("written");
        (1..=stores).for_each(|store| clients.world.set_disk(store, nokv_sim::Disk::Slow(30)));
        let log = |world: &World| {
            let groups = world.running().flat_map(|store| store.groups());
            groups.filter(|group| group.region().id == 2).map(|group| group.raft().last_index()).max()
        };
        let (before, result) = (log(&clients.world), Arc::new(Mutex::new(None)));
        let shared = result.clone();
        clients.spawn(async move {
            let written = cluster.write(vec![put(key(0), "last")]).await;
            *shared.lock().expect("no panic") = Some(written.map(drop));
        });
        while log(&clients.world) == before {
            clients.run(1);
        }
        assert!(terminate(&mut clients, &Vec::from_iter(1..=stores)) < 1_500);
        assert_eq!(*result.lock().expect("no panic"), Some(Ok(())), "{stores} stores");
    }
}

#[test]
fn a_shutdown_ends_although_no_peer_can_be_reached() {
    let mut clients = regions(2, WorldOptions::default());
    [2, 3].into_iter().for_each(|store| clients.world.cut(1, store));
    assert!(terminate(&mut clients, &[1]) <= 5_200);
}
