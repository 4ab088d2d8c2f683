//! Answers the `Status` command from the store's own state. It needs no leader, and wakes no hibernating
//! region.

use std::collections::BTreeMap;

use nokv_db::{CfId, MemIndex, Result, Vfs};
use nokv_proto::v1::{MemberStatus, ReplicaStatus, StatusAnswer, StoreInfo};

use crate::group::{Group, Now, control};
use crate::region::upper;
use crate::store::Store;

impl<V: Vfs, I: MemIndex> Store<V, I> {
    pub(in crate::store) fn brief_status(&self) -> StatusAnswer {
        let led = self.groups().find(|group| group.raft().serves()).map(|group| group.region().id);
        StatusAnswer {
            cluster: self.cluster(),
            store: Some(self.info()),
            led: Vec::from_iter(led),
            ..StatusAnswer::default()
        }
    }

    pub(in crate::store) fn status(&self) -> StatusAnswer {
        let mut defaults = self.settings.defaults;
        defaults.automatic_split_bytes = self.automatic_split_bytes();
        StatusAnswer {
            cluster: self.cluster(),
            store: Some(self.info()),
            empty: self.identity.is_none(),
            settings: Some(self.settings.set.into()),
            defaults: Some(defaults.into()),
            regions: self.groups().map(|group| group.region().clone()).collect(),
            led: self.groups().filter(|group| group.serves()).map(|group| group.region().id).collect(),
            learners: self.groups().flat_map(|group| group.raft().members().learners.clone()).collect(),
            ..StatusAnswer::default()
        }
    }

    /// The status with the Raft state of every replica, and with what this store knows about the others.
    pub(in crate::store) fn detailed_status(&self, now: Now) -> Result<StatusAnswer> {
        let has_map = !self.snapshots.is_paused(&control::REGION)
            && self.groups.get(&control::REGION).is_some_and(|group| group.region().is_initialized());
        Ok(StatusAnswer {
            replicas: self.groups.iter().map(|(id, group)| self.replica_status(*id, group)).collect(),
            members: self.member_statuses(now, has_map)?,
            replication_factor: if has_map { control::map::replicas(&self.db)? } else { 0 },
            ..self.status()
        })
    }

    fn replica_status(&self, id: u64, group: &Group) -> ReplicaStatus {
        let raft = group.raft();
        let region = group.region();
        let installing = self.snapshots.is_paused(&id);
        let follows = raft.leader().is_some_and(|leader| leader != group.peer());
        let bytes = match self.reports.size(id) {
            _ if follows || installing || id == control::REGION || !region.is_initialized() => 0,
            Some(size) if raft.serves() => size.bytes,
            _ => self.db.engine().approximate_size(CfId::DEFAULT, &region.start, upper(region)),
        };

        let tracked_peers = if raft.serves() { &region.peers[..] } else { &[] };
        let peers = || tracked_peers.iter().map(|peer| peer.id);
        let missing_bytes = |peer| self.log.index.bytes_from(group.peer(), raft.progress_of(peer).1 + 1);
        ReplicaStatus {
            snapshot_peers: peers().filter(|peer| raft.progress_of(*peer).0).collect(),
            missing_log_bytes: peers().map(missing_bytes).collect(),
            peer: group.peer(),
            term: raft.term(),
            leader: raft.leader().unwrap_or_default(),
            serves: raft.serves(),
            installing,
            last_index: raft.last_index(),
            committed: raft.committed(),
            applied: group.applied_position().index,
            members: group.state().members.clone(),
            bytes,
            commands_per_second: if !self.run_queue.is_in_use(id) { 0 } else { group.commands_per_second() },
        }
    }

    fn member_statuses(&self, now: Now, has_map: bool) -> Result<Vec<MemberStatus>> {
        let mut members: BTreeMap<u64, MemberStatus> = BTreeMap::new();
        if has_map {
            let states = control::map::states(&self.db)?;
            for store in control::map::stores(&self.db)? {
                let member = members.entry(store.id).or_default();
                member.set_state(states.get(&store.id).copied().unwrap_or_default());
                member.store = Some(store);
                member.mapped = true;
            }
        }

        // The address book is newer than the map: it follows each store's own messages.
        for (id, address) in self.others() {
            let member = members.entry(id).or_default();
            let store = member.store.take().unwrap_or_default();
            member.store = Some(StoreInfo { id, address: address.to_owned(), ..store });
            member.heard = !self.is_silent(id);
            member.silent_ms =
                self.directory.heard().get(&id).map(|last| now.mono_ms.saturating_sub(last.mono_ms));
        }

        let own = members.entry(self.options.id).or_default();
        let health = self.health.heartbeat(&self.options);
        own.store = Some(self.info());
        own.heard = true;
        own.sick = health.sick;
        own.free_bytes = health.free_bytes;
        own.stopping = self.lifecycle.is_announced();
        own.reserve_bytes = health.reserve_bytes;
        own.unreadable = self.health.is_unreadable;
        Ok(members.into_values().collect())
    }
}
