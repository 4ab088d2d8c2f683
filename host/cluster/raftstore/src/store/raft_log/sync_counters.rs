//! Detects a store whose disk has lost synced writes, such as a restored older copy or a truncated log.
//!
//! A store counts the syncs of its log, and sends the counter in every Raft batch (as a `Mark`). Other stores
//! persist the highest counter they have seen from it with each of their own syncs, and echo it back.
//!
//! | crash | result |
//! |---|---|
//! | before the store's own counter is synced | the previous or the new value; no other store has seen the new one |
//! | before another store's counter is synced | an earlier value: a loss may go undetected, but a healthy disk is never rejected |
//!
//! 1. If a store restarts with a lower counter than others have seen, they ignore it, and it stops
//!    permanently once it is told. [`crate::store::network::copies`] decides whose word counts.
//! 2. After a restart the counter grows only once another store has confirmed it, so an isolated stale store
//!    cannot catch up unnoticed.
//! 3. A loss stays undetected until the store meets one that had seen a lost sync.
//! 4. The record also holds the flushed sequence number, so that a truncated manifest is detected even if the
//!    log is intact.

use std::collections::BTreeMap;

use nokv_db::{Db, Error, MemIndex, RecordKind, Result, Seq, TypedSection, Vfs};
use nokv_proto::Message;
use nokv_proto::v1::{Mark, RaftBatch, StoredMarks};

use crate::planted::{self, Bug};

/// The reserved peer id of the Raft log records that hold each store's count of log syncs (used to detect a
/// stale disk). No replica has this id.
pub(in crate::store) const PEER: u64 = 0;

pub(in crate::store) struct SyncCounters {
    /// This store's count of log syncs. `syncs` is 0 until the first sync after startup, because the count
    /// that recovery read may not be durable.
    own: Mark,
    /// The number of log syncs that this store last recorded in its Raft log. That record may not be durable
    /// yet.
    written: u64,
    others: BTreeMap<u64, Mark>,
    is_confirmed: bool,
    /// The other stores have shown that this store's disk has lost synced writes.
    pub is_own_disk_stale: bool,
}

impl SyncCounters {
    pub fn new(store: u64, life: u64, stored: StoredMarks) -> Self {
        let others = if planted::is(Bug::MarksAreForgotten) { Vec::new() } else { stored.others };
        Self {
            own: Mark { store, life, opened: stored.syncs, syncs: 0 },
            written: stored.syncs,
            others: others.into_iter().map(|mark| (mark.store, mark)).collect(),
            is_confirmed: false,
            is_own_disk_stale: false,
        }
    }

    /// Records the id that was assigned to a store that started without one.
    pub const fn set_store(&mut self, store: u64) {
        self.own.store = store;
    }

    pub const fn own(&self) -> Mark {
        self.own
    }

    pub fn of(&self, store: u64) -> Option<Mark> {
        self.others.get(&store).copied()
    }

    /// Returns how many log syncs this store's disk has lost, compared with the count that the batch's sender
    /// last saw from this store.
    pub fn lost(&self, batch: &RaftBatch) -> u64 {
        batch.to_mark.map_or(0, |known| lost(&self.own, &known))
    }

    /// Returns whether `mark` shows that the disk of `store` has lost synced writes.
    pub fn is_stale(&self, store: u64, mark: Option<Mark>) -> bool {
        mark.zip(self.of(store)).is_some_and(|(mark, known)| lost(&mark, &known) > 0)
    }

    /// Returns whether another store has accepted this store's disk since startup.
    pub const fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    /// Records the count of log syncs that another store reports. Call it only if neither store finds the
    /// other's disk stale.
    pub fn on_peer_mark(&mut self, store: u64, mark: Option<Mark>) {
        let Some(mark) = mark else { return };
        let known = self.others.entry(store).or_default();
        *known = Mark { store, life: mark.life, opened: 0, syncs: known.syncs.max(mark.syncs) };
        self.is_confirmed = true;
    }

    /// The id of this process, as other stores see it.
    pub const fn life(&self) -> u64 {
        self.own.life
    }

    /// Returns the record to write with the next log sync: this store's count of log syncs, the counts seen
    /// from other stores, and the flushed sequence number.
    pub fn next(&mut self, flushed: Seq) -> StoredMarks {
        self.written += u64::from(self.is_confirmed);
        StoredMarks {
            flushed: flushed.0,
            lost: 0,
            syncs: self.written,
            others: self.others.values().copied().collect(),
        }
    }

    /// Call it after a log sync. The sync count that this store last wrote to its log is now durable, and may
    /// be sent to other stores.
    pub const fn synced(&mut self) {
        self.own.syncs = self.written;
    }
}

fn lost(reported: &Mark, known: &Mark) -> u64 {
    if reported.life == known.life
        || planted::is(Bug::OlderDisksMayVote)
        || planted::is(Bug::EmptyDisksMayVote)
    {
        return 0;
    }
    known.syncs.saturating_sub(reported.opened)
}

/// Builds the fatal error of a store that has lost the writes of `lost` log syncs.
pub(in crate::store) fn refusal(store: u64, lost: u64) -> Error {
    Error::InvalidArgument(format!(
        "the disk of node {store} lacks its last {lost} syncs: it is an older copy, or its log is damaged. Restore the node's \
         newest directory, or start a new node with a new id"
    ))
}

/// Writes the stores' counts of log syncs to the log and syncs it immediately, outside the event loop's
/// batching.
pub(in crate::store) fn write<V: Vfs, I: MemIndex>(db: &Db<V, I>, sync_counters: &StoredMarks) -> Result<()> {
    let section =
        TypedSection { kind: RecordKind::RaftState, group: PEER, bytes: &sync_counters.encode_to_vec() };
    db.wal().append_sections(&[section], true).map(drop)
}

/// Disables stale-disk detection for the next start, by erasing the counters of other stores and any recorded
/// loss. Call it before opening the store. If all stores do this, a cluster can start from disk copies of
/// different ages, but acknowledged writes may be missing.
///
/// # Errors
/// Returns the engine's error if the log cannot be read or written.
pub fn trust_disks<V: Vfs, I: MemIndex>(db: &Db<V, I>) -> Result<()> {
    let mut newest = None;
    db.wal().replay_all(|peer, _, _, bytes| {
        if peer == PEER {
            newest = StoredMarks::decode(bytes).ok();
        }
        Ok(())
    })?;
    let Some(newest) = newest else { return Ok(()) };
    // Twice, because a loss also counts in the last record but one.
    for _ in 0..2 {
        write(db, &StoredMarks { others: Vec::new(), lost: 0, ..newest })?;
    }
    Ok(())
}

/// Finds the newest counters among the log's records.
#[derive(Default)]
pub(in crate::store) struct Replayed {
    newest: StoredMarks,
    lost_before: u64,
}

impl Replayed {
    pub fn add(&mut self, record: StoredMarks) {
        self.lost_before = std::mem::replace(&mut self.newest, record).lost;
    }

    /// Returns the newest counters. A loss also counts in the second-to-last record: when the store recorded
    /// it, the log writer may still have had a batch to append, whose counters do not include it.
    pub fn finish(self) -> StoredMarks {
        StoredMarks { lost: self.newest.lost.max(self.lost_before), ..self.newest }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_outlasts_the_batch_in_flight_and_is_erased_by_two_records() {
        let lost_after = |records: &[u64]| {
            let mut replayed = Replayed::default();
            records.iter().for_each(|&lost| replayed.add(StoredMarks { lost, ..StoredMarks::default() }));
            replayed.finish().lost
        };
        assert_eq!([&[0, 7][..], &[0, 7, 0], &[7, 0, 0], &[7, 0, 0, 0]].map(lost_after), [7, 7, 0, 0]);
    }
}
