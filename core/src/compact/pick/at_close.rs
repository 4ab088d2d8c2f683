//! Picks the compactions that run while a database closes. Pure, like [`super::pick`].
//!
//! The usual triggers assume tables of a memtable's size. A short run leaves a tiny one, and merging that
//! into a large level would cost far more than the run did. So data moves down only when that frees much
//! space or a level is full. Otherwise small tables are merged with each other.

use alloc::vec::Vec;
use core::cmp::Reverse;

use nokv_formats::TableId;

use super::{LAST, Picker, Pressure, merge};
use crate::compact::cuts::is_too_wide;
use crate::compact::garbage::stored_bytes;
use crate::compact::{BusySet, Choice, LevelSet, PickOptions, Reason, neighbours_to_merge};
use crate::level::{Source, TableInfo, Version};
use crate::sizes::{share, sum};

/// The number of small tables that a sorted level may keep.
const SMALL_TABLES_MAX: usize = 4;
/// More small tables than this of at least [`APPENDED_SHARE`] come from appends in many places, not from
/// short runs. [`Picker::join_small`] limits those.
const APPENDED_TABLES_MIN: usize = 16;
/// A small table counts as appended if it has at least `1 / APPENDED_SHARE` of the usual table size.
const APPENDED_SHARE: u64 = 1024;
/// The bytes of tables that one written key pays to have rewritten, on the chance that it replaced a large
/// value.
const REWRITE_BYTES_PER_KEY: u64 = 64 << 10;

/// Whether this much garbage in a database of `total` bytes is worth reclaiming. The limit applies to the
/// tree and to the value log separately, so a database stays below 5/3 of its live data, or within 4 MiB of
/// it.
pub(crate) fn is_wasteful(garbage: u64, total: u64) -> bool {
    garbage > (total / 5).max(2 << 20)
}

/// The picker's input. No compaction may be running.
pub(crate) struct AtClose<'a, T> {
    pub(crate) version: &'a Version<T>,
    pub(crate) pressure: Pressure,
    pub(crate) options: &'a PickOptions,
    /// The size at which a compaction splits its output.
    pub(crate) table_bytes: u64,
    /// For each table in source order, the garbage that its survey found.
    pub(crate) found: &'a [u64],
    /// The id of the first table that this close has written. Rewriting such a table alone again would free
    /// nothing.
    pub(crate) first_new: TableId,
    /// The most bytes that the compaction may read.
    pub(crate) budget: u64,
}

impl<'a, T: TableInfo> AtClose<'a, T> {
    pub(crate) fn pick(&self) -> Option<Choice> {
        // `garbage` accounts for values instead.
        let opts = &PickOptions { value_weight: 0, ..*self.options };
        let busy = &BusySet::new();
        let picker = Picker::new(self.version, busy, opts);
        let fits = |choice: &Choice| self.cost(choice) <= self.budget;
        (self
            .wasteful_tables()
            .iter()
            .find_map(|source| picker.push_down_or_rewrite(source, Reason::Dead).filter(fits)))
        .or_else(|| (0..=LAST).find_map(|level| self.merge_small(level).filter(fits)))
        .or_else(|| picker.most_urgent(&self.pressure).filter(fits))
    }

    /// The bytes that a compaction reads.
    pub(crate) fn cost(&self, choice: &Choice) -> u64 {
        let Choice::Merge { inputs, .. } = choice else { return 0 };
        sum(inputs.iter().filter_map(|input| self.version.find(input.id)).map(|s| s.table.meta().file_bytes))
    }

    /// The tables with the most garbage, as many as it takes to bring the rest below the limit.
    fn wasteful_tables(&self) -> Vec<Source<'a, T>> {
        let mut tables: Vec<_> = (self.version.sources().zip(self.found))
            .filter(|(source, _)| source.table.meta().props.seq_max <= self.pressure.oldest_snapshot)
            .map(|(source, found)| (self.garbage(&source, *found), source))
            .collect();
        tables.sort_by_key(|(garbage, _)| Reverse(*garbage));
        let total = sum(self.version.tables().map(stored_bytes));
        let mut left = sum(tables.iter().map(|(garbage, _)| *garbage));
        let wasteful = tables.into_iter().map_while(|(garbage, source)| {
            let is_needed = is_wasteful(left, total);
            left = left.saturating_sub(garbage);
            is_needed.then_some(source)
        });
        wasteful.collect()
    }

    /// Estimates the bytes that compacting a table to the bottom would free. Assumes that each key replaces
    /// an older one.
    fn garbage(&self, source: &Source<'a, T>, found: u64) -> u64 {
        let table = source.table;
        let meta = source.table.meta();
        let older = self.older(source);
        if older.is_empty() && meta.id >= self.first_new {
            return 0;
        }
        let of_older = |measure: fn(&T) -> u64| sum(older.iter().copied().map(measure));
        let keys = meta.props.entries();
        let older_bytes = of_older(stored_bytes);
        // The replaced entries may be of the average size, of the size of the new ones, or large values.
        let mut replaced = share(older_bytes, keys, of_older(|t| t.meta().props.entries()))
            .max(stored_bytes(table).min(older_bytes));
        if keys.saturating_mul(REWRITE_BYTES_PER_KEY) >= of_older(|t| t.meta().file_bytes) {
            replaced =
                replaced.max(share(of_older(T::value_bytes), keys, of_older(|t| t.meta().props.pointers)));
        }
        replaced.saturating_add(found)
    }

    /// The tables after `source` in read order that overlap it.
    fn older(&self, source: &Source<'a, T>) -> Vec<&'a T> {
        let props = &source.table.meta().props;
        let range = props.smallest.as_ref()..=props.largest.as_ref();
        let mut older = Vec::new();
        for (level, n) in self.version.levels().iter().zip(0u8..).skip(source.level.into()) {
            let is_older = |table: &&T| n > source.level || table.meta().props.seq_max < props.seq_max;
            if n == 0 {
                older.extend(level.overlapping(n, &range).filter(is_older));
            } else if n > source.level || source.ingest {
                older.extend(
                    level.overlapping_ingest(&range).filter(is_older).chain(level.overlapping(n, &range)),
                );
            }
        }
        older
    }

    /// Merges neighbours within a level: by age in level 0, by key in the others. No table lies between them,
    /// so the output takes their place in the read order.
    fn merge_small(&self, level: u8) -> Option<Choice> {
        let tables = &self.version.levels().get(usize::from(level))?.tables;
        let mut sizes: Vec<u64> = tables.iter().map(|table| table.meta().file_bytes).collect();

        // Many tables left by appends count as full here, because `join_small` limits their number.
        let appended = (self.table_bytes / APPENDED_SHARE).max(4 << 10)..self.table_bytes / 2;
        if level == LAST && sizes.iter().filter(|size| appended.contains(size)).count() > APPENDED_TABLES_MIN
        {
            for size in sizes.iter_mut().filter(|size| appended.contains(size)) {
                *size = self.table_bytes;
            }
        }

        // In a sorted level the output must stay below the size at which it is split.
        let limit = if level == 0 { self.table_bytes / 2 } else { self.table_bytes / 10 * 9 };
        let is_due = if level == 0 {
            // Ingested tables can share a seq, and a merged table may not.
            sizes.len() >= self.options.l0_tables
                && tables.iter().all(|table| table.meta().global_seq.is_none())
        } else {
            sizes.iter().filter(|size| **size < self.table_bytes / 2).count() > SMALL_TABLES_MAX
        };
        if !is_due {
            return None;
        }

        let inputs = tables.get(neighbours_to_merge(&sizes, limit)?)?;
        let span =
            inputs.first()?.meta().props.smallest.as_ref()..=inputs.last()?.meta().props.largest.as_ref();
        if is_too_wide(self.version, level, span, self.options) {
            return None;
        }

        let set = LevelSet { level, ingest: false };
        let reason = if level == 0 { Reason::LevelZero } else { Reason::LevelFull };
        Some(merge(inputs.iter().map(|table| (set, table.meta())).collect(), set, reason))
    }
}
