//! Leaders stay together until their store is busy.

use super::*;

const REGIONS: usize = 9;

/// Runs all stores at a utilization. Returns the store that then leads all data regions, if one does.
fn leader_after(clients: &mut Clients, percent: u32, seconds: u64) -> Option<u64> {
    (1..=3).for_each(|store| clients.world.set_utilization(store, percent));
    clients.run(seconds * 1000);
    assert_eq!(clients.world.ended(), [""; 0]);
    (1..=3).find(|id| {
        let groups = clients.world.store(*id).into_iter().flat_map(|store| store.groups());
        groups.filter(|group| group.region().id != 1 && group.leader_term().is_some()).count() == REGIONS
    })
}

#[test]
fn leaders_spread_at_saturation_and_gather_after_a_long_calm() {
    let mut clients = regions(REGIONS as u64, WorldOptions::default());
    let leader = leader_after(&mut clients, 10, 15).expect("one store leads");
    assert_eq!(leader_after(&mut clients, 95, 3), Some(leader), "a burst");
    assert_eq!(leader_after(&mut clients, 80, 20), Some(leader));
    clients.world.set_utilization(leader, 95);
    until(&mut clients, 20, |world| that((1..=3).all(|store| led(world, store) >= 3), led(world, leader)));
    assert_eq!(leader_after(&mut clients, 40, 90), None);
    assert_eq!(leader_after(&mut clients, 10, 50), None);
    assert!(leader_after(&mut clients, 10, 25).is_some());
}

#[test]
fn leaders_gather_after_a_failover_and_stay_when_the_store_returns() {
    let mut clients = regions(REGIONS as u64, WorldOptions::default());
    let first = leader_after(&mut clients, 10, 15).expect("one store leads");
    clients.world.kill(first);
    let second = leader_after(&mut clients, 10, 25).expect("another store leads");
    clients.world.start(first);
    assert_eq!(leader_after(&mut clients, 10, 20), Some(second));
}

#[test]
fn move_leader_is_not_undone_and_moves_no_other_leader() {
    let mut clients = regions(REGIONS as u64, WorldOptions::default());
    let other = leader_after(&mut clients, 10, 15).expect("one store leads") % 3 + 1;
    with(&mut clients, async move |cluster| cluster.move_leader(2, other).await).expect("a transfer");
    assert_eq!(leader_after(&mut clients, 10, 40), None);
    let groups = clients.world.store(other).expect("it runs").groups();
    let leading = groups.filter(|group| group.region().id != 1 && group.leader_term().is_some());
    assert_eq!(leading.map(|group| group.region().id).collect::<Vec<_>>(), [2]);
}
