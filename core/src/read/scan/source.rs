//! Cursors that own their sources, for compactions and for scans of all stored entries.

use alloc::vec::Vec;

use nokv_formats::{EntryRef, KeyRef, Seq, Version};

use crate::cursor::Cursor;
use crate::error::Result;
use crate::index::MemIndex;
use crate::read::level_cursor::LevelCursor;
use crate::read::view::View;
use crate::table::{CursorOptions, TableCursor};
use crate::vfs::Vfs;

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
    let mut sources: Vec<_> = view.memtables().map(|m| SourceCursor::Mem(m.index().cursor())).collect();
    for (n, level) in view.tables.occupied_levels() {
        let single = if n == 0 { &level.tables } else { &level.ingest };
        sources.extend(single.iter().map(|table| SourceCursor::Table(table.cursor(options))));
        if n > 0 && !level.tables.is_empty() {
            sources.push(SourceCursor::Level(LevelCursor::new(level.tables.clone(), options)));
        }
    }
    sources
}
