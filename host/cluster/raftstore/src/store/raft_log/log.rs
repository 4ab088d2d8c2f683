//! The log stage: collects the Raft records of all groups into batches, which a writer appends and syncs one
//! at a time.
//!
//! | crash | result |
//! |---|---|
//! | before or during the write of a batch | a prefix of its records; nothing in them was acknowledged or applied |
//! | after the sync, before the store learns of it | all of its records; the other replicas treat them as unacknowledged |
//! | after records were copied forward, before their old segment is released | both copies, which replay merges |
//!
//! 1. Records reach the log in the order in which they were queued.
//! 2. While a batch is being written, new records wait for the next one. The store keeps running.

use std::collections::BTreeSet;

use nokv_db::{Db, Error, MemIndex, Position, RecordKind, Result, Seq, TypedSection, Vfs};
use nokv_proto::Message;
use nokv_proto::v1::{RaftEntry, RaftRecord, RaftVote};

use super::log_index::LogIndex;
use super::log_reads::LogReads;
use super::sync_counters::{self, SyncCounters};
use crate::group::Now;
use crate::group::raft::LogProgress;
use crate::limits::record_bytes;
use crate::log_retention::LogRetention;
use crate::planted::{self, Bug};
use crate::store::disk::watchdog::Verdict;
use crate::store::{Outbox, Reclaim, Store};

/// While the queued records exceed this many bytes, followers accept no more entries.
const QUEUED_BYTES_MAX: usize = 64 << 20;

/// One replica's record in the shared log.
#[derive(Debug)]
pub(in crate::store) struct Record {
    kind: RecordKind,
    peer: u64,
    bytes: Vec<u8>,
    /// The indexes of the first and the last Raft entry in the record, if it has entries.
    indexes: Option<(u64, u64)>,
}

impl Record {
    /// A record of a replica's term and vote, and optionally its commit index.
    pub fn vote(peer: u64, vote: RaftVote) -> Self {
        Self { kind: RecordKind::RaftState, peer, bytes: vote.encode_to_vec(), indexes: None }
    }

    /// The records of a replica's entries, each within the size limit of `db`. `previous_term` is that of the
    /// entry before them, or 0.
    pub fn entries<V: Vfs, I: MemIndex>(
        db: &Db<V, I>,
        peer: u64,
        generation: u64,
        mut previous_term: u64,
        mut rest: Vec<RaftEntry>,
    ) -> impl Iterator<Item = Self> + use<V, I> {
        let bytes_max = record_bytes(db.options().mem_table_bytes);
        std::iter::from_fn(move || {
            let count = fitting(rest.iter().map(|entry| entry.data.len().max(1)), bytes_max);
            let entries: Vec<RaftEntry> =
                if count < rest.len() { rest.drain(..count).collect() } else { std::mem::take(&mut rest) };
            let indexes = Some((entries.first()?.index, entries.last()?.index));
            let previous_term = std::mem::replace(&mut previous_term, entries.last()?.term);
            let bytes = RaftRecord { generation, entries, previous_term }.encode_to_vec();
            Some(Self { kind: RecordKind::RaftEntries, peer, bytes, indexes })
        })
    }
}

/// Returns how many of the first items, with these sizes, fit into `bytes_max`. The first always does.
fn fitting(sizes: impl Iterator<Item = usize>, bytes_max: usize) -> usize {
    let mut bytes = 0;
    let fits = |size: &usize| {
        bytes += size;
        bytes <= bytes_max
    };
    sizes.take_while(fits).count().max(1)
}

/// Records to append to the log and sync, on any thread. Return it to the store with [`Store::log_written`].
#[doc(hidden)]
#[derive(Debug)]
pub struct LogBatch {
    records: Vec<Record>,
    /// The positions of the records that are already appended.
    positions: Vec<Position>,
}

impl LogBatch {
    /// Appends the records to the log of `db` and makes them durable with one sync. Returns false if the disk
    /// is full; call it again later.
    ///
    /// # Errors
    /// Any error is fatal, because it is unknown which records reached the disk.
    pub fn write<V: Vfs, I: MemIndex>(&mut self, db: &Db<V, I>) -> Result<bool> {
        Ok(self.append(db)? && self.sync(db).map(|()| true)?)
    }

    /// Appends the records without a sync: the first half of [`LogBatch::write`].
    ///
    /// # Errors
    /// See [`LogBatch::write`].
    pub fn append<V: Vfs, I: MemIndex>(&mut self, db: &Db<V, I>) -> Result<bool> {
        let wal = db.wal();
        let bytes_max = record_bytes(db.options().mem_table_bytes);
        // A WAL record has a size limit, so several may be needed.
        while let rest @ [_, ..] = &self.records[self.positions.len()..] {
            let count = fitting(rest.iter().map(|record| record.bytes.len()), bytes_max);
            let sections = rest[..count].iter();
            let sections = sections.map(|r| TypedSection { kind: r.kind, group: r.peer, bytes: &r.bytes });
            let at = match wal.append_sections(&sections.collect::<Vec<_>>(), false) {
                Err(error) if error.is_no_space() => return Ok(false),
                at => at?,
            };
            self.positions.extend(std::iter::repeat_n(at, count));
        }
        Ok(true)
    }

    /// Syncs the log: the second half of [`LogBatch::write`]. Call it once [`LogBatch::append`] has returned
    /// true.
    ///
    /// # Errors
    /// See [`LogBatch::write`].
    pub fn sync<V: Vfs, I: MemIndex>(&self, db: &Db<V, I>) -> Result<()> {
        match db.wal().end() {
            Some(_) if planted::is(Bug::AcknowledgedBeforeSync) => Ok(()),
            Some(end) => db.engine().sync_log_to(end),
            None => Err(Error::Closed),
        }
    }
}

/// The batch that is not yet durable.
struct InFlight {
    /// `None` once the driver has taken it.
    batch: Option<LogBatch>,
    /// The peers that have a hard state in it.
    votes: Vec<u64>,
    /// The ticks since it was sealed.
    ticks: u64,
    verdict: Verdict,
}

/// The store's side of the log.
pub(in crate::store) struct LogQueue {
    /// The records of the next batch, and their size.
    records: Vec<Record>,
    bytes: usize,
    in_flight: Option<InFlight>,
    /// The number of batches that have become durable.
    durable: u64,
    /// The regions to run again when the batch in flight is durable.
    pub waiting: BTreeSet<u64>,
    /// True if the next batch is to be written even without records.
    pub is_due: bool,
    /// True if old segments are to be released with the next batch.
    pub cleanup_is_due: bool,
    pub retention: LogRetention,
    pub index: LogIndex,
    pub reads: LogReads,
    /// Whether lagging followers are served from the disk.
    pub is_retained: bool,
    /// The position before which segments are kept only for lagging followers, if any are.
    pub retained_before: Option<Position>,
    pub sync_counters: SyncCounters,
}

impl LogQueue {
    pub fn new(retention: LogRetention, index: LogIndex, sync_counters: SyncCounters) -> Self {
        Self {
            records: Vec::new(),
            bytes: 0,
            in_flight: None,
            durable: 0,
            waiting: BTreeSet::new(),
            is_due: false,
            cleanup_is_due: false,
            retention,
            index,
            reads: LogReads::default(),
            is_retained: true,
            retained_before: None,
            sync_counters,
        }
    }

    pub fn push(&mut self, record: Record) {
        self.bytes += record.bytes.len();
        self.records.push(record);
    }

    pub fn extend(&mut self, records: impl IntoIterator<Item = Record>) {
        for record in records {
            self.push(record);
        }
    }

    pub fn progress(&self) -> LogProgress {
        let next = self.durable + 1 + u64::from(self.in_flight.is_some());
        LogProgress { durable: self.durable, last: next - u64::from(self.records.is_empty()), next }
    }

    /// Whether a batch can be sealed now, and there is a reason to.
    pub const fn is_ready(&self) -> bool {
        self.in_flight.is_none() && (self.is_due || !self.records.is_empty())
    }

    pub const fn is_full(&self) -> bool {
        self.bytes > QUEUED_BYTES_MAX
    }

    /// Whether a hard state of `peer` is queued or being written.
    pub fn has_pending_vote(&self, peer: u64) -> bool {
        self.records.iter().any(|record| record.peer == peer && record.kind == RecordKind::RaftState)
            || self.in_flight.as_ref().is_some_and(|in_flight| in_flight.votes.contains(&peer))
    }

    /// Makes the queued records the batch in flight. `flushed` is the engine's flushed sequence number.
    fn seal(&mut self, flushed: Seq) {
        debug_assert!(self.in_flight.is_none(), "only one log batch is in flight (invariant 2)");
        let bytes = self.sync_counters.next(flushed).encode_to_vec();
        self.push(Record { kind: RecordKind::RaftState, peer: sync_counters::PEER, bytes, indexes: None });
        let records = std::mem::take(&mut self.records);
        let is_vote = |record: &&Record| record.indexes.is_none() && record.peer != sync_counters::PEER;
        let votes = records.iter().filter(is_vote).map(|record| record.peer).collect();
        let batch = LogBatch { positions: Vec::with_capacity(records.len()), records };
        self.in_flight = Some(InFlight { batch: Some(batch), votes, ticks: 0, verdict: Verdict::InTime });
        self.bytes = 0;
        self.is_due = false;
    }

    /// Records that the batch in flight is durable.
    fn written(&mut self, mut batch: LogBatch) {
        assert_eq!(batch.positions.len(), batch.records.len(), "the batch is written");
        for (record, at) in batch.records.drain(..).zip(batch.positions) {
            if let Some(indexes) = record.indexes {
                self.index.add(record.peer, at, indexes, record.bytes.len());
            }
            let last = record.indexes.map(|(_, last)| last);
            self.retention.stored(record.peer, at, last, record.kind == RecordKind::RaftState);
        }
        if self.records.is_empty() {
            self.records = batch.records;
        }
        self.sync_counters.synced();
        self.in_flight = None;
        self.durable += 1;
    }

    /// Returns the ticks for which the batch in flight has been waiting for the disk, including this one.
    pub fn tick(&mut self) -> u64 {
        self.in_flight.as_mut().map_or(0, |in_flight| {
            in_flight.ticks += 1;
            in_flight.ticks
        })
    }

    pub fn ticks_in_flight(&self) -> u64 {
        self.in_flight.as_ref().map_or(0, |in_flight| in_flight.ticks)
    }

    pub fn verdict(&self) -> Verdict {
        self.in_flight.as_ref().map_or(Verdict::InTime, |in_flight| in_flight.verdict)
    }

    pub const fn set_verdict(&mut self, verdict: Verdict) {
        if let Some(in_flight) = &mut self.in_flight {
            in_flight.verdict = verdict;
        }
    }
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Makes the queued records a batch, unless the previous batch is still in flight.
    pub(crate) fn seal_log_batch(&mut self, now: Now, out: &mut Outbox<V, I>) {
        if !self.log.is_ready() {
            return;
        }
        if std::mem::take(&mut self.log.cleanup_is_due) {
            let unneeded = self.clean_log().map(|needed| self.retain_log(needed));
            out.reclaims.extend(unneeded.map(|before| Reclaim::of_log(self.db.clone(), before)));
        }
        self.log.seal(self.db.engine().flushed_seq());
        self.health.syncing_ms = Some(now.mono_ms);
    }

    /// Returns the position before which all replicas have flushed their records, and queues copies of the
    /// records that keep older segments alive. No batch may be in flight: its records are not yet known to
    /// the retention.
    fn clean_log(&mut self) -> Option<Position> {
        self.drop_logs_of_removed();
        let is_hasty = planted::is(Bug::LogGoesBeforeFlush);
        let flushed = if is_hasty { self.db.published_seq() } else { self.db.engine().flushed_seq() };
        self.log.retention.flushed(flushed);

        let end = self.db.wal().end()?;
        // ORDER: computed before any replica is forgotten below, so its old records stay until their copies
        // are durable.
        let unneeded = self.log.retention.first().unwrap_or(end);

        // An inactive replica must not pin old segments: rewrite the records it still needs at the end of the
        // log.
        for peer in self.log.retention.behind(Position { segment: end.segment, offset: 0 }) {
            let group = self.groups.values().find(|group| group.peer() == peer);
            if peer == sync_counters::PEER
                || group.is_some_and(|group| self.snapshots.is_paused(&group.region().id))
            {
                continue;
            }

            let uninitialized = || {
                let logged = self.absent.log(peer)?;
                let vote = RaftVote { commit: logged.commit, ..logged.vote.unwrap_or_default() };
                Some((vote, 0, logged.entries.clone()))
            };
            let alive = group.map(|group| {
                let vote = RaftVote { commit: group.raft().committed(), ..group.vote() };
                (vote, group.state().generation, group.raft().unapplied())
            });
            let needed = alive.or_else(uninitialized);
            if needed.is_none() && self.absent.tombstoned().any(|tombstoned| tombstoned == peer) {
                continue;
            }

            self.log.retention.forget(peer);
            let Some((vote, generation, entries)) = needed else { continue };
            let previous_term = group.map_or(0, |group| group.raft().term_before(&entries));
            self.log.extend(Record::entries(&self.db, peer, generation, previous_term, entries));
            // ORDER: write the commit index after the entries that it covers.
            self.log.push(Record::vote(peer, vote));
        }
        Some(unneeded)
    }

    /// Takes the batch that [`Store::work_on`] has sealed. There is no other until it is returned.
    pub fn take_log_batch(&mut self) -> Option<LogBatch> {
        self.log.in_flight.as_mut()?.batch.take()
    }

    /// Reports that [`LogBatch::write`] has returned true.
    ///
    /// # Panics
    /// Panics if the batch is not written to its end.
    pub fn log_written(&mut self, now: Now, batch: LogBatch) {
        self.on_log_written(batch);
        self.on_synced(now);
    }

    pub(crate) fn on_synced(&mut self, now: Now) {
        self.health.synced(now.mono_ms);
    }

    pub(crate) fn on_log_written(&mut self, batch: LogBatch) {
        self.log.written(batch);
        // Popping keeps the set's root node for the next batch.
        self.run_queue.schedule_all(std::iter::from_fn(|| self.log.waiting.pop_first()));
        self.snapshots.resume_logged(self.log.durable, |region| self.run_queue.schedule(region));
    }
}
