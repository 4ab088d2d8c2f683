//! The cursors that a scan merges: one for each memtable, overlapping table and level.

use alloc::vec::Vec;

use nokv_formats::{EntryRef, KeyBuf, KeyRef, Seq, Version};

use super::ScanRange;
use crate::cursor::Cursor;
use crate::error::Result;
use crate::index::MemIndex;
use crate::planted::{self, Bug};
use crate::read::budget::ReadTier;
use crate::read::level_cursor::LevelCursor;
use crate::read::view::View;
use crate::sync::Arc;
use crate::table::{CursorOptions, Table, TableCursor};
use crate::vfs::Vfs;

/// Further tables are likely to lie outside the range.
const RUNS_RESERVED_MAX: usize = 8;

/// A cursor over any source of a view.
pub enum SourceCursor<V: Vfs, I: MemIndex> {
    /// A memtable.
    Mem(I::Cursor),
    /// A table of level 0 or of an ingest set.
    Table(TableCursor<V>),
    /// The sorted tables of a level.
    Level(LevelCursor<V>),
}

macro_rules! each {
    ($self:expr, $c:ident => $e:expr) => {
        match $self {
            SourceCursor::Mem($c) => $e,
            SourceCursor::Table($c) => $e,
            SourceCursor::Level($c) => $e,
        }
    };
}

impl<V: Vfs, I: MemIndex> SourceCursor<V, I> {
    #[inline(always)]
    pub(super) fn table_cursor(&mut self) -> Option<&mut TableCursor<V>> {
        match self {
            Self::Mem(_) => None,
            Self::Table(cursor) => Some(cursor),
            Self::Level(level) => level.cursor_mut(),
        }
    }
}

impl<V: Vfs, I: MemIndex> Cursor for SourceCursor<V, I> {
    #[inline(always)]
    fn valid(&self) -> bool {
        each!(self, c => c.valid())
    }
    fn seek_first(&mut self) -> Result<()> {
        each!(self, c => c.seek_first())
    }
    fn seek_last(&mut self) -> Result<()> {
        each!(self, c => c.seek_last())
    }
    fn seek(&mut self, key: KeyRef<'_>) -> Result<()> {
        each!(self, c => c.seek(key))
    }
    fn prepare_seek(&mut self, key: KeyRef<'_>) {
        each!(self, c => c.prepare_seek(key));
    }
    fn seek_for_prev(&mut self, key: KeyRef<'_>) -> Result<()> {
        each!(self, c => c.seek_for_prev(key))
    }
    #[inline(always)]
    fn next_key(&mut self) -> Result<()> {
        each!(self, c => c.next_key())
    }
    fn prev_key(&mut self) -> Result<()> {
        each!(self, c => c.prev_key())
    }
    fn next_living(&mut self, seq: Seq, limit: Option<KeyRef<'_>>) -> Result<()> {
        each!(self, c => c.next_living(seq, limit))
    }
    fn prev_living(&mut self, seq: Seq, limit: Option<KeyRef<'_>>) -> Result<()> {
        each!(self, c => c.prev_living(seq, limit))
    }
    #[inline(always)]
    fn key(&self) -> KeyRef<'_> {
        each!(self, c => c.key())
    }
    #[inline(always)]
    fn entry(&self) -> Option<EntryRef<'_>> {
        each!(self, c => c.entry())
    }
    #[inline]
    fn next_entry(&mut self) -> Result<()> {
        each!(self, c => c.next_entry())
    }

    fn skip_entries(&mut self, version: Version, seq: Seq) {
        each!(self, c => c.skip_entries(version, seq));
    }
}

/// Cursors over all sources of `view`, newest first.
pub fn sources<V: Vfs, I: MemIndex>(view: &View<V, I>, options: CursorOptions) -> Vec<SourceCursor<V, I>> {
    let all = ScanRange { lower: KeyBuf::default(), upper: None };
    sources_in(view, &all, options, ReadTier::Disk)
}

/// Cursors over all memtables, and over the tables and levels that overlap `range`.
pub(super) fn sources_in<V: Vfs, I: MemIndex>(
    view: &View<V, I>,
    range: &ScanRange,
    options: CursorOptions,
    tier: ReadTier,
) -> Vec<SourceCursor<V, I>> {
    let is_before = |table: &Arc<Table<V>>| table.meta().props.largest < range.lower;
    let is_after = |table: &Arc<Table<V>>| {
        range.upper.as_ref().is_some_and(|upper| table.meta().props.smallest >= *upper)
    };
    let runs = view
        .tables
        .occupied_levels()
        .map(|(n, level)| if n == 0 { level.tables.len() } else { level.ingest.len() + 1 });
    let mut sources: Vec<SourceCursor<V, I>> =
        Vec::with_capacity(1 + view.sealed.len() + runs.sum::<usize>().min(RUNS_RESERVED_MAX));
    sources.extend(view.memtables().map(|m| SourceCursor::Mem(m.index().cursor())));
    if planted::is(Bug::IteratorSkipsSealed) {
        sources.truncate(1);
    }
    for (n, level) in view.tables.occupied_levels() {
        let single = if n == 0 { &level.tables } else { &level.ingest };
        let overlapping = single.iter().filter(|table| !is_before(table) && !is_after(table));
        sources.extend(overlapping.map(|table| SourceCursor::Table(table.cursor_from(options, tier))));
        if n > 0 && level.tables.get(level.tables.partition_point(is_before)).is_some_and(|t| !is_after(t)) {
            sources.push(SourceCursor::Level(LevelCursor::from_tier(level.tables.clone(), options, tier)));
        }
    }
    sources
}
