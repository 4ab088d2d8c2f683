//! Limits the number of small tables, which flushes leave in the last level when keys are appended in many
//! places.

use alloc::vec::Vec;

use nokv_formats::TableMeta;

use super::{LAST, Picker, key_span, merge};
use crate::compact::choice::{Choice, LevelSet, Reason};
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
}
