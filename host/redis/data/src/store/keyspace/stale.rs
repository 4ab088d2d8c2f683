//! Stale rows: elements that were popped from a list or trimmed from a stream, but not deleted yet. A busy
//! queue only moves its head, and one range delete replaces hundreds of tombstones.
//!
//! 1. Stale rows lie outside the ends of a list, or before the first entry of a stream. No reader looks
//!    there.
//! 2. A collection that has any has [`Head::STALE_ROWS`], and is neither empty nor a list with gaps. So a
//!    list's stale rows are whole strides from its ends, and a push overwrites the only one that it brings
//!    within them.
//! 3. Only an embedded database's main keyspace leaves them. Forks and clusters write tombstones.
//! 4. A range delete slows the reads of its memtable. So a collection gets [`TOMBSTONES_FIRST`] tombstones
//!    after each complete reclaim, before it leaves stale rows again.
//! 5. [`Removals`] only decides when to delete. It may count aborted transactions without harm.
//!
//! ```text
//! a. first stale row   the pop's commit also sets the flag and writes a `stale` record
//! b. sweep             one batch deletes the rows and the record
//!
//! crash from a to b    Keyspace::open loads the record for the next sweep
//! ```
//! A sweep leaves the flag to the next pop, because writing the head would abort a `WATCH`.

use std::collections::BTreeMap;

use nokv_core::Error;
use nokv_core::formats::redis::stream::{Id, entry_part, group_part};
use nokv_core::formats::redis::{self, Head, Kind};

use super::{Collection, Found, Keyspace, found};
use crate::fail::{Answer, Fail};
use crate::store::backend::{CommitError, Table};

/// Removals from a collection that write tombstones before it counts as busy.
const TOMBSTONES_FIRST: usize = 256;
/// Stale rows per range delete.
const ROWS_MAX: usize = 512;
/// A collection that ever had a longer element leaves no stale rows, so they hold about 1 MiB at most.
const ELEMENT_BYTES_MAX: u32 = 2048;
/// Maximum collections whose removals are counted between two sweeps.
const COLLECTIONS_MAX: usize = 1024;
const SWEEP_EVERY_MS: u64 = 5000;
/// Maximum collections that one call sweeps.
const SWEPT_MAX: usize = 16;
/// Attempts of a worker to sweep a collection that is written meanwhile.
const TRIES_MAX: usize = 8;

/// Removals from the ends of collections since the last sweep.
#[derive(Default)]
pub(super) struct Removals {
    /// The removals of each collection, by space and collection number.
    of: BTreeMap<(u8, u64), Removed>,
    /// Collections whose sweep needs the disk, with their keys.
    cold: Vec<((u8, u64), Vec<u8>)>,
    swept_at: u64,
}

#[derive(Default)]
struct Removed {
    /// Removals since the last complete reclaim.
    count: usize,
    /// Stale rows since the last range delete, and the lowest and highest of them.
    rows: usize,
    span: Option<(Vec<u8>, Vec<u8>)>,
    /// The key in the collection's `stale` record, if it has one.
    key: Option<Vec<u8>>,
}

fn record_name(collection: u64) -> Vec<u8> {
    [redis::SYSTEM_STALE, &collection.to_be_bytes()].concat()
}

impl Collection<'_> {
    /// The half-open ranges of [`Table::Elements`] that may hold stale rows.
    pub(crate) fn stale_ranges(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        if !self.head.has(Head::STALE_ROWS) {
            return Vec::new();
        }
        let is_empty = self.head.count == 0;
        if self.kind == Kind::Stream {
            let upper = if is_empty { group_part(b"") } else { entry_part(self.stream.first).to_vec() };
            return vec![(self.element(&entry_part(Id::MIN)), self.element(&upper))];
        }
        if is_empty {
            return vec![(self.element(&[]), self.end())];
        }
        let (lower, upper) = self.bounds(Table::Elements);
        vec![(self.element(&[]), lower), (upper, self.end())]
    }
}

impl Keyspace {
    /// Deletes the rows of elements that were removed from an end, now or later. The head must already
    /// exclude them.
    pub(crate) fn discard(&mut self, of: &mut Collection<'_>, rows: Vec<Vec<u8>>) {
        let is_busy = self.count_removals(of, rows.len());
        for row in rows {
            // Deleting a row of this transaction cancels its put.
            if is_busy && !self.txn.changes().has_put(Table::Elements, &row) {
                self.leave_stale(of, row);
            } else {
                self.delete_entry(Table::Elements, &row);
            }
        }
        // An embedded fork cannot tell whether the collection is busy.
        if !is_busy && (self.origin.is_none() || self.is_shared || of.head.count == 0) {
            self.reclaim(of);
        }
    }

    /// Counts removals. Returns whether they may leave stale rows.
    fn count_removals(&mut self, of: &Collection<'_>, rows: usize) -> bool {
        let name = (of.space, of.head.collection);
        let may_leave = self.packs
            && !self.is_shared
            && self.origin.is_none()
            && of.head.count > 0
            && !of.head.has(Head::HAS_GAPS)
            && of.head.longest <= ELEMENT_BYTES_MAX
            && (self.removals.of.len() < COLLECTIONS_MAX || self.removals.of.contains_key(&name));
        if !may_leave {
            return false;
        }
        let removed = self.removals.of.entry(name).or_default();
        let is_busy = removed.count >= TOMBSTONES_FIRST;
        removed.count = removed.count.saturating_add(rows);
        is_busy
    }

    /// Leaves `row` as a stale row, and deletes the accumulated ones by range once there are `ROWS_MAX`.
    fn leave_stale(&mut self, of: &mut Collection<'_>, row: Vec<u8>) {
        let removed = self.removals.of.entry((of.space, of.head.collection)).or_default();
        if !of.head.has(Head::STALE_ROWS) || removed.key.as_deref() != Some(of.key) {
            of.head.flags |= Head::STALE_ROWS;
            removed.key = Some(of.key.to_vec());
            self.txn.set(Table::System, &record_name(of.head.collection), [&[of.space][..], of.key].concat());
        }

        match &mut removed.span {
            Some((lowest, _)) if row < *lowest => *lowest = row,
            Some((_, highest)) if row > *highest => *highest = row,
            Some(_) => {}
            None => removed.span = Some((row.clone(), row)),
        }
        removed.rows += 1;

        if removed.rows >= ROWS_MAX
            && let Some((lowest, mut behind)) = removed.span.take()
        {
            removed.rows = 0;
            behind.push(0);
            // Only the span is deleted, so that successive range tombstones do not overlap.
            for (lower, upper) in of.stale_ranges() {
                let lower = lower.max(lowest.clone());
                let upper = upper.min(behind.clone());
                self.txn.delete_range(Table::Elements, &lower, Some(&upper));
            }
        }
    }

    /// Deletes all stale rows of a collection. The caller saves it.
    pub(crate) fn reclaim(&mut self, of: &mut Collection<'_>) {
        if !of.head.has(Head::STALE_ROWS) {
            return;
        }
        for (lower, upper) in of.stale_ranges() {
            self.txn.delete_range(Table::Elements, &lower, Some(&upper));
        }
        of.head.flags &= !Head::STALE_ROWS;
        if let Some(removed) = self.removals.of.get_mut(&(of.space, of.head.collection)) {
            removed.count = 0;
            removed.rows = 0;
            removed.span = None;
        }
    }

    /// Deletes stale rows like [`Keyspace::reclaim`], for a key of any type. Its head stays as it is.
    pub(super) fn reclaim_found(&mut self, db: u8, key: &[u8], found: &Found) -> Answer<()> {
        if matches!(found.kind, Kind::List | Kind::Stream) {
            let mut of = self.collection_of(db, key, found)?;
            self.reclaim(&mut of);
        }
        Ok(())
    }

    /// Loads the `stale` records that an earlier process left.
    pub(super) fn load_stale_records(&mut self) -> Answer<()> {
        if self.is_shared {
            return Ok(());
        }
        let mut cursor = self.txn.scan(Table::System, redis::SYSTEM_STALE, None, false)?;
        while cursor.advance()? && cursor.key().starts_with(redis::SYSTEM_STALE) {
            let value = cursor.entry()?.value;
            let (space, collection, key) = redis::split_stale(cursor.key(), &value)?;
            self.removals.of.entry((space, collection)).or_default().key = Some(key.to_vec());
        }
        Ok(())
    }

    /// Deletes all stale rows, every few seconds. Call it regularly, outside a transaction. If reads may not
    /// wait, call [`Keyspace::take_cold_sweep`] afterwards.
    ///
    /// # Errors
    /// A storage operation failed. That collection's rows stay until its next pop, or the next start.
    pub fn sweep_stale_rows(&mut self, now: u64) -> Answer<()> {
        if now.abs_diff(self.removals.swept_at) < SWEEP_EVERY_MS {
            return Ok(());
        }
        self.removals.of.retain(|_, removed| removed.key.is_some());
        for _ in 0..SWEPT_MAX {
            let Some((name, removed)) = self.removals.of.pop_first() else {
                self.removals.swept_at = now;
                break;
            };
            self.txn.begin();
            let swept = self.sweep_one(name, removed.key.as_deref().unwrap_or_default());
            self.txn.begin();
            if matches!(swept, Err(Fail::Store(Error::WouldBlock))) {
                self.removals.cold.push((name, removed.key.unwrap_or_default()));
            } else if !swept? {
                self.removals.of.insert(name, removed);
            }
        }
        Ok(())
    }

    /// Like [`Keyspace::sweep_stale_rows`], but at once and for all collections.
    ///
    /// # Errors
    /// A storage operation failed.
    pub fn sweep_all_stale_rows(&mut self, now: u64) -> Answer<()> {
        self.removals.swept_at = 0;
        for _ in 0..=self.removals.of.len() / SWEPT_MAX {
            self.sweep_stale_rows(now)?;
        }
        Ok(())
    }

    /// The part of a sweep that needs the disk, for any thread to run. Its commits require unchanged heads
    /// and change no element, so they need no order among commands. What it leaves stays until the next pop,
    /// or the next start. Call it while reads may wait.
    pub fn take_cold_sweep(&mut self) -> Option<impl FnOnce() -> Answer<()> + Send + use<>> {
        if self.removals.cold.is_empty() {
            return None;
        }
        let cold = std::mem::take(&mut self.removals.cold);
        let mut keys = Self::transient(self.txn.backend().clone(), self.spaces, 0..0);
        Some(move || -> Answer<()> {
            for (name, key) in cold {
                for _ in 0..TRIES_MAX {
                    keys.txn.begin();
                    if keys.sweep_one(name, &key)? {
                        break;
                    }
                }
            }
            Ok(())
        })
    }

    /// Deletes the stale rows and the `stale` record of one collection, in a commit of its own. Returns false
    /// if the key was written in the meantime.
    fn sweep_one(&mut self, (space, collection): (u8, u64), key: &[u8]) -> Answer<bool> {
        if let Some(stored) = self.txn.get(Table::Keys(space), key)? {
            self.reclaim_found(self.db_of(space), key, &found(stored)?)?;
        }
        self.txn.delete(Table::System, &record_name(collection));
        self.txn.note_command(false);
        match self.txn.commit() {
            Ok(_) => Ok(true),
            Err(CommitError::Conflict) => Ok(false),
            Err(CommitError::Store(error)) => Err(error.into()),
        }
    }
}
