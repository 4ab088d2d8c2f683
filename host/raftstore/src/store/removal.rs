//! Replicas that come to be by a split, and those that go.
//!
//! | step of a removal | crash after it leaves |
//! |---|---|
//! | a. one batch: the data and rows deleted, a row that says "removed" | the replica as it was, with all of its log |
//! | b. that is flushed, as everything is some day | no replica; its log is passed over at the next open |
//! | c. a last record in the log, and the others go | no replica |
//!
//! 1. A peer id that was removed never votes again, and is never made again here.
//! 2. A replica made by a split goes on with the log that it had before a crash: the split is applied again then. So before anyone
//!    relies on that log, the old region's says that the split is committed.

use nokv_db::{CfId, Db, MemIndex, RecordKind, Result, Seq, Vfs, WriteBatch};
use nokv_proto::Message;
use nokv_proto::v1::{AppliedState, PeerState, RaftEntry, RaftVote, Region, RemovedPeer};

use super::heartbeat::LOST_TICKS;
use super::init::LOG_START;
use super::open::ReplayedLog;
use super::{Outbox, Record, Store};
use crate::group::Group;
use crate::group::raft::Start;
use crate::region::upper;
use crate::{rows, snapshot};

/// Less than this is left to the engine's own compactions.
const RECLAIM_BYTES_MIN: u64 = 1 << 20;

/// Frees the space of a removed replica. By itself the engine would get to it only when much else is written.
pub struct Reclaim<V: Vfs, I: MemIndex> {
    db: Db<V, I>,
    range: Region,
}

impl<V: Vfs, I: MemIndex> Reclaim<V, I> {
    /// Compacts the range. If that fails, the space only comes back later.
    pub fn run(self) {
        let (start, end) = (&self.range.start[..], upper(&self.range));
        if self.db.engine().approximate_size(CfId::DEFAULT, start, end) >= RECLAIM_BYTES_MIN
            && let Err(error) = self.db.compact_range(CfId::DEFAULT, Some(start), end)
        {
            tracing::warn!(region = self.range.id, %error, "the space of a removed replica was not freed");
        }
    }
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// The replica that a split makes here, unless it is here, or was removed before. Its rows come into the batch of the split.
    pub(super) fn child(&self, state: PeerState, batch: &mut WriteBatch) -> Result<Option<PeerState>> {
        let Some(region) = &state.region else { return Ok(None) };
        let Some(peer) = region.peers.iter().find(|peer| peer.store == self.options.id).copied() else {
            return Ok(None);
        };
        if self.groups.contains_key(&region.id) || self.was_removed(region.id, peer.id) {
            return Ok(None);
        }
        let vote = RaftVote { term: LOG_START.term, ..RaftVote::default() };
        let applied = AppliedState { index: LOG_START.index, term: LOG_START.term, vote: Some(vote) };
        let state = PeerState { peer: Some(peer), ..state };
        rows::put_state(batch, &state)?;
        rows::put_applied(batch, peer.id, &applied)?;
        Ok(Some(state))
    }

    /// Starts a replica whose rows are written. `leads`: the old region is led here.
    pub(super) fn start_child(&mut self, state: PeerState, seq: Seq, leads: bool) -> Result<()> {
        let (region, peer) = (state.region.clone().unwrap_or_default().id, state.peer.unwrap_or_default().id);
        let members = state.members.clone().unwrap_or_default();
        let options = self.options.raft.clone();
        let mut start = Start { options, members, ..Start::of_new_group(peer, &[], self.options.seed) };
        if let Some(logged) = self.uninitialized.get_mut(&peer) {
            let (vote, commit) = (logged.vote, logged.commit);
            (start.before, start.entries) = std::mem::take(logged).log_of(LOG_START);
            logged.vote = vote;
            start.hard.commit = last_known(commit, &start.entries, LOG_START.index);
        }
        self.log.applied(peer, seq, LOG_START.index, false);
        self.start_group(state, LOG_START, start)?;
        if leads {
            self.campaigns.push(region);
        }
        Ok(())
    }

    /// Was this replica, or a later one of its region, removed from here?
    pub(super) fn was_removed(&self, region: u64, peer: u64) -> bool {
        self.removed.get(&region).is_some_and(|removed| *removed >= peer)
    }

    /// Removes a replica with its data. On a full disk it stays until the control region says so again.
    pub(super) fn remove_group(&mut self, region: u64, peer: u64, out: &mut Outbox<V, I>) -> Result<()> {
        let Some(group) = self.groups.get(&region).filter(|group| group.peer() == peer) else {
            return Ok(());
        };
        // Other replicas here may rest on what it has not applied again after a crash.
        if group.leader_term().is_some() || group.has_unapplied() || self.is_awaited(group) {
            return Ok(());
        }
        let mut batch = WriteBatch::new();
        snapshot::clear(&self.db, &mut batch, group.region())?;
        rows::remove_peer(&mut batch, RemovedPeer { region, peer })?;
        let Some(seq) = self.try_write(&batch)? else { return Ok(()) };
        tracing::info!(region, peer, "a replica was removed");
        out.reclaims.push(Reclaim { db: self.db.clone(), range: group.region().clone() });
        self.tombstone(region, seq);
        self.flush_soon();
        Ok(())
    }

    /// The write `seq` removed the rows of a replica.
    pub(super) fn tombstone(&mut self, region: u64, seq: Seq) {
        let Some(peer) = self.forget_group(region).map(|group| group.peer()) else { return };
        self.removed.insert(region, peer);
        self.tombstoned.push((seq, peer));
    }

    /// Takes a replica out of all lists.
    fn forget_group(&mut self, region: u64) -> Option<Group> {
        self.awake.remove(&region);
        self.running.remove(&region);
        self.idle.remove(&region);
        self.coming.remove(&region);
        self.active.remove(&region);
        self.storing.remove(&region);
        self.sizes.remove(&region);
        self.exports.retain(|(of, _), _| *of != region);
        self.groups.remove(&region)
    }

    /// The rows of these are in tables: their log can go.
    pub(super) fn drop_logs_of_removed(&mut self) {
        let flushed = self.db.engine().flushed_seq();
        for (_, peer) in self.tombstoned.extract_if(.., |(seq, _)| *seq <= flushed) {
            self.log.forget(peer);
            let bytes = RaftVote { gone: true, ..RaftVote::default() }.encode_to_vec();
            self.records.push(Record { kind: RecordKind::RaftState, peer, bytes, last: None });
        }
    }

    /// A replica that waits for data which does not come is in the way of others. Its vote is remembered.
    pub(super) fn give_up_empty(&mut self) {
        let waits = |group: &&Group| group.region().version == 0 && group.ticks_without_leader() > LOST_TICKS;
        let is_free =
            |region: &u64| !self.installing.contains_key(region) && !self.coming.contains_key(region);
        let empty: Vec<u64> =
            self.groups.iter().filter(|(_, group)| waits(group)).map(|(id, _)| *id).collect();
        for region in empty.into_iter().filter(is_free).collect::<Vec<_>>() {
            if let Some(group) = self.forget_group(region) {
                self.uninitialized.insert(group.peer(), ReplayedLog::of_vote(group.vote()));
            }
        }
    }
}

/// A commit index that the log can have: a crash may have left less of it than was written.
pub(super) fn last_known(commit: u64, entries: &[RaftEntry], before: u64) -> u64 {
    commit.min(entries.last().map_or(before, |last| last.index)).max(before)
}
