//! A region's part in a flush: a transaction that deletes all rows of some Redis spaces, at one commit
//! timestamp.
//!
//! | step | admin entry | if the client dies after it |
//! |---|---|---|
//! | a. `PrepareFlush` | adds a [flush lock](crate::flush_locks) | whoever meets the lock checks the primary key |
//! | b. `Commit` or `Rollback` of any locked key | replaces the lock by [tombstones](crate::tombstones), or drops it | done |
//!
//! 1. The lock keeps new writers out at once. Step a succeeds only when the locks of other transactions are
//!    gone too. So every write of these rows commits either below the flush, or above it and after step b.
//! 2. Only a request that finds its entry applied is acknowledged.
//! 3. A flush that began before the commit of another one of its spaces conflicts with it. That also refuses
//!    a late copy of `PrepareFlush`, so a flush takes effect once.
//! 4. Every read passes over all tombstones. So a region that is flushed often deletes its few rows one by
//!    one, if it knows them: see [`RowsSinceFlush`].

use std::collections::BTreeSet;

use nokv_db::Result;
use nokv_db::core::formats::redis::counters::Totals;
use nokv_percolator::{Change, MutationKind, Rows};
use nokv_proto::Bytes;
use nokv_proto::spaces::Selection;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::region_step::Step;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{
    Conflict, Done, FlushLock, Flushes, PeerState, PrepareFlush, RegionCounters, SetTombstones, Written,
};

use crate::flush_locks::{FlushLocks, first_key, last_flush, note_commit, row_lock};
use crate::group::writes::evaluate::Evaluation;
use crate::group::{Group, StoreContext};
use crate::limits::{ENTRY_BYTES, ROW_BYTES};
use crate::refusal::{lock_of, refused};
use crate::tombstones::tombstones_of_flush;

/// A leader tracks the rows that are written after a flush once its region has this many tombstones.
const TOMBSTONES_MIN: usize = 8;
/// The memory limit for tracking those rows: per tombstone, and in total.
const BYTES_PER_TOMBSTONE: usize = 32 << 10;
const BYTES_MAX: usize = 8 << 20;

/// All live rows of some spaces, which a leader knows because it has seen every write since they were
/// flushed.
#[derive(Debug, Clone, Default)]
pub(in crate::group) struct RowsSinceFlush {
    /// A bit for each space whose rows are known.
    spaces: u32,
    rows: BTreeSet<Bytes>,
    bytes: usize,
    bytes_max: usize,
}

impl RowsSinceFlush {
    /// Records a new version. If the rows no longer fit, all are forgotten.
    pub(in crate::group) fn note(&mut self, key: &[u8], is_deleted: bool) {
        if !Selection::rows(self.spaces).is_in_spaces(key) || self.rows.contains(key) != is_deleted {
            return;
        }
        if is_deleted {
            self.rows.remove(key);
            self.bytes -= ROW_BYTES + key.len();
        } else if self.bytes + ROW_BYTES + key.len() <= self.bytes_max {
            self.rows.insert(Bytes::copy_from_slice(key));
            self.bytes += ROW_BYTES + key.len();
        } else {
            *self = Self::default();
        }
    }

    /// Records that `spaces` are empty, in a region with this many tombstones.
    fn restart(&mut self, spaces: u32, tombstones: usize) {
        if tombstones < TOMBSTONES_MIN {
            *self = Self::default();
            return;
        }
        self.rows.retain(|row| !Selection::rows(spaces).is_in_spaces(row));
        self.bytes = self.rows.iter().map(|row| ROW_BYTES + row.len()).sum();
        self.bytes_max = (tombstones * BYTES_PER_TOMBSTONE).min(BYTES_MAX);
        self.spaces |= spaces;
    }

    fn rows_of(&self, spaces: u32) -> Option<Vec<Bytes>> {
        let rows = self.rows.iter().filter(|row| Selection::rows(spaces).is_in_spaces(row));
        (self.spaces & spaces == spaces).then(|| rows.cloned().collect())
    }
}

impl Group {
    /// Proposes `set`, unless the pending entry, on which it depends, is dropped.
    pub(super) fn propose_tombstones(&mut self, set: SetTombstones) {
        self.proposals.discard_if_empty();
        self.propose_change();
        if self.has_loaded_spaces() {
            self.propose_step(Step::SetTombstones(set), 0);
        }
    }

    fn flushes(&self) -> Flushes {
        self.state().flushes.clone().unwrap_or_default()
    }

    /// Whether `lock` covers the region's whole key range.
    fn is_whole(&self, lock: &FlushLock) -> bool {
        (&lock.range_start, &lock.range_end) == (&self.region().start, &self.region().end)
    }

    fn propose_flushes(&mut self, flushes: Flushes) {
        let tombstones = self.state().tombstones.clone();
        self.propose_tombstones(SetTombstones { tombstones, counters: None, flushes: Some(flushes) });
    }

    pub(in crate::group) fn prepare_flush(
        &mut self,
        prepare: &PrepareFlush,
        ctx: &StoreContext<'_>,
    ) -> Result<Answer> {
        let &PrepareFlush { start, spaces, ttl_ms, ref primary } = prepare;
        let region = self.region();
        let rows = Selection::rows(spaces);
        let Some((key, _)) = rows.ranges(&region.start, &region.end).into_iter().next() else {
            return Ok(refused(Why::Invalid("the region holds no rows of these spaces".to_owned())));
        };
        if start < self.state().readable_from {
            return Ok(refused(Why::RolledBack(true)));
        }

        let mut flushes = self.flushes();
        flushes.locks.retain(|lock| lock.start != start || lock.primary != *primary);
        if let Some(other) = flushes.locks.iter().find(|other| other.spaces & spaces != 0) {
            let key = first_key(other, &[], &[]).unwrap_or_else(|| key.clone());
            return Ok(refused(Why::Locked(lock_of(&key, &row_lock(other)))));
        }
        // A flush that began before the last one committed conflicts with it. This also refuses a late copy
        // of the request.
        let last = last_flush(self.state(), spaces);
        if start < last {
            return Ok(refused(Why::Conflict(Conflict { key: key.into(), version: last })));
        }

        let range_start = region.start.clone();
        let range_end = region.end.clone();
        let lock = FlushLock { start, primary: primary.clone(), ttl_ms, spaces, range_start, range_end };
        if !FlushLocks::of(self.state()).0.contains(&lock) {
            flushes.locks.push(lock);
            self.gc.written = self.gc.written.max(Some(ctx.time_limit));
            self.propose_flushes(flushes);
            // The client repeats the request, and is acknowledged once the lock is applied.
            return Ok(refused(Why::retry_after_ms(0)));
        }

        let locked = self.refuse_if_locked(|row| rows.is_in_spaces(row), |lock| lock.start != start, ctx)?;
        let newest = self.leader.overlay.tally.as_ref().map_or(0, |tally| tally.row.newest);
        Ok(locked
            .unwrap_or(Answer::Written(Written { commit: newest.max(self.timestamps.max_seen()), pass: 0 })))
    }

    /// Lets a `Commit` or `Rollback` resolve its transaction's flush lock, before the locks on its keys.
    /// Returns `None` if there is none, or if this command decides the transaction.
    pub(in crate::group) fn meet_flush(
        &mut self,
        command: &Command,
        ctx: &StoreContext<'_>,
    ) -> Result<Option<Answer>> {
        let (start, primary, keys, commit) = match command {
            Command::Commit(commit) => (commit.start, &commit.primary, &commit.keys, Some(commit.commit)),
            Command::Rollback(rollback) => (rollback.start, &rollback.primary, &rollback.keys, None),
            _ => return Ok(None),
        };

        let is_own = |lock: &FlushLock| lock.start == start && lock.primary == *primary;
        if !FlushLocks::of(self.state()).0.iter().any(is_own) || keys.contains(primary) {
            return Ok(None);
        }
        if commit.is_some_and(|commit| commit <= start) {
            let what = "the commit timestamp must be greater than the start timestamp";
            return Ok(Some(refused(Why::Invalid(what.to_owned()))));
        }

        let mut has_row_locks = false;
        for key in keys {
            has_row_locks |= self.evaluation(ctx).lock(key)?.is_some_and(|lock| lock.start == start);
        }

        let mut flushes = self.flushes();
        let own: Vec<_> = flushes.locks.extract_if(.., |lock| is_own(lock)).collect();
        self.gc.written = self.gc.written.max(Some(ctx.time_limit));
        match commit {
            Some(commit) => self.commit_flush(&own, commit, flushes, ctx)?,
            None => self.propose_flushes(flushes),
        }

        // The barrier shows that the entry was appended, or that a proposal was dropped.
        let is_done = !has_row_locks && !self.serves() && self.has_loaded_spaces();
        Ok(Some(if is_done { Answer::Done(Done {}) } else { refused(Why::retry_after_ms(0)) }))
    }

    fn evaluation<'a>(&'a mut self, ctx: &StoreContext<'a>) -> Evaluation<'a> {
        let index = self.next_index();
        let overlay = &mut self.leader.overlay;
        let ops = self.proposals.ops();
        Evaluation { overlay, data: ctx.data, ops, index, reply: Bytes::new() }
    }

    fn commit_flush(
        &mut self,
        locks: &[FlushLock],
        commit: u64,
        mut flushes: Flushes,
        ctx: &StoreContext<'_>,
    ) -> Result<()> {
        self.timestamps.on_read(commit);
        for lock in locks {
            note_commit(&mut flushes, lock.spaces, commit);
        }

        let spaces = locks.iter().find(|lock| self.is_whole(lock)).map(|lock| lock.spaces);
        if let Some(rows) = spaces.and_then(|spaces| self.leader.overlay.since_flush.rows_of(spaces)) {
            // ORDER: the lock goes last. After a crash in between, the next leader adds tombstones.
            self.delete_rows(rows, commit, ctx)?;
            self.propose_flushes(flushes);
            return Ok(());
        }

        let mut tombstones = self.state().tombstones.clone();
        tombstones.extend(locks.iter().flat_map(|lock| tombstones_of_flush(lock, commit)));
        let counters = self.leader.overlay.tally.as_ref().map(|tally| match spaces {
            Some(spaces) if tally.row.partial_since == 0 && !tally.is_broken => {
                let mut row = tally.row.clone();
                row.newest = row.newest.max(commit);
                let flushed =
                    (0..).zip(&mut row.totals).filter(|(at, _)| Selection::keys(spaces).has_space(*at));
                for (_, totals) in flushed {
                    *totals = Totals::ZERO;
                }
                row.to_message()
            }
            // This row is valid for no version of the region, so its keys are counted again.
            _ => RegionCounters { region_version: u64::MAX, ..RegionCounters::default() },
        });
        self.propose_tombstones(SetTombstones { tombstones, counters, flushes: Some(flushes) });
        Ok(())
    }

    /// Deletes `rows`, except those that the flushing transaction itself writes.
    fn delete_rows(&mut self, rows: Vec<Bytes>, commit: u64, ctx: &StoreContext<'_>) -> Result<()> {
        let mut deleted = Vec::new();
        for row in rows {
            if self.evaluation(ctx).lock(&row)?.is_none_or(|lock| lock.kind == MutationKind::Check) {
                deleted.push(row);
            }
        }
        self.prepare_counters(Vec::new(), deleted.iter(), ctx)?;
        for key in &deleted {
            self.proposals.begin();
            self.evaluation(ctx).change(Change::Version { key, commit, value: None, meta: 0, expires_at: 0 });
            if self.proposals.pending_bytes() >= ENTRY_BYTES {
                self.propose_change();
                if !self.has_loaded_spaces() {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Updates the leader's state for the staged change of the region, which is about to take effect.
    pub(in crate::group) fn follow_flushes(&mut self) {
        let (old, Some(new)) = (self.applied.state(), self.applied.staged()) else { return };
        let version = |state: &PeerState| state.region.as_ref().map(|region| region.version);
        let is_flushed = |spaces: u32| {
            (0..u32::BITS)
                .map(|space| spaces & (1 << space))
                .any(|bit| last_flush(new, bit) > last_flush(old, bit))
        };
        let has_committed =
            |lock: &&FlushLock| !FlushLocks::of(new).0.contains(lock) && is_flushed(lock.spaces);
        let whole = FlushLocks::of(old).0.iter().filter(has_committed).find(|lock| self.is_whole(lock));
        let whole = whole.map(|lock| lock.spaces);
        let is_loaded = self.has_loaded_spaces();
        let overlay = &mut self.leader.overlay;
        overlay.flush_locks = FlushLocks::of(new).0.to_vec();
        if version(new) != version(old) || !is_loaded {
            overlay.since_flush = RowsSinceFlush::default();
        } else if let Some(spaces) = whole {
            overlay.since_flush.restart(spaces, new.tombstones.len());
        } else if is_flushed(overlay.since_flush.spaces) {
            overlay.since_flush = RowsSinceFlush::default();
        }
    }
}
