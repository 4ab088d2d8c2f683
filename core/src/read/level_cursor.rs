//! A cursor over the sorted, disjoint tables of a level: at most one of them is open at a time.

use alloc::vec::Vec;

use nokv_formats::{EntryRef, KeyRef};

use crate::access::budget::ReadTier;
use crate::cursor::Cursor;
use crate::error::Result;
use crate::read::merge::{Direction, Move};
use crate::read::run::RunPosition;
use crate::sync::Arc;
use crate::table::{CursorOptions, Table};
use crate::vfs::Vfs;

/// Walks tables that are sorted by key and share none.
pub struct LevelCursor<V: Vfs> {
    tables: Arc<Vec<Arc<Table<V>>>>,
    position: RunPosition,
}

impl<V: Vfs> LevelCursor<V> {
    /// Creates an unpositioned cursor over sorted, disjoint `tables`.
    pub const fn new(tables: Arc<Vec<Arc<Table<V>>>>, options: CursorOptions) -> Self {
        Self { tables, position: RunPosition::new(options, ReadTier::Disk) }
    }

    /// The current table.
    pub fn table(&self) -> Option<&Arc<Table<V>>> {
        self.position.table(&self.tables)
    }

    #[inline(always)]
    fn step(&mut self, direction: Direction) -> Result<()> {
        if !self.valid() || self.position.step_in_block(direction) {
            return Ok(());
        }
        self.position.go(&self.tables, direction, Move::Step)
    }
}

impl<V: Vfs> Cursor for LevelCursor<V> {
    #[inline(always)]
    fn valid(&self) -> bool {
        self.position.walk.is_valid()
    }

    fn seek_first(&mut self) -> Result<()> {
        self.position.go(&self.tables, Direction::Forward, Move::Start)
    }

    fn seek_last(&mut self) -> Result<()> {
        self.position.go(&self.tables, Direction::Backward, Move::Start)
    }

    fn seek(&mut self, key: KeyRef<'_>) -> Result<()> {
        self.position.go(&self.tables, Direction::Forward, Move::Key(key))
    }

    fn seek_for_prev(&mut self, key: KeyRef<'_>) -> Result<()> {
        self.position.go(&self.tables, Direction::Backward, Move::Key(key))
    }

    #[inline]
    fn next_key(&mut self) -> Result<()> {
        self.step(Direction::Forward)
    }

    fn prev_key(&mut self) -> Result<()> {
        self.step(Direction::Backward)
    }

    #[inline(always)]
    fn key(&self) -> KeyRef<'_> {
        debug_assert!(self.valid());
        self.position.walk.key()
    }

    #[inline(always)]
    fn entry(&self) -> Option<EntryRef<'_>> {
        self.position.walk.entry()
    }

    #[inline]
    fn next_entry(&mut self) -> Result<()> {
        self.position.next_entry(&self.tables)
    }
}
