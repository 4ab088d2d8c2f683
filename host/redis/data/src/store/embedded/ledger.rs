//! Commits the [counters](crate::store::counts) in the same batch as the data.
//!
//! Each commit appends a row of a few bytes, which also holds the number of writes that were committed with
//! that row so far. Every write to a database takes one sequence number. So the counters are valid exactly if
//! the rows add up to the last sequence number: a write of any other program, at any time, leaves a gap that
//! only a recount closes.
//!
//! 1. A commit that changes totals writes the rows of their spaces, and holds `spaces` until it is done. A
//!    server makes such commits one at a time anyway.
//! 2. Any other commit borrows a *lane*: a row without totals that nobody else is writing. So it waits for no
//!    other commit.
//! 3. A crash keeps a prefix of the commits, and the rows add up after each of them. So a logged commit follows
//!    one that has bypassed the log only after a flush.
//! 4. A recount closes the gap that existed when it began, in one batch. A crash before that batch repeats
//!    the recount.
//!
//! Lock order: `gate`, then `spaces` or `lanes`.

use std::sync::atomic::{AtomicBool, Ordering};

use nokv_core::formats::CfId;
use nokv_core::formats::redis::SPACES;
use nokv_core::formats::redis::counters::{PREFIX, Row, Totals};
use nokv_core::write::WriteBatch;
use nokv_core::{MemIndex, Result, Vfs};
use nokv_db::WriteOptions;
use nokv_db::internal::WritePace;
use parking_lot::{Mutex, RwLock};

use super::{Embedded, UNSYNCED};
use crate::store::backend::Table;
use crate::store::changes::Changes;
use crate::store::counts::{Baseline, CounterStore, Deltas};

/// The number of lanes. Concurrent commits beyond this number queue for the row of space 0.
const LANES: usize = 16;

/// The committed rows. All backends over one [`Embedded`] share them.
#[derive(Default)]
pub(super) struct Ledger {
    /// Commits hold this lock shared. Its value says whether the rows have been loaded.
    gate: RwLock<bool>,
    spaces: Mutex<Spaces>,
    /// The lanes that are not in use.
    lanes: Mutex<Vec<Lane>>,
    /// Commits bypass the log. It changes only while `gate` is held exclusively.
    is_bulk: AtomicBool,
}

/// The totals and the gap when a recount began.
struct RecountStart {
    baseline: Baseline,
    gap: u64,
}

#[derive(Default)]
struct Spaces {
    rows: [Row; SPACES],
    /// The ticket of the latest recount and, while it runs, the totals and the gap at its start.
    ticket: u64,
    recount: Option<RecountStart>,
    /// Scratch space that each commit reuses, like `buffer`.
    staged: Vec<Row>,
    buffer: Vec<u8>,
}

struct Lane {
    number: u8,
    writes: u64,
    buffer: Vec<u8>,
}

fn append(batch: &mut WriteBatch, system: CfId, number: u8, row: &Row, buffer: &mut Vec<u8>) -> Result<()> {
    buffer.clear();
    row.encode(buffer);
    batch.put_bookkeeping(system, &[PREFIX, number], buffer)
}

/// Returns whether `changes` write keys behind the back of the keyspace, as another program would.
fn is_uncounted(changes: &Changes) -> bool {
    let is_counted = |table| matches!(table, Table::Keys(_) | Table::Expiries);
    !changes.deltas.is_complete
        && (changes.tables().any(|(table, writes)| is_counted(table) && !writes.is_empty())
            || changes.ranges().iter().any(|range| is_counted(range.table)))
}

impl Ledger {
    /// Appends the counter rows to `batch`, which holds `changes`, and passes it to `write`.
    pub(super) fn commit<T>(
        &self,
        system: CfId,
        changes: &Changes,
        mut batch: WriteBatch,
        write: impl FnOnce(WriteBatch) -> Result<T>,
    ) -> Result<T> {
        let is_loaded = self.gate.read();
        if !*is_loaded || batch.is_empty() || is_uncounted(changes) {
            return write(batch);
        }

        if !changes.deltas.spaces.is_empty() {
            return self.spaces.lock().commit(system, &changes.deltas, batch, write);
        }

        let Some(mut lane) = self.lanes.lock().pop() else {
            let mut unchanged = Deltas::default();
            unchanged.of(0);
            return self.spaces.lock().commit(system, &unchanged, batch, write);
        };

        let row = Row { writes: lane.writes.wrapping_add(batch.len() as u64 + 1), ..Row::default() };
        let written =
            append(&mut batch, system, lane.number, &row, &mut lane.buffer).and_then(|()| write(batch));
        if written.is_ok() {
            lane.writes = row.writes;
        }
        self.lanes.lock().push(lane);
        written
    }

    /// How to write a commit. The caller holds `gate`.
    pub(super) fn write_options(&self) -> WriteOptions {
        WriteOptions { disable_wal: self.is_bulk.load(Ordering::Relaxed), ..UNSYNCED }
    }

    pub(super) fn begin_bulk(&self) {
        let _no_commit = self.gate.write();
        self.is_bulk.store(true, Ordering::Relaxed);
    }

    /// Also after a failed `flush`, commits are logged: one of them may have to empty the database durably.
    pub(super) fn end_bulk(&self, flush: impl FnOnce() -> Result<()>) -> Result<()> {
        let _no_commit = self.gate.write();
        if self.is_bulk.swap(false, Ordering::Relaxed) { flush() } else { Ok(()) }
    }

    /// The writes that the rows account for. The caller holds `gate` exclusively.
    fn writes(&self) -> u64 {
        let of_spaces = self.spaces.lock().rows.iter().map(|row| row.writes).fold(0, u64::wrapping_add);
        self.lanes.lock().iter().map(|lane| lane.writes).fold(of_spaces, u64::wrapping_add)
    }
}

impl Spaces {
    fn commit<T>(
        &mut self,
        system: CfId,
        deltas: &Deltas,
        mut batch: WriteBatch,
        write: impl FnOnce(WriteBatch) -> Result<T>,
    ) -> Result<T> {
        // An inexact commit leaves a gap. Each row accounts for itself, and the first one also for the data.
        let mut writes = if deltas.is_inexact { 0 } else { batch.len() as u64 };
        self.staged.clear();
        for delta in &deltas.spaces {
            let mut row = self.rows[usize::from(delta.space)];
            row.writes = row.writes.wrapping_add(std::mem::take(&mut writes) + 1);
            delta.apply_to(&mut row.totals);
            append(&mut batch, system, delta.space, &row, &mut self.buffer)?;
            self.staged.push(row);
        }
        // The rows in memory change only after the write has succeeded.
        let written = write(batch)?;
        for (delta, row) in deltas.spaces.iter().zip(&self.staged) {
            self.rows[usize::from(delta.space)] = *row;
            if let Some(start) = &mut self.recount {
                start.baseline.note(delta);
            }
        }
        Ok(written)
    }
}

impl<V: Vfs, I: MemIndex> Embedded<V, I> {
    /// The number of changes that the rows do not account for. Dropping a column family takes no sequence
    /// number, but its successor has a higher id.
    fn gap(&self) -> u64 {
        (self.db.published_seq().0 + self.places.sum_of_ids()).wrapping_sub(self.ledger.writes())
    }
}

impl<V: Vfs, I: MemIndex> CounterStore for Embedded<V, I> {
    fn load(&self) -> Result<Option<[Totals; SPACES]>> {
        let mut is_loaded = self.ledger.gate.write();
        let system = self.location_of(Table::System).cf;
        let mut rows = [Row::default(); SPACES + LANES];
        for (number, row) in (0..).zip(&mut rows) {
            if let Some(entry) = self.db.get_stored(system, &[PREFIX, number])? {
                // A row of a later release counts as absent, which leaves a gap.
                *row = Row::decode(&entry.value).unwrap_or_default();
            }
        }
        let lane =
            |number: usize| Lane { number: number as u8, writes: rows[number].writes, buffer: Vec::new() };
        *self.ledger.lanes.lock() = (SPACES..SPACES + LANES).rev().map(lane).collect();
        self.ledger.spaces.lock().rows.copy_from_slice(&rows[..SPACES]);
        *is_loaded = true;
        let totals: [Totals; SPACES] = std::array::from_fn(|space| rows[space].totals);
        let is_current = |row: &Row| row.totals.are_plausible() && !row.has_former_sizes;
        Ok((self.gap() == 0 && rows.iter().all(is_current)).then_some(totals))
    }

    fn accounts_for_all_writes(&self) -> Result<bool> {
        self.load()?;
        let _no_commit = self.ledger.gate.write();
        Ok(self.gap() == 0)
    }

    fn begin_recount(&self, open: &mut dyn FnMut()) -> Option<u64> {
        let is_loaded = self.ledger.gate.write();
        // ORDER: take the gap first. A write of another program in between then stays unaccounted for.
        let gap = self.gap();
        open();
        let mut spaces = self.ledger.spaces.lock();
        spaces.recount =
            Some(RecountStart { baseline: Baseline::new(spaces.rows.map(|row| row.totals)), gap });
        spaces.ticket += 1;
        (*is_loaded && !self.db.options().read_only).then_some(spaces.ticket)
    }

    fn finish_recount(&self, ticket: u64, counted: &[Totals; SPACES]) -> Result<()> {
        // Other commits wait for the locks below, so wait out a write stall first.
        while self.db.write_pace() == WritePace::Stopped {
            self.db.wait_for_write_pace();
        }

        let _shared = self.ledger.gate.read();
        let spaces = &mut *self.ledger.spaces.lock();
        let Some(RecountStart { baseline, mut gap }) = spaces.recount.take_if(|_| ticket == spaces.ticket)
        else {
            return Ok(());
        };

        let mut rows = spaces.rows;
        let mut batch = WriteBatch::new();
        for (space, row) in rows.iter_mut().enumerate() {
            baseline.correct(space, &mut row.totals, counted[space]);
            row.has_former_sizes = false;
            if space == 0 || *row != spaces.rows[space] {
                row.writes = row.writes.wrapping_add(std::mem::take(&mut gap)).wrapping_add(1);
                append(&mut batch, self.location_of(Table::System).cf, space as u8, row, &mut spaces.buffer)?;
            }
        }

        batch.use_reserve(true);
        self.db.write_paced(batch, &self.ledger.write_options())?;
        spaces.rows = rows;
        Ok(())
    }
}
