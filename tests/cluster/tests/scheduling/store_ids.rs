//! Store ids that are assigned: by `init`, and by the control region.

use std::sync::{Arc, Mutex};

use nokv_client::StoreInfo;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Enlist, Form, Request};

use super::*;

fn addresses(world: &World) -> Vec<String> {
    world.stores().into_iter().map(|store| store.address).collect()
}

#[test]
fn concurrent_inits_agree_on_the_ids_through_power_failures() {
    for seed in 1..=30 {
        let mut clients = Clients::new(World::empty(WorldOptions { seed, ..WorldOptions::default() }));
        let (mut rng, all) = (Rng::new(seed), addresses(&clients.world));
        let hint = |address: &String| StoreInfo { address: address.clone(), ..StoreInfo::default() };
        let hints: Vec<StoreInfo> = all.iter().map(hint).collect();
        let restart = |world: &mut World, store: u64| {
            world.power_cut(store);
            world.start_with_hints(store, hints.clone());
        };
        for store in 1..=3 {
            // In some runs, one store has an id of its own.
            if store != seed % 6 {
                clients.world.omit_id(store);
            }
            restart(&mut clients.world, store);
        }
        let successes = Arc::new(Mutex::new(0));
        for address in all {
            let (cluster, successes) = (clients.client(ClusterOptions::default()), successes.clone());
            clients.spawn(async move {
                let is_formed = cluster.form(&[address], 0).await.is_ok();
                *successes.lock().expect("no panic") += u64::from(is_formed);
            });
            clients.run(rng.below(10));
        }
        for _ in 0..rng.below(5) {
            clients.run(rng.below(25));
            restart(&mut clients.world, 1 + rng.below(3));
        }
        until(&mut clients, 30, |world| {
            let clusters: BTreeSet<u64> = world.running().map(|store| store.cluster()).collect();
            that(clusters.len() == 1 && !clusters.contains(&0), (seed, &clusters))?;
            is_whole(world)
        });
        assert!(clients.world.running().map(|store| store.id()).eq(1..=3), "seed {seed}");
        assert!(*successes.lock().expect("no panic") <= 1, "seed {seed}");
    }
}

#[test]
fn the_control_region_never_allocates_an_id_twice() {
    let mut clients = regions(1, WorldOptions::default());
    with(&mut clients, async |cluster| cluster.set_store(3, StoreState::Gone).await).expect("removed");
    let mut ids = Vec::new();
    for _ in 0..3 {
        let both = with(&mut clients, async |cluster| {
            futures_util::future::try_join(cluster.new_store_id(), cluster.new_store_id()).await
        });
        ids.extend(<[u64; 2]>::from(both.expect("two ids")));
        (1..=3).for_each(|store| clients.world.power_cut(store));
        (1..=3).for_each(|store| clients.world.start(store));
    }
    ids.sort_unstable();
    assert_eq!(ids, [4, 5, 6, 7, 8, 9]);
}

#[test]
fn init_proceeds_at_an_address_that_another_cluster_still_calls() {
    let mut clients = regions(1, WorldOptions::default());
    clients.run(3_000);
    clients.world.replace_disk(1, nokv_vfs_mem::MemFs::new());
    clients.world.omit_id(1);
    clients.world.start_with_hints(1, Vec::new());
    let enlist = Command::Enlist(Enlist { id: 1, ..Enlist::default() });
    let call = clients.world.call(1, Request { command: Some(enlist), ..Request::default() });
    clients.world.wait(call, 5_000).expect("an answer");
    // The other cluster's heartbeats arrive between two steps of `init`.
    clients.run(5_000);
    let store = clients.world.store(1).expect("it still runs");
    assert_eq!((store.id(), store.cluster()), (1, 0));
    // The simulator's checks assume one cluster, so the test ends with the vote.
    let vote = Command::Form(Form { founder: 1, previous: 0 });
    let call = clients.world.call(1, Request { command: Some(vote), ..Request::default() });
    assert!(matches!(clients.world.wait(call, 5_000), Some(Answer::FormAnswer(vote)) if vote.founder == 1));
}
