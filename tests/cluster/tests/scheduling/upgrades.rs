//! A rolling upgrade raises the cluster version once the last store supports it.

use std::sync::Arc;

use nokv_client::internal::KvService;
use nokv_proto::api::{CommitRequest, Put};
use nokv_proto::features::{NEWEST_VERSION, OLDEST_VERSION};
use nokv_sim::internal::Anybody;

use super::*;

fn old_cluster() -> Clients {
    regions(2, WorldOptions { old_builds: vec![1, 2, 3], ..WorldOptions::default() })
}

fn upgrade(clients: &mut Clients, store: u64) {
    clients.world.kill(store);
    clients.world.upgrade(store);
    clients.world.start(store);
}

fn versions(world: &World) -> BTreeSet<u32> {
    world.running().map(nokv_raftstore::store::Store::cluster_version).collect()
}

/// Whether a commit with an id succeeds, and whether snapshots can be continued.
fn features(clients: &mut Clients) -> [bool; 2] {
    let service = KvService::new(clients.client(ClusterOptions::default()));
    let put = Put { key: "k".into(), ..Put::default() };
    let request =
        CommitRequest { id: "0123456789abcdef".to_owned(), puts: vec![put], ..CommitRequest::default() };
    let commit = async move { service.commit(&request, Arc::new(Anybody), 10_000).await.is_ok() };
    let has_receipts = clients.wait(60_000, commit).expect("an end");

    let mut exports = clients.world.running().filter_map(|store| store.export(2).expect("an export"));
    [has_receipts, exports.any(|export| export.has_history())]
}

#[test]
fn new_features_wait_for_the_last_old_store() {
    let mut clients = old_cluster();
    for store in 1..=3 {
        assert_eq!(versions(&clients.world), [OLDEST_VERSION].into());
        assert_eq!(features(&mut clients), [false; 2]);
        upgrade(&mut clients, store);
        with(&mut clients, async move |cluster| cluster.write(vec![put(key(store), "")]).await)
            .expect("written");
        clients.run(8000);
    }
    assert_eq!(versions(&clients.world), [NEWEST_VERSION].into());
    assert_eq!(features(&mut clients), [true; 2]);
    until(&mut clients, 30, is_whole);
}

#[test]
fn an_old_store_holds_the_version_back_while_it_is_down() {
    let mut clients = old_cluster();
    upgrade(&mut clients, 1);
    upgrade(&mut clients, 2);
    clients.world.kill(3);
    clients.run(60_000);
    assert_eq!(versions(&clients.world), [OLDEST_VERSION].into());

    clients.world.start(3);
    until(&mut clients, 30, is_whole);
}

#[test]
fn a_power_failure_of_all_stores_during_the_raise_leaves_one_version() {
    for delay_ms in (0..2000).step_by(nokv_testkit::sampled(700, 130)) {
        let mut clients = old_cluster();
        upgrade(&mut clients, 1);
        upgrade(&mut clients, 2);
        clients.run(8000);
        upgrade(&mut clients, 3);
        clients.run(delay_ms);

        (1..=3).for_each(|store| clients.world.power_cut(store));
        (1..=3).for_each(|store| clients.world.start(store));
        until(&mut clients, 30, |world| that(versions(world) == [NEWEST_VERSION].into(), versions(world)));
        assert_eq!(features(&mut clients), [true; 2]);
    }
}
