//! Flush: the oldest sealed memtable becomes a table of level 0. Its [appended parts](self::appends) become
//! tables of the last level.
//!
//! Each step is durable before the next:
//!
//! | step | crash after it leaves |
//! |---|---|
//! | a. value log synced, and the WAL if it holds typed records | no manifest change |
//! | b. table bytes, then its directory entry, and the [values that it separates](self::values) | an orphan table, deleted at open; garbage in the value log |
//! | c. manifest edit {add table, log floor, flushed seq, value-log segments} | replay skips what the table holds |
//! | d. log segments below the floor unlinked, if no raft group has records (else by the watchdog) | segments below the floor, ignored and swept |
//!
//! Flushes install in seal order: only the oldest sealed memtable is ever claimed, one at a time.

use alloc::vec::Vec;

use nokv_formats::manifest::Edit;
use nokv_formats::{Seq, Version};

use crate::clock::Clock;
use crate::compact::cuts::Cuts;
use crate::compact::run::{self, MergeParams, OlderTables};
use crate::engine::background::Work;
use crate::engine::background::backlog::PacedJob;
use crate::engine::flush::appends::Append;
use crate::engine::flush::values::FlushValues;
use crate::engine::state::Horizon;
use crate::engine::stats::FlushTimes;
use crate::engine::tree::outputs::{Finished, NewTables};
use crate::engine::tree::{AddedTable, TreeChange};
use crate::engine::{Engine, Install};
use crate::error::Result;
use crate::index::MemIndex;
use crate::memtable::Memtable;
use crate::pace::Priority;
use crate::planted::{self, Bug};
use crate::read::view::{Tables, View};
use crate::sync::{Arc, Ordering};
use crate::vfs::Vfs;

pub(super) mod appends;
pub(super) mod early;
pub(super) mod values;

/// Times the stages of a flush.
struct StopWatch<'c> {
    clock: &'c dyn Clock,
    at: u64,
}

impl<'c> StopWatch<'c> {
    fn start(clock: &'c dyn Clock) -> Self {
        Self { clock, at: clock.monotonic_ns() }
    }

    /// Nanoseconds since the last lap.
    fn lap(&mut self) -> u64 {
        let now = self.clock.monotonic_ns();
        let ns = now.saturating_sub(self.at);
        self.at = now;
        ns
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Claims the oldest sealed memtable once all its batches are fully inserted.
    pub(crate) fn claim_flush(&self) -> Option<Work<I>> {
        let mut install = self.install.lock();
        if install.flushing.is_some() {
            return None;
        }
        let memtable = self.view.load().sealed.last()?.clone();
        if !self.schedule.poll_flush(&self.publisher, memtable.last_seq()) {
            return None;
        }
        install.flushing = Some(memtable.first_seq());
        Some(Work::Flush(memtable))
    }

    /// Runs a claimed flush and records its result.
    pub(crate) fn run_flush(&self, memtable: Arc<Memtable<I>>) -> Result<()> {
        self.schedule.flushing.set();
        // While flushes follow each other and compactions hold the other threads, no other step gets to this.
        self.retired.free_memtables();
        let mut result = self.flush_if_it_may_fit(&memtable, || self.flush_with_reserve(&memtable));
        if planted::is(Bug::FailedFlushForgotten) && result.is_err() {
            result = planted::wrong::failed_flush_forgotten(self, &memtable);
        }
        drop(memtable);
        let result = self.finish_work(result);
        self.schedule.flushing.clear();
        // ORDER: last, because this ends the wait for the flush. See `Engine::is_flushed_up_to`.
        self.install.lock().flushing = None;
        if result.is_ok() {
            self.signals.work_ready();
        }
        result
    }

    /// Flushes the memtable. If the disk is full and the engine can free space, it retries at once, because a
    /// caller takes success to mean a durable table.
    fn flush_with_reserve(&self, memtable: &Arc<Memtable<I>>) -> Result<()> {
        let is_pending = || self.view.load().sealed.iter().any(|sealed| Arc::ptr_eq(sealed, memtable));
        loop {
            let stamp = self.reserve_stamp();
            match self.flush_memtable(memtable) {
                Err(error) if error.is_no_space() && self.learn_from_no_space(stamp) && is_pending() => {
                    self.release_preallocated();
                }
                result => return result,
            }
        }
    }

    fn flush_memtable(&self, memtable: &Arc<Memtable<I>>) -> Result<()> {
        self.yield_reserve_to_step();
        let appends = self.reserve_appends(memtable)?;
        let result = self.write_and_install(memtable, &appends);
        for Append { ticket, .. } in appends {
            self.install.lock().busy.release(ticket);
        }
        result
    }

    fn write_and_install(&self, memtable: &Arc<Memtable<I>>, appends: &[Append]) -> Result<()> {
        let mut watch = StopWatch::start(&*self.clock);
        let wait = watch.at.saturating_sub(memtable.sealed_at_ns());
        // ORDER: sync values before the table that points to them.
        let mut segments = self.sync_values()?;
        let value_sync = watch.lap();

        let horizon = self.snapshots.horizon(&self.publisher);
        let view = self.view();
        let _full_speed = self.slows_scans(memtable, memtable.last_seq()).then(|| self.full_speed());
        let paced = PacedJob::new(self, Priority::Flush, memtable.memory_bytes() as u64);
        let mut values = FlushValues::new(self, &paced);
        let (tables, opened) = self.build_from_memtable(memtable, &mut values, &horizon, &view, appends)?;
        // ORDER: the values that this flush separated must be durable too.
        if values.has_appended() {
            segments = self.sync_values().inspect_err(|e| self.directory.discard_if_full(&tables, e))?;
        }
        self.sync_typed().inspect_err(|e| self.directory.discard_if_full(&tables, e))?;

        let reads = self.schedule.reads_since_last_flush(self.counters.point_reads());
        if !self.health.is_stopping() {
            for table in &opened {
                table.warm_after_flush(reads);
            }
        }
        let build = watch.lap();

        let mut install = self.install.lock();
        let floor = self.wal.log_floor(install.manifest.state(), self.flush_floor(Some(memtable)));
        let mut edits =
            Vec::from([Edit::WalFloor { segment: floor }, Edit::FlushedSeq { seq: memtable.last_seq() }]);
        self.push_expiry_cut(&install, horizon.cut_ms, &mut edits);
        self.value_segments().push_edits(&install, &segments, &mut edits);
        if planted::is(Bug::LogRemovedBeforeEdit) {
            planted::wrong::log_removed_before_edit(self.wal.log(), floor)?;
        }

        // ORDER: the table is durable before the edit references it. The same edit advances the WAL floor.
        let level_of =
            |key| appends.iter().find(|append| append.keys.contains(key)).map_or(0, |append| append.level);
        let added = tables
            .iter()
            .zip(opened)
            .map(|(meta, table)| AddedTable { level: level_of(&meta.props.smallest), ingest: false, table })
            .collect();
        let next = self.record_tree(&mut install, TreeChange { removed: &[], added }, edits, true);
        let next = next.inspect_err(|e| self.directory.discard_if_full(&tables, e))?;

        self.retire_memtable(memtable, next);
        self.update_compaction_debt(&install.busy);
        self.watermarks.note_flushed(memtable.last_seq());
        let bytes = tables.iter().map(|t| t.file_bytes).sum();
        let installed = watch.lap();

        // ORDER: delete WAL segments only after the manifest edit that makes them obsolete.
        self.release_log(&install)?;
        drop(install);
        self.limit_backup_values();
        self.note_retries_ended();
        self.measure_space();
        let times = FlushTimes { wait, value_sync, build, install: installed, release: watch.lap() };
        self.counters.flushed(bytes, times);
        Ok(())
    }

    fn build_from_memtable(
        &self,
        memtable: &Arc<Memtable<I>>,
        values: &mut FlushValues<'_, V, I>,
        horizon: &Horizon<'_>,
        view: &View<V, I>,
        appends: &[Append],
    ) -> Result<Finished<V>> {
        if memtable.is_empty() {
            return Ok(Finished::default());
        }

        let families = self.families();
        let job = MergeParams {
            horizon: &horizon.seqs,
            cut_ms: horizon.cut_ms,
            version_min: Version(0),
            dropped: families.dropped(),
            // One memtable, one table: level 0 is ordered by whole tables.
            split_bytes: u64::MAX,
            is_cancelled: &|| false,
        };

        let mut older = OlderTables::<V>::new(view.tables.tables().cloned().collect());
        let seqs = (memtable.first_seq(), memtable.last_seq());
        let mut outputs = NewTables::new(self, seqs);
        outputs.paced = Some(values.paced);
        let sources = Vec::from([memtable.index().cursor()]);
        let cuts = Cuts {
            separate: appends.iter().map(|append| append.keys.clone()).collect(),
            separate_bytes: self.table_bytes(),
            ..Cuts::default()
        };
        let ranges = memtable.ranges().unwrap_or_default();

        let stats = run::run_with_cuts(&job, &cuts, sources, &ranges, &mut older, values, &mut outputs)?;
        self.watermarks.note_dropped(stats.dropped);
        outputs.commit_and_open()
    }

    /// Replaces the memtable by its tables, which are in `tables`, in the view. The caller holds `install`.
    pub(crate) fn retire_memtable(&self, memtable: &Arc<Memtable<I>>, tables: Arc<Tables<V>>) {
        self.view.replace(|old| {
            let sealed = old.sealed.iter().filter(|m| !Arc::ptr_eq(m, memtable)).cloned().collect();
            View { id: old.id + 1, active: old.active.clone(), sealed, tables }
        });
        self.retired.add_memtable(memtable.clone());
    }

    /// Appends `edits` to the manifest. Any error except a recoverable disk-full error makes the database
    /// read-only.
    #[inline(never)]
    pub(crate) fn record(&self, install: &mut Install<V>, edits: &[Edit], must_sync: bool) -> Result<()> {
        self.health.check_open()?;
        self.health.panics.check()?;
        let sync = must_sync || self.options.manifest_sync;
        let result = self.retry_with_reserve(|| install.manifest.append_with(edits, sync));
        self.space.manifest_bytes.store(install.manifest.len_bytes(), Ordering::Relaxed);
        if let Err(error) = &result
            && (!error.can_be_undone() || install.manifest.dead().is_some())
        {
            self.health.poison(error);
        }
        if result.is_ok() {
            self.wal.set_recorded_floor(install.manifest.state().wal_floor);
        }
        result
    }

    /// Adds an edit for the expiry cutoff if it has advanced.
    pub(crate) fn push_expiry_cut(&self, install: &Install<V>, cut_ms: u64, edits: &mut Vec<Edit>) {
        if cut_ms > install.manifest.state().expiry_cut {
            edits.push(Edit::ExpiryCut { unix_ms: cut_ms });
        }
    }

    /// The last seq that a memtable of the view or a table holds.
    pub(crate) fn last_seq(&self) -> Seq {
        Seq(self.commit.lock().next_seq.0 - 1)
    }
}
