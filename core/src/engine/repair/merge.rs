//! Turns tables whose order is unknown into one sorted level, in which the seqs decide.
//!
//! A table that overlaps no other is kept as it is. A merge holds one block of each table that overlaps the
//! current key, and the range deletes. It applies those, since nothing lies below the result. All other
//! entries are kept, once.

use alloc::vec::Vec;

use nokv_formats::{Kind, Seq, TableMeta};

use super::apply::Repair;
use super::survey::open_table;
use crate::cursor::Cursor;
use crate::error::Result;
use crate::manifest::ManifestState;
use crate::range_set::RangeSet;
use crate::read::level_cursor::LevelCursor;
use crate::read::merge::MergeCursor;
use crate::sync::Arc;
use crate::table::{CursorOptions, Table, TableBuilder, TableShared};
use crate::vfs::Vfs;

const OUTPUT_BYTES: u64 = 32 << 20;
const OPEN_FILES_MAX: usize = 64;
/// The read-ahead budget, which all inputs of a merge share.
const READ_AHEAD_BYTES: usize = 1 << 20;

/// The tables in key order, in groups that do not overlap one another.
fn groups_of(state: &ManifestState) -> Vec<Vec<Arc<TableMeta>>> {
    let mut tables: Vec<_> = state.tables().map(|(_, _, meta)| meta).collect();
    tables.sort_by_key(|meta| &meta.props.smallest);
    let mut groups = Vec::<Vec<_>>::new();
    let mut end = None;
    for meta in tables {
        match groups.last_mut() {
            Some(group) if Some(&meta.props.smallest) <= end => group.push(meta.clone()),
            _ => groups.push(alloc::vec![meta.clone()]),
        }
        end = end.max(Some(&meta.props.largest));
    }
    groups
}

/// The size of the tables that a merge rewrites.
pub(super) fn merged_bytes(state: &ManifestState) -> u64 {
    groups_of(state).iter().filter(|group| group.len() > 1).flatten().map(|meta| meta.file_bytes).sum()
}

/// Deals tables that are ordered by their first keys into as few sorted runs as possible.
fn runs_of<V: Vfs>(tables: Vec<Arc<Table<V>>>) -> Vec<LevelCursor<V>> {
    let mut runs: Vec<Vec<Arc<Table<V>>>> = Vec::new();
    for table in tables {
        let precedes = |last: &Arc<Table<V>>| last.meta().props.largest < table.meta().props.smallest;
        match runs.iter_mut().find(|run| run.last().is_some_and(precedes)) {
            Some(run) => run.push(table),
            None => runs.push(alloc::vec![table]),
        }
    }
    let options = CursorOptions { fill_cache: false, read_ahead: READ_AHEAD_BYTES / runs.len().max(1) };
    runs.into_iter().map(|run| LevelCursor::new(Arc::new(run), options)).collect()
}

/// Copies the entries of the current key that are not below `deleted_at`.
fn copy_key<V: Vfs>(
    inputs: &mut MergeCursor<LevelCursor<V>>,
    deleted_at: Option<Seq>,
    output: &mut TableBuilder<V::File>,
) -> Result<()> {
    let mut last = None;
    loop {
        // Among the copies of one write, a purge stands for a value that is lost there, and the latest table
        // has the pointer that a collection has moved.
        let heads = (0..inputs.width()).filter_map(|at| {
            let (_, cursor) = inputs.source(at);
            Some((at, cursor.entry()?, cursor.table()?.meta().id))
        });
        let next =
            heads.max_by_key(|(_, entry, id)| (entry.version, entry.seq, entry.kind != Kind::Purge, *id));
        let Some((at, entry, _)) = next else { return Ok(()) };
        let stamp = (entry.version, entry.seq);
        if last.replace(stamp) != Some(stamp) && Some(entry.seq) >= deleted_at {
            output.add(inputs.source(at).1.key(), &entry)?;
        }
        inputs.source_mut(at).next_entry()?;
    }
}

impl<V: Vfs> Repair<'_, V> {
    /// Replaces all tables of `state` by level 1. The next open deletes the inputs.
    pub(super) fn merge_all(&mut self, state: &mut ManifestState) -> Result<()> {
        let groups = groups_of(state);
        state.levels = Default::default();
        for group in groups {
            let merged = if group.len() > 1 { self.merge(state.db_id, &group)? } else { group };
            state.levels[1].tables.extend(merged.into_iter().map(|meta| (meta.id, meta)));
        }
        Ok(())
    }

    fn merge(&mut self, db_id: u64, group: &[Arc<TableMeta>]) -> Result<Vec<Arc<TableMeta>>> {
        let shared = Arc::new(TableShared::new(0, OPEN_FILES_MAX));
        let tables: Vec<_> = group.iter().map(|meta| open_table(self.fs, self.dir, meta, &shared)).collect();
        let deletes = tables.iter().map(|table| table.range_deletes()).collect::<Result<Vec<_>>>()?;
        let deletes = RangeSet::of(deletes.iter().flat_map(|deletes| deletes.iter()));
        let newest = group.iter().map(|meta| meta.props.seq_max).max().unwrap_or_default();
        let mut inputs = MergeCursor::new(runs_of(tables));
        let mut outputs = Vec::new();
        inputs.seek_first()?;
        while inputs.valid() {
            let (id, mut output) = self.create(db_id, (Seq::ZERO, newest))?;
            while inputs.valid() && output.estimated_bytes() < OUTPUT_BYTES {
                let deleted_at = deletes.newest_covering(inputs.key(), Seq::MAX);
                copy_key(&mut inputs, deleted_at, &mut output)?;
                inputs.next_key()?;
            }
            outputs.extend(self.finish(id, output)?.map(Arc::new));
        }
        Ok(outputs)
    }
}
