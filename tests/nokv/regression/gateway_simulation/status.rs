//! What a survey reports, compared with what the simulated stores really hold.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_client::{ClusterOptions, Net, Sickness, StoreState, put};
use nokv_node::internal::survey::{RegionView, Survey, Surveyor};
use nokv_sim::{Clients, Disk, World, WorldOptions};

/// Three data regions: the key `a` is in region 2.
fn cluster(options: WorldOptions) -> Clients {
    let cuts = vec![b"\x01h".to_vec(), b"\x01p".to_vec()];
    let mut clients = Clients::new(World::new(WorldOptions { cuts, ..options }));
    clients.run(15_000);
    clients
}

fn survey(clients: &mut Clients) -> Survey {
    let surveyor = Surveyor::new(clients.client(ClusterOptions::default()), 1_000);
    clients.wait(30_000, async move { surveyor.survey().await }).expect("a survey ends")
}

fn until(clients: &mut Clients, holds: impl Fn(&Survey) -> bool) -> Survey {
    let end = clients.world.time() + 60_000;
    loop {
        let found = survey(clients);
        if holds(&found) {
            return found;
        }
        assert!(clients.world.time() < end, "{found:#?}");
        clients.run(50);
    }
}

/// Writes the key `a` for ever, and returns the longest time that a write has taken.
fn load(clients: &Clients) -> Arc<AtomicU64> {
    let (cluster, longest_ms) = (clients.client(ClusterOptions::default()), Arc::new(AtomicU64::new(0)));
    let measured = longest_ms.clone();
    clients.spawn(async move {
        loop {
            let begun = cluster.net().now_ms();
            cluster.write(vec![put("\x01a", vec![7; 500])]).await.expect("no write fails");
            measured.fetch_max(cluster.net().now_ms() - begun, Ordering::Relaxed);
            cluster.net().sleep(40).await;
        }
    });
    longest_ms
}

/// The highest index of region 2 that any of `stores` has applied.
fn applied(world: &World, stores: &[u64]) -> u64 {
    let groups = stores.iter().filter_map(|id| world.store(*id)).flat_map(|store| store.groups());
    let indexes = groups.filter(|group| group.region().id == 2).map(|group| group.applied_position().index);
    indexes.max().unwrap_or(0)
}

fn rolling_restart(options: WorldOptions) {
    let mut clients = cluster(options);
    let longest_ms = load(&clients);
    // A short absence is made up from the log, a long one by a snapshot.
    for (id, absent_ms) in [(1, 300), (2, 8_000), (3, 1_000), (1, 8_000), (2, 0), (3, 8_000)] {
        clients.world.kill(id);
        let at_once = survey(&mut clients);
        assert_eq!((at_once.tolerated_failures(), at_once.may_stop()), (0, vec![]), "store {id} is dead");
        assert_eq!(at_once.store(id).map(|store| (store.is_up(), store.totals.leads)), Some((false, 0)));
        clients.run(absent_ms);
        let missed = applied(&clients.world, &[1, 2, 3]);
        clients.world.start(id);
        clients.world.set_disk(id, Disk::Slow(100));
        until(&mut clients, |found| found.may_stop().contains(&(id % 3 + 1)));
        assert!(applied(&clients.world, &[id]) >= missed, "store {id} counts before it has caught up");
        clients.world.set_disk(id, Disk::Well);
    }
    assert!(longest_ms.load(Ordering::Relaxed) < 5_000, "{longest_ms:?}");
    assert!(clients.world.counts().snapshots > 0);
    assert_eq!(clients.world.ended(), [""; 0]);
}

#[test]
fn a_restarted_store_counts_only_once_it_has_caught_up() {
    rolling_restart(WorldOptions::default());
}

#[test]
fn idle_regions_stay_asleep_and_busy_ones_show_their_load() {
    let mut clients = cluster(WorldOptions::default());
    let messages = clients.world.counts().messages;
    let found = survey(&mut clients);
    assert_eq!((found.tolerated_failures(), found.may_stop()), (1, vec![1, 2, 3]));
    assert_eq!((found.regions.len(), found.why_unready(2, true)), (4, None));
    assert_eq!(clients.world.counts().messages, messages);

    load(&clients);
    clients.run(3_000);
    let rates: Vec<u64> = survey(&mut clients).regions.iter().map(RegionView::commands_per_second).collect();
    assert!(matches!(rates[..], [0, 10..=25, 0, 0]), "{rates:?}");
}

#[test]
fn a_store_that_answers_but_is_cut_off_does_not_count() {
    let mut clients = cluster(WorldOptions::default());
    clients.world.cut(1, 2);
    let found = until(&mut clients, |found| found.store(2).is_some_and(|store| store.unheard == [1]));
    assert_eq!(found.tolerated_failures(), 0);
    assert!(!found.may_stop().contains(&3), "stores 1 and 2 form no majority");

    for (from, to) in [(2, 1), (2, 3), (3, 2)] {
        clients.world.cut(from, to);
    }
    let found = until(&mut clients, |found| found.is_available() && found.may_stop() == [2]);
    assert!(found.regions.iter().all(|view| view.leader != Some(2)), "{found:#?}");
    assert!(found.why_unready(2, false).is_some() && found.why_unready(1, false).is_none());
    clients.world.heal();
    until(&mut clients, |found| found.tolerated_failures() == 1);
}

#[test]
fn a_store_that_is_shutting_down_does_not_count_although_it_answers() {
    // The survey must come after the other stores have taken its leaders over, and end before it exits.
    let survey_after = |(seed, ms)| {
        let mut clients = cluster(WorldOptions { seed, ..WorldOptions::default() });
        let leads = |store: &&nokv_node::internal::survey::StoreView| store.totals.leads;
        let id = survey(&mut clients).stores.iter().min_by_key(leads).expect("a store").id();
        clients.world.terminate(id);
        clients.run(ms);
        let found = survey(&mut clients);
        clients.world.store(id).is_some().then_some((id, found))
    };
    let mut tries = (1..=5).flat_map(|seed| [(seed, 60), (seed, 30)]);
    let (id, found) = tries.find_map(survey_after).expect("a survey that ends in time");
    assert!(found.store(id).is_some_and(|store| store.is_up() && store.is_stopping), "{found:#?}");
    assert_eq!((found.is_available(), found.tolerated_failures(), found.may_stop()), (true, 0, vec![id]));
    assert_eq!(found.why_unready(id, false).as_deref(), Some("this node is shutting down"));
}

#[test]
fn a_store_with_an_exhausted_disk_does_not_count() {
    let mut clients = cluster(WorldOptions::default());
    clients.world.set_disk(3, Disk::Free(10));
    let found = until(&mut clients, |found| {
        let store = &found.stores[2];
        store.sick == Sickness::Exhausted && store.totals.leads == 0 && found.is_available()
    });
    assert_eq!((found.tolerated_failures(), found.may_stop()), (0, vec![3]));
    clients.world.set_disk(3, Disk::Well);
    until(&mut clients, |found| found.tolerated_failures() == 1);
}

#[test]
fn without_a_majority_the_survivor_names_all_stores_and_regions() {
    let mut clients = cluster(WorldOptions::default());
    clients.world.kill(1);
    clients.world.pause(2);
    clients.run(5_000);
    let begun = clients.world.time();
    let found = survey(&mut clients);
    assert!(clients.world.time() - begun < 500, "a store that nobody hears is not waited for");
    let stores: Vec<_> = found.stores.iter().map(|store| (store.is_up(), store.totals.leads)).collect();
    assert_eq!(stores, [(false, 0), (false, 0), (true, 0)]);
    assert_eq!((found.regions.len(), found.replicas, found.has_majority()), (4, 3, false));
    assert!(found.may_stop().is_empty() && found.why_unready(3, false).is_some());
}

#[test]
fn a_region_whose_only_replica_is_down_is_still_listed() {
    let mut clients = cluster(WorldOptions { replicas: 1, ..WorldOptions::default() });
    let control = survey(&mut clients).control_leader().expect("a leader");
    let (other, cluster) = (control % 3 + 1, clients.client(ClusterOptions::default()));
    let found = survey(&mut clients);
    if found.store(other).is_some_and(|store| store.totals.replicas == 0) {
        let from = found.regions[1].replicas[0].store;
        clients
            .wait(60_000, async move { cluster.move_replica(2, from, other).await })
            .expect("an end")
            .expect("a move");
    }
    clients.world.kill(other);
    clients.run(10_000);
    let found = survey(&mut clients);
    assert_eq!((found.regions.len(), found.gaps().len()), (4, 0), "{found:#?}");
    assert!(found.has_majority() && !found.is_available());
    assert_eq!(found.why_unready(control, false), None, "it has no part in the lost region");
}

#[test]
fn a_replacement_is_ready_once_it_votes_and_the_removed_store_holds_nothing() {
    let mut clients =
        cluster(WorldOptions { stores: 4, founders: 3, replicas: 3, ..WorldOptions::default() });
    clients.world.kill(1);
    clients.world.kill(4);
    clients.world.start(4);
    let cluster = clients.client(ClusterOptions::default());
    clients.run(10_000);
    let found = survey(&mut clients);
    assert!(found.why_unready(4, true).is_some_and(|why| why.contains("lacks a voter")), "{found:#?}");
    assert_eq!(found.why_unready(2, true), None, "it was running when store 1 failed");
    clients
        .wait(60_000, async move { cluster.set_store(1, StoreState::Gone).await })
        .expect("an end")
        .expect("done");
    let found = until(&mut clients, |found| found.why_unready(4, true).is_none());
    assert_eq!(found.tolerated_failures(), 1, "{found:#?}");
    let found = until(&mut clients, |found| found.stores[0].is_retired());
    assert_eq!(found.stores[0].totals, Default::default());
}
