//! Raft Ready handling for all groups of a store: persists their log records, sends messages, applies entries and
//! replies.

use nokv_db::core::formats::versions::CLUSTER_STEP;
use nokv_db::{Error, MemIndex, RecordKind, Result, Seq, TypedSection, Vfs, WriteBatch};
use nokv_proto::Message;
use nokv_proto::v1::{
    AppliedState, GroupMessage, PeerState, RaftEntry, RaftEntryKind, RaftMessage, RaftRecord, RaftVote,
    Region,
};

use super::{Outbox, Record, Store, sync_counters};
use crate::group::raft::{LogPosition, Work};
use crate::group::{Applying, Group, Neighbour, Now, control};
use crate::limits::{apply_bytes, record_bytes};
use crate::planted::{self, Bug};
use crate::region::epoch;
use crate::rows;
use crate::snapshot::{self, Export, Install};

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Collects the Ready of every group with pending work: queues its log records, and emits the messages that need
    /// not wait for the sync.
    ///
    /// # Errors
    /// Any error is fatal: the driver must drop the store.
    pub fn work(&mut self, now: Now, out: &mut Outbox<V, I>) -> Result<()> {
        for region in std::mem::take(&mut self.awake) {
            if self.installing.contains_key(&region) || self.storing.contains(&region) {
                continue;
            }
            let now = if region == control::REGION { self.keep_time(now)? } else { now };
            let Some(group) = self.groups.get_mut(&region) else { continue };
            if group.transfer_target().is_some_and(|store| self.health.is_stopping(store)) {
                group.abort_transfer();
            }
            group.propose(&context!(self, now))?;
            group.request_read_index(|| {
                self.read_index_id = self.read_index_id.wrapping_add(1);
                self.read_index_id
            });
            send_notes(group, out);
            self.active.insert(region);
            let before = group.vote();
            let (peer, work) = (group.peer(), group.work());
            if work.as_ref().is_none_or(|work| work.snapshot.is_none())
                && self.coming.remove(&region).is_some()
            {
                // Raft rejected the received snapshot, so delete its file.
                snapshot::sweep_peer(&self.db, peer);
            }
            let Some(mut work) = work else { continue };
            let messages = std::mem::take(&mut work.messages);
            self.send(region, messages, out);
            if work.snapshot.is_some() {
                self.install(region, work, out);
            } else {
                self.store(region, before, work);
            }
        }
        if self.has_to_persist() || self.sync_counters.is_due {
            let bytes = self.sync_counters.next(self.db.engine().flushed_seq()).encode_to_vec();
            self.records.push(Record {
                kind: RecordKind::RaftState,
                peer: sync_counters::PEER,
                bytes,
                last: None,
            });
        }
        self.health.syncing_ms = self.has_to_persist().then_some(now.mono_ms);
        Ok(())
    }

    /// Queues the log records of a group's Ready for the next [`Store::persist`].
    fn store(&mut self, region: u64, before: RaftVote, work: Work) {
        let Some(group) = self.groups.get(&region) else { return };
        let (peer, vote, generation) = (group.peer(), group.vote(), group.state().generation);
        if vote != before {
            self.activity.elections += u64::from(vote.term > before.term && vote.vote == peer);
            let bytes = vote.encode_to_vec();
            self.records.push(Record { kind: RecordKind::RaftState, peer, bytes, last: None });
        }
        let changes_region = |entry: &RaftEntry| {
            entry.kind != RaftEntryKind::Normal as i32 || entry.data.first() == Some(&CLUSTER_STEP)
        };
        let commit = work.hard.filter(|_| work.entries.iter().any(changes_region)).map(|hard| hard.commit);
        self.log_entries(peer, generation, work.entries);
        if let Some(commit) = commit {
            // ORDER: persist the commit index together with a membership change entry. A replica that has such an entry
            // in its log then always knows that the previous membership change is committed.
            let bytes = RaftVote { commit, ..vote }.encode_to_vec();
            self.records.push(Record { kind: RecordKind::RaftState, peer, bytes, last: None });
        }
        self.storing.insert(region);
    }

    /// Queues Raft entries for the log, split into records within the size limit.
    pub(super) fn log_entries(&mut self, peer: u64, generation: u64, entries: Vec<RaftEntry>) {
        let bytes_max = record_bytes(self.db.options().mem_table_bytes);
        let mut rest = entries.into_iter().peekable();
        while rest.peek().is_some() {
            let (mut entries, mut bytes) = (Vec::new(), 0);
            while let Some(entry) = rest.next_if(|entry| bytes == 0 || bytes + entry.data.len() <= bytes_max)
            {
                bytes += entry.data.len().max(1);
                entries.push(entry);
            }
            let last = entries.last().map(|entry| entry.index);
            let bytes = RaftRecord { generation, entries }.encode_to_vec();
            self.records.push(Record { kind: RecordKind::RaftEntries, peer, bytes, last });
        }
    }

    /// Starts installing a received Raft snapshot. The Raft group is paused until the installation finishes; the rest
    /// of the group's Ready is persisted after that.
    fn install(&mut self, region: u64, work: Work, out: &mut Outbox<V, I>) {
        let (Some(group), Some(snapshot)) = (self.groups.get(&region), &work.snapshot) else { return };
        let install = Install::new(self.db.clone(), group.state().clone(), snapshot.file, group.vote());
        out.installs.push((region, install.replacing(self.stop_replaced(region))));
        self.active.remove(&region);
        self.installing.insert(region, work);
    }

    pub(super) fn installed(
        &mut self,
        region: u64,
        (state, applied): (PeerState, AppliedState),
    ) -> Result<()> {
        // The snapshot is installed, but the Raft group stays paused until the rest of its Ready is persisted.
        // `Store::finish` resumes it.
        if let Some(range) = self.coming.remove(&region) {
            self.tombstone_replaced(&range);
        }
        self.sizes.remove(&region);
        let Some(work) = self.installing.get_mut(&region).map(std::mem::take) else { return Ok(()) };
        let Some(group) = self.groups.get_mut(&region) else { return Ok(()) };
        group.installed(state, LogPosition { term: applied.term, index: applied.index });
        if region == control::REGION {
            self.time_limit = self.time_limit.max(control::time_limit(&self.db)?);
        }
        // Release the replica's WAL records. The installed snapshot supersedes its old Raft log entries, and its hard
        // state has been flushed to the engine.
        self.log.forget(group.peer());
        let vote = group.vote();
        self.store(region, vote, work);
        self.sync_counters.is_due = true;
        self.active.insert(region);
        Ok(())
    }

    /// Returns whether this iteration has log records to write.
    pub const fn has_to_persist(&self) -> bool {
        !self.records.is_empty()
    }

    /// Writes this iteration's log records and makes them durable with one sync. Returns false if the disk is full; the
    /// driver must then do nothing but retry until it returns true.
    ///
    /// # Errors
    /// Any error is fatal, because it is unknown which records reached the disk.
    pub fn persist(&mut self) -> Result<bool> {
        let bytes_max = record_bytes(self.db.options().mem_table_bytes);
        while !self.records.is_empty() {
            // A WAL record has a size limit, so several may be needed. A crash between them is safe: nothing in them
            // has been acknowledged.
            let mut bytes = 0;
            let fits = |record: &&Record| {
                bytes += record.bytes.len();
                bytes <= bytes_max
            };
            let count = self.records.iter().take_while(fits).count().max(1);
            let sections = self.records[..count].iter();
            let sections = sections.map(|r| TypedSection { kind: r.kind, group: r.peer, bytes: &r.bytes });
            let sections: Vec<_> = sections.collect();
            let sync = count == self.records.len() && !planted::is(Bug::AcknowledgedBeforeSync);
            let at = match self.db.wal().append_sections(&sections, sync) {
                Err(error) if error.is_no_space() => return Ok(false),
                at => at?,
            };
            for record in self.records.drain(..count) {
                self.log.stored(record.peer, at, record.last, record.kind == RecordKind::RaftState);
                if record.peer == sync_counters::PEER {
                    self.sync_counters.synced();
                }
            }
        }
        Ok(true)
    }

    /// Completes an iteration after the sync: sends the remaining messages, applies committed entries and emits
    /// replies.
    ///
    /// # Errors
    /// Any error is fatal: the driver must drop the store.
    pub fn finish(&mut self, now: Now, out: &mut Outbox<V, I>) -> Result<()> {
        self.health.synced(now.mono_ms);
        for region in std::mem::take(&mut self.storing) {
            let messages = self.groups.get_mut(&region).map(Group::stored).unwrap_or_default();
            self.installing.remove(&region);
            self.send(region, messages, out);
            self.awake.insert(region);
        }
        while let Some(region) = self.active.pop_first() {
            self.apply(region, now)?;
            if let Some(group) = self.groups.get_mut(&region) {
                out.replies.extend(group.replies(now));
                send_notes(group, out);
                if !group.has_work() && !group.has_unapplied() {
                    self.awake.remove(&region);
                }
            }
            self.offer_snapshot(region)?;
        }
        out.replies.iter_mut().for_each(|(_, reply)| self.report_skews(now, reply));
        out.replies.iter_mut().for_each(|(_, reply)| self.address_redirect(reply));
        Ok(())
    }

    pub(super) fn apply(&mut self, region: u64, now: Now) -> Result<()> {
        let (mut batch, bytes_max) = (WriteBatch::new(), apply_bytes(self.db.options().mem_table_bytes));
        while let Some(group) = self.groups.get_mut(&region)
            && let Some(Applying { last, changes_region, neighbour }) = group.batch(&mut batch, bytes_max)?
        {
            let (peer, before, readable_from) =
                (group.peer(), epoch(group.region()), group.state().readable_from);
            let (mut child, mut merged) = (None, None);
            match neighbour {
                Some(Neighbour::Born(state)) => child = self.child(*state, &mut batch)?,
                Some(Neighbour::Merged(right)) => {
                    let Some(right) = self.merged(right) else { return Ok(()) };
                    rows::remove_peer(&mut batch, right)?;
                    merged = Some(right.region);
                }
                None => {}
            }
            let written = self.try_write(&batch)?;
            self.health.applied(written.is_some(), now.mono_ms);
            // The engine is stalled or the disk is full. The entries stay in the log, and the next tick retries.
            let Some(seq) = written else { return Ok(()) };
            self.activity.applied_bytes += batch.bytes() as u64;
            batch.clear();
            self.log.applied(peer, seq, last.index, true);
            if region == control::REGION {
                self.raise_cluster_version(control::map::cluster_version(&self.db)?)?;
                self.time_limit = self.time_limit.max(control::time_limit(&self.db)?);
                self.reload_settings()?;
            }
            let Some(group) = self.groups.get_mut(&region) else { return Ok(()) };
            group.applied(last, &context!(self, now))?;
            let leads = group.leader_term().is_some();
            let gc_follows = group.state().readable_from > readable_from;
            if epoch(group.region()) != before {
                self.sizes.remove(&region);
                self.heartbeat_is_due = true;
            }
            if changes_region {
                // ORDER: after applying a change to the region's membership or range, persist the commit index before
                // the next membership change and before any WAL record of a newly split region. Otherwise a replica
                // could forget in a crash that the change is committed, and elect a leader with an outdated membership.
                let bytes = RaftVote { commit: last.index, ..group.vote() }.encode_to_vec();
                self.records.push(Record { kind: RecordKind::RaftState, peer, bytes, last: None });
            }
            self.awake.insert(region);
            if gc_follows {
                self.flush_soon();
            }
            if let Some(right) = merged {
                tracing::info!(region, right, "two regions were merged");
                self.tombstone(right, seq);
            }
            if let Some(child) = child {
                self.start_child(child, seq, leads)?;
            }
        }
        Ok(())
    }

    /// Writes a batch to the memtable without blocking. Returns `None` if writes are stalled or the disk is full.
    pub(super) fn try_write(&self, batch: &WriteBatch) -> Result<Option<Seq>> {
        match self.db.try_apply(batch) {
            Err(Error::Busy(_)) => Ok(None),
            Err(error) if error.is_no_space() => Ok(None),
            written => written.map(Some),
        }
    }

    /// Exports a snapshot for a follower that needs entries which are no longer in the log.
    fn offer_snapshot(&mut self, region: u64) -> Result<()> {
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

    /// Wraps a group's Raft messages with their destination and region range, and adds them to the outbox.
    fn send(&mut self, region: u64, messages: Vec<RaftMessage>, out: &mut Outbox<V, I>) {
        let Some(group) = self.groups.get(&region) else { return };
        let (from, own) = (group.state().peer, group.region());
        let mut lost = Vec::new();
        for message in messages {
            let known = own.peers.iter().find(|peer| peer.id == message.to).map(|peer| peer.store);
            let Some(store) = known.or_else(|| self.peer_stores.get(&message.to).copied()) else { continue };
            if !message.entries.is_empty() && self.health.withholds_data(store, group) {
                continue;
            }
            let to = Some(nokv_proto::v1::Peer { id: message.to, store });
            let is_snapshot = message.snapshot.is_some();
            let export: Option<Export<V, I>> =
                if is_snapshot { self.exports.remove(&(region, message.to)) } else { None };
            // A Raft snapshot message carries the key range that the region had when the snapshot was exported, because
            // the region's range may have changed since.
            let exported = export.as_ref().and_then(|export| export.head().state.as_ref()?.region.as_ref());
            let range = exported.unwrap_or(own);
            let range = Some(Region {
                peers: Vec::new(),
                start: range.start.clone(),
                end: range.end.clone(),
                ..*range
            });
            let message = GroupMessage { region, from, to, message: Some(message), range, note: None };
            match export {
                Some(export) => out.snapshots.push((message, export)),
                // The exported data for this snapshot message no longer exists. Let the Raft group treat the snapshot
                // as sent and lost in transit.
                None if is_snapshot => lost.push(message.to.unwrap_or_default().id),
                None => out.messages.push(message),
            }
        }
        if let Some(group) = self.groups.get_mut(&region) {
            lost.into_iter().for_each(|to| group.snapshot_left(to));
        }
    }
}

/// Adds a group's control messages (hibernation, wake-up and ReadIndex) to the outbox.
fn send_notes<V: Vfs, I: MemIndex>(group: &mut Group, out: &mut Outbox<V, I>) {
    for (to, note) in group.notes() {
        let (region, from) = (group.region(), group.state().peer);
        let Some(to) = region.peers.iter().find(|peer| peer.id == to).copied() else { continue };
        out.messages.push(GroupMessage {
            region: region.id,
            from,
            to: Some(to),
            note: Some(note),
            ..GroupMessage::default()
        });
    }
}
