//! Limits the number of small tables. Flushes leave them in the last level when keys are appended in many
//! places, and in any level when a full disk has no room for a merge into the large ones.

use alloc::vec::Vec;

use nokv_formats::{Seq, TableMeta};

use super::{LAST, Picker, key_span, may_start_run, merge};
use crate::compact::choice::{Choice, LevelSet, Reason};
use crate::compact::cuts::is_too_wide;
use crate::level::TableInfo;

/// The number of small tables that is tolerated. Up to this many cost less than writing their data again.
const SMALL_TABLES_MAX: usize = 2048;
/// A table is small below this fraction of the usual size.
const SMALL_SHARE: u64 = 8;
const INPUTS_MAX: usize = 64;

impl<T: TableInfo> Picker<'_, T> {
    /// Merges the longest run of adjacent small tables into one, if the last level has too many.
    pub(crate) fn join_small(&self, table_bytes: u64) -> Option<Choice> {
        let last = LevelSet { level: LAST, ingest: false };
        let is_small =
            |meta: &TableMeta| meta.file_bytes < table_bytes / SMALL_SHARE && !self.busy.holds(meta.id);
        let tables = &self.version.levels()[usize::from(LAST)].tables;
        if tables.len() <= SMALL_TABLES_MAX
            || tables.iter().filter(|table| is_small(table.meta())).count() <= SMALL_TABLES_MAX
        {
            return None;
        }

        let set = self.set(last);
        // Where a newer table precedes an older one, more keys are about to arrive between them.
        let continues = |a: &TableMeta, b: &TableMeta| a.props.seq_max < b.props.seq_min;
        let longest = |is_strict: bool| {
            let rows = set.chunk_by(|a, b| {
                is_small(a)
                    && is_small(b)
                    && a.props.largest.cf == b.props.smallest.cf
                    && (!is_strict || continues(a, b))
            });
            rows.max_by_key(|row| row.len()).filter(|row| row.len() >= 4)
        };

        let mut bytes = 0;
        let fits = |meta: &&TableMeta| {
            bytes += meta.file_bytes;
            bytes <= table_bytes / 10 * 9
        };
        let inputs: Vec<_> = longest(true)
            .or_else(|| longest(false))?
            .iter()
            .copied()
            .take(INPUTS_MAX)
            .take_while(fits)
            .collect();

        let (smallest, largest) = key_span(&inputs)?;
        let inputs = inputs.into_iter().map(|meta| (last, meta)).collect();
        self.busy.allows_move(last, last, smallest, largest).then(|| merge(inputs, last, Reason::LevelFull))
    }

    /// Merges the most neighbours of one level set that have `bytes_max` together. Each table takes whole blocks
    /// of the disk, however few entries it has.
    pub(crate) fn join_tiny(&self, bytes_max: u64) -> Option<Choice> {
        if self.busy.running() > 0 {
            return None;
        }
        let mut best: Vec<(LevelSet, &TableMeta)> = Vec::new();
        for level_set in (0..=LAST).flat_map(|level| [false, true].map(|ingest| LevelSet { level, ingest })) {
            let set = self.set(level_set);
            for start in (0..set.len()).filter(|start| !level_set.ingest || may_start_run(&set, *start)) {
                let run = self.joinable_prefix(level_set, &set[start..], bytes_max);
                if run.len() > best.len() {
                    best = run.iter().map(|meta| (level_set, *meta)).collect();
                }
            }
        }
        let [(level_set, _), _, ..] = best[..] else { return None };
        Some(merge(best, level_set, Reason::Dead))
    }

    /// The first of `tables` that one table of `bytes_max` can replace. They are neighbours in `level_set`, by key
    /// or by age.
    fn joinable_prefix<'t, 'm>(
        &self,
        level_set: LevelSet,
        tables: &'t [&'m TableMeta],
        bytes_max: u64,
    ) -> &'t [&'m TableMeta] {
        let level0 = &self.version.levels()[0].tables;
        let oldest_in_level0 = level0.last().map_or(Seq::MAX, |oldest| oldest.meta().props.seq_max);
        let may_join = |meta: &TableMeta| match level_set {
            // As in `merge_level0` and `merge_ingest`.
            LevelSet { level: 0, .. } => meta.global_seq.is_none(),
            LevelSet { ingest: true, .. } => meta.props.seq_max < oldest_in_level0,
            // The next compaction would split it again.
            LevelSet { level, .. } => {
                let range = tables[0].props.smallest.as_ref()..=meta.props.largest.as_ref();
                !is_too_wide(self.version, level, range, self.opts)
            }
        };

        let mut bytes = 0u64;
        let fitting = tables.iter().take(INPUTS_MAX).take_while(|meta| {
            bytes = bytes.saturating_add(meta.file_bytes);
            bytes <= bytes_max && may_join(meta)
        });
        &tables[..fitting.count()]
    }
}
