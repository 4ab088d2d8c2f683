//! Elections and proposals while nothing fails.

use nokv_proto::Bytes;
use nokv_raftstore::group::raft::{Dropped, Role};

use crate::cluster::Cluster;

fn values(count: usize) -> Vec<Bytes> {
    (0..count).map(|n| Bytes::from(format!("value {n}"))).collect()
}

#[test]
fn a_leader_is_elected_and_proposals_reach_all_in_order_and_once() {
    for count in [1, 3, 5] {
        let mut cluster = Cluster::new(count, count);
        let leader = cluster.elect();
        for value in values(50) {
            cluster.propose(leader, value).expect("it leads");
        }
        cluster.run(2);
        for id in 1..=count {
            assert_eq!(cluster.member(id).state.values, values(50), "member {id} of {count}");
            assert_eq!(cluster.raft(id).leader(), Some(leader));
            let role = if id == leader { Role::Leader } else { Role::Follower };
            assert_eq!(cluster.raft(id).role(), role);
        }
        assert_eq!(cluster.acknowledged.len(), 50);
        assert_eq!(cluster.leaders.len(), 1, "a calm group needs one election");
    }
}

#[test]
fn only_a_leader_takes_proposals() {
    let mut cluster = Cluster::new(3, 1);
    assert_eq!(cluster.propose(1, "early"), Err(Dropped::NotLeader));
    assert_eq!(cluster.raft(1).next_position(), None);
    let leader = cluster.elect();
    let follower = leader % 3 + 1;
    assert_eq!(cluster.propose(follower, "elsewhere"), Err(Dropped::NotLeader));
    let next = cluster.raft(leader).next_position();
    assert_eq!(cluster.propose(leader, "here").ok(), next);
}

/// The event trace of a group whose first leader crashes.
fn history(seed: u64) -> Vec<String> {
    let mut cluster = Cluster::new(3, seed);
    let first = cluster.elect();
    for value in values(20) {
        cluster.propose(first, value).expect("it leads");
    }
    cluster.run(3);
    cluster.crash(first);
    let second = cluster.elect();
    assert_ne!(first, second);
    cluster.propose(second, "after").expect("it leads");
    cluster.restart(first);
    cluster.run(30);
    assert_eq!(cluster.member(first).state.values.len(), 21);
    cluster.trace
}

#[test]
fn the_same_seed_gives_the_same_history() {
    let histories: Vec<Vec<String>> = (0..10).map(history).collect();
    for (seed, before) in histories.iter().enumerate() {
        assert!(before.len() > 200, "only {} events", before.len());
        assert!(*before == history(seed as u64), "seed {seed} has two histories");
    }
    assert!(histories.windows(2).any(|pair| pair[0] != pair[1]), "the seed decides nothing");
}
