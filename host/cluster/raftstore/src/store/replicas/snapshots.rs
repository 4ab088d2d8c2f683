//! The coordinator's part in Raft snapshots: exports them for lagging followers, and installs those that
//! arrive.

use nokv_db::{MemIndex, Result, Vfs};
use nokv_proto::features::Feature;
use nokv_proto::v1::{AppliedState, GroupMessage, PeerState};

use super::snapshot_table::Installing;
use crate::group::control;
use crate::group::raft::{LogPosition, Work};
use crate::snapshot::{Export, Install};
use crate::store::network::raft_batch::range_of;
use crate::store::raft_log::history::History;
use crate::store::stages::ready::add_records;
use crate::store::{Outbox, Store};

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Starts installing the snapshots that Raft has accepted, and deletes the files of those that it has
    /// rejected.
    pub(in crate::store) fn start_installs(&mut self, installs: Vec<(u64, Work)>, out: &mut Outbox<V, I>) {
        for (region, work) in installs {
            let (Some(group), Some(snapshot)) = (self.groups.get(&region), &work.snapshot) else { continue };
            let install = Install::new(self.db.clone(), group.state().clone(), snapshot.file, group.vote());
            out.installs.push((region, install.replacing(self.stop_replaced(region))));
            self.run_queue.deactivate(region);
            self.snapshots.pause(region, Installing::Running(work));
            // These include the replicas that the snapshot replaces.
            for paused in self.snapshots.paused().copied().collect::<Vec<_>>() {
                self.release_requests(paused, out);
            }
        }
        self.snapshots.drop_rejected(&self.db, &self.groups);
    }

    pub(in crate::store) fn installed(
        &mut self,
        region: u64,
        state: PeerState,
        applied: AppliedState,
    ) -> Result<()> {
        if let Some(range) = self.snapshots.release(region) {
            self.tombstone_replaced(&range);
        }

        // The snapshot's versions have bypassed the index.
        self.feeds.recent.stop();
        self.reports.forget_size(region);
        let work = self.snapshots.installed(region, self.log.progress().next);
        let (Some(work), Some(group)) = (work, self.groups.get_mut(&region)) else {
            return Ok(());
        };

        group.installed(state, LogPosition { term: applied.term, index: applied.index });
        if region == control::REGION {
            self.clock.raise_limit(control::time_limit(&self.db)?);
        }

        // Release the replica's WAL records. The installed snapshot supersedes its old Raft log entries, and
        // its hard state has been flushed to the engine.
        self.log.retention.forget(group.peer());
        self.log.index.forget(group.peer());
        let mut records = Vec::new();
        add_records(&self.db, group, group.vote(), work, &mut records);
        self.log.extend(records);
        self.log.is_due = true;
        Ok(())
    }

    /// The term in which this store leads the region, even if it cannot serve requests yet. `None` also if
    /// `peer` is no member.
    #[cfg(feature = "server")]
    pub(crate) fn term_as_leader_of(&self, region: u64, peer: u64) -> Option<u64> {
        let group = self.groups.get(&region)?;
        let is_member = group.region().peers.iter().any(|member| member.id == peer);
        if is_member { group.raft().term_as_leader() } else { None }
    }

    /// Exports this store's replica of a region. Returns `None` if it has no initialised one.
    ///
    /// # Errors
    /// Returns the engine's error if reading the replica's state fails.
    pub fn export(&self, region: u64) -> Result<Option<Export<V, I>>> {
        let Some(group) = self.groups.get(&region) else { return Ok(None) };
        let export = Export::new(&self.db, group.peer())?;
        if !Feature::ContinuedSnapshots.is_in(self.cluster_version) {
            return Ok(export);
        }
        Ok(export.map(|export| export.with_history(History::of(group, &self.log.index))))
    }

    /// Exports a snapshot for a follower that needs entries which are no longer in the log.
    pub(in crate::store) fn offer_snapshot(&mut self, region: u64) -> Result<()> {
        let Some(group) = self.groups.get(&region) else { return Ok(()) };
        let range = group.region();
        let is_excluded = |to: u64| {
            range.peers.iter().any(|peer| peer.id == to && self.health.withholds_data(peer.store, group))
        };
        let Some(to) = group.raft().snapshot_wanted(is_excluded) else { return Ok(()) };
        let Some(export) = self.export(region)? else { return Ok(()) };
        let Some(group) = self.groups.get_mut(&region) else { return Ok(()) };
        let state = export.head().state.clone();
        let applied = export.head().applied.unwrap_or_default();
        let file = self.snapshots.new_file_id();
        let members = state.and_then(|state| state.members);
        if group.offer_snapshot(to, (applied.term, applied.index), members, file) {
            self.snapshots.add_export(region, to, export);
            self.run_queue.schedule(region);
        }
        Ok(())
    }

    /// Adds a Raft snapshot message to the outbox, together with its exported data.
    pub(in crate::store) fn send_snapshot(&mut self, mut message: GroupMessage, out: &mut Outbox<V, I>) {
        let region = message.region;
        let to = message.to.unwrap_or_default().id;
        if let Some(export) = self.snapshots.take_export(region, to) {
            // The message carries the key range that the region had when the snapshot was exported, because
            // the range may have changed since.
            let exported = export.head().state.as_ref().and_then(|state| state.region.as_ref());
            message.range = exported.map(range_of).or(message.range);
            out.snapshots.push((message, export));
        } else if let Some(group) = self.groups.get_mut(&region) {
            // The exported data no longer exists. Let the Raft group treat the snapshot as sent and lost in
            // transit.
            group.snapshot_left(to);
        }
    }
}
