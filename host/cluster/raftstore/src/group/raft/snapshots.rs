//! Tracks Raft snapshots for members that need entries which the leader has compacted.
//!
//! ```text
//! snapshot_wanted -> id   the driver creates a snapshot for that member
//! offer_snapshot          the next message to that member refers to it; the driver sends the data first
//! snapshot_left(id)       the data has arrived and the message was sent
//! snapshot_lost(id)       the data or the message was lost; a snapshot is wanted again
//! ```
//! Until it responds, the member receives only heartbeats. This module detects a lost snapshot message by a
//! timeout.

use std::collections::BTreeMap;

use nokv_proto::v1::RaftSnapshot;
use raft::{ProgressState, SnapshotStatus};

use super::{Raft, convert};

/// The members that are being sent a snapshot, each with the ticks since the snapshot message was sent
/// (`None` before that).
#[derive(Debug, Default)]
pub(super) struct Sent(BTreeMap<u64, Option<usize>>);

impl Sent {
    pub fn add(&mut self, to: u64) {
        self.0.insert(to, None);
    }
}

impl Raft {
    #[cfg(feature = "server")]
    pub(crate) fn term_as_leader(&self) -> Option<u64> {
        self.leads().then_some(self.node.raft.term)
    }

    /// Whether the data of a snapshot is in transit.
    pub(crate) fn is_sending_snapshot(&self) -> bool {
        self.sent.0.values().any(Option::is_none)
    }

    /// An active member that needs a snapshot and has none offered or in transit.
    #[must_use]
    pub fn snapshot_wanted(&self, is_excluded: impl Fn(u64) -> bool) -> Option<u64> {
        if !self.leads() {
            return None;
        }
        let first = self.first_index();
        let offers = &self.node.store().offers;
        let members = self.node.raft.prs().iter().filter(|(id, progress)| {
            progress.next_idx < first
                && progress.state != ProgressState::Snapshot
                && progress.recent_active
                && !offers.contains_key(id)
                && !is_excluded(**id)
        });
        members.map(|(id, _)| *id).min()
    }

    /// Offers `snapshot` for the next message to member `to`. Returns false if this member is no longer the
    /// leader, `to` is no other member, or the log has been compacted past the snapshot.
    ///
    /// # Panics
    /// Panics if the snapshot's index is not committed, or its term differs from the log's.
    pub fn offer_snapshot(&mut self, to: u64, snapshot: &RaftSnapshot) -> bool {
        assert!(snapshot.index <= self.committed, "a snapshot must not be ahead of the commit index");
        if !self.leads() || self.node.raft.prs().get(to).is_none() || to == self.id() {
            return false;
        }
        let Some(term) = self.node.store().term_of(snapshot.index) else { return false };
        assert_eq!(snapshot.term, term, "term of the entry at {}", snapshot.index);
        self.node.mut_store().offers.insert(to, convert::snapshot_in(snapshot));
        self.node.raft.send_append(to);
        true
    }

    /// Reports that the snapshot data reached member `to` and the snapshot message was sent.
    pub fn snapshot_left(&mut self, to: u64) {
        if let Some(ticks) = self.sent.0.get_mut(&to) {
            *ticks = Some(0);
        }
    }

    /// Reports that sending the snapshot to member `to` failed.
    pub fn snapshot_lost(&mut self, to: u64) {
        self.sent.0.remove(&to);
        self.node.report_snapshot(to, SnapshotStatus::Failure);
    }

    /// Detects lost snapshot messages. A member is silent while it installs a snapshot, so one that still
    /// answers heartbeats long after the message was sent never received it.
    pub(super) fn give_up_snapshots(&mut self) {
        if !self.leads() {
            self.sent.0.clear();
            self.node.mut_store().offers.clear();
            return;
        }
        let raft = &self.node.raft;
        // A member counts as active if it has answered within the last `election_timeout`.
        let ticks_max = 2 * raft.election_timeout();
        let mut lost = Vec::new();
        self.sent.0.retain(|id, ticks| {
            let progress = raft.prs().get(*id).filter(|p| p.state == ProgressState::Snapshot);
            let Some(ticks) = ticks else { return progress.is_some() };
            *ticks += 1;
            let is_lost = *ticks > ticks_max && progress.is_some_and(|p| p.recent_active);
            if is_lost {
                lost.push(*id);
            }
            progress.is_some() && !is_lost
        });
        for id in lost {
            self.snapshot_lost(id);
        }
    }
}
