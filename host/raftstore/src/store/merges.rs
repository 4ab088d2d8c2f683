//! A store's part in merges, which touch two of its replicas. `group/merge.rs` has the steps.
//!
//! The right replica goes in one of three ways:
//!
//! | the left replica here | the right one goes | its data |
//! |---|---|---|
//! | applies the merge | in that batch | stays |
//! | skips it with a snapshot | in the batch that begins the installation | is deleted |
//! | was removed, or has passed it | on the word of the control region | is deleted |
//!
//! So it never goes while the left one may still need it.

use nokv_db::{MemIndex, Seq, Vfs};
use nokv_proto::v1::{Epoch, Order, PeerState, Region, RemovedPeer};

use super::Store;
use crate::group::Group;
use crate::planted::{self, Bug};
use crate::region::{epoch, replaces};

impl<V: Vfs, I: MemIndex> Store<V, I> {
    fn at_epoch(&self, wanted: Epoch) -> Option<&Group> {
        let is_here = !self.installing.contains_key(&wanted.region);
        self.groups.get(&wanted.region).filter(|group| is_here && epoch(group.region()) == wanted)
    }

    /// Is this replica frozen, and its left neighbour ready for it, whatever crash comes?
    pub(super) fn is_ready_to_merge(&self, right: &Group) -> bool {
        let Some(left) = right.borders().frozen_for.and_then(|left| self.at_epoch(left)) else {
            return false;
        };
        // ORDER: the log has to say that their last steps are committed.
        self.records.iter().all(|record| ![left.peer(), right.peer()].contains(&record.peer))
    }

    pub(super) fn handle_merge_operator(&mut self, operator: &Order, right: Epoch) {
        let Some(right) = self.at_epoch(right).map(|right| right.state().clone()) else { return };
        if let Some(left) = self.groups.get_mut(&operator.region) {
            left.merge(operator, right);
        }
    }

    /// The replica that goes with a merge. `None`: after a crash it has not come so far again yet.
    pub(super) fn merged(&self, right: Epoch) -> Option<RemovedPeer> {
        let group = if planted::is(Bug::MergesDoNotWait) {
            self.groups.get(&right.region)
        } else {
            self.at_epoch(right)
        };
        group.map(|group| RemovedPeer { region: right.region, peer: group.peer() })
    }

    /// May a replica here still apply a merge with this one?
    pub(super) fn is_awaited(&self, right: &Group) -> bool {
        let Some(wanted) = right.borders().frozen_for else { return false };
        let mut all = self.groups.values().map(Group::region);
        let not_past = (1, 0)..=(wanted.version, wanted.members_version);
        all.any(|left| {
            left.end == right.region().start && not_past.contains(&(left.version, left.members_version))
        })
    }

    /// Can a snapshot of `range` take the place of this replica?
    pub(super) fn gives_way(&self, group: &Group, range: &Region) -> bool {
        let old = group.region();
        replaces(range, old)
            && range.start < old.start
            && !group.has_unapplied()
            && !self.installing.contains_key(&old.id)
    }

    /// Stops the replicas that the coming snapshot of `region` replaces. They keep their ranges taken until it is installed.
    pub(super) fn stop_replaced(&mut self, region: u64) -> Vec<PeerState> {
        let Some(range) = self.coming.get(&region) else { return Vec::new() };
        let mut states = Vec::new();
        for (id, group) in self.groups.iter().filter(|(_, group)| replaces(range, group.region())) {
            self.storing.remove(id);
            self.active.remove(id);
            self.installing.insert(*id, Default::default());
            states.push(group.state().clone());
        }
        states
    }

    /// A snapshot of `range` is installed: the rows of what it replaced are gone, durably.
    pub(super) fn tombstone_replaced(&mut self, range: &Region) {
        let is_replaced = |id: &u64| self.groups.get(id).is_some_and(|group| replaces(range, group.region()));
        for region in self.installing.keys().copied().filter(is_replaced).collect::<Vec<_>>() {
            self.installing.remove(&region);
            self.tombstone(region, Seq(0));
        }
    }
}
