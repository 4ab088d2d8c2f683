//! Cluster bootstrap: stores that list each other form one cluster, and members restart from their disks
//! alone.

use std::sync::{Arc, Mutex};

use nokv_client::StoreInfo;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::{Form, Init, Request};
use nokv_sim::Faults;
use nokv_testkit::sampled;

use super::*;

fn empty(seed: u64, stores: u64) -> Clients {
    Clients::new(World::empty(WorldOptions { seed, stores, ..WorldOptions::default() }))
}

fn info(world: &World, store: u64) -> StoreInfo {
    world.stores().swap_remove(store as usize - 1)
}

/// `nokv cluster init` with the address of one store.
fn init_at(clients: &Clients, store: u64) -> impl Future<Output = Result<Vec<u64>, ClusterError>> + use<> {
    let cluster =
        clients.client(ClusterOptions { deadline_ms: 5_000, try_ms: 500, ..ClusterOptions::default() });
    let addresses = [info(&clients.world, store).address];
    async move { cluster.form(&addresses, 0).await }
}

fn init(clients: &mut Clients, store: u64) -> Result<Vec<u64>, ClusterError> {
    let init = init_at(clients, store);
    clients.wait(60_000, init).expect("an end")
}

fn clusters(world: &World) -> BTreeSet<u64> {
    world.running().map(|store| store.cluster()).collect()
}

fn is_one_cluster(world: &World) -> Result<(), String> {
    that(clusters(world).len() == 1 && !clusters(world).contains(&0), clusters(world))?;
    is_whole(world)
}

fn ask(clients: &mut Clients, store: u64, command: Command) {
    let call = clients.world.call(store, Request { command: Some(command), ..Request::default() });
    clients.world.wait(call, 5_000).expect("an answer");
}

#[test]
fn concurrent_inits_form_one_cluster_through_power_failures() {
    for seed in 1..=sampled(8, 60) {
        let stores = 2 + seed % 4;
        let (mut clients, mut rng) = (empty(seed, stores), Rng::new(seed));
        clients.world.set_faults(Faults {
            calls_lost: 50,
            doubled: 50,
            late: 200,
            late_ms: 30,
            ..Faults::NONE
        });
        let successes = Arc::new(Mutex::new(0));
        for store in 1..=stores {
            let (init, successes) = (init_at(&clients, store), successes.clone());
            clients.spawn(async move {
                let is_formed = init.await.is_ok();
                *successes.lock().expect("no panic") += u64::from(is_formed);
            });
            clients.run(rng.below(4));
        }
        for _ in 0..rng.below(6) {
            clients.run(rng.below(60));
            let store = 1 + rng.below(stores);
            match clients.world.incarnation(store) {
                Some(_) => clients.world.power_cut(store),
                None => clients.world.start(store),
            }
        }
        clients.run(8_000);
        clients.world.set_faults(Faults::NONE);
        (1..=stores).for_each(|store| clients.world.start(store));
        let last = init(&mut clients, 1);
        assert!(matches!(last, Ok(_) | Err(ClusterError::OtherCluster { .. })), "seed {seed}: {last:?}");
        assert!(*successes.lock().expect("no panic") + u64::from(last.is_ok()) <= 1, "seed {seed}");
        until(&mut clients, 30, |world| is_one_cluster(world).map_err(|what| format!("seed {seed}: {what}")));
    }
}

#[test]
fn a_majority_forms_the_cluster_and_the_rest_cannot_form_another() {
    let mut clients = empty(1, 3);
    clients.world.kill(3);
    assert_eq!(init(&mut clients, 2), Ok(vec![2, 1]));
    (1..=2).for_each(|store| clients.world.kill(store));
    clients.world.start(3);
    assert!(matches!(init(&mut clients, 3), Err(ClusterError::Unreachable { .. })));
    (1..=2).for_each(|store| clients.world.start_with_hints(store, Vec::new()));
    until(&mut clients, 60, |world| {
        is_one_cluster(world)?;
        that(places(world) == [[1, 2, 3].into(), [1, 2, 3].into()], places(world))
    });
}

#[test]
fn a_founder_that_is_down_is_waited_for() {
    let mut clients = empty(1, 3);
    for store in [1, 2] {
        ask(&mut clients, store, Command::Form(Form { founder: 1, previous: 0 }));
    }
    (1..=3).for_each(|store| clients.world.power_cut(store));
    (2..=3).for_each(|store| clients.world.start(store));
    let refusal = init(&mut clients, 3).expect_err("store 1 may have founded it").to_string();
    assert!(refusal.contains("store-1") && refusal.contains("an earlier init"), "{refusal}");
    clients.world.start(1);
    assert_eq!(init(&mut clients, 3), Ok(vec![3, 1, 2]));
    until(&mut clients, 30, is_one_cluster);
}

#[test]
fn init_counts_stores_that_only_its_peers_name() {
    let mut clients = empty(1, 3);
    (1..=3).for_each(|store| clients.world.kill(store));
    let first = vec![info(&clients.world, 1)];
    clients.world.start_with_hints(1, Vec::new());
    (2..=3).for_each(|store| clients.world.start_with_hints(store, first.clone()));
    clients.run(200);
    assert_eq!(init(&mut clients, 1), Ok(vec![1, 2, 3]));
}

#[test]
fn a_store_that_was_not_elected_cannot_form_a_cluster_without_its_peers() {
    let mut clients = empty(1, 3);
    for store in 1..=3 {
        let stores = vec![info(&clients.world, store)];
        ask(&mut clients, store, Command::Init(Init { cluster: store, stores, ..Init::default() }));
    }
    assert_eq!(clusters(&clients.world), [0].into());
}

/// Five stores, of which two have no replica of the control region. `start` starts one of them after a power
/// failure.
fn comes_back(moved: &[u64], hints: impl Fn(&World, u64) -> Vec<StoreInfo>) {
    let mut clients = regions(4, WorldOptions { stores: 5, founders: 3, ..WorldOptions::default() });
    with(&mut clients, async |cluster| cluster.write(vec![put(key(3), "kept")]).await).expect("written");
    // The second time, the stores know the new addresses by themselves.
    for is_first in [true, false] {
        (1..=5).for_each(|store| clients.world.power_cut(store));
        moved.iter().filter(|_| is_first).for_each(|store| clients.world.move_store(*store));
        for store in [5, 2, 4, 1, 3] {
            let hints = if is_first { hints(&clients.world, store) } else { Vec::new() };
            clients.world.start_with_hints(store, hints);
            clients.run(700);
        }
        until(&mut clients, 20, |world| {
            let all: Vec<_> = world.stores().into_iter().map(|store| (store.id, store.address)).collect();
            let known =
                || world.running().flat_map(|store| store.others()).map(|(id, at)| (id, at.to_owned()));
            that(
                known().count() == 20 && known().all(|known| all.contains(&known)),
                known().collect::<Vec<_>>(),
            )?;
            is_whole(world)
        });
        let found = with(&mut clients, async |cluster| cluster.get(key(3)).await).expect("read");
        assert_eq!(found.expect("found").value, "kept");
        clients.run(3_000);
    }
}

#[test]
fn members_start_without_hints_and_with_wrong_ones() {
    comes_back(&[], |_, _| Vec::new());
    let dead = |store: StoreInfo| StoreInfo { address: "nowhere:1".to_owned(), ..store };
    comes_back(&[], |world, _| world.stores().into_iter().map(dead).collect());
    let own = |world: &World, id, store| StoreInfo { address: info(world, id).address, ..store };
    comes_back(&[], |world, id| world.stores().into_iter().map(|store| own(world, id, store)).collect());
}

#[test]
fn members_with_new_addresses_reconnect_through_an_unmoved_member_or_hints() {
    comes_back(&[1, 2, 3, 4], |_, _| Vec::new());
    comes_back(&[1, 2, 3, 4, 5], |world, _| world.stores());
    comes_back(&[1, 2, 3, 4, 5], |world, _| vec![StoreInfo { id: 0, ..info(world, 4) }]);
}

#[test]
fn stores_that_are_down_count_for_the_default_replicas() {
    let mut clients = empty(1, 5);
    [4, 5].into_iter().for_each(|store| clients.world.kill(store));
    assert_eq!(init(&mut clients, 1), Ok(vec![1, 2, 3]));
    let cluster = clients.client(ClusterOptions::default());
    let overview = clients.wait(60_000, async move { cluster.overview().await }).expect("an end");
    assert_eq!(overview.expect("an overview").replicas, 5);
}

/// With some of these deadlines, the last attempt ends before even the running store has answered.
#[test]
fn init_names_the_missing_majority_wherever_its_deadline_falls() {
    let mut clients = empty(1, 3);
    (2..=3).for_each(|store| clients.world.kill(store));
    for deadline_ms in 1_000..1_200 {
        let cluster = clients.client(ClusterOptions { deadline_ms, ..ClusterOptions::default() });
        let addresses = [info(&clients.world, 1).address];
        let formed = clients.wait(60_000, async move { cluster.form(&addresses, 0).await }).expect("an end");
        let error = formed.expect_err("two of three stores are down").to_string();
        assert!(error.contains("needs a majority"), "deadline {deadline_ms} ms: {error}");
    }
}

#[test]
fn a_store_raises_an_old_version_durably_when_it_starts() {
    let options = WorldOptions { old_disks: vec![1, 2, 3], old_version: 5, ..WorldOptions::default() };
    let mut clients = Clients::new(World::empty(options));
    init(&mut clients, 1).expect("a cluster");
    until(&mut clients, 30, is_one_cluster);
    for store in 1..=3 {
        clients.world.kill(store);
        clients.world.start(store);
        let store = clients.world.store(store).expect("it runs");
        let identity = nokv_raftstore::rows::identity(store.db()).expect("a read").expect("a member");
        assert_eq!([identity.form, store.cluster_version()], [nokv_proto::features::OLDEST_VERSION; 2]);
        assert_eq!(store.db().engine().flushed_seq(), store.db().published_seq());
    }
    until(&mut clients, 30, is_one_cluster);
}

#[test]
fn init_starts_a_cluster_at_the_lowest_version_of_its_stores() {
    use nokv_proto::features::{NEWEST_VERSION, OLDEST_VERSION};
    for (old_builds, version) in
        [(vec![], NEWEST_VERSION), (vec![3], OLDEST_VERSION), (vec![1], OLDEST_VERSION)]
    {
        let mut clients = Clients::new(World::empty(WorldOptions { old_builds, ..WorldOptions::default() }));
        init(&mut clients, 1).expect("a cluster");
        assert_eq!(clients.world.store(1).expect("the founder").cluster_version(), version);
        until(&mut clients, 30, is_one_cluster);
        assert!(clients.world.running().all(|store| store.cluster_version() == version));
    }
}
