//! What a store remembers about peers that have no replica on it.
//!
//! 1. A vote outlives its replica, so that the peer cannot vote twice in one term.
//! 2. A removed peer id is never created on this store again.
//! 3. A removed peer's WAL records are kept until the write that removed it is flushed.

use std::collections::BTreeMap;

use nokv_db::Seq;
use nokv_proto::v1::{RaftVote, RemovedPeer};

use crate::log_retention::LogRetention;
use crate::store::lifecycle::open::ReplayedLog;

pub(in crate::store) struct AbsentReplicas {
    /// Raft logs recovered from the WAL for peers that have no persisted region state. Such a peer voted
    /// before it received any data, or the split that created it has not been reapplied yet.
    uninitialized: BTreeMap<u64, ReplayedLog>,
    /// For each region, the highest peer id that was removed from this store.
    removed: BTreeMap<u64, u64>,
    /// Removed peers, each with the engine sequence number of the write that removed it.
    tombstoned: Vec<(Seq, u64)>,
}

impl AbsentReplicas {
    pub fn new(removed: &[RemovedPeer]) -> Self {
        let removed = removed.iter().map(|removed| (removed.region, removed.peer)).collect();
        Self { uninitialized: BTreeMap::new(), removed, tombstoned: Vec::new() }
    }

    /// Adopts the replayed logs that belong to no replica, and discards those of removed replicas. Such a log
    /// remains if the store crashed before it logged the removal.
    pub fn recover(&mut self, mut logged: BTreeMap<u64, ReplayedLog>, retention: &mut LogRetention) {
        for peer in self.removed.values() {
            if logged.remove(peer).is_some() {
                retention.forget(*peer);
            }
        }
        self.uninitialized = logged;
    }

    pub fn log(&self, peer: u64) -> Option<&ReplayedLog> {
        self.uninitialized.get(&peer)
    }

    /// Takes the recovered log of `peer`. Its vote stays until [`Self::take_vote`].
    pub fn take_log(&mut self, peer: u64) -> Option<ReplayedLog> {
        let logged = self.uninitialized.get_mut(&peer)?;
        let taken = std::mem::take(logged);
        logged.vote = taken.vote;
        Some(taken)
    }

    pub fn keep_vote(&mut self, peer: u64, vote: RaftVote) {
        self.uninitialized.insert(peer, ReplayedLog::of_vote(vote));
    }

    /// Forgets a peer whose replica starts, and returns its earlier vote.
    pub fn take_vote(&mut self, peer: u64) -> RaftVote {
        self.uninitialized.remove(&peer).and_then(|logged| logged.vote).unwrap_or_default()
    }

    /// Records that the engine write with sequence number `seq` has removed a replica.
    pub fn tombstone(&mut self, region: u64, peer: u64, seq: Seq) {
        self.removed.insert(region, peer);
        self.tombstoned.push((seq, peer));
    }

    /// Returns whether this peer, or a later peer of its region, was removed from this store.
    pub fn was_removed(&self, region: u64, peer: u64) -> bool {
        self.removed.get(&region).is_some_and(|removed| *removed >= peer)
    }

    pub fn removed_regions(&self) -> impl Iterator<Item = &u64> {
        self.removed.keys()
    }

    /// The removed peers whose WAL records are still kept.
    pub fn tombstoned(&self) -> impl ExactSizeIterator<Item = u64> {
        self.tombstoned.iter().map(|(_, peer)| *peer)
    }

    /// Takes the removed peers whose tombstone rows are flushed.
    pub fn take_flushed(&mut self, flushed: Seq) -> impl Iterator<Item = u64> {
        self.tombstoned.extract_if(.., move |(seq, _)| *seq <= flushed).map(|(_, peer)| peer)
    }
}
