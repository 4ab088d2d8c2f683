//! Measures the debts and runways from which [`crate::pace`] derives the speed of background work.
//!
//! A *debt* is the bytes that a kind of work has yet to write. Its *runway* is the bytes that writers may add
//! until it should be done.
//!
//! | work | its runway ends when | writers are delayed when |
//! |---|---|---|
//! | flush | the next memtable is half full | it is full |
//! | compaction | level 0 is halfway from its trigger to the slowdown | it is past the slowdown |
//! | sweep | the value log has grown by 1.5 times the interval of its checks | by twice that interval |
//!
//! Compactions that wait count as debt, so a job that is in the way of level 0 runs at the speed that both
//! need.

use core::cell::Cell;

use crate::compact::{BusySet, scores};
use crate::engine::{Engine, Stall};
use crate::error::Result;
use crate::index::MemIndex;
use crate::pace::{Backlog, Debt, Priority};
use crate::sync::{AtomicU64, Ordering, is_unwinding};
use crate::vfs::Vfs;

/// A job reports its writes in steps of at least this size.
pub(in crate::engine) const STEP_BYTES: u64 = 64 << 10;
/// A job that is being rate-limited syncs its output after this many bytes. A write-back only reaches the
/// disk's own cache, and reads and WAL syncs wait while the next sync empties that.
const SYNC_BYTES: u64 = 1 << 20;
/// About what a memtable needs for an entry besides its key and value.
const ENTRY_OVERHEAD_BYTES: u64 = 48;

#[derive(Default)]
pub(in crate::engine) struct Debts {
    /// What the running jobs have yet to write, by priority.
    running_bytes: [AtomicU64; 2],
    /// The debt of the compactions that are due and have not started.
    waiting_bytes: AtomicU64,
    /// The number of [`FullSpeed`] guards.
    waiters: AtomicU64,
}

/// Disables the rate limit of background work until it is dropped.
#[must_use]
pub struct FullSpeed<'e>(&'e Debts);

impl Drop for FullSpeed<'_> {
    fn drop(&mut self) {
        if !is_unwinding() {
            self.0.waiters.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// A running job's part of the debt.
pub(in crate::engine) struct PacedJob<'e, V: Vfs, I: MemIndex> {
    engine: &'e Engine<V, I>,
    priority: Priority,
    debt_bytes: Cell<u64>,
    unreported_bytes: Cell<u64>,
    unsynced_bytes: Cell<u64>,
}

impl<'e, V: Vfs, I: MemIndex> PacedJob<'e, V, I> {
    pub(in crate::engine) fn new(engine: &'e Engine<V, I>, priority: Priority, debt_bytes: u64) -> Self {
        engine.debts.running_bytes[priority as usize].fetch_add(debt_bytes, Ordering::Relaxed);
        Self {
            engine,
            priority,
            debt_bytes: Cell::new(debt_bytes),
            unreported_bytes: Cell::new(0),
            unsynced_bytes: Cell::new(0),
        }
    }

    /// Reports that the job has written `bytes`, and applies the rate limit. The host may sleep here, so the
    /// caller holds no lock. `sync` syncs what the job has written.
    pub(in crate::engine) fn wrote(&self, bytes: u64, sync: impl FnOnce() -> Result<()>) -> Result<()> {
        let bytes = self.unreported_bytes.take() + bytes;
        if bytes < STEP_BYTES {
            self.unreported_bytes.set(bytes);
            return Ok(());
        }

        let has_slept = self.engine.signals.pace(self.priority, bytes, &|| self.engine.backlog());
        // The estimate may be too low. A job without debt would ignore the end of its runway.
        self.repay(bytes.min(self.debt_bytes.get().saturating_sub(STEP_BYTES)));

        let unsynced_bytes = self.unsynced_bytes.take() + bytes;
        if has_slept && unsynced_bytes >= SYNC_BYTES {
            return sync();
        }
        self.unsynced_bytes.set(unsynced_bytes);
        Ok(())
    }

    /// As [`PacedJob::wrote`], for appends to the value log.
    pub(in crate::engine) fn wrote_values(&self, bytes: u64) -> Result<()> {
        let engine = self.engine;
        engine.write_back_values()?;
        self.wrote(bytes, || {
            engine.vlog.sync_dirtiest().inspect_err(|error| engine.note_value_log_error(error))
        })
    }

    fn repay(&self, bytes: u64) {
        self.debt_bytes.set(self.debt_bytes.get() - bytes);
        self.engine.debts.running_bytes[self.priority as usize].fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl<V: Vfs, I: MemIndex> Drop for PacedJob<'_, V, I> {
    fn drop(&mut self) {
        if !is_unwinding() {
            self.repay(self.debt_bytes.get());
        }
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Disables the rate limit, for a caller that waits for background work or runs it.
    pub fn full_speed(&self) -> FullSpeed<'_> {
        self.debts.waiters.fetch_add(1, Ordering::Relaxed);
        FullSpeed(&self.debts)
    }

    /// The pending background work. Waits for no I/O.
    pub fn backlog(&self) -> Backlog {
        let view = self.view.load();
        let options = &self.options;
        let running_bytes = |priority| self.debts.running_bytes[priority as usize].load(Ordering::Relaxed);
        let space_runway = self.space_runway_bytes();
        let debt = |bytes, runway_bytes: u64| Debt { bytes, runway_bytes: runway_bytes.min(space_runway) };

        let memtable_bytes = (options.memtable_bytes as u64).min(self.space_share());
        let active_bytes = self.unflushed_bytes(&view.active);
        let flush_runway = (memtable_bytes / 2).saturating_sub(active_bytes);

        let trigger = options.pick.l0_tables;
        let tables_max = trigger + options.level0_slowdown_tables.saturating_sub(trigger) / 2;
        let tables_left = tables_max.saturating_sub(view.tables.levels()[0].tables.len() + view.sealed.len());
        let compaction_runway = memtable_bytes
            .saturating_mul(tables_left as u64)
            .saturating_sub(active_bytes.min(memtable_bytes));
        let compaction_bytes =
            running_bytes(Priority::Merge).saturating_add(self.debts.waiting_bytes.load(Ordering::Relaxed));

        // A flush may move all that the memtables hold to the value log.
        let sweep_runway = self.gc.growth.runway_bytes().saturating_sub(self.memtables_bytes());

        Backlog {
            written_bytes: self.counters.written_bytes()
                + self.counters.shared.values().separated_bytes
                + (self.published().0 - self.opened_at.0) * ENTRY_OVERHEAD_BYTES,
            flush: debt(running_bytes(Priority::Flush), flush_runway),
            // Ending early leaves time for the compactions that only free garbage.
            compaction: debt(compaction_bytes, compaction_runway / 3 * 2),
            sweep: debt(self.gc.unmoved_bytes(), sweep_runway),
            is_urgent: self.debts.waiters.load(Ordering::Relaxed) > 0
                || self.health.is_stopping()
                || self.stall() != Stall::None,
        }
    }

    /// Caches the debt of the waiting compactions. Call it when the tree or `busy` has changed. Scoring
    /// visits every table, which is too slow for [`Engine::backlog`].
    pub(in crate::engine) fn update_compaction_debt(&self, busy: &BusySet) {
        let scores = scores(&self.view.load().tables, busy, &self.pick_options());
        let base = usize::from(scores.base_level);
        // The scores leave out that a merge into the base level rewrites it. A score of 1000 means due.
        let rewrites_base = scores.level[0] >= 1000 || scores.ingest[base] >= 1000;
        let base_bytes = if rewrites_base { scores.level_bytes[base] } else { 0 };
        self.debts.waiting_bytes.store(scores.debt_bytes.saturating_add(base_bytes), Ordering::Relaxed);
    }
}
