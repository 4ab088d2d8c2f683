//! Raft log entries stay in memory only while some replica still needs them.

use super::*;

fn log_bytes(world: &World, store: u64) -> usize {
    world.store(store).expect("it runs").groups().map(|group| group.raft().log_bytes()).sum()
}

/// Writes 10 kB, and lets a few heartbeats pass: the region is not idle yet.
fn write(clients: &mut Clients) {
    for number in 0..10 {
        with(clients, async move |cluster| cluster.write(vec![put(key(number), value(number))]).await)
            .expect("written");
    }
    clients.run(400);
}

#[test]
fn log_entries_are_released_only_once_all_members_have_them() {
    let mut clients = regions(1, WorldOptions::default());
    let are_empty = |world: &World| (1..=3).all(|store| log_bytes(world, store) < 1000);
    write(&mut clients);
    assert!(are_empty(&clients.world));

    let snapshots = clients.world.counts().snapshots;
    clients.world.kill(3);
    write(&mut clients);
    // The follower, too: it may be the next leader.
    assert!((1..=2).all(|store| log_bytes(&clients.world, store) > 10_000));
    clients.world.start(3);
    until(&mut clients, 10, is_whole);
    assert_eq!(clients.world.counts().snapshots, snapshots);
    write(&mut clients);
    assert!(are_empty(&clients.world));
}
