//! Finds garbage, so that its space comes back without further writes. `compact::pick::reclaim` decides what
//! is worth a compaction.
//!
//! While writers are busy, the flushes and compactions that they cause free most garbage anyway. The memtable
//! and level 0 then wait for those, and other tables need a higher gain.

use alloc::vec::Vec;

use nokv_formats::{Kind, Seq, TableId, Version};

use crate::compact::garbage::{EntryBytes, Garbage, shrinkage, stored_bytes};
use crate::compact::{BusySet, Choice, Picker, Pressure};
use crate::engine::compaction::Task;
use crate::engine::{Engine, Families};
use crate::error::Result;
use crate::index::MemIndex;
use crate::read::view::{Tables, View};
use crate::sizes::sum;
use crate::sync::Arc;
use crate::table::Table;
use crate::vfs::Vfs;

mod dead;
mod sample;
mod shrink;

use dead::DeadTables;
use sample::Sampler;

/// The disk is short of space if less than this fraction of the stored bytes is free.
const SHORT_FREE_SHARE: u64 = 4;
/// A compaction then needs only this fraction of the usual gain.
const SHORT_GAIN_SHARE: u64 = 4;
/// While writers are busy, a compaction needs this many times the usual gain.
const BUSY_GAIN_FACTOR: u64 = 2;
/// The tables that one step of a close may survey.
const SURVEYS_AT_CLOSE: usize = 32;
/// The sampled writes of a memtable whose reads start together.
const OVERLAPPED_LOOKUPS: usize = 32;
/// A flush costs at least as much as writing this fraction of a full memtable.
const FLUSH_SHARE: u64 = 4;

/// The best known garbage of each table.
struct Estimates {
    families: Arc<Families>,
    entry_bytes_max: EntryBytes,
    now_ms: u64,
    may_wait: bool,
    /// The tables, in order, whose overwrites count as garbage.
    overwriting: Vec<TableId>,
}

impl Estimates {
    fn surveyed<V: Vfs>(&self, table: &Table<V>) -> Option<Garbage> {
        let survey = table.survey.get()?;
        let is_current =
            survey.families_dropped == self.families.dropped().len() || !self.may_have_dropped(table);
        (is_current && (survey.has_overwrites || !self.counts_overwrites(table)))
            .then(|| survey.at(self.now_ms, self.may_wait))
    }

    fn counts_overwrites<V: Vfs>(&self, table: &Table<V>) -> bool {
        self.overwriting.binary_search(&table.meta().id).is_ok()
    }

    fn may_have_dropped<V: Vfs>(&self, table: &Table<V>) -> bool {
        self.families.dropped_within(&table.meta().props).next().is_some()
    }

    /// The survey's result, or an upper bound.
    fn of<V: Vfs>(&self, table: &Arc<Table<V>>) -> Garbage {
        self.surveyed(table).unwrap_or_else(|| {
            let bound = Garbage::upper_bound(table, self.entry_bytes_max, self.now_ms);
            let all_if = |is_possible| if is_possible { stored_bytes(table) } else { 0 };
            Garbage {
                dropped: all_if(self.may_have_dropped(table) || self.counts_overwrites(table)),
                hidden: bound.hidden.saturating_add(all_if(self.counts_overwrites(table))),
                ..bound
            }
        })
    }

    fn needs_survey<V: Vfs>(&self, table: &Arc<Table<V>>) -> bool {
        self.surveyed(table).is_none() && self.of(table).total() > 0
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    fn estimates(&self, tables: &Tables<V>, now_ms: u64, may_wait: bool) -> Estimates {
        let entry_bytes_max = EntryBytes::max_of(tables, self.family_options.threshold_max());
        Estimates {
            families: self.families(),
            entry_bytes_max,
            now_ms,
            may_wait,
            overwriting: self.overwriting(tables),
        }
    }

    /// Returns the sorted ids of the tables whose overwrites count as garbage. Usually there are none,
    /// because the level targets bound what is overwritten. The upper tables count if their separated values
    /// exceed the space for garbage, because GC needs time and free space for those. Before a write is
    /// refused, all tables count.
    fn overwriting(&self, tables: &Tables<V>) -> Vec<TableId> {
        if self.is_disk_roomy() {
            return Vec::new();
        }
        let deepest = tables.sources().map(|source| source.level).max().unwrap_or(0).max(1);
        let upper = || tables.sources().filter(|s| s.level < deepest || s.ingest).map(|s| s.table);
        let mut ids = Vec::new();
        if self.is_short_of_space() {
            ids.extend(tables.tables().map(|table| table.meta().id));
        } else if sum(upper().map(|table| table.value_bytes())) > self.space.plan().hidden_bytes_max {
            ids.extend(upper().map(|table| table.meta().id));
        }
        ids.sort_unstable();
        ids
    }

    fn is_disk_short(&self) -> bool {
        let plan = self.space.plan();
        plan.free_bytes < plan.stored_bytes / SHORT_FREE_SHARE
    }

    fn leaves_garbage_to_writers(&self) -> bool {
        self.schedule.is_busy() && !self.is_short_of_space() && self.is_disk_roomy()
    }

    /// The share of its cost that a compaction or an early flush must gain.
    fn gain_percent(&self) -> u64 {
        self.options.pick.dead_percent / if self.is_disk_short() { SHORT_GAIN_SHARE } else { 1 }
    }

    /// Whether [`Engine::remove_dead_tables`] has work to do.
    pub(super) fn may_have_dead_tables(
        &self,
        view: &View<V, I>,
        busy: &BusySet,
        pressure: &Pressure,
    ) -> bool {
        let oldest = pressure.oldest_snapshot.min(self.published());
        let mut dead = DeadTables::find(&view.tables, busy, &self.families(), oldest, pressure.now_ms);
        if self.is_flush_stuck() {
            dead.add_unflushed(view, busy, self.watermarks.unlogged(), oldest);
        }
        dead.needs_work()
    }

    /// Returns the seq up to which deletes in memtables may free the space of tables.
    fn sync_if_flush_is_stuck(&self) -> Result<Seq> {
        // ORDER: a delete is durable before anything that it hides is removed.
        if self.is_flush_stuck() { self.sync() } else { Ok(Seq::ZERO) }
    }

    pub(super) fn is_flush_stuck(&self) -> bool {
        self.has_flush_work() && self.health.is_out_of_space()
    }

    /// Picks a compaction that frees enough garbage for its cost. If the estimate rests on upper bounds, the
    /// task is to survey its inputs instead.
    pub(super) fn pick_reclaim(
        &self,
        tables: &Tables<V>,
        picker: &Picker<'_, Arc<Table<V>>>,
        pressure: &Pressure,
    ) -> Option<(Choice, Task)> {
        let estimates = self.estimates(tables, pressure.now_ms, !self.is_disk_short());
        let (factor, waiting) = if self.leaves_garbage_to_writers() {
            (BUSY_GAIN_FACTOR, &tables.levels()[0].tables[..])
        } else {
            (1, &[][..])
        };
        let garbage = |table: &Arc<Table<V>>| {
            if waiting.iter().any(|other| Arc::ptr_eq(other, table)) {
                Garbage::default()
            } else {
                estimates.of(table)
            }
        };
        // A merge that fails again and again would keep the review from shrinking a table.
        let lacks_room = self.space.lacks_room_for_merges();
        let may_run = |choice: &Choice| {
            !self.waits_for_readers(tables, choice) && (!lacks_room || self.surely_fits(tables, choice))
        };
        let choice =
            picker.reclaim(pressure, self.gain_percent().saturating_mul(factor), &garbage, &may_run)?;
        let mut inputs = choice.tables().into_iter().filter_map(|id| tables.find(id));
        let unknown = inputs.find(|source| estimates.needs_survey(source.table));
        Some((choice, unknown.map_or(Task::Compact, |source| Task::Survey(source.table.meta().id))))
    }

    pub(super) fn survey_table(&self, id: TableId) -> Result<()> {
        let tables = self.view().tables.clone();
        if let Some(source) = tables.find(id) {
            let entry_bytes_max = EntryBytes::max_of(&tables, 0).mean;
            let counts_overwrites = self.overwriting(&tables).contains(&id);
            let survey =
                sample::survey(&tables, &source, &self.families(), entry_bytes_max, counts_overwrites)?;
            source.table.survey.replace(Some(Arc::new(survey)));
        }
        Ok(())
    }

    /// The garbage of each table in source order, as far as a bounded number of surveys shows it.
    pub(super) fn garbage_at_close(&self, tables: &Tables<V>, now_ms: u64) -> Result<Vec<u64>> {
        let estimates = self.estimates(tables, now_ms, false);
        for table in tables.tables().filter(|table| estimates.needs_survey(table)).take(SURVEYS_AT_CLOSE) {
            self.survey_table(table.meta().id)?;
        }
        Ok(tables.tables().map(|table| estimates.surveyed(table).map_or(0, Garbage::total)).collect())
    }

    /// Whether the active memtable hides enough in the tables to pay for its flush. Looks up each sampled
    /// write once.
    pub(super) fn memtable_hides_much(&self, view: &View<V, I>) -> Result<bool> {
        let tables = &*view.tables;
        let sample = view.active.sample();
        let full = (self.options.memtable_bytes as u64).min(self.space_share());
        let cost = (view.active.entry_bytes() as u64).max(full / FLUSH_SHARE);
        let needed = (cost / 100).saturating_mul(self.gain_percent()).max(1);
        if sum(tables.tables().map(stored_bytes)) < needed || self.leaves_garbage_to_writers() {
            return Ok(false);
        }

        let sampler = Sampler { tables, source: None, counts_overwrites: false };
        let largest = EntryBytes::max_of(tables, 0).mean;
        let (writes, since) = sample.take(self.published());
        let new_ranges: Vec<_> = view.active.with_ranges(|ranges| {
            ranges
                .fragments()
                .iter()
                .filter(|range| range.seqs.iter().all(|seq| *seq > since))
                .cloned()
                .collect()
        });
        let mut hidden = sample.add_hidden(sampler.hidden_by_ranges(&new_ranges)?);

        let may_hide = writes.iter().filter(|write| {
            let may_shrink = write.version == Version::MAX && shrinkage(largest, write.bytes) > 0;
            may_shrink || matches!(write.kind, Kind::Delete | Kind::Purge)
        });
        for (n, write) in may_hide.clone().enumerate() {
            if hidden >= needed {
                break;
            }
            if n.is_multiple_of(OVERLAPPED_LOOKUPS) {
                for write in may_hide.clone().skip(n).take(OVERLAPPED_LOOKUPS) {
                    sampler.start_reads(write)?;
                }
            }
            hidden = sample.add_hidden(sampler.hidden_by_write(write)?);
        }
        Ok(hidden >= needed)
    }
}
