//! Creates the replicas that result from splits, and destroys removed replicas.
//!
//! | removal step | state after a crash |
//! |---|---|
//! | a. one batch deletes the data and metadata rows, and writes a tombstone row | the unchanged replica, with its whole log |
//! | b. the batch is eventually flushed | no replica; its log records are skipped at the next open |
//! | c. a final log record is written, and the earlier ones are released | no replica |
//!
//! 1. A removed peer id never votes again, and is never created on this store again.
//! 2. After a crash the split is reapplied, and the new replica continues with the log it had. So the
//!    parent's log must record the split as committed before anything relies on the new replica's log.

use nokv_db::{MemIndex, Result, Seq, Vfs, WriteBatch};
use nokv_proto::v1::{AppliedState, PeerState, RaftEntry, RaftVote, RemovedPeer};

use crate::group::Group;
use crate::group::raft::Start;
use crate::store::lifecycle::init::LOG_START;
use crate::store::raft_log::log::Record;
use crate::store::reporting::heartbeat::LOST_TICKS;
use crate::store::{Outbox, Reclaim, Store};
use crate::{rows, snapshot};

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Adds the metadata of this store's replica of a newly split region to the split's write batch. Returns
    /// `None` if the region has no peer on this store, or if that replica already exists or was removed.
    pub(in crate::store) fn child(
        &self,
        state: PeerState,
        batch: &mut WriteBatch,
    ) -> Result<Option<PeerState>> {
        let Some(region) = &state.region else { return Ok(None) };
        let Some(peer) = region.peers.iter().find(|peer| peer.store == self.options.id).copied() else {
            return Ok(None);
        };
        if self.groups.contains_key(&region.id) || self.absent.was_removed(region.id, peer.id) {
            return Ok(None);
        }
        let vote = RaftVote { term: LOG_START.term, ..RaftVote::default() };
        let applied = AppliedState { index: LOG_START.index, term: LOG_START.term, vote: Some(vote) };
        let state = PeerState { peer: Some(peer), ..state };
        rows::put_state(batch, &state)?;
        rows::put_applied(batch, peer.id, &applied)?;
        Ok(Some(state))
    }

    /// Starts a replica created by a region split. `leads` is true if this store leads the parent region; the
    /// new replica then starts a Raft election.
    pub(in crate::store) fn start_child(&mut self, state: PeerState, seq: Seq, leads: bool) -> Result<()> {
        let region = state.region.clone().unwrap_or_default().id;
        let peer = state.peer.unwrap_or_default().id;
        let members = state.members.clone().unwrap_or_default();
        let options = self.options.raft.clone();
        let mut start = Start { options, members, ..Start::of_new_group(peer, &[], self.options.seed) };
        if let Some(logged) = self.absent.take_log(peer) {
            let commit = logged.commit;
            start.entries = logged.entries;
            start.hard.commit = last_known(commit, &start.entries, LOG_START.index);
        }
        self.log.retention.applied(peer, seq, LOG_START.index, false);
        self.start_group(state, LOG_START, start)?;
        if leads {
            self.run_queue.campaign_at_next_tick(region);
        }
        Ok(())
    }

    /// Destroys a replica and its data. If the disk is full, the replica stays until the scheduler repeats
    /// the operator.
    pub(in crate::store) fn remove_group(
        &mut self,
        region: u64,
        peer: u64,
        out: &mut Outbox<V, I>,
    ) -> Result<()> {
        let Some(group) = self.groups.get(&region).filter(|group| group.peer() == peer) else {
            return Ok(());
        };

        // Keep a replica that has unapplied entries: after a crash, other replicas on this store may depend
        // on a split or merge that it has not reapplied yet.
        if group.leader_term().is_some() || group.has_unapplied() || self.is_awaited(group) {
            return Ok(());
        }

        let mut batch = WriteBatch::new();
        snapshot::clear(&self.db, &mut batch, group.region())?;
        rows::remove_peer(&mut batch, RemovedPeer { region, peer })?;
        let Some(seq) = self.try_write(&batch)? else { return Ok(()) };

        tracing::info!(region, peer, "a replica was removed");
        out.reclaims.push(Reclaim::of_removed(self.db.clone(), group.region().clone()));
        self.release_requests(region, out);
        self.tombstone(region, seq);
        self.flush_soon();
        Ok(())
    }

    /// Answers all requests of a replica that is about to be destroyed, or is paused.
    pub(in crate::store) fn release_requests(&mut self, region: u64, out: &mut Outbox<V, I>) {
        out.replies.extend(self.groups.get_mut(&region).map(Group::release_requests).unwrap_or_default());
    }

    /// Drops a removed replica from memory after the engine write with sequence number `seq` has deleted its
    /// data and metadata. Its requests must have been released.
    pub(in crate::store) fn tombstone(&mut self, region: u64, seq: Seq) {
        let Some(peer) = self.forget_group(region).map(|group| group.peer()) else { return };
        self.absent.tombstone(region, peer, seq);
    }

    /// Removes a replica from all in-memory indexes.
    fn forget_group(&mut self, region: u64) -> Option<Box<Group>> {
        self.run_queue.forget(region);
        self.snapshots.forget(region);
        self.reports.forget_size(region);
        self.groups.remove(&region)
    }

    /// Releases the log records of removed replicas whose tombstone rows have been flushed.
    pub(in crate::store) fn drop_logs_of_removed(&mut self) {
        let flushed = self.db.engine().flushed_seq();
        for peer in self.absent.take_flushed(flushed) {
            self.log.retention.forget(peer);
            self.log.push(Record::vote(peer, RaftVote { gone: true, ..RaftVote::default() }));
        }
    }

    /// Drops uninitialised replicas whose snapshot never arrived, because they block overlapping replicas.
    /// Their votes are kept.
    pub(in crate::store) fn give_up_empty(&mut self) {
        let waits =
            |group: &&Group| !group.region().is_initialized() && group.ticks_without_leader() > LOST_TICKS;
        let is_free = |region: &u64| {
            !self.snapshots.is_paused(region) && !self.snapshots.reserved().contains_key(region)
        };
        let empty: Vec<u64> =
            self.groups.iter().filter(|(_, group)| waits(group)).map(|(id, _)| *id).collect();
        for region in empty.into_iter().filter(is_free).collect::<Vec<_>>() {
            if let Some(group) = self.forget_group(region) {
                self.absent.keep_vote(group.peer(), group.vote());
            }
        }
    }
}

/// Clamps a commit index to the recovered log, which a crash may have left shorter than it was.
pub(in crate::store) fn last_known(commit: u64, entries: &[RaftEntry], before: u64) -> u64 {
    commit.min(entries.last().map_or(before, |last| last.index)).max(before)
}
