//! Tests of the scheduling actions chosen for regions of a small cluster.

use super::*;

/// Healthy stores with ids from 1. `bytes` gives their sizes in units of `REGION_BYTES`.
pub fn stores(bytes: &[u64]) -> Stores {
    let view = |bytes: &u64| StoreView {
        state: StoreState::Good,
        is_removed: false,
        zone: String::new(),
        bytes: bytes * REGION_BYTES,
        led: 0,
        is_absent: false,
        load: Work::default(),
        is_busy: false,
        incoming: 0,
        outgoing: 0,
        no_data: false,
        is_healthy: true,
        lacks_links: false,
        health: DiskHealth::Well,
        available_bytes: u64::MAX,
    };
    (1..).zip(bytes.iter().map(view)).collect()
}

/// A test region. A voter on store n has peer id 10 + n, a learner 20 + n. The first voter is the leader.
struct Case {
    region: Region,
    members: RaftMembers,
    ready: Vec<u64>,
    split_key: Bytes,
}

impl Case {
    fn new(voters: &[u64], learners: &[u64]) -> Self {
        let (voting, learning) = (voters.iter().map(|n| 10 + n), learners.iter().map(|n| 20 + n));
        let stores = voters.iter().chain(learners);
        let peers = voting
            .clone()
            .chain(learning.clone())
            .zip(stores)
            .map(|(id, &store)| Peer { id, store })
            .collect();
        let members =
            RaftMembers { voters: voting.collect(), learners: learning.collect(), ..RaftMembers::default() };
        let ready = members.voters.iter().chain(&members.learners).copied().collect();
        Self { region: Region { id: 5, peers, ..Region::default() }, members, ready, split_key: Bytes::new() }
    }

    fn plan(&self, stores: &Stores) -> Option<Action> {
        self.plan_for(stores, 3)
    }

    /// Plans the region's next scheduling action. If the region is to have only one voter, the first healthy
    /// store is the preferred store for it.
    fn plan_for(&self, stores: &Stores, replicas: usize) -> Option<Action> {
        let primary = stores.iter().find(|(_, store)| store.state == StoreState::Good).map(|(id, _)| *id);
        let Self { region, members, ready, split_key } = self;
        let leader = region.peers[0].store;
        plan(
            &RegionView {
                region,
                members,
                ready,
                bytes: 0,
                load: Work::default(),
                heat: Heat::Cool,
                was_split: false,
                source: None,
                leader_share: None,
                split_key,
                leader,
                partner: None,
                wanted_leader: None,
                primary,
            },
            stores,
            replicas,
            true,
        )
    }
}

#[test]
fn a_region_that_is_as_it_should_be_is_left_alone() {
    assert_eq!(Case::new(&[1, 2, 3], &[]).plan(&stores(&[1, 1, 1])), None);
    assert_eq!(Case::new(&[1, 2, 3], &[]).plan(&stores(&[2, 2, 2, 1])), None, "a small difference");
    let under_way = RaftMembers { voters_outgoing: vec![11], ..Case::new(&[1], &[]).members };
    assert_eq!(Case { members: under_way, ..Case::new(&[1], &[]) }.plan(&stores(&[1, 1, 1])), None);
}

#[test]
fn a_new_store_takes_over_step_by_step() {
    let stores = stores(&[9, 8, 9, 0]);
    assert_eq!(Case::new(&[1, 2, 3], &[]).plan(&stores), Some(Action::Move { from: 3, to: 4 }));
    let mut case = Case::new(&[1, 2, 3], &[4]);
    case.ready.retain(|id| *id != 24);
    assert_eq!(case.plan(&stores), None, "its data is on the way");
    assert_eq!(Case::new(&[1, 2, 3], &[4]).plan(&stores), Some(Action::Members(vec![24], vec![13])));
    // The voter to be removed is the leader.
    assert_eq!(Case::new(&[3, 1, 2], &[4]).plan(&stores), Some(Action::Leader(11)));
}

#[test]
fn replicas_on_lost_and_leaving_stores_are_made_anew() {
    for state in [StoreState::Gone, StoreState::Leaving] {
        let mut all = stores(&[1, 1, 1, 5]);
        all.entry(2).and_modify(|store| store.state = state);
        assert_eq!(Case::new(&[1, 2, 3], &[]).plan(&all), Some(Action::Add(4)));
        assert_eq!(Case::new(&[1, 2, 3], &[4]).plan(&all), Some(Action::Members(vec![24], vec![12])));
        assert_eq!(Case::new(&[2, 1, 3], &[]).plan(&all), Some(Action::Leader(11)), "the leader goes first");
        all.remove(&4);
        assert_eq!(Case::new(&[1, 2, 3], &[]).plan(&all), None, "there is nowhere to go");
        assert_eq!(Case::new(&[1, 3], &[2]).plan(&all), Some(Action::Members(Vec::new(), vec![22])));
    }
}

#[test]
fn there_are_as_many_replicas_as_wanted() {
    assert_eq!(Case::new(&[1], &[]).plan(&stores(&[1, 2, 1])), Some(Action::Add(3)));
    assert_eq!(Case::new(&[1], &[3]).plan(&stores(&[1, 2, 1])), Some(Action::Add(2)));
    let both = Action::Members(vec![22, 23], Vec::new());
    assert_eq!(Case::new(&[1], &[2, 3]).plan(&stores(&[1, 2, 1])), Some(both));
    // Draining one of two stores moves its replica to the other store.
    let mut two = stores(&[1, 1]);
    two.entry(1).and_modify(|store| store.state = StoreState::Leaving);
    assert_eq!(Case::new(&[1], &[]).plan(&two), Some(Action::Add(2)));
    assert_eq!(Case::new(&[1], &[2]).plan(&two), Some(Action::Members(vec![22], Vec::new())));
    assert_eq!(Case::new(&[1, 2], &[]).plan(&two), Some(Action::Leader(12)));
    assert_eq!(Case::new(&[2, 1], &[]).plan(&two), Some(Action::Members(Vec::new(), vec![11])));
    assert_eq!(Case::new(&[1, 3], &[]).plan(&stores(&[1, 2, 1])), Some(Action::Add(2)));
    let four = Case::new(&[1, 2, 3, 4], &[]);
    assert_eq!(four.plan(&stores(&[9, 1, 2, 1])), Some(Action::Members(Vec::new(), vec![13])));
}

#[test]
fn zones_come_before_bytes() {
    let mut all = stores(&[5, 5, 5, 1, 9]);
    for (store, zone) in [(1, "a"), (2, "b"), (3, "b"), (4, "b"), (5, "c")] {
        all.entry(store).and_modify(|view| view.zone = zone.to_owned());
    }
    let region = Case::new(&[1, 2], &[]);
    assert_eq!(region.plan(&all), Some(Action::Add(5)));
    assert_eq!(Case::new(&[1, 2, 3], &[5]).plan(&all), Some(Action::Members(vec![25], vec![13])));
    // No move: the source store has no more data than the target.
    all.entry(5).and_modify(|view| view.state = StoreState::Gone);
    all.entry(2).and_modify(|view| view.bytes = 9 * REGION_BYTES);
    all.entry(4).and_modify(|view| view.zone = "a".to_owned());
    all.entry(3).and_modify(|view| view.zone = "c".to_owned());
    all.entry(1).and_modify(|view| view.bytes = REGION_BYTES);
    assert_eq!(region.plan(&all), Some(Action::Add(3)));
    assert_eq!(Case::new(&[1, 2, 3], &[]).plan(&all), None);
}

#[test]
fn leaders_and_splits() {
    let mut all = stores(&[1, 1, 1]);
    all.entry(1).and_modify(|store| store.led = 3);
    all.entry(2).and_modify(|store| store.led = 1);
    let mut case = Case::new(&[1, 2, 3], &[]);
    assert_eq!(case.plan(&all), Some(Action::Leader(13)));
    case.ready = vec![11, 12];
    assert_eq!(case.plan(&all), Some(Action::Leader(12)), "the other one lags");
    case.split_key = Bytes::from_static(b"m");
    assert_eq!(case.plan(&all), Some(Action::Split(Bytes::from_static(b"m"))));
}

#[test]
fn a_second_or_fourth_replica_waits_as_a_learner() {
    let (two, four) = (stores(&[9, 0]), stores(&[9, 9, 9, 0]));
    assert_eq!(Case::new(&[1], &[]).plan(&two), Some(Action::Add(2)));
    assert_eq!(Case::new(&[1], &[2]).plan(&two), None);
    assert_eq!(Case::new(&[1, 2, 3], &[]).plan_for(&four, 5), Some(Action::Add(4)));
    assert_eq!(Case::new(&[1, 2, 3], &[4]).plan_for(&four, 5), None);
    let mut case = Case::new(&[1], &[2, 3]);
    case.ready.retain(|id| *id != 23);
    assert_eq!(case.plan(&stores(&[1, 1, 1])), None, "one learner alone gets no vote");
    let case = Case { split_key: Bytes::from_static(b"m"), ..Case::new(&[1], &[2]) };
    assert_eq!(case.plan(&two), Some(Action::Split(Bytes::from_static(b"m"))));
}

#[test]
fn an_even_number_of_voters_is_made_odd() {
    let two = stores(&[1, 1]);
    assert_eq!(Case::new(&[1, 2], &[]).plan(&two), Some(Action::Demote(Peer { id: 12, store: 2 })));
    assert_eq!(Case::new(&[2, 1], &[]).plan(&two), Some(Action::Leader(11)), "all votes go to one store");
    assert_eq!(Case::new(&[2], &[1]).plan(&two), Some(Action::Members(vec![21], Vec::new())));
    let mut case = Case::new(&[1, 2, 3, 4], &[]);
    case.ready.retain(|id| *id != 12);
    assert_eq!(case.plan_for(&stores(&[1; 4]), 5), Some(Action::Demote(Peer { id: 12, store: 2 })));
    // When a region's only replica moves, leadership goes to the new store, and then the old peer is removed.
    assert_eq!(Case::new(&[1, 2], &[]).plan_for(&stores(&[9, 1]), 1), Some(Action::Leader(12)));
    assert_eq!(
        Case::new(&[2, 1], &[]).plan_for(&stores(&[9, 1]), 1),
        Some(Action::Members(Vec::new(), vec![11]))
    );
}

#[test]
fn only_an_operator_takes_a_vote_without_a_replacement() {
    let (mut all, mut case) = (stores(&[1, 1, 1]), Case::new(&[1, 2, 3], &[]));
    all.entry(3).and_modify(|store| store.state = StoreState::Gone);
    assert_eq!(case.plan(&all), None);
    all.entry(3).and_modify(|store| store.is_removed = true);
    assert_eq!(case.plan(&all), Some(Action::Members(Vec::new(), vec![13])));
    case.ready.retain(|id| *id != 12);
    assert_eq!(case.plan(&all), None, "the removed store is part of the majority");
}

#[test]
fn a_cluster_that_has_shrunk_to_two_stores_keeps_two_voters() {
    for state in [StoreState::Gone, StoreState::Leaving] {
        let mut all = stores(&[1, 1, 1]);
        all.entry(3).and_modify(|store| store.state = state);
        assert_eq!(Case::new(&[1, 2], &[]).plan(&all), None);
        assert_eq!(Case::new(&[2, 1], &[]).plan(&all), None);
        assert_eq!(Case::new(&[1], &[2]).plan(&all), Some(Action::Members(vec![22], Vec::new())));
        assert_eq!(Case::new(&[1], &[]).plan(&all), Some(Action::Add(2)));
        assert_eq!(Case::new(&[1], &[]).plan_for(&all, 1), None);
    }
}

#[test]
fn the_second_voter_goes_only_by_a_removal_that_leaves_one_store() {
    let (mut all, two) = (stores(&[1, 1, 1]), Case::new(&[1, 2], &[]));
    all.entry(3).and_modify(|store| store.state = StoreState::Gone);
    for state in [StoreState::Leaving, StoreState::Gone] {
        all.entry(2).and_modify(|store| store.state = state);
        assert_eq!(two.plan(&all), None);
    }
    all.entry(2).and_modify(|store| store.is_removed = true);
    assert_eq!(two.plan(&all), Some(Action::Members(Vec::new(), vec![12])));

    all.entry(3).and_modify(|store| store.state = StoreState::Good);
    assert_eq!(two.plan(&all), Some(Action::Add(3)));
    assert_eq!(Case::new(&[1, 2], &[3]).plan(&all), Some(Action::Members(vec![23], vec![12])));
    all.entry(3).and_modify(|store| store.available_bytes = 0);
    assert_eq!(two.plan(&all), None, "the third store may get space");
}

#[test]
fn a_lower_replication_factor_removes_voters_in_pairs_and_keeps_the_zones() {
    let removes = |ids: [u64; 2]| Some(Action::Members(Vec::new(), ids.to_vec()));
    let (mut all, mut five) = (stores(&[1; 5]), Case::new(&[1, 2, 3, 4, 5], &[]));
    assert_eq!(five.plan_for(&all, 3), removes([15, 14]));
    assert_eq!(Case::new(&[3, 1, 2], &[]).plan_for(&all, 1), removes([12, 11]));
    for (store, zone) in all.values_mut().zip(["a", "a", "b", "b", "c"]) {
        store.zone = zone.to_owned();
    }
    assert_eq!(five.plan_for(&all, 3), removes([14, 12]));
    five.ready.retain(|id| *id != 13);
    assert_eq!(five.plan_for(&all, 3), removes([13, 12]), "a lagging voter goes first");
    five.ready.truncate(1);
    assert_eq!(five.plan_for(&all, 3), None, "the rest would have no majority");
}
