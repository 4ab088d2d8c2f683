//! The Raft snapshots that a store is sending or receiving. `snapshots.rs` drives them.
//!
//! 1. An incoming snapshot reserves its range from its arrival until it is installed or rejected.
//! 2. A replica is paused while a snapshot is installed over it: no stage may run it.

use std::collections::BTreeMap;

use nokv_db::{Db, MemIndex, Vfs};
use nokv_proto::v1::Region;

use super::groups::Groups;
use crate::group::raft::{Role, Work};
use crate::snapshot::{self, Export};

/// Why a replica is paused.
pub(in crate::store) enum Installing {
    /// Its snapshot is being installed. The rest of its Ready is persisted after that.
    Running(Work),
    /// Its snapshot is installed, and the rest of its Ready is in the log batch with this number.
    Logged(u64),
    /// Another region's snapshot replaces it.
    Replaced,
}

pub(in crate::store) struct SnapshotTable<V: Vfs, I: MemIndex> {
    installing: BTreeMap<u64, Installing>,
    /// The ranges of incoming snapshots.
    reserved: BTreeMap<u64, Region>,
    /// Exported region snapshots for which Raft has not yet emitted the snapshot message, by region and
    /// receiving peer.
    exports: BTreeMap<(u64, u64), Export<V, I>>,
    next_file: u64,
    /// Snapshot files that were unused at the last cleanup, and are removed if still unused at the next.
    unused_files: Vec<String>,
}

impl<V: Vfs, I: MemIndex> SnapshotTable<V, I> {
    /// Creates an empty table. File ids start at the random `seed`, so that files of different senders or
    /// restarts do not collide.
    pub const fn new(seed: u64) -> Self {
        Self {
            installing: BTreeMap::new(),
            reserved: BTreeMap::new(),
            exports: BTreeMap::new(),
            next_file: seed,
            unused_files: Vec::new(),
        }
    }

    pub fn is_paused(&self, region: &u64) -> bool {
        self.installing.contains_key(region)
    }

    pub fn paused(&self) -> impl Iterator<Item = &u64> {
        self.installing.keys()
    }

    pub fn pause(&mut self, region: u64, reason: Installing) {
        self.installing.insert(region, reason);
    }

    pub fn resume(&mut self, region: u64) {
        self.installing.remove(&region);
    }

    /// Records that a replica's snapshot is installed. Returns the rest of its Ready, for the log batch
    /// `batch`.
    pub fn installed(&mut self, region: u64, batch: u64) -> Option<Work> {
        match std::mem::replace(self.installing.get_mut(&region)?, Installing::Logged(batch)) {
            Installing::Running(work) => Some(work),
            _ => None,
        }
    }

    /// Resumes the replicas whose installation is complete with the log batch `durable`, and reports each.
    pub fn resume_logged(&mut self, durable: u64, mut resumed: impl FnMut(u64)) {
        self.installing.retain(|region, installing| {
            let is_complete = matches!(installing, Installing::Logged(batch) if *batch <= durable);
            if is_complete {
                resumed(*region);
            }
            !is_complete
        });
    }

    /// The ranges of incoming snapshots, by region.
    pub const fn reserved(&self) -> &BTreeMap<u64, Region> {
        &self.reserved
    }

    pub fn reserve(&mut self, region: u64, range: Region) {
        self.reserved.insert(region, range);
    }

    pub fn release(&mut self, region: u64) -> Option<Region> {
        self.reserved.remove(&region)
    }

    /// Releases the ranges and deletes the files of the snapshots that Raft has not accepted.
    pub fn drop_rejected(&mut self, db: &Db<V, I>, groups: &Groups) {
        self.reserved.retain(|region, _| {
            let is_accepted = self.installing.contains_key(region);
            if let Some(group) = groups.get(region)
                && !is_accepted
            {
                snapshot::sweep_peer(db, group.peer());
            }
            is_accepted
        });
    }

    /// Removes received snapshot files whose Raft message was lost or rejected.
    pub fn remove_unused_files(&mut self, db: &Db<V, I>, groups: &Groups) {
        let regions = self.installing.keys().chain(self.reserved.keys());
        let busy: Vec<u64> = regions.filter_map(|region| Some(groups.get(region)?.peer())).collect();
        self.unused_files = snapshot::sweep_unused(db, &busy, &self.unused_files);
    }

    pub const fn new_file_id(&mut self) -> u64 {
        let file = self.next_file;
        self.next_file = file.wrapping_add(1);
        file
    }

    pub fn add_export(&mut self, region: u64, to: u64, export: Export<V, I>) {
        self.exports.insert((region, to), export);
    }

    pub fn take_export(&mut self, region: u64, to: u64) -> Option<Export<V, I>> {
        self.exports.remove(&(region, to))
    }

    /// Releases the engine snapshots that the exports of deposed leaders hold, because those send no
    /// snapshots.
    pub fn drop_stale_exports(&mut self, groups: &Groups) {
        self.exports
            .retain(|(region, _), _| groups.get(region).is_some_and(|g| g.raft().role() == Role::Leader));
    }

    /// Drops the reservation and the exports of a region whose replica is dropped.
    pub fn forget(&mut self, region: u64) {
        self.reserved.remove(&region);
        self.exports.retain(|(of, _), _| *of != region);
    }
}
