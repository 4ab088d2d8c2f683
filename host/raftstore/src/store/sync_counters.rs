//! How a store finds out that its disk has gone back in time: an older copy, or a log that lost its end.
//!
//! A store counts the syncs of its log, and each message tells that count: its *mark*. The others write down the highest mark that
//! they heard, with each sync of their own, and send it back.
//!
//! | crash | leaves |
//! |---|---|
//! | before a mark is synced | the one before it, or this one; nobody has heard of this one |
//! | before a mark of another store is synced | an earlier one: a loss can go unseen, but no sound disk is refused |
//!
//! 1. A store that opened below its known mark is not heard, and ends for good when it is told so.
//! 2. A mark does not grow before another store has confirmed it, so a store that is alone does not catch up.
//! 3. A loss goes unseen while the store meets nobody who has heard of anything that was lost.
//! 4. The record also says how far the tables go, so a whole log does not vouch for a manifest that lost its end.

use std::collections::BTreeMap;

use nokv_db::{Db, Error, MemIndex, RecordKind, Result, Seq, TypedSection, Vfs};
use nokv_proto::Message;
use nokv_proto::v1::{Mark, RaftBatch, StoredMarks};

use crate::planted::{self, Bug};

/// In the log, marks stand under this peer id, which no replica has.
pub(super) const PEER: u64 = 0;

pub(super) struct SyncCounters {
    /// `syncs` is 0 until this life has synced: what an open reads need not be durable.
    own: Mark,
    /// That of the last record, durable or not.
    written: u64,
    others: BTreeMap<u64, Mark>,
    is_confirmed: bool,
    /// The next turn writes them, even if it has nothing else to write.
    pub is_due: bool,
}

impl SyncCounters {
    pub fn new(store: u64, life: u64, stored: StoredMarks) -> Self {
        let others = stored.others.into_iter().filter(|_| !planted::is(Bug::MarksAreForgotten));
        Self {
            own: Mark { store, life, opened: stored.syncs, syncs: 0 },
            written: stored.syncs,
            others: others.map(|mark| (mark.store, mark)).collect(),
            is_confirmed: false,
            is_due: false,
        }
    }

    pub const fn own(&self) -> Mark {
        self.own
    }

    pub fn of(&self, store: u64) -> Option<Mark> {
        self.others.get(&store).copied()
    }

    /// How many syncs this disk has lost, by the word of another store.
    pub fn lost(&self, batch: &RaftBatch) -> u64 {
        batch.to_mark.map_or(0, |known| lost(&self.own, &known))
    }

    /// Takes the mark of a store that found no fault with this one. False if that store has gone back.
    pub fn on_peer_mark(&mut self, store: u64, mark: Option<Mark>) -> bool {
        // Older builds send none.
        let Some(mark) = mark else { return true };
        let known = self.others.entry(store).or_default();
        if lost(&mark, known) > 0 {
            return false;
        }
        *known = Mark { store, life: mark.life, opened: 0, syncs: known.syncs.max(mark.syncs) };
        self.is_confirmed = true;
        true
    }

    /// The record for the next sync.
    pub fn next(&mut self, flushed: Seq) -> StoredMarks {
        self.is_due = false;
        self.written += u64::from(self.is_confirmed);
        StoredMarks {
            flushed: flushed.0,
            lost: 0,
            syncs: self.written,
            others: self.others.values().copied().collect(),
        }
    }

    /// That record is durable.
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

/// Why a store that has lost so many syncs does not go on.
pub(super) fn refusal(store: u64, lost: u64) -> Error {
    Error::InvalidArgument(format!(
        "the disk of store {store} lacks its last {lost} syncs: it is an older copy, or its log is damaged. Give the store its \
         newest directory back, or start a new store under a new number"
    ))
}

/// Writes a record outside of a turn.
pub(super) fn write<V: Vfs, I: MemIndex>(db: &Db<V, I>, sync_counters: &StoredMarks) -> Result<()> {
    let section =
        TypedSection { kind: RecordKind::RaftState, group: PEER, bytes: &sync_counters.encode_to_vec() };
    db.wal().append_sections(&[section], true).map(drop)
}

/// Before a store is opened: makes it forget how far the other disks had come, and that its own was refused. If all stores do
/// this, a cluster starts from copies of different ages. Acknowledged writes may be missing then.
///
/// # Errors
/// What the database met.
pub fn trust_disks<V: Vfs, I: MemIndex>(db: &Db<V, I>) -> Result<()> {
    let mut newest = None;
    db.wal().replay_all(|peer, _, _, bytes| {
        if peer == PEER {
            newest = StoredMarks::decode(bytes).ok();
        }
        Ok(())
    })?;
    newest.map_or(Ok(()), |sync_counters| {
        write(db, &StoredMarks { others: Vec::new(), lost: 0, ..sync_counters })
    })
}
