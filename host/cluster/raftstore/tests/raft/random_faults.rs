//! Seeded random fault injection: lost, duplicated and reordered messages, one-way partitions, crashes during
//! writes, log compaction, snapshots, membership changes and leader transfers. [`Cluster`] checks every step.
//! At the end the faults stop and the group must make progress.
//!
//! `NOKV_RAFT_SEEDS=1000` sets the number of seeds. A failure prints its seed; `NOKV_RAFT_SEED=7` runs only
//! that one.

use std::collections::BTreeSet;
use std::ops::AddAssign;

use nokv_proto::Bytes;
use nokv_proto::v1::RaftMembers;
use nokv_raftstore::group::raft::{Change, RaftOptions, Role};

use crate::cluster::Cluster;

const SEEDS: u64 = 60;
const STEPS: usize = 20_000;

/// Event counts of a run. A run in which nothing happens would prove nothing.
#[derive(Debug, Default, Clone, Copy)]
struct Counts {
    committed: usize,
    elections: usize,
    crashes: usize,
    snapshots: usize,
    changes: usize,
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.committed += other.committed;
        self.elections += other.elections;
        self.crashes += other.crashes;
        self.snapshots += other.snapshots;
        self.changes += other.changes;
    }
}

struct RandomRun {
    cluster: Cluster,
    values: usize,
    next_id: u64,
    /// One in this many opportunities for a crash or partition is taken.
    fault_one_in: usize,
    counts: Counts,
}

impl RandomRun {
    fn new(seed: u64) -> Self {
        let options = RaftOptions {
            message_bytes_max: 200,
            inflight_messages_max: 4,
            uncommitted_bytes_max: 400,
            ..RaftOptions::default()
        };
        let cluster = Cluster::with_options(3 + seed % 3, seed, options);
        let fault_one_in = [1, 4, 16][seed as usize / 3 % 3];
        Self { cluster, values: 0, next_id: 10, fault_one_in, counts: Counts::default() }
    }

    /// Starts persisting a member's `Work`, and finishes now or in a later step.
    fn store(&mut self, id: u64) {
        if self.cluster.member(id).out.is_some() || (self.cluster.begin(id) && self.cluster.rng.one_in(2)) {
            self.cluster.finish(id);
        }
    }

    fn step(&mut self) {
        let up = self.cluster.up();
        let id = self.cluster.rng.pick(&up);
        match (self.cluster.rng.below(1000), id) {
            (0..150, Some(id)) => self.cluster.tick(id),
            (150..600, _) => self.deliver(),
            (600..850, Some(id)) => self.store(id),
            (850..900, Some(id)) => {
                let bytes = self.cluster.rng.below(200);
                self.cluster.apply(id, bytes);
            }
            (900..945, Some(id)) => self.propose(id),
            (945..955, Some(id)) => {
                let keep = self.cluster.rng.below(10) as u64;
                self.cluster.flush(id, keep);
            }
            (955..970, Some(id)) => self.cluster.offer_snapshot(id),
            (970..974, Some(id)) => self.change(id),
            (974..980, _) => self.cluster.partitions.clear(),
            (980..990, _) => self.restart(),
            (990..1000, Some(id)) if self.cluster.rng.one_in(self.fault_one_in) => self.fail(id),
            _ => {}
        }
    }

    fn fail(&mut self, id: u64) {
        match self.cluster.rng.below(4) {
            0 => self.disturb(id),
            1 => self.partition(id),
            _ if self.cluster.up().len() > 2 => {
                self.counts.crashes += 1;
                self.cluster.crash(id);
            }
            _ => {}
        }
    }

    /// Delivers, drops or duplicates a random message in flight.
    fn deliver(&mut self) {
        let Cluster { in_flight, rng, members, .. } = &mut self.cluster;
        if in_flight.is_empty() {
            return;
        }
        // Mostly the oldest ones.
        let among = if rng.one_in(4) { in_flight.len() } else { in_flight.len().min(3) };
        let at = rng.below(among);
        if members.get(&in_flight[at].to).is_some_and(|member| member.out.is_some()) {
            return;
        }
        let message = if rng.one_in(20) { in_flight[at].clone() } else { in_flight.remove(at) };
        if !rng.one_in(20) {
            self.cluster.deliver(message);
        }
    }

    fn free_leader(&mut self, id: u64) -> bool {
        let member = self.cluster.member(id);
        member.out.is_none() && member.raft.as_ref().is_some_and(|raft| raft.role() == Role::Leader)
    }

    fn propose(&mut self, id: u64) {
        for _ in 0..self.cluster.rng.below(4) {
            if self.free_leader(id) {
                self.values += 1;
                let padding = ".".repeat(self.cluster.rng.below(100));
                let value = Bytes::from(format!("{}{padding}", self.values));
                // A dropped proposal is not expected to commit.
                let _ = self.cluster.propose(id, value);
            }
        }
    }

    /// Proposes a membership change of one to three members. It may be refused.
    fn change(&mut self, id: u64) {
        if !self.free_leader(id) {
            return;
        }
        let RaftMembers { voters, learners, .. } = self.cluster.raft(id).members().clone();
        let mut steps = Vec::new();
        for _ in 0..=self.cluster.rng.below(3) {
            let voter = self.cluster.rng.pick(&voters).expect("a group has voters");
            let learner = self.cluster.rng.pick(&learners);
            steps.push(match (self.cluster.rng.below(4), learner) {
                (0, Some(learner)) => Change::Voter(learner),
                (1, Some(learner)) => Change::Remove(learner),
                (2, _) if voters.len() > 3 => Change::Remove(voter),
                (3, _) if voters.len() > 3 => Change::Learner(voter),
                _ if voters.len() + learners.len() < 7 => {
                    self.next_id += 1;
                    Change::Learner(self.next_id)
                }
                _ => continue,
            });
        }
        self.counts.changes += usize::from(self.cluster.change(id, &steps).is_ok());
    }

    /// Injects a leader transfer, an election, or a report of an unreachable peer or a lost snapshot.
    fn disturb(&mut self, id: u64) {
        let Cluster { members, rng, .. } = &mut self.cluster;
        let others: Vec<u64> = members.keys().copied().collect();
        let (what, to) = (rng.below(4), rng.pick(&others).expect("there are members"));
        if self.cluster.member(id).out.is_some() {
            return;
        }
        self.cluster.note(format!("{id} is disturbed: {what}, {to}"));
        match what {
            0 => self.cluster.raft(id).transfer(to),
            1 => self.cluster.raft(id).unreachable(to),
            2 => self.cluster.raft(id).snapshot_lost(to),
            _ => self.cluster.raft(id).campaign(),
        }
    }

    fn partition(&mut self, id: u64) {
        let others: Vec<u64> = self.cluster.members.keys().copied().filter(|other| *other != id).collect();
        match self.cluster.rng.below(3) {
            0 => self.cluster.isolate(id),
            way => {
                if let Some(other) = self.cluster.rng.pick(&others) {
                    self.cluster.partitions.insert(if way == 1 { (id, other) } else { (other, id) });
                }
            }
        }
    }

    fn restart(&mut self) {
        let down = self.cluster.members.iter().filter(|(_, member)| member.raft.is_none());
        let down: Vec<u64> = down.map(|(id, _)| *id).collect();
        if let Some(id) = self.cluster.rng.pick(&down) {
            self.cluster.restart(id);
        }
    }

    /// Stops all faults. The group must elect a leader, finish its membership changes and catch up all
    /// members.
    fn recover(&mut self) {
        self.cluster.partitions.clear();
        while self.cluster.up().len() < self.cluster.members.len() {
            self.restart();
        }
        for id in self.cluster.up() {
            self.cluster.finish(id);
        }
        let mut last = None;
        for _ in 0..600 {
            self.cluster.run(1);
            let Some(leader) = self.cluster.leader() else { continue };
            if last.is_none() {
                last = self.cluster.propose(leader, "last").ok();
            }
            let members = self.cluster.raft(leader).members().clone();
            let RaftMembers { voters, learners, voters_outgoing, .. } = members;
            let is_done = |id: &u64| {
                let value = self.cluster.members[id].state.values.last();
                value.is_some_and(|value| value == "last")
            };
            if voters_outgoing.is_empty() && voters.iter().chain(&learners).all(is_done) {
                return;
            }
        }
        panic!("no progress after 600 calm ticks: leader {:?}, last {last:?}", self.cluster.leader());
    }

    fn check(&self, seed: u64) {
        let chosen: Vec<&Bytes> = self
            .cluster
            .chosen
            .values()
            .filter(|e| e.kind == 0 && !e.data.is_empty())
            .map(|e| &e.data)
            .collect();
        let once: BTreeSet<&Bytes> = chosen.iter().copied().collect();
        assert_eq!(once.len(), chosen.len(), "seed {seed}: a value was committed twice");
        for value in &self.cluster.acknowledged {
            assert!(once.contains(value), "seed {seed}: {value:?} was acknowledged and is lost");
        }
        for (id, member) in &self.cluster.members {
            let prefix = chosen.iter().copied().take(member.state.values.len());
            assert!(member.state.values.iter().eq(prefix), "seed {seed}: member {id} has another history");
        }
    }
}

fn run(seed: u64) -> (Counts, Vec<String>) {
    let mut random_run = RandomRun::new(seed);
    for _ in 0..STEPS {
        random_run.step();
    }
    random_run.recover();
    random_run.check(seed);
    let cluster = random_run.cluster;
    let counts = Counts {
        committed: cluster.chosen.len(),
        elections: cluster.leaders.len(),
        snapshots: cluster.installed,
        ..random_run.counts
    };
    (counts, cluster.trace)
}

/// Prints the seed if the run panics.
struct SeedReporter(u64);

impl Drop for SeedReporter {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("repeat it with NOKV_RAFT_SEED={}", self.0);
        }
    }
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{variable} is a number")))
}

#[test]
fn nothing_committed_is_lost_or_changed_and_the_group_recovers() {
    if let Some(seed) = number("NOKV_RAFT_SEED") {
        println!("{:?}", run(seed).0);
        return;
    }
    let mut all = Counts::default();
    for seed in 0..number("NOKV_RAFT_SEEDS").unwrap_or(SEEDS) {
        let _reporter = SeedReporter(seed);
        all += run(seed).0;
    }
    println!("{all:?}");
}

#[test]
fn a_seed_determines_the_run() {
    for seed in 1000..1005 {
        let _reporter = SeedReporter(seed);
        assert!(run(seed).1 == run(seed).1, "seed {seed} has two histories");
    }
}
