//! A region settles on an odd number of voters as the cluster grows and shrinks, or on two where it had three.

use super::*;

/// The stores of the voters and of the learners of each region.
pub fn roles(world: &World) -> Vec<(Vec<u64>, Vec<u64>)> {
    let leaders = world.running().flat_map(|store| store.groups().filter(|group| group.serves()));
    let roles = leaders.map(|group| {
        let stores = |ids: &[u64]| {
            let peers = group.region().peers.iter().filter(|peer| ids.contains(&peer.id));
            Vec::from_iter(peers.map(|peer| peer.store).collect::<BTreeSet<_>>())
        };
        (stores(&group.raft().members().voters), stores(&group.raft().members().learners))
    });
    roles.collect()
}

/// A cluster of the first `founders`, with six regions. The other stores have never run.
pub fn cluster(founders: u64, stores: u64, replicas: u32) -> Clients {
    let mut clients = Clients::new(World::empty(WorldOptions { stores, ..WorldOptions::default() }));
    let first = clients.world.stores()[..founders as usize].to_vec();
    (1..=stores).for_each(|store| clients.world.kill(store));
    (1..=founders).for_each(|store| clients.world.start_with_hints(store, first.clone()));
    let cuts = (1..5).map(key).collect();
    with(&mut clients, async move |cluster| cluster.init_with(first, cuts, replicas).await)
        .expect("a cluster");
    clients
}

/// Starts `store` with the address of `member`.
pub fn join(clients: &mut Clients, store: u64, member: u64) {
    let hint = clients.world.stores().remove(member as usize - 1);
    clients.world.start_with_hints(store, vec![hint]);
}

/// Waits until all regions have these roles, and checks that they keep them.
fn settles(clients: &mut Clients, voters: &[u64], learners: &[u64]) {
    let look = |world: &World| {
        let roles = roles(world);
        that(roles.len() >= 5 && roles.iter().all(|(v, l)| v == voters && l == learners), &roles)
    };
    until(clients, 60, |world| {
        let mut groups = world.running().flat_map(|store| store.groups());
        that(groups.all(|group| group.raft().members().voters_outgoing.is_empty()), "a change is under way")?;
        look(world).and_then(|()| is_whole(world))
    });
    let changes = clients.world.counts().changes;
    clients.run(15_000);
    assert_eq!((look(&clients.world), clients.world.counts().changes), (Ok(()), changes));
}

/// Joins a store, and checks all the while that no region has an even number of voters.
fn grows(clients: &mut Clients, store: u64) {
    join(clients, store, 1);
    for _ in 0..3_000 {
        clients.run(5);
        assert!(
            roles(&clients.world).iter().all(|(voters, _)| voters.len() % 2 == 1),
            "{:?}",
            roles(&clients.world)
        );
    }
}

pub fn writes(clients: &mut Clients) {
    let all = (0..5).map(|number| put(key(number), "")).collect();
    with(clients, async |cluster| cluster.write(all).await).expect("written");
}

pub fn set(clients: &mut Clients, store: u64, state: StoreState) {
    with(clients, async move |cluster| cluster.set_store(store, state).await).expect("noted");
}

#[test]
fn learners_are_promoted_in_pairs() {
    let mut clients = cluster(1, 5, 5);
    grows(&mut clients, 2);
    settles(&mut clients, &[1], &[2]);
    grows(&mut clients, 3);
    settles(&mut clients, &[1, 2, 3], &[]);
    grows(&mut clients, 4);
    settles(&mut clients, &[1, 2, 3], &[4]);
    grows(&mut clients, 5);
    settles(&mut clients, &[1, 2, 3, 4, 5], &[]);
}

#[test]
fn an_even_number_of_founders_has_a_learner() {
    settles(&mut cluster(2, 2, 0), &[1], &[2]);
    settles(&mut cluster(2, 2, 3), &[1], &[2]);
    settles(&mut cluster(4, 4, 5), &[1, 2, 3], &[4]);
}

#[test]
fn the_second_store_may_fill_up_fail_and_be_removed() {
    let mut clients = cluster(2, 2, 0);
    settles(&mut clients, &[1], &[2]);
    with(&mut clients, async |cluster| cluster.merge(4).await).expect("regions with learners merge");
    clients.world.set_disk(2, nokv_sim::Disk::Free(80));
    for _ in 0..20 {
        writes(&mut clients);
        clients.run(50);
    }
    clients.world.set_disk(2, nokv_sim::Disk::Well);
    settles(&mut clients, &[1], &[2]);
    clients.world.kill(2);
    writes(&mut clients);
    set(&mut clients, 2, StoreState::Gone);
    settles(&mut clients, &[1], &[]);
}

#[test]
fn the_only_voter_can_be_drained() {
    let mut clients = cluster(2, 2, 0);
    set(&mut clients, 1, StoreState::Leaving);
    settles(&mut clients, &[2], &[]);
    set(&mut clients, 1, StoreState::Good);
    settles(&mut clients, &[2], &[1]);
}

#[test]
fn sole_voters_of_all_regions_converge_on_one_store() {
    let mut clients = cluster(2, 2, 0);
    with(&mut clients, async |cluster| cluster.move_replica(3, 1, 2).await).expect("moved");
    assert!(roles(&clients.world).iter().any(|(voters, _)| *voters == [2]));
    settles(&mut clients, &[1], &[2]);
}

#[test]
fn a_lost_third_store_keeps_its_votes_until_an_operator_removes_it() {
    let mut clients = cluster(3, 4, 0);
    settles(&mut clients, &[1, 2, 3], &[]);
    clients.world.kill(3);
    clients.run(90_000);
    assert!(roles(&clients.world).iter().all(|(voters, _)| *voters == [1, 2, 3]));
    set(&mut clients, 3, StoreState::Gone);
    settles(&mut clients, &[1, 2], &[]);
    join(&mut clients, 4, 1);
    settles(&mut clients, &[1, 2, 4], &[]);
}

/// Three stores, of which the third is lost and removed.
fn shrunk_to_two() -> Clients {
    let mut clients = cluster(3, 4, 0);
    clients.run(5_000);
    clients.world.kill(3);
    set(&mut clients, 3, StoreState::Gone);
    settles(&mut clients, &[1, 2], &[]);
    clients
}

#[test]
fn neither_of_two_remaining_stores_acknowledges_a_write_alone() {
    let mut clients = shrunk_to_two();
    for paused in [1, 2] {
        clients.world.pause(paused);
        let cluster = clients.client(ClusterOptions { deadline_ms: 10_000, ..ClusterOptions::default() });
        let written = clients.wait(60_000, async move { cluster.write(vec![put(key(0), "")]).await });
        assert!(written.expect("an end").is_err());
        clients.world.resume(paused);
        writes(&mut clients);
    }
}

#[test]
fn neither_a_move_nor_a_drain_nor_a_full_disk_takes_the_second_vote() {
    let mut clients = shrunk_to_two();
    for (from, to) in [(1, 2), (2, 1)] {
        let moved = with(&mut clients, async move |cluster| cluster.move_replica(3, from, to).await);
        assert!(moved.expect_err("refused").to_string().contains("both nodes"));
    }
    set(&mut clients, 2, StoreState::Leaving);
    settles(&mut clients, &[1, 2], &[]);
    set(&mut clients, 2, StoreState::Good);
    clients.world.set_disk(2, nokv_sim::Disk::Free(80));
    settles(&mut clients, &[1, 2], &[]);
}

#[test]
fn the_second_vote_goes_with_its_store_and_returns_with_the_next_one() {
    let mut clients = shrunk_to_two();
    set(&mut clients, 2, StoreState::Gone);
    settles(&mut clients, &[1], &[]);
    join(&mut clients, 4, 1);
    settles(&mut clients, &[1, 4], &[]);
}

#[test]
fn five_voters_become_three_and_a_learner() {
    let mut clients = cluster(5, 5, 0);
    clients.run(5_000);
    clients.world.kill(5);
    set(&mut clients, 5, StoreState::Gone);
    until(&mut clients, 60, |world| {
        let roles = roles(world);
        that(
            roles.len() == 6
                && roles.iter().all(|(voters, learners)| (voters.len(), learners.len()) == (3, 1)),
            &roles,
        )
    });
    clients.world.kill(1);
    writes(&mut clients);
}

/// Changes the replication factor, and checks until all regions have it that none has an even number of
/// voters.
fn resize(clients: &mut Clients, replicas: usize) {
    with(clients, async move |cluster| cluster.configure("replicas", Some(replicas as u64)).await)
        .expect("set");
    for _ in 0..12_000 {
        clients.run(5);
        let roles = roles(&clients.world);
        assert!(roles.iter().all(|(voters, _)| voters.len() % 2 == 1), "{roles:?}");
        if roles.len() == 6 && roles.iter().all(|(voters, _)| voters.len() == replicas) {
            return writes(clients);
        }
    }
    panic!("{:?}", roles(&clients.world));
}

#[test]
fn five_stores_shrink_to_three_and_to_one_and_grow_again() {
    let mut clients = cluster(5, 5, 0);
    resize(&mut clients, 3);
    [1, 5].into_iter().for_each(|store| set(&mut clients, store, StoreState::Leaving));
    settles(&mut clients, &[2, 3, 4], &[]);
    resize(&mut clients, 1);
    [2, 4].into_iter().for_each(|store| set(&mut clients, store, StoreState::Leaving));
    settles(&mut clients, &[3], &[]);
    [1, 2, 4, 5].into_iter().for_each(|store| clients.world.kill(store));
    writes(&mut clients);
    for store in [1, 2, 4, 5] {
        clients.world.start(store);
        set(&mut clients, store, StoreState::Good);
    }
    with(&mut clients, async |cluster| cluster.configure("replicas", None).await).expect("reset");
    settles(&mut clients, &[1, 2, 3, 4, 5], &[]);
}

#[test]
fn a_lower_replication_factor_drops_the_voters_that_are_down() {
    let mut clients = cluster(5, 5, 0);
    clients.run(5_000);
    [1, 2].into_iter().for_each(|store| clients.world.kill(store));
    clients.run(5_000);
    resize(&mut clients, 3);
    assert!(roles(&clients.world).iter().all(|(voters, _)| *voters == [3, 4, 5]));
}
