//! Handles Raft batches from other stores, and creates replicas on demand.
//!
//! 1. A store without a cluster announces itself to its configured peers, and joins the first cluster that
//!    contacts it. It never joins another.
//! 2. A message creates a replica only if no other local replica overlaps its range. The replica starts with
//!    any vote that its peer id cast earlier.
//! 3. A store whose disk was wiped has lost its votes and entries. Stores that knew the old disk id ignore
//!    its messages and inform it. The loss goes undetected only if no store it contacts knew the old disk.
//! 4. After a restart, a replica votes only once a majority of its group has had the chance to report that
//!    the disk is stale: see [`crate::store::raft_log::sync_counters`].
//! 5. Batches from copies of stores are dropped before they have any effect: see [`super::copies`].

use nokv_db::{Error, MemIndex, Result, Vfs, WriteBatch};
use nokv_proto::features::OLDEST_VERSION;
use nokv_proto::v1::group_message::Note;
use nokv_proto::v1::{
    FounderVote, GroupMessage, KnownStore, Peer, PeerState, RaftBatch, RaftMembers, RaftVote, Region,
    StoreIdentity, StoreInfo,
};

use crate::group::raft::{HardState, LogPosition, Raft, Start};
use crate::group::{Group, Now};
use crate::planted::{self, Bug};
use crate::region::overlap;
use crate::store::{Outbox, Store};
use crate::{rows, snapshot};

impl<V: Vfs, I: MemIndex> Store<V, I> {
    pub(in crate::store) fn receive(
        &mut self,
        now: Now,
        batch: RaftBatch,
        out: &mut Outbox<V, I>,
    ) -> Result<()> {
        if batch.cluster == 0 {
            // The sending store has not joined a cluster yet. It learns this cluster's id from the next store
            // heartbeat, or, if this cluster is not initialised yet, from the first heartbeat after `init`.
            if let Some(new) = batch.from
                && batch.to_store == self.options.id
            {
                self.add_reported_address(new.id, &new.address);
            }
            return Ok(());
        }

        let is_ours = self.options.id != 0
            && batch.to_store == self.options.id
            && [0, batch.cluster].contains(&self.cluster());
        if is_ours && !self.believes(&batch)? {
            return Ok(());
        }
        if !is_ours || !self.joins(&batch)? {
            tracing::warn!(
                cluster = batch.cluster,
                store = batch.to_store,
                "rejected Raft messages addressed to another node or cluster"
            );
            return Ok(());
        }

        self.clock.raise_limit(batch.time_limit);
        if let Some(fence) = batch.fence {
            self.adopt_fence(fence)?;
        }
        if !self.raise_cluster_version(batch.level)? {
            return Ok(());
        }

        let sender = batch.from.as_ref().map_or(0, |from| from.id);
        self.contacts.lanes.on_batch(sender, &batch, now.mono_ms);
        if let Some(from) = batch.from {
            if from.level < self.cluster_version {
                if batch.beat.is_some() {
                    tracing::warn!(
                        store = from.id,
                        "ignoring a node that does not support the cluster version: upgrade it"
                    );
                }
                return Ok(());
            }

            if !self.knows(&from, batch.from_disk)? {
                tracing::warn!(store = from.id, "ignoring a node whose disk id has changed");
                return Ok(());
            }

            let life = self.life_of(sender);
            self.log.sync_counters.on_peer_mark(from.id, batch.from_mark);
            self.directory.on_batch(from.id, Now { mono_ms: now.mono_ms, unix_ms: batch.unix_ms });
            if let Some(reading) = batch.clock {
                self.clock.on_reading(now.mono_ms, reading);
            }

            if let Some(heartbeat) = batch.beat {
                for other in &heartbeat.stores {
                    self.add_reported_address(other.id, &other.address);
                }
                self.on_store_heartbeat(now, &from, &heartbeat)?;
            }
            self.directory.addresses.set(from.id, from.address);
            self.contacts.heard_ticks.insert(sender, self.ticks);
            self.on_sign_of_life(sender, life);

            if let Some(question) = batch.question {
                self.on_question(sender, question);
            }
            if let Some(answer) = &batch.answer {
                self.on_answer(now, sender, answer);
            }
            for question in batch.time_questions {
                self.on_time_question(now, sender, question, out);
            }
            for answer in batch.time_answers {
                self.on_time_answer(now, answer, out);
            }
        }

        for operator in &batch.orders {
            self.handle_operator(now, operator, out)?;
        }
        for message in batch.messages {
            self.receive_one(now, sender, message)?;
        }
        Ok(())
    }

    fn receive_note(&mut self, now: Now, region: u64, from: Peer, note: Note) {
        if let Note::Idle(idle) = note {
            return self.follow_idle(region, from.store, idle);
        }
        if note == crate::store::reads::idle_reads::LEADER_IS_SILENT {
            self.leave_silent_leader(region);
        }
        self.wake(region);
        match (note, self.groups.get_mut(&region)) {
            (Note::ReadQuestion(question), Some(group)) => {
                group.on_read_index_request(from.id, question, &context!(self, now))
            }
            (Note::ReadPermission(permission), Some(group)) => group.on_read_index_response(permission),
            _ => {}
        }
    }

    fn receive_one(&mut self, now: Now, sender: u64, message: GroupMessage) -> Result<()> {
        let (from, to) = match (message.from, message.to, &message.message, &message.range) {
            (Some(from), Some(to), ..) => (from, to),
            (None, None, Some(raft), None) => {
                (Peer { id: raft.from, store: sender }, Peer { id: raft.to, store: self.options.id })
            }
            _ => return Ok(()),
        };

        let region = message.region;
        if to.store != self.options.id || self.snapshots.is_paused(&region) {
            return Ok(());
        }
        if let Some(note) = message.note
            && self.groups.get(&region).is_some_and(|group| group.peer() == to.id)
        {
            self.receive_note(now, region, from, note);
        }

        let Some(raft) = message.message else { return Ok(()) };
        // Responses and entries that wait for the log take memory. The sender repeats what is dropped here.
        if self.is_silenced() && !Raft::is_response(&raft)
            || self.log.is_full() && Raft::offers_entries(&raft)
        {
            return Ok(());
        }

        if let Some(range) = &message.range {
            if !self.groups.contains_key(&region) && !self.make_peer(to, range.clone())? {
                return Ok(());
            }
            self.directory.add_peer(from);
        }

        if let Some(offer) = &raft.snapshot {
            let Some(range) = message.range else { return Ok(()) };
            // Drop a snapshot that is unsafe to install; the leader will retry. One from before a split would
            // overwrite the new region's data. One that arrives before the log is reapplied after a crash
            // could skip a split that another local replica depends on.
            if !snapshot::is_here(&self.db, to.id, offer.file)
                || !self.is_free(region, &range, |group| self.is_superseded(group, &range))
                || self.snapshots.reserved().contains_key(&region)
                || self
                    .groups
                    .get(&region)
                    .is_some_and(|group| group.has_unapplied() || group.peer() != to.id)
            {
                return Ok(());
            }
            self.snapshots.reserve(region, range);
        }

        if self.lifecycle.is_shutting_down() && Raft::is_transfer(&raft) {
            return Ok(());
        }
        if Raft::is_vote_request(&raft) {
            if !self.has_witnesses(region, from.store) {
                return Ok(());
            }
            // The candidate may be unable to reach a hibernating leader, which must send heartbeats to stay
            // in office.
            self.wake_all(region);
        }

        if let Some(group) = self.groups.get_mut(&region).filter(|group| group.peer() == to.id) {
            if group.stands_before(&raft) {
                return Ok(());
            }
            if !group.region().peers.contains(&from) {
                self.directory.add_peer(from);
            }
            let is_heartbeat_response = group.raft().is_heartbeat_response(&raft);
            group.queue_message(raft);
            // A heartbeat response must not keep the region from hibernating.
            if is_heartbeat_response {
                self.run_queue.schedule(region);
            } else {
                self.run_queue.wake(region, self.ticks);
            }
        }
        Ok(())
    }

    /// Returns whether this store has heard from a majority of the region's voters since startup. This store
    /// and the election candidate always count as voters, because log entries not yet applied here may have
    /// promoted them.
    fn has_witnesses(&self, region: u64, candidate: u64) -> bool {
        let Some(group) = self.groups.get(&region) else { return false };
        let members = group.raft().members();
        [&members.voters, &members.voters_outgoing].into_iter().all(|voters| {
            let others = group
                .region()
                .peers
                .iter()
                .filter(|peer| peer.store != candidate && voters.contains(&peer.id));
            (2 + others.filter(|peer| self.directory.heard().contains_key(&peer.store)).count()) * 2
                > voters.len()
        })
    }

    /// Returns whether this store belongs to the sender's cluster. A store without a cluster joins it.
    fn joins(&mut self, from: &RaftBatch) -> Result<bool> {
        if self.identity.is_none() {
            let sender = from.from.clone().map(|StoreInfo { id, address, .. }| KnownStore {
                store: id,
                disk: from.from_disk,
                address,
            });
            let mut batch = WriteBatch::new();
            // ORDER: write the sender's address in the same batch as this store's cluster id, so that every
            // cluster member always knows another member's address.
            if let Some(sender) = &sender {
                rows::put_store(&mut batch, sender)?;
            }
            self.belong_to(from.cluster, OLDEST_VERSION, batch)?;
            if let Some(sender) = sender {
                self.directory.add_member(sender);
            }
        }
        Ok(self.cluster() == from.cluster)
    }

    /// Returns this store's disk id.
    pub(in crate::store) fn disk(&self) -> u64 {
        self.identity.as_ref().map_or(self.options.seed.max(1), |identity| identity.disk)
    }

    /// Returns whether `disk` is the disk id that the sending store has always had. Persists the id on first
    /// contact.
    fn knows(&mut self, from: &StoreInfo, disk: u64) -> Result<bool> {
        let store = from.id;
        if let Some(known) = self.directory.disk_of(store) {
            return Ok(known == disk || planted::is(Bug::EmptyDisksMayVote));
        }
        let mut batch = WriteBatch::new();
        let row = KnownStore { store, disk, address: from.address.clone() };
        rows::put_store(&mut batch, &row)?;
        // ORDER: accept the store's messages only after its disk id is durable.
        match self.db.apply(batch).and_then(|_| self.db.flush()) {
            Err(error) if error.is_no_space() => return Ok(false),
            known => known?,
        }
        self.directory.add_member(row);
        Ok(true)
    }

    /// Joins `cluster`: durably writes its id and version, the store id and disk id, atomically with `batch`.
    pub(in crate::store) fn belong_to(
        &mut self,
        cluster: u64,
        version: u32,
        mut batch: WriteBatch,
    ) -> Result<()> {
        let identity =
            StoreIdentity { form: version, cluster, store: self.options.id, disk: self.disk(), fence: None };
        rows::put_identity(&mut batch, &identity)?;
        let own =
            KnownStore { store: identity.store, disk: identity.disk, address: self.options.address.clone() };
        rows::put_store(&mut batch, &own)?;

        // A member needs no vote on which store bootstraps the cluster.
        if rows::founder_vote(&self.db)? != FounderVote::default() {
            rows::put_founder_vote(&mut batch, FounderVote::default())?;
        }

        self.db.apply(batch)?;
        // ORDER: this store's cluster id, store id and disk id must be durable before it sends any message as
        // a cluster member.
        self.db.flush()?;

        self.identity = Some(identity);
        self.cluster_version = version;
        self.directory.addresses.mark_stored(own);
        Ok(())
    }

    /// Returns whether `range` overlaps no other local replica or incoming snapshot, ignoring replicas for
    /// which `is_superseded` is true.
    fn is_free(&self, region: u64, range: &Region, is_superseded: impl Fn(&Group) -> bool) -> bool {
        let here = self
            .groups
            .iter()
            .filter(|(_, group)| !is_superseded(group))
            .map(|(id, group)| (id, group.region()));
        here.chain(self.snapshots.reserved()).all(|(id, other)| *id == region || !overlap(other, range))
            || planted::is(Bug::SnapshotsOverlap)
    }

    /// Creates an uninitialised replica. Returns false if it would overlap another replica, or has been
    /// removed.
    fn make_peer(&mut self, peer: Peer, range: Region) -> Result<bool> {
        if range.id == 0
            || self.absent.was_removed(range.id, peer.id)
            || !self.is_free(range.id, &range, |_| false)
        {
            tracing::debug!(region = range.id, "dropped a message for a removed or overlapping replica");
            return Ok(false);
        }
        let region = Region { version: 0, members_version: 0, peers: Vec::new(), ..range };
        let state = PeerState { region: Some(region), peer: Some(peer), ..PeerState::default() };
        let start = Start {
            members: RaftMembers::default(),
            options: self.options.raft.clone(),
            ..Start::of_new_member(peer.id, self.options.seed)
        };
        self.start_group(state, LogPosition::default(), start)?;
        Ok(true)
    }

    /// Starts a replica. If an uninitialised replica with the same peer id voted in a Raft election, that
    /// vote is restored.
    pub(in crate::store) fn start_group(
        &mut self,
        state: PeerState,
        applied: LogPosition,
        mut start: Start,
    ) -> Result<()> {
        let region = state.region.as_ref().map_or(0, |region| region.id);
        let peer = start.id;
        let vote = self.absent.take_vote(peer);
        if vote.term >= start.hard.term {
            start.hard = HardState { term: vote.term, vote: vote.vote, ..start.hard };
        }
        let vote = RaftVote { term: start.hard.term, vote: start.hard.vote, ..RaftVote::default() };
        let mut raft =
            Raft::new(start).map_err(|bad| Error::corrupt(format!("replica {peer}"), 0, bad.to_string()))?;
        raft.configure_log(self.options.raft.log_bytes_kept, self.log.is_retained);
        self.groups.insert(region, Box::new(Group::new(state, raft, vote, applied)));
        self.wake(region);
        Ok(())
    }
}
