//! Cluster settings: they reach every store, and take effect without a restart.

use nokv_proto::v1::Settings;

use super::*;

fn configure(clients: &mut Clients, name: &'static str, value: Option<u64>) -> Result<(), ClusterError> {
    with(clients, async move |cluster| cluster.configure(name, value).await)
}

fn known_to(clients: &mut Clients, store: u64) -> Settings {
    let address = clients.world.stores().swap_remove(store as usize - 1).address;
    with(clients, async move |cluster| cluster.status(&address).await)
        .expect("a status")
        .settings
        .map(|set| *set)
        .expect("settings")
}

#[test]
fn settings_reach_stores_that_were_down_or_join_later_and_survive_a_blackout() {
    let mut clients = regions(1, WorldOptions { stores: 5, founders: 3, ..WorldOptions::default() });
    // One store with a replica of the control region goes down, and one without.
    let has_control =
        |store: &u64| clients.world.store(*store).expect("up").groups().any(|group| group.region().id == 1);
    let (with, without): (Vec<u64>, Vec<u64>) = (1..=5).partition(has_control);
    [with[0], without[0]].into_iter().for_each(|store| clients.world.kill(store));
    configure(&mut clients, "split-load", Some(7)).expect("set");
    configure(&mut clients, "snapshot-rate", Some(2 << 20)).expect("set");
    (1..=5).for_each(|store| clients.world.power_cut(store));
    (1..=5).for_each(|store| clients.world.start(store));
    for split_load in [Some(7), None] {
        clients.run(5_000);
        let expected = Settings { split_load, snapshot_rate: Some(2 << 20), ..Settings::default() };
        (1..=5).for_each(|store| assert_eq!(known_to(&mut clients, store), expected, "store {store}"));
        configure(&mut clients, "split-load", None).expect("reset");
    }
}

#[test]
fn the_split_size_overrides_that_of_the_stores_until_it_is_reset() {
    let options = WorldOptions { split_bytes: 512 << 10, ..WorldOptions::default() };
    let mut clients = Clients::new(World::new(options));
    configure(&mut clients, "split-size", Some(1 << 30)).expect("set");
    write(&mut clients);
    (1..=3).for_each(|store| clients.world.kill(store));
    (1..=3).for_each(|store| clients.world.start(store));
    clients.run(15_000);
    assert_eq!(clients.world.counts().splits, 0);
    configure(&mut clients, "split-size", None).expect("reset");
    until(&mut clients, 60, |world| that(places(world).len() > 4, places(world)));
}

#[test]
fn a_shorter_gc_lifetime_spares_open_snapshots_and_a_longer_one_restores_nothing() {
    let mut clients = regions(1, WorldOptions::default());
    let reads = with(&mut clients, async |cluster| {
        let read = async |at| {
            cluster.get_many_at(at, &[key(1)]).await.map(|found| found[0].clone().map(|v| v.value))
        };
        let unpinned = cluster.write(vec![put(key(1), "first")]).await?;
        cluster.net().sleep(3_000).await;
        let pinned = cluster.write(vec![put(key(1), "second")]).await?;
        let pin = cluster.pin_snapshot(pinned);
        cluster.write(vec![put(key(1), "third")]).await?;
        cluster.net().sleep(10_000).await;
        cluster.configure("gc-lifetime", Some(1_000)).await?;
        cluster.net().sleep(20_000).await;
        let (gone, kept) = (read(unpinned).await, read(pinned).await);
        drop(pin);
        cluster.configure("gc-lifetime", Some(3_600_000)).await?;
        let recent = cluster.write(vec![put(key(1), "fourth")]).await?;
        cluster.write(vec![put(key(1), "fifth")]).await?;
        cluster.net().sleep(30_000).await;
        Ok([gone, kept, read(unpinned).await, read(recent).await])
    });
    let gone = || Err(ClusterError::RolledBack);
    assert_eq!(reads, Ok([gone(), Ok(Some("second".into())), gone(), Ok(Some("fourth".into()))]));
}

#[test]
fn invalid_settings_are_refused() {
    let mut clients = regions(1, WorldOptions::default());
    let is_invalid = |result: Result<(), ClusterError>| matches!(result, Err(ClusterError::Invalid(_)));
    assert_eq!(configure(&mut clients, "replicas", Some(3)), Ok(()));
    for (name, value) in [("replicas", 2), ("gc-lifetime", 0), ("split-size", u64::MAX), ("", 1)] {
        assert!(is_invalid(configure(&mut clients, name, Some(value))), "{name}");
    }
}
