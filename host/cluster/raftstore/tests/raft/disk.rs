//! A member's simulated disk: the only state that survives a crash.

use nokv_proto::Bytes;
use nokv_proto::v1::{RaftEntry, RaftMembers};
use nokv_raftstore::group::raft::{HardState, LogPosition, RaftOptions, Start, Work};

/// A member's applied state.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct State {
    pub applied: LogPosition,
    pub members: RaftMembers,
    pub values: Vec<Bytes>,
}

#[derive(Debug, Clone)]
pub struct Disk {
    pub hard: HardState,
    pub before: LogPosition,
    pub entries: Vec<RaftEntry>,
    /// What was applied at the last flush.
    pub state: State,
}

impl Disk {
    /// The disk of a member that starts for the first time.
    pub fn of(start: &Start) -> Self {
        let state = State { applied: start.applied, members: start.members.clone(), values: Vec::new() };
        Self { hard: start.hard, before: start.before, entries: start.entries.clone(), state }
    }

    /// Stores all of `work`, with the data of its snapshot; true if there was one.
    pub fn write(&mut self, work: &Work, data: Option<State>) -> bool {
        let is_installed = data.is_some();
        if let Some(state) = data {
            self.before = state.applied;
            self.entries.clear();
            self.state = state;
        }
        if let Some(first) = work.entries.first() {
            assert!(first.index > self.before.index, "entry {} was cut off already", first.index);
            self.entries.retain(|entry| entry.index < first.index);
            self.entries.extend(work.entries.iter().cloned());
        }
        self.hard = work.hard.unwrap_or(self.hard);
        is_installed
    }

    /// Makes `state` durable, and forgets the log up to `cut`.
    pub fn flush(&mut self, state: &State, cut: u64) {
        self.state = state.clone();
        if let Some(at) = self.entries.iter().position(|entry| entry.index == cut) {
            self.before = LogPosition { term: self.entries[at].term, index: cut };
            self.entries.drain(..=at);
        }
    }

    pub fn start(&self, id: u64, options: RaftOptions, seed: u64) -> Start {
        let State { applied, members, .. } = self.state.clone();
        let (hard, before, entries) = (self.hard, self.before, self.entries.clone());
        Start { id, members, hard, applied, before, entries, options, seed }
    }
}
