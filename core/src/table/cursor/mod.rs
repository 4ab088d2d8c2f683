//! Cursor over a table.
//!
//! A [`Walk`] is the position, and is given its table with each move. So a scan can borrow the tables of its
//! view, whose reference counts all threads would contend for. A [`TableCursor`] is a walk with its table.

use alloc::sync::Arc;

use nokv_formats::{EntryRef, KeyRef};

use super::block::Block;
use super::open::Table;
use super::slots::Part;
use crate::access::budget::ReadTier;
use crate::cursor::Cursor;
use crate::error::Result;
use crate::vfs::Vfs;

mod prefetcher;
mod readahead;
mod seek;
mod walk;

pub(crate) use seek::SeekStep;
pub(crate) use walk::Walk;

/// How a cursor reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CursorOptions {
    /// Look for blocks in the cache and offer it what was read. Without it the cache is not touched.
    pub fill_cache: bool,
    /// Maximum readahead in bytes for sequential reads. It starts at 8 KiB and doubles; 0 disables it.
    pub read_ahead: usize,
}

impl CursorOptions {
    /// For users' scans.
    pub const SCAN: Self = Self { fill_cache: true, read_ahead: 32 << 10 };
    /// For compaction and check: reads everything once and leaves the cache alone.
    pub const COMPACTION: Self = Self { fill_cache: false, read_ahead: 256 << 10 };
}

impl Default for CursorOptions {
    fn default() -> Self {
        Self::SCAN
    }
}

/// A cursor that owns its table. See [`Cursor`].
pub struct TableCursor<V: Vfs> {
    table: Arc<Table<V>>,
    walk: Walk,
}

impl<V: Vfs> Table<V> {
    /// A cursor that is not yet on a key.
    pub fn cursor(self: &Arc<Self>, options: CursorOptions) -> TableCursor<V> {
        self.cursor_in_tier(options, ReadTier::Disk)
    }

    /// As [`Table::cursor`], with blocks read from `tier`.
    pub(crate) fn cursor_in_tier(self: &Arc<Self>, options: CursorOptions, tier: ReadTier) -> TableCursor<V> {
        TableCursor { table: self.clone(), walk: Walk::new(options, tier) }
    }
}

impl<V: Vfs> TableCursor<V> {
    /// The table it reads.
    pub fn table(&self) -> &Arc<Table<V>> {
        &self.table
    }

    /// The block that the entry lies in, to pin a value. Must be valid and on an entry.
    pub fn block(&self) -> Option<&Arc<Block>> {
        self.walk.block()
    }

    /// Number of the block and offset in it of the key's first entry.
    pub(super) fn head(&self) -> (usize, usize) {
        self.walk.head()
    }

    /// Visits the entries of block `i`, and leaves the cursor invalid.
    pub(crate) fn visit_block(
        &mut self,
        i: usize,
        visit: &mut dyn FnMut(KeyRef<'_>, EntryRef<'_>),
    ) -> Result<()> {
        self.walk.visit_block(&self.table, i, visit)
    }
}

impl<V: Vfs> Cursor for TableCursor<V> {
    #[inline]
    fn valid(&self) -> bool {
        self.walk.is_valid()
    }

    fn seek_first(&mut self) -> Result<()> {
        self.walk.seek_first(&self.table)
    }

    fn seek_last(&mut self) -> Result<()> {
        self.walk.seek_last(&self.table)
    }

    fn seek(&mut self, key: KeyRef<'_>) -> Result<()> {
        SeekStep::ALL.into_iter().try_for_each(|step| self.walk.seek_step(&self.table, key, step))
    }

    fn prepare_seek(&mut self, key: KeyRef<'_>) {
        if let Some(whole) = self.table.whole_index() {
            whole.hint(whole.find(key)).prefetch(Part::End);
        }
    }

    fn seek_for_prev(&mut self, key: KeyRef<'_>) -> Result<()> {
        self.seek(key)?;
        self.walk.back_to(&self.table, key)
    }

    #[inline]
    fn next_key(&mut self) -> Result<()> {
        if self.walk.next_in_block() { Ok(()) } else { self.walk.next_key(&self.table) }
    }

    fn prev_key(&mut self) -> Result<()> {
        if self.walk.prev_in_block() { Ok(()) } else { self.walk.prev_key(&self.table) }
    }

    #[inline(always)]
    fn key(&self) -> KeyRef<'_> {
        self.walk.key()
    }

    #[inline(always)]
    fn entry(&self) -> Option<EntryRef<'_>> {
        self.walk.entry()
    }

    fn next_entry(&mut self) -> Result<()> {
        self.walk.next_entry(&self.table)
    }
}
