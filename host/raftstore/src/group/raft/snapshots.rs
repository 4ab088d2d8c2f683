//! Snapshots for members that need entries which the leader has cut off.
//!
//! ```text
//! snapshot_wanted -> id   the driver makes one
//! offer_snapshot          the next message to that member names it: the driver sends the data ahead of it
//! snapshot_left(id)       the message is on its way
//! snapshot_lost(id)       the data or the message did not arrive: wanted again
//! ```
//! Meanwhile that member gets only heartbeats, until it has answered. A message that is lost on its way is noticed here.

use std::collections::BTreeMap;

use nokv_proto::v1::RaftSnapshot;
use raft::{ProgressState, SnapshotStatus};

use super::{Raft, convert};

/// Members that get a snapshot, and the ticks since its message left, once it has.
#[derive(Debug, Default)]
pub(super) struct Sent(BTreeMap<u64, Option<usize>>);

impl Sent {
    pub fn add(&mut self, to: u64) {
        self.0.insert(to, None);
    }
}

impl Raft {
    /// A member that needs a snapshot, answers, and has none on the way or offered.
    #[must_use]
    pub fn snapshot_wanted(&self, is_excluded: impl Fn(u64) -> bool) -> Option<u64> {
        if !self.leads() {
            return None;
        }
        let (first, offers) = (self.first_index(), &self.node.store().offers);
        let members = self.node.raft.prs().iter().filter(|(id, progress)| {
            progress.next_idx < first
                && progress.state != ProgressState::Snapshot
                && progress.recent_active
                && !offers.contains_key(id)
                && !is_excluded(**id)
        });
        members.map(|(id, _)| *id).min()
    }

    /// The next message to this member names this snapshot. False if it is of no use: this member does not lead any more, or
    /// its log begins behind the snapshot by now.
    ///
    /// # Panics
    ///
    /// What the snapshot holds is not committed, or it names another term than the log.
    pub fn offer_snapshot(&mut self, to: u64, snapshot: &RaftSnapshot) -> bool {
        assert!(snapshot.index <= self.committed, "a snapshot holds what was applied");
        if !self.leads() || self.node().raft.prs().get(to).is_none() || to == self.id() {
            return false;
        }
        let Some(term) = self.node.store().term_of(snapshot.index) else { return false };
        assert_eq!(snapshot.term, term, "term of the entry at {}", snapshot.index);
        self.node.mut_store().offers.insert(to, convert::snapshot_in(snapshot));
        self.node.raft.send_append(to);
        true
    }

    /// The data of the snapshot has arrived, and its message left.
    pub fn snapshot_left(&mut self, to: u64) {
        if let Some(ticks) = self.sent.0.get_mut(&to) {
            *ticks = Some(0);
        }
    }

    /// The snapshot did not arrive.
    pub fn snapshot_lost(&mut self, to: u64) {
        self.sent.0.remove(&to);
        self.node().report_snapshot(to, SnapshotStatus::Failure);
    }

    /// A member that has a snapshot to install answers nothing until it is done. One that answers heartbeats long after
    /// the message left has not got it.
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
