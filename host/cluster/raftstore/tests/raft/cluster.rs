//! A simulated Raft group in one thread: its members, their disks, and the messages in flight.
//!
//! Tests without faults use [`Cluster::run`]. The random fault test calls the single steps in an order drawn
//! from its seed.
//!
//! Every step checks that:
//! 1. A term has at most one leader.
//! 2. All members apply the same entries, in order and without gaps.

use std::collections::{BTreeMap, BTreeSet};

use nokv_proto::Bytes;
use nokv_proto::v1::{RaftEntry, RaftEntryKind, RaftMessage, RaftSnapshot};
use nokv_raftstore::group::raft::{Change, Dropped, LogPosition, Raft, RaftOptions, Role, Start, Work};

use crate::disk::{Disk, State};
use crate::rng::Rng;

/// A member of the group. Only its disk remains while it is down.
pub struct Member {
    pub raft: Option<Raft>,
    /// The member's applied state, in memory.
    pub state: State,
    pub disk: Disk,
    /// The Raft output that is being persisted.
    pub out: Option<Work>,
}

pub struct Cluster {
    pub members: BTreeMap<u64, Member>,
    /// Messages under way, the oldest first.
    pub in_flight: Vec<RaftMessage>,
    /// Links (from, to) that drop all messages.
    pub partitions: BTreeSet<(u64, u64)>,
    /// Members that are permanently removed.
    pub gone: BTreeSet<u64>,
    pub rng: Rng,
    pub options: RaftOptions,
    /// The event trace, one line per event.
    pub trace: Vec<String>,
    /// The committed entry at each index.
    pub chosen: BTreeMap<u64, RaftEntry>,
    /// The leader of each term.
    pub leaders: BTreeMap<u64, u64>,
    /// The data of snapshots, by the number of the file.
    files: BTreeMap<u64, State>,
    /// Proposed values that are not yet applied, by proposer and log position.
    waiting: BTreeMap<(u64, LogPosition), Bytes>,
    /// Values whose proposer was told that they are committed.
    pub acknowledged: BTreeSet<Bytes>,
    /// The number of installed snapshots.
    pub installed: usize,
    starts: u64,
}

impl Cluster {
    /// A new group of members 1 to `count`.
    pub fn new(count: u64, seed: u64) -> Self {
        Self::with_options(count, seed, RaftOptions::default())
    }

    pub fn with_options(count: u64, seed: u64, options: RaftOptions) -> Self {
        let mut cluster = Self {
            members: BTreeMap::new(),
            in_flight: Vec::new(),
            partitions: BTreeSet::new(),
            gone: BTreeSet::new(),
            rng: Rng::new(seed),
            options,
            trace: Vec::new(),
            chosen: BTreeMap::new(),
            leaders: BTreeMap::new(),
            files: BTreeMap::new(),
            waiting: BTreeMap::new(),
            acknowledged: BTreeSet::new(),
            installed: 0,
            starts: seed,
        };
        let voters: Vec<u64> = (1..=count).collect();
        for id in 1..=count {
            cluster.add(id, Disk::of(&Start::of_new_group(id, &voters, 0)));
        }
        cluster
    }

    fn add(&mut self, id: u64, disk: Disk) {
        let state = State::default();
        self.members.insert(id, Member { raft: None, state, disk, out: None });
        self.restart(id);
    }

    pub fn note(&mut self, what: String) {
        self.trace.push(what);
    }

    pub fn member(&mut self, id: u64) -> &mut Member {
        self.members.get_mut(&id).unwrap_or_else(|| panic!("member {id} was never started"))
    }

    pub fn raft(&mut self, id: u64) -> &mut Raft {
        self.member(id).raft.as_mut().unwrap_or_else(|| panic!("member {id} is down"))
    }

    /// Ids of the members that run.
    pub fn up(&self) -> Vec<u64> {
        self.members.iter().filter(|(_, member)| member.raft.is_some()).map(|(id, _)| *id).collect()
    }

    /// The leader of the highest term, if it has applied an entry of that term.
    pub fn leader(&self) -> Option<u64> {
        let rafts = self.members.iter().filter_map(|(id, member)| Some((*id, member.raft.as_ref()?)));
        let leaders = rafts.filter(|(_, raft)| raft.role() == Role::Leader);
        leaders.max_by_key(|(_, raft)| raft.term()).filter(|(_, raft)| raft.serves()).map(|(id, _)| id)
    }

    // Single steps.

    pub fn tick(&mut self, id: u64) {
        if self.member(id).out.is_none() {
            self.note(format!("{id} ticks"));
            self.raft(id).tick();
            self.check_one_leader(id);
        }
    }

    fn check_one_leader(&mut self, id: u64) {
        let raft = self.raft(id);
        if raft.role() == Role::Leader {
            let term = raft.term();
            let first = *self.leaders.entry(term).or_insert(id);
            assert_eq!(first, id, "two leaders of term {term}");
        }
    }

    /// Delivers a message. The receiver must have no outstanding `Work`.
    pub fn deliver(&mut self, message: RaftMessage) {
        let (from, to) = (message.from, message.to);
        if self.gone.contains(&to) || self.partitions.contains(&(from, to)) {
            return;
        }
        if !self.members.contains_key(&to) {
            self.add(to, Disk::of(&Start::of_new_member(to, 0)));
        }
        if self.member(to).raft.is_some() {
            self.note(format!("{to} gets {message:?}"));
            self.raft(to).step(message).unwrap_or_else(|bad| panic!("member {to} refused: {bad}"));
            self.check_one_leader(to);
        }
    }

    /// Takes a member's `Work` and sends the messages that need not wait for the disk. False if there is no
    /// work.
    pub fn begin(&mut self, id: u64) -> bool {
        let Some(mut work) = self.raft(id).work() else { return false };
        self.note(format!("{id} stores {work:?}"));
        self.send(id, std::mem::take(&mut work.messages));
        self.member(id).out = Some(work);
        true
    }

    fn send(&mut self, id: u64, messages: Vec<RaftMessage>) {
        for message in messages.iter().filter(|message| message.snapshot.is_some()) {
            self.raft(id).snapshot_left(message.to);
        }
        self.in_flight.extend(messages);
    }

    /// Persists a member's `Work` and sends the remaining messages.
    pub fn finish(&mut self, id: u64) {
        let Some(work) = self.member(id).out.take() else { return };
        if self.write(id, &work) {
            let member = self.member(id);
            member.state = member.disk.state.clone();
            self.installed += 1;
        }
        let after = self.raft(id).stored();
        self.send(id, after.messages);
        self.check_one_leader(id);
    }

    /// Writes `work` to a member's disk. True if a snapshot replaced the applied state.
    fn write(&mut self, id: u64, work: &Work) -> bool {
        let data = work.snapshot.as_ref().map(|snapshot| self.files[&snapshot.file].clone());
        self.member(id).disk.write(work, data)
    }

    /// Applies what is committed, at most `bytes` at a time.
    pub fn apply(&mut self, id: u64, bytes: usize) {
        while self.member(id).out.is_none() {
            let member = self.member(id);
            let Some(raft) = &mut member.raft else { return };
            let from = member.state.applied.index + 1;
            let entries = raft.entries(from, raft.committed(), bytes);
            let Some(last) = entries.last().map(|entry| entry.index) else {
                assert!(raft.committed() < from, "member {id} does not give out entry {from}");
                return;
            };
            for entry in entries {
                self.apply_one(id, entry);
            }
            self.raft(id).applied(last);
        }
    }

    fn apply_one(&mut self, id: u64, entry: RaftEntry) {
        let position = LogPosition { term: entry.term, index: entry.index };
        let chosen = self.chosen.entry(entry.index).or_insert_with(|| entry.clone());
        assert_eq!(*chosen, entry, "member {id} applies another entry");
        if let Some(value) = self.waiting.remove(&(id, position)) {
            assert_eq!(value, entry.data, "another value stands at {position:?}");
            self.acknowledged.insert(value);
        }
        let member = self.member(id);
        assert_eq!(entry.index, member.state.applied.index + 1, "member {id} left entries out");
        if entry.kind() != RaftEntryKind::Normal {
            member.state.members = member.raft.as_mut().expect("it runs").apply_change(&entry);
        } else if !entry.data.is_empty() {
            member.state.values.push(entry.data);
        }
        member.state.applied = position;
    }

    /// Persists a member's applied state, and compacts its log to the last `keep` applied entries.
    pub fn flush(&mut self, id: u64, keep: u64) {
        let member = self.member(id);
        if let (Some(raft), None) = (&mut member.raft, &member.out) {
            let cut = member.state.applied.index.saturating_sub(keep);
            raft.compact(cut);
            member.disk.flush(&member.state, cut);
        }
    }

    /// Gives a leader the snapshot that one of its followers needs.
    pub fn offer_snapshot(&mut self, id: u64) {
        let member = self.member(id);
        let (Some(raft), None) = (&mut member.raft, &member.out) else { return };
        let Some(to) = raft.snapshot_wanted(|_| false) else { return };
        let state = member.state.clone();
        let file = self.files.len() as u64;
        let (LogPosition { term, index }, members) = (state.applied, Some(state.members.clone()));
        self.files.insert(file, state);
        let offered = self.raft(id).offer_snapshot(to, &RaftSnapshot { members, index, term, file });
        self.note(format!("{id} offers {to} a snapshot of {index}: {offered}"));
    }

    /// Crashes a member. Outstanding `Work` reaches its disk entirely or not at all.
    pub fn crash(&mut self, id: u64) {
        self.note(format!("{id} crashes"));
        let half_done = self.member(id).out.take();
        if let Some(work) = half_done
            && self.rng.one_in(2)
        {
            self.write(id, &work);
        }
        self.member(id).raft = None;
        self.waiting.retain(|(proposer, _), _| *proposer != id);
    }

    /// Starts a member from its disk.
    pub fn restart(&mut self, id: u64) {
        self.starts += 1;
        let (options, seed) = (self.options.clone(), self.starts);
        let member = self.member(id);
        member.state = member.disk.state.clone();
        let raft = Raft::new(member.disk.start(id, options, seed));
        member.raft = Some(raft.unwrap_or_else(|bad| panic!("{bad}")));
        self.note(format!("{id} starts"));
    }

    // Client operations.

    /// Proposes a value that was never proposed before.
    pub fn propose(&mut self, id: u64, value: impl Into<Bytes>) -> Result<LogPosition, Dropped> {
        let value = value.into();
        let position = self.raft(id).propose(value.clone())?;
        self.note(format!("{id} proposes {value:?} at {position:?}"));
        self.waiting.insert((id, position), value);
        Ok(position)
    }

    pub fn change(&mut self, id: u64, steps: &[Change]) -> Result<LogPosition, Dropped> {
        let position = self.raft(id).propose_change(steps, Default::default());
        self.note(format!("{id} proposes {steps:?}: {position:?}"));
        position
    }

    // Running without faults.

    /// Persists, delivers and applies until all members are idle.
    pub fn settle(&mut self) {
        loop {
            let mut is_busy = !self.in_flight.is_empty();
            for message in std::mem::take(&mut self.in_flight) {
                self.deliver(message);
            }
            for id in self.up() {
                while self.begin(id) {
                    self.finish(id);
                    is_busy = true;
                }
                self.apply(id, 1 << 20);
                self.offer_snapshot(id);
            }
            if !is_busy {
                return;
            }
        }
    }

    /// Runs all members for `ticks` ticks without faults.
    pub fn run(&mut self, ticks: usize) {
        for _ in 0..ticks {
            for id in self.up() {
                self.tick(id);
            }
            self.settle();
        }
    }

    /// Waits for a leader that serves.
    pub fn elect(&mut self) -> u64 {
        for _ in 0..200 {
            self.run(1);
            if let Some(leader) = self.leader() {
                return leader;
            }
        }
        panic!("nobody leads after 200 ticks");
    }

    /// Partitions a member from all others.
    pub fn isolate(&mut self, id: u64) {
        for other in self.members.keys().copied().filter(|other| *other != id).collect::<Vec<_>>() {
            self.partitions.extend([(id, other), (other, id)]);
        }
    }
}
