//! Compaction: claim what the picker chose, merge, install, retire the inputs.
//!
//! | step | crash after it leaves |
//! |---|---|
//! | a. output tables and their directory entries durable | orphan tables, deleted at open |
//! | b. one manifest edit {remove inputs, add outputs} | the new tree; orphan inputs, deleted at open |
//! | c. inputs unlinked when their last reader left | nothing to do |
//!
//! A value log that outputs point into was synced before step b.

use alloc::vec::Vec;
use core::ops::RangeInclusive;

pub use nokv_formats::names::table as table_name;
use nokv_formats::{CfId, KeyRef, Seq, TableId};

use crate::compact::run::{self, MergeParams, OlderTables, Relocate};
use crate::compact::{
    BusySet, Choice, Input, LevelHeat, LevelSet, Picker, Pressure, Reason, Scores, Ticket, scores,
};
use crate::engine::Engine;
use crate::engine::background::backlog::PacedJob;
use crate::engine::gc::Relocator;
use crate::engine::tree::outputs::NewTables;
use crate::engine::tree::{AddedTable, TreeChange};
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::pace::Priority;
use crate::range_set::RangeSet;
use crate::read::level_cursor::LevelCursor;
use crate::read::scan::SourceCursor;
use crate::read::view::{Tables, View};
use crate::sizes::sum;
use crate::sync::Arc;
use crate::table::{CursorOptions, Table};
use crate::vfs::Vfs;

pub(super) mod full;
pub(super) mod maintenance;
mod quiet;

/// A claimed compaction. Its tables stay reserved until it has run.
#[derive(Debug)]
pub struct Claim {
    choice: Choice,
    token: Option<Ticket>,
    task: Task,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Task {
    Compact,
    /// A compaction that speeds up scans. They are slow until it ends, so it is not rate-limited.
    CompactForScans,
    /// Only sample this input, to learn whether the compaction is worthwhile.
    Survey(TableId),
    RemoveDeadTables,
    /// A review of the disk space. Writers wait for space, and no compaction was left at this
    /// [`Engine::review_stamp`].
    ReviewSpace(u64),
}

impl Claim {
    pub(super) const fn new(choice: Choice, token: Ticket) -> Self {
        Self { choice, token: Some(token), task: Task::Compact }
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Cursor options for reading entire tables.
    pub(crate) fn bulk_cursor(&self) -> CursorOptions {
        CursorOptions { read_ahead: self.options.io_buffer_bytes, ..CursorOptions::COMPACTION }
    }

    pub(crate) fn claim_compaction(&self) -> Option<Claim> {
        if self.space.lacks_room_for_merges() {
            self.measure_space();
        }
        let mut install = self.install.lock();
        let view = self.view.load();
        let (choice, task) = self.pick_compaction(&view, &install.busy)?;

        let is_claimed = match task {
            Task::RemoveDeadTables => self.schedule.dropping_tables.try_set(),
            Task::ReviewSpace(_) => self.claim_review(),
            Task::Compact | Task::CompactForScans | Task::Survey(_) => {
                let token = install.busy.claim(&view.tables, &choice)?;
                self.update_compaction_debt(&install.busy);
                return Some(Claim { choice, token: Some(token), task });
            }
        };
        is_claimed.then_some(Claim { choice, token: None, task })
    }

    /// Whether [`Engine::claim_compaction`] may find something. Returns true without checking while the
    /// manifest is being written.
    pub(super) fn is_compaction_due(&self) -> bool {
        let Some(install) = self.install.try_lock() else { return true };
        self.pick_compaction(&self.view.load(), &install.busy).is_some()
    }

    /// Picks the next compaction, survey or other task for the tree. The caller holds `install`.
    fn pick_compaction(&self, view: &View<V, I>, busy: &BusySet) -> Option<(Choice, Task)> {
        let lacks_room = self.space.lacks_room_for_merges();
        let pressure = self.pressure(view);
        let stamp = self.review_stamp();

        if self.may_have_dead_tables(view, busy, &pressure) {
            return Some((Choice::Idle, Task::RemoveDeadTables));
        }
        if self.waits_for_room(busy) {
            return None;
        }

        let l0_tables = if self.level0_crowds_disk() { 1 } else { self.options.pick.l0_tables };
        let options = crate::compact::PickOptions { l0_tables, ..self.pick_options() };
        let picker = Picker::new(&view.tables, busy, &options).heated(&pressure.heat);
        let fits = |choice: &Choice| {
            self.surely_fits(&view.tables, choice) && !self.waits_for_readers(&view.tables, choice)
        };
        // The outputs may be far smaller than the inputs, so a larger compaction is tried until it has
        // failed.
        let mut urgent = picker.urgent(&pressure).find(fits);
        if urgent.is_none() && !lacks_room {
            urgent = picker.most_urgent(&pressure);
        }

        let quiet_merge = || {
            // After the flush, so that one merge is enough.
            let is_due = self.wants_quiet_merge(view) && view.memtables().all(|memtable| memtable.is_empty());
            if is_due && busy.running() == 0 { picker.drain_level0() } else { None }
        };
        let optional = || match picker.for_scans(&pressure) {
            Some(choice) => Some((choice, Task::CompactForScans)),
            None => Some((quiet_merge().or_else(|| picker.join_small(self.table_bytes()))?, Task::Compact)),
        };

        let urgent = urgent.map(|choice| (choice, Task::Compact));
        if let Some((choice, task)) = urgent.or_else(|| optional().filter(|(choice, _)| fits(choice))) {
            return Some((self.split_oversized(&view.tables, choice), task));
        }

        let review = || {
            let is_due = busy.running() == 0 && self.is_review_due();
            is_due.then_some((Choice::Idle, Task::ReviewSpace(stamp)))
        };
        let join = || Some((picker.join_tiny(self.joined_bytes_max()?)?, Task::Compact));
        let reclaim = self.pick_reclaim(&view.tables, &picker, &pressure);
        // A join that has run out of space would be picked again and again.
        if self.health.is_out_of_space() {
            reclaim.or_else(review).or_else(join)
        } else {
            reclaim.or_else(join).or_else(review)
        }
    }

    pub(super) fn pressure(&self, view: &View<V, I>) -> Pressure {
        let (oldest_snapshot, time) = self.snapshots.oldest();
        Pressure {
            now_ms: self.snapshots.cut_ms(time.min(self.read_time_ms())),
            oldest_snapshot,
            writers_wait: view.tables.levels()[0].tables.len() >= self.options.level0_slowdown_tables,
            heat: LevelHeat::of(&view.tables, &self.heat.read_most()),
        }
    }

    /// Scores and debt of the tree.
    pub fn scores(&self) -> Scores {
        let heat = self.heat.read_most();
        let install = self.install.lock();
        let view = self.view.load();
        let heat = LevelHeat::of(&view.tables, &heat);
        scores(&view.tables, &install.busy, &self.pick_options()).heated(&heat)
    }

    /// Runs one step of a manual range compaction. Returns true when it is complete.
    ///
    /// # Errors
    /// [`Error::Busy`] if running compactions block it; otherwise the compaction's error.
    pub fn compact_range_step(&self, cf: CfId, lower: Option<&[u8]>, upper: Option<&[u8]>) -> Result<bool> {
        self.compact_range_step_to(cf, lower, upper, Seq::MAX)
    }

    /// Like [`Engine::compact_range_step`], but limited to flushed writes up to `up_to`, so it terminates
    /// despite new writes.
    ///
    /// # Errors
    /// As [`Engine::compact_range_step`].
    pub fn compact_range_step_to(
        &self,
        cf: CfId,
        lower: Option<&[u8]>,
        upper: Option<&[u8]>,
        up_to: Seq,
    ) -> Result<bool> {
        let Some(claim) = self.claim_range(&key_range(cf, lower, upper), up_to)? else { return Ok(true) };
        self.run_work(crate::engine::Work::Compact(claim))?;
        Ok(false)
    }

    /// Whether the range's flushed writes up to `up_to` have all reached the deepest level in use.
    pub fn is_range_compacted(&self, cf: CfId, lower: &[u8], upper: Option<&[u8]>, up_to: Seq) -> bool {
        let view = self.view.load();
        let deepest =
            view.tables.levels().iter().rposition(|level| level.file_bytes() > 0).unwrap_or(0).max(1);
        view.tables
            .sources_in(key_range(cf, Some(lower), upper))
            .filter(|source| source.table.meta().props.seq_min <= up_to)
            .all(|source| usize::from(source.level) == deepest && !source.ingest)
    }

    /// Claims the next step of a range compaction; `None` when it is complete.
    pub(super) fn claim_range(
        &self,
        range: &RangeInclusive<KeyRef<'_>>,
        up_to: Seq,
    ) -> Result<Option<Claim>> {
        self.health.check_writable()?;
        let mut install = self.install.lock();
        let view = self.view.load();
        let choice = Picker::new(&view.tables, &install.busy, &self.pick_options()).range(range, up_to);
        if matches!(choice, Choice::Idle) && install.busy.running() > 0 {
            return Err(Error::Busy("compactions run"));
        }
        Ok(install.busy.claim(&view.tables, &choice).map(|token| Claim::new(choice, token)))
    }

    /// Claims a table for a rewrite within its level. Returns `None` if it is busy or has since moved.
    pub(crate) fn claim_rewrite(&self, input: Input) -> Option<Ticket> {
        let mut install = self.install.lock();
        // Load under `install`, so that the table set cannot change.
        let view = self.view.load();
        let source = view.tables.find(input.id)?;
        if install.busy.holds(input.id) || (source.level, source.ingest) != (input.level, input.ingest) {
            return None;
        }
        let to = LevelSet { level: input.level, ingest: input.ingest };
        let choice = Choice::Merge { inputs: [input].to_vec(), to, reason: Reason::Manual };
        install.busy.claim(&view.tables, &choice)
    }

    #[inline(never)]
    pub(crate) fn run_compaction(&self, claim: Claim, is_cancelled: &dyn Fn() -> bool) -> Result<()> {
        self.schedule.merging(|| self.run_claim(claim, is_cancelled))
    }

    fn run_claim(&self, claim: Claim, is_cancelled: &dyn Fn() -> bool) -> Result<()> {
        // ORDER: before the stamp, or a merge that can never fit would seem worth another try.
        if matches!(claim.task, Task::Compact | Task::CompactForScans)
            && matches!(claim.choice, Choice::Merge { .. })
        {
            self.yield_reserve_to_step();
        }
        let stamp = self.reserve_stamp();
        let mut result = match claim.task {
            Task::Compact => self.compact(&claim.choice, is_cancelled),
            Task::CompactForScans => {
                let _full_speed = self.full_speed();
                self.compact(&claim.choice, is_cancelled)
            }
            Task::Survey(table) => self.survey_table(table),
            Task::RemoveDeadTables => self.remove_dead_tables(),
            Task::ReviewSpace(state) => {
                return match self.review_space(state) {
                    Err(error) if error.is_no_space() && self.learn_from_no_space(stamp) => Ok(()),
                    reviewed => reviewed,
                };
            }
        };

        // ORDER: before the claim is released, so that the next choice is made for the real free space.
        if result.as_ref().is_err_and(Error::is_no_space) {
            let is_merge = matches!(claim.choice, Choice::Merge { .. });
            if self.learn_from_no_space(stamp) || (is_merge && self.note_merge_ran_out()) {
                result = Ok(());
            }
        }

        // ORDER: after the counters, because this ends the wait of a manual compaction.
        match claim.token {
            Some(token) => self.release_claim(token),
            None => self.schedule.dropping_tables.clear(),
        }
        self.signals.work_ready();
        result
    }

    pub(super) fn release_claim(&self, token: Ticket) {
        let mut install = self.install.lock();
        install.busy.release(token);
        self.update_compaction_debt(&install.busy);
    }

    fn compact(&self, choice: &Choice, is_cancelled: &dyn Fn() -> bool) -> Result<()> {
        let started = self.clock.monotonic_ns();
        let result = match choice {
            Choice::Idle => Ok(()),
            Choice::Move { tables, to, .. } => self.move_tables(tables, *to),
            Choice::Merge { inputs, to, reason } => {
                let helps_gc = *reason != Reason::Manual && to.level > 0;
                let victims = if helps_gc { self.segments_to_drain() } else { Vec::new() };
                let mut relocator = Relocator::new(self, inputs, &victims, false, is_cancelled);
                let merged = self.merge_tables(inputs, *to, &mut relocator, is_cancelled);
                merged.inspect(|()| self.note_merge_fitted())
            }
        };
        let took = self.clock.monotonic_ns().saturating_sub(started);
        self.counters.compacted(took);
        self.compaction_counters.ended(choice, took, result.is_ok());
        result
    }

    fn move_tables(&self, tables: &[TableId], to: LevelSet) -> Result<()> {
        let mut install = self.install.lock();
        let view = self.view();
        let added = tables
            .iter()
            .map(|id| Ok(AddedTable { level: to.level, ingest: to.ingest, table: find(&view.tables, *id)? }));
        let change = TreeChange { removed: tables, added: added.collect::<Result<_>>()? };
        let next = self.record_tree(&mut install, change, Vec::new(), false)?;
        self.view.replace(|old| old.with_tables(next));
        Ok(())
    }

    /// Merges `inputs` into `to`. Used by automatic and manual compaction and by value-log GC.
    #[inline(never)]
    pub(crate) fn merge_tables(
        &self,
        inputs: &[Input],
        to: LevelSet,
        relocate: &mut impl Relocate,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<()> {
        self.yield_reserve_to_step();
        let horizon = self.snapshots.horizon(&self.publisher);
        let view = self.view();
        let taken = inputs.iter().map(|input| find(&view.tables, input.id)).collect::<Result<Vec<_>>>()?;
        let families = self.families();

        let job = MergeParams {
            horizon: &horizon.seqs,
            cut_ms: horizon.cut_ms,
            version_min: taken.iter().map(|t| t.meta().props.version_min).min().unwrap_or_default(),
            dropped: families.dropped(),
            // Level 0 is ordered by table, so it gets a single output.
            split_bytes: if to.level == 0 { u64::MAX } else { self.table_bytes() },
            is_cancelled: &|| self.health.is_stopping() || is_cancelled(),
        };

        let mut older = OlderTables::new(Self::possibly_older(&view.tables, inputs, to));
        let low = taken.iter().map(|t| t.meta().props.seq_min).min().unwrap_or_default();
        let high = taken.iter().map(|t| t.meta().props.seq_max).max().unwrap_or_default();
        let read: u64 = taken.iter().map(|t| t.meta().file_bytes).sum();
        let paced = PacedJob::new(self, Priority::Merge, read);
        let mut outputs = NewTables::new(self, (low, high));
        outputs.paced = Some(&paced);
        let ranges = range_deletes_of(&taken)?;
        let cuts = self.cuts_of_merge(&view.tables, inputs, &taken, to);
        let sources = self.sources_of(&view.tables, inputs)?;
        // The view would keep its memtables in memory after their flush.
        drop(view);

        let stats =
            run::run_with_cuts::<_, V, _>(&job, &cuts, sources, &ranges, &mut older, relocate, &mut outputs)?;
        // ORDER: before the install, so that conflict checks know of the dropped tombstones.
        self.watermarks.note_dropped(stats.dropped);

        // ORDER: sync relocated values before the manifest references the tables that point to them.
        let segments = self.sync_values()?;
        let (tables, opened) = outputs.commit_and_open()?;
        let written: u64 = tables.iter().map(|t| t.file_bytes).sum();

        if !self.health.is_stopping() {
            for table in &opened {
                table.warm_after_merge(&taken);
            }
        }
        let value_bytes = |tables: &[Arc<Table<V>>]| sum(tables.iter().map(|table| table.value_bytes()));
        let dropped_value_bytes = value_bytes(&taken).saturating_sub(value_bytes(&opened));

        let mut install = self.install.lock();
        let mut edits = Vec::new();
        self.push_expiry_cut(&install, horizon.cut_ms, &mut edits);
        self.value_segments().push_edits(&install, &segments, &mut edits);
        let removed: Vec<TableId> = inputs.iter().map(|input| input.id).collect();
        let added = opened
            .into_iter()
            .map(|table| AddedTable { level: to.level, ingest: to.ingest, table })
            .collect();
        let change = TreeChange { removed: &removed, added };
        let next = self.record_tree(&mut install, change, edits, true);
        let next = next.inspect_err(|e| self.directory.discard_if_full(&tables, e))?;

        self.view.replace(|old| old.with_tables(next));
        self.retired.add_tables(taken);
        self.gc.growth.add_dropped(dropped_value_bytes);
        self.note_retries_ended();
        self.counters.merged(read, written, stats.entries_in, stats.entries_out);
        Ok(())
    }

    /// Live tables outside `inputs` that may hold older entries: those at or below the topmost input level.
    /// For any key, the levels above hold only newer entries.
    ///
    /// Excludes `to` if it is a sorted level: there each key is in one table, and all overlapping tables are
    /// inputs. A neighbour whose largest key is the exclusive end of a range tombstone may touch an input
    /// without holding that key. Counting it would keep a droppable tombstone forever.
    fn possibly_older(tables: &Tables<V>, inputs: &[Input], to: LevelSet) -> Vec<Arc<Table<V>>> {
        let level_set = |level, ingest| LevelSet { level, ingest };
        let Some(top) = inputs.iter().map(|input| level_set(input.level, input.ingest)).min() else {
            return Vec::new();
        };
        let is_sorted = to.level > 0 && !to.ingest;
        tables
            .sources()
            .filter(|s| level_set(s.level, s.ingest) >= top)
            .filter(|s| !(is_sorted && level_set(s.level, s.ingest) == to))
            .filter(|s| !inputs.iter().any(|input| input.id == s.table.meta().id))
            .map(|s| s.table.clone())
            .collect()
    }

    /// Cursors over the inputs, newest source first.
    fn sources_of(&self, tables: &Tables<V>, inputs: &[Input]) -> Result<Vec<SourceCursor<V, I>>> {
        let options = self.bulk_cursor();
        let is_input = |t: &&Arc<Table<V>>| inputs.iter().any(|input| input.id == t.meta().id);
        let mut sources = Vec::new();
        for (n, level) in tables.levels().iter().enumerate() {
            let single = if n == 0 { &level.tables } else { &level.ingest };
            for table in single.iter().filter(is_input) {
                sources.push(SourceCursor::Table(table.cursor(options)));
            }
            if n > 0 {
                let sorted: Vec<_> = level.tables.iter().filter(is_input).cloned().collect();
                if !sorted.is_empty() {
                    sources.push(SourceCursor::Level(LevelCursor::new(Arc::new(sorted), options)));
                }
            }
        }
        Ok(sources)
    }

    /// Deletes obsolete files that no reader holds.
    pub(crate) fn remove_retired(&self) -> Result<()> {
        let delete = |path: &str, bytes| self.delete_obsolete(path, bytes);
        self.retired.remove_tables(&self.directory, &delete)?;
        self.retired.remove_segments(&self.vlog, &*self.signals, &delete)
    }
}

fn key_range<'k>(cf: CfId, lower: Option<&'k [u8]>, upper: Option<&'k [u8]>) -> RangeInclusive<KeyRef<'k>> {
    let upper = match upper {
        Some(upper) => KeyRef::new(cf, upper),
        None => KeyRef::new(CfId(cf.0.saturating_add(1)), &[]),
    };
    KeyRef::new(cf, lower.unwrap_or_default())..=upper
}

fn find<V: Vfs>(tables: &Tables<V>, id: TableId) -> Result<Arc<Table<V>>> {
    tables
        .find(id)
        .map(|source| source.table.clone())
        .ok_or_else(|| Error::InvalidArgument(alloc::format!("table {id} is not live")))
}

fn range_deletes_of<V: Vfs>(tables: &[Arc<Table<V>>]) -> Result<RangeSet> {
    let mut set = RangeSet::new();
    for table in tables {
        if table.meta().props.range_deletes > 0 {
            set.merge(table.range_set()?.fragments().to_vec());
        }
    }
    Ok(set)
}
