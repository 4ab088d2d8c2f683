//! Tracks which records of the shared Raft log are still needed, so that older segments can be deleted.
//!
//! A record of Raft entries is needed until their applied effects are flushed to SSTables. A hard state
//! record (a vote) is needed until an apply state row that contains a copy of it is flushed.

use std::collections::{BTreeMap, VecDeque};

use nokv_db::{Position, Seq};

/// A write of a replica's applied state to the engine.
#[derive(Debug)]
struct AppliedWrite {
    seq: Seq,
    /// The applied index.
    index: u64,
    /// The log position of the hard state record that the write includes a copy of.
    vote: Option<Position>,
}

/// The log records that one replica still needs.
#[derive(Debug, Default)]
struct Need {
    /// For each record of the shared log that holds this replica's Raft entries: the index of its last entry,
    /// and the record's position.
    entries: VecDeque<(u64, Position)>,
    /// The log position of the replica's latest Raft hard state record; `None` once the engine has flushed a
    /// copy of it.
    vote: Option<Position>,
    /// The writes that the engine has not flushed yet.
    rows: VecDeque<AppliedWrite>,
}

/// The log records that each replica still needs.
#[derive(Debug, Default)]
pub struct LogRetention {
    peers: BTreeMap<u64, Need>,
}

impl LogRetention {
    /// Registers a log record written at `at`, which holds entries up to index `last`, a hard state (`vote`),
    /// or both.
    pub fn stored(&mut self, peer: u64, at: Position, last: Option<u64>, vote: bool) {
        let need = self.peers.entry(peer).or_default();
        if let Some(last) = last {
            need.entries.push_back((last, at));
        }
        if vote {
            need.vote = Some(at);
        }
    }

    /// Records that the engine write with sequence number `seq` applied a replica's Raft entries up to
    /// `index`. `vote` is true if that write also stores a copy of the latest Raft hard state.
    pub fn applied(&mut self, peer: u64, seq: Seq, index: u64, vote: bool) {
        let need = self.peers.entry(peer).or_default();
        let vote = if vote { need.vote } else { None };
        need.rows.push_back(AppliedWrite { seq, index, vote });
    }

    /// Marks Raft log records as no longer needed once the engine has flushed all writes up to sequence
    /// number `seq`.
    pub fn flushed(&mut self, seq: Seq) {
        for need in self.peers.values_mut() {
            while let Some(AppliedWrite { index, vote, .. }) =
                need.rows.pop_front_if(|write| write.seq <= seq)
            {
                while need.entries.front().is_some_and(|(last, _)| *last <= index) {
                    need.entries.pop_front();
                }
                if vote.is_some() && need.vote == vote {
                    need.vote = None;
                }
            }
        }
    }

    /// Returns the position of the oldest record that one replica needs.
    fn first_of(need: &Need) -> Option<Position> {
        [need.entries.front().map(|(_, at)| *at), need.vote].into_iter().flatten().min()
    }

    /// Returns the position of the oldest record that any replica needs, if any.
    pub fn first(&self) -> Option<Position> {
        self.peers.values().filter_map(Self::first_of).min()
    }

    /// Returns the replicas that still need a Raft log record before `position`, and have no unflushed engine
    /// write whose flush could make that record obsolete.
    pub fn behind(&self, position: Position) -> Vec<u64> {
        let is_behind =
            |need: &Need| need.rows.is_empty() && Self::first_of(need).is_some_and(|at| at < position);
        let needs = self.peers.iter().filter(|(_, need)| is_behind(need));
        needs.map(|(peer, _)| *peer).collect()
    }

    /// Stops retaining a replica's records in the shared Raft log. The caller must append to the log a new
    /// copy of any record that the replica still needs.
    pub fn forget(&mut self, peer: u64) {
        self.peers.remove(&peer);
    }
}
