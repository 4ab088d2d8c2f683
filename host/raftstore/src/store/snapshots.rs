//! The coordinator's part in Raft snapshots: exports them for lagging followers, and installs those that arrive.

use nokv_db::{MemIndex, Result, Vfs};
use nokv_proto::v1::{AppliedState, GroupMessage, PeerState};

use super::raft_batch::range_of;
use super::ready::add_records;
use super::{Outbox, Store};
use crate::group::control;
use crate::group::raft::{LogPosition, Work};
use crate::snapshot::{self, Export, Install};

/// Why a replica is paused.
pub(super) enum Installing {
    /// Its snapshot is being installed. The rest of its Ready is persisted after that.
    Running(Work),
    /// Its snapshot is installed, and the rest of its Ready is in the log batch with this number.
    Logged(u64),
    /// Another region's snapshot replaces it.
    Replaced,
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Starts installing the snapshots that Raft has accepted, and deletes the files of those that it has rejected.
    pub(super) fn start_installs(&mut self, installs: Vec<(u64, Work)>, out: &mut Outbox<V, I>) {
        for (region, work) in installs {
            let (Some(group), Some(snapshot)) = (self.groups.get(&region), &work.snapshot) else { continue };
            let install = Install::new(self.db.clone(), group.state().clone(), snapshot.file, group.vote());
            out.installs.push((region, install.replacing(self.stop_replaced(region))));
            self.active.remove(&region);
            self.installing.insert(region, Installing::Running(work));
        }
        self.coming.retain(|region, _| {
            let is_accepted = self.installing.contains_key(region);
            if let Some(group) = self.groups.get(region).filter(|_| !is_accepted) {
                snapshot::sweep_peer(&self.db, group.peer());
            }
            is_accepted
        });
    }

    pub(super) fn installed(
        &mut self,
        region: u64,
        (state, applied): (PeerState, AppliedState),
    ) -> Result<()> {
        if let Some(range) = self.coming.remove(&region) {
            self.tombstone_replaced(&range);
        }
        self.sizes.remove(&region);
        let logged = Installing::Logged(self.log.progress().next);
        let before = self.installing.get_mut(&region).map(|installing| std::mem::replace(installing, logged));
        let (Some(Installing::Running(work)), Some(group)) = (before, self.groups.get_mut(&region)) else {
            return Ok(());
        };
        group.installed(state, LogPosition { term: applied.term, index: applied.index });
        if region == control::REGION {
            self.time_limit = self.time_limit.max(control::time_limit(&self.db)?);
        }
        // Release the replica's WAL records. The installed snapshot supersedes its old Raft log entries, and its hard
        // state has been flushed to the engine.
        self.log.retention.forget(group.peer());
        let mut records = Vec::new();
        add_records(&self.db, group, group.vote(), work, &mut records);
        self.log.extend(records);
        self.log.is_due = true;
        Ok(())
    }

    /// Resumes the replicas whose installation is complete with the log batch that has just become durable.
    pub(super) fn resume_installed(&mut self) {
        let durable = self.log.progress().durable;
        self.installing.retain(|region, installing| {
            let is_complete = matches!(installing, Installing::Logged(batch) if *batch <= durable);
            if is_complete {
                self.awake.insert(*region);
            }
            !is_complete
        });
    }

    /// Exports a snapshot for a follower that needs entries which are no longer in the log.
    pub(super) fn offer_snapshot(&mut self, region: u64) -> Result<()> {
        let Some(group) = self.groups.get_mut(&region) else { return Ok(()) };
        let range = group.region();
        let is_excluded = |to: u64| {
            range.peers.iter().any(|peer| peer.id == to && self.health.withholds_data(peer.store, group))
        };
        let Some(to) = group.raft().snapshot_wanted(is_excluded) else { return Ok(()) };
        let Some(export) = Export::new(&self.db, group.peer())? else { return Ok(()) };
        let (state, applied) = (export.head().state.clone(), export.head().applied.unwrap_or_default());
        let file = self.next_file;
        self.next_file = self.next_file.wrapping_add(1);
        let members = state.and_then(|state| state.members);
        if group.offer_snapshot(to, (applied.term, applied.index), members, file) {
            self.exports.insert((region, to), export);
            self.awake.insert(region);
        }
        Ok(())
    }

    /// Adds a Raft snapshot message to the outbox, together with its exported data.
    pub(super) fn send_snapshot(&mut self, mut message: GroupMessage, out: &mut Outbox<V, I>) {
        let (region, to) = (message.region, message.to.unwrap_or_default().id);
        if let Some(export) = self.exports.remove(&(region, to)) {
            // The message carries the key range that the region had when the snapshot was exported, because the range
            // may have changed since.
            let exported = export.head().state.as_ref().and_then(|state| state.region.as_ref());
            message.range = exported.map(range_of).or(message.range);
            out.snapshots.push((message, export));
        } else if let Some(group) = self.groups.get_mut(&region) {
            // The exported data no longer exists. Let the Raft group treat the snapshot as sent and lost in transit.
            group.snapshot_left(to);
        }
    }
}
