//! The store's part in region merges, which involve two of its replicas. `group/placement/merge.rs` describes
//! the protocol.
//!
//! The right-hand (source) replica is removed in one of three ways:
//!
//! | the local left replica | the right replica is removed | its data |
//! |---|---|---|
//! | applies the merge | in the same batch | is kept |
//! | skips the merge by installing a snapshot | in the first batch of the installation | is deleted |
//! | was removed, or is already past the merge | by an operator from the control region | is deleted |
//!
//! The right replica is therefore never removed while the left one may still need it.

use nokv_db::{MemIndex, Seq, Vfs};
use nokv_proto::v1::{Epoch, Order, PeerState, Region, RemovedPeer};

use super::snapshot_table::Installing;
use crate::group::Group;
use crate::planted::{self, Bug};
use crate::region::{epoch, replaces};
use crate::store::Store;

impl<V: Vfs, I: MemIndex> Store<V, I> {
    fn at_epoch(&self, wanted: Epoch) -> Option<&Group> {
        let is_here = !self.snapshots.is_paused(&wanted.region);
        self.groups.get(&wanted.region).filter(|group| is_here && epoch(group.region()) == wanted)
    }

    /// Returns whether the merge source `right` is frozen, this store's replica of the merge target is at the
    /// expected epoch, and both facts would survive a crash.
    pub(in crate::store) fn is_ready_to_merge(&self, right: &Group) -> bool {
        let Some(left) = right.borders().frozen_for.and_then(|left| self.at_epoch(left)) else {
            return false;
        };
        // ORDER: the merge must wait until the Raft log durably records that the last admin command of each
        // of the two replicas is committed.
        !self.log.has_pending_vote(left.peer()) && !self.log.has_pending_vote(right.peer())
    }

    pub(in crate::store) fn handle_merge_operator(&mut self, operator: &Order, right: Epoch) {
        let Some(right) = self.at_epoch(right).map(|right| right.state().clone()) else { return };
        if let Some(left) = self.groups.get_mut(&operator.region) {
            left.merge(operator, right);
        }
    }

    /// Returns the source replica that a merge removes. Returns `None` if that replica is still replaying its
    /// log after a crash, and has not reached the entry that froze it for the merge.
    pub(in crate::store) fn merged(&self, right: Epoch) -> Option<RemovedPeer> {
        let group = if planted::is(Bug::MergesDoNotWait) {
            self.groups.get(&right.region)
        } else {
            self.at_epoch(right)
        };
        group.map(|group| RemovedPeer { region: right.region, peer: group.peer() })
    }

    /// Returns whether a replica on this store may still apply a merge whose source is the replica `right`.
    pub(in crate::store) fn is_awaited(&self, right: &Group) -> bool {
        let Some(wanted) = right.borders().frozen_for else { return false };
        let mut all = self.groups.values().map(Group::region);
        let not_past = (1, 0)..=(wanted.version, wanted.members_version);
        all.any(|left| {
            left.end == right.region().start && not_past.contains(&(left.version, left.members_version))
        })
    }

    /// Returns whether a snapshot of the region `range` may replace the local replica `group`, because the
    /// replica's region was merged into `range`.
    pub(in crate::store) fn is_superseded(&self, group: &Group, range: &Region) -> bool {
        let old = group.region();
        replaces(range, old)
            && range.start < old.start
            && !group.has_unapplied()
            && !self.snapshots.is_paused(&old.id)
    }

    /// Stops the replicas that the incoming snapshot of `region` replaces. Their ranges stay reserved until
    /// it is installed.
    pub(in crate::store) fn stop_replaced(&mut self, region: u64) -> Vec<PeerState> {
        let Some(range) = self.snapshots.reserved().get(&region).cloned() else { return Vec::new() };
        let mut states = Vec::new();
        for (id, group) in self.groups.iter().filter(|(_, group)| replaces(&range, group.region())) {
            self.run_queue.deactivate(*id);
            self.snapshots.pause(*id, Installing::Replaced);
            states.push(group.state().clone());
        }
        states
    }

    /// Drops the replicas that an installed snapshot of `range` has replaced. Their rows are already durably
    /// deleted.
    pub(in crate::store) fn tombstone_replaced(&mut self, range: &Region) {
        let is_replaced = |id: &u64| self.groups.get(id).is_some_and(|group| replaces(range, group.region()));
        for region in self.snapshots.paused().copied().filter(is_replaced).collect::<Vec<_>>() {
            self.snapshots.resume(region);
            self.tombstone(region, Seq(0));
        }
    }
}
