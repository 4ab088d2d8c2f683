//! With default thresholds, regions split only for a reason.

use super::*;

/// Three replicas with automatic thresholds. [`write`] stores six times the unraised split size.
fn automatic(options: WorldOptions) -> Clients {
    let mut world = World::new(WorldOptions { split_bytes: 512 << 10, replicas: 3, ..options });
    world.use_automatic_splits();
    Clients::new(world)
}

fn write_without_a_split(clients: &mut Clients) {
    clients.run(10_000);
    write(clients);
    clients.run(10_000);
    assert_eq!(clients.world.counts().splits, 0);
}

/// Waits until the number of data regions is in `range`.
fn until_regions(clients: &mut Clients, range: std::ops::Range<usize>) {
    until(clients, 240, |world| {
        is_whole(world)?;
        that(range.contains(&places(world).len().saturating_sub(1)), places(world))
    });
}

#[test]
fn a_large_region_survives_a_restart_and_splits_at_an_explicit_size() {
    let mut clients = automatic(WorldOptions::default());
    write_without_a_split(&mut clients);
    (1..=3).for_each(|store| clients.world.kill(store));
    (1..=3).for_each(|store| clients.world.start(store));
    clients.run(15_000);
    assert_eq!(clients.world.counts().splits, 0);
    with(&mut clients, async |cluster| cluster.configure("split-size", Some(1 << 20)).await).expect("set");
    until_regions(&mut clients, 2..10);
}

#[test]
fn a_fourth_store_splits_and_spreads_a_large_region_without_a_failed_write() {
    let mut clients = automatic(WorldOptions { stores: 4, founders: 3, ..WorldOptions::default() });
    clients.world.kill(4);
    write_without_a_split(&mut clients);
    clients.world.start(4);
    with(&mut clients, async |cluster| {
        for number in (0..ROWS).step_by(10) {
            cluster.write(vec![put(key(number), "a"), put(key(ROWS - 1 - number), "b")]).await?;
            cluster.net().sleep(100).await;
        }
        Ok(())
    })
    .expect("every write succeeds");
    until_regions(&mut clients, 4..30);
    until(&mut clients, 60, |world| {
        let mut replicas = world.store(4).expect("it runs").groups();
        that(replicas.any(|group| group.region().id != 1), places(world))
    });
    check(&mut clients);
}

#[test]
fn a_disk_without_room_for_a_snapshot_splits_a_large_region() {
    let mut clients = automatic(WorldOptions::default());
    write_without_a_split(&mut clients);
    // About 3 MiB above the reserve.
    clients.world.set_disk(3, nokv_sim::Disk::Free(120));
    until_regions(&mut clients, 2..30);
}

#[test]
fn load_splits_a_saturated_leader_and_merges_back_only_well_below_saturation() {
    let mut clients = automatic(WorldOptions { split_load: 40, ..WorldOptions::default() });
    clients.run(10_000);
    for (percent, reads, is_split) in
        [(80, 1500, false), (95, 1500, true), (80, 3500, true), (30, 6000, false)]
    {
        (1..=3).for_each(|store| clients.world.set_utilization(store, percent));
        with(&mut clients, async move |cluster| {
            for number in 0..reads {
                cluster.get(key(number * 7 % 20)).await?;
                cluster.net().sleep(10).await;
            }
            Ok(())
        })
        .expect("read");
        let replicas = clients.world.store(1).expect("it runs").groups().count();
        assert_eq!(replicas > 2, is_split, "at {percent} %");
    }
}
