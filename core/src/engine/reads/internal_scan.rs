//! Cursors over all stored entries, including those that reads do not see.

use nokv_formats::{EntryRef, KeyRef, Seq, Version};

use crate::cursor::Cursor;
use crate::error::Result;
use crate::index::MemIndex;
use crate::read::merge::MergeCursor;
use crate::read::scan::SourceCursor;
use crate::read::view::View;
use crate::sync::Arc;
use crate::vfs::Vfs;

/// Walks the entries of a merge in comparator order: keys ascending, then version and seq descending.
pub struct Entries<C> {
    merge: MergeCursor<C>,
    /// Which source of the key holds the current entry.
    current: Option<usize>,
}

impl<C: Cursor> Entries<C> {
    /// Creates an unpositioned cursor over `merge`.
    pub const fn new(merge: MergeCursor<C>) -> Self {
        Self { merge, current: None }
    }

    /// Whether the cursor is positioned.
    #[inline]
    pub const fn valid(&self) -> bool {
        self.current.is_some()
    }

    /// The current key. The cursor must be valid.
    #[inline]
    pub fn key(&self) -> KeyRef<'_> {
        self.merge.key()
    }

    /// The current entry and the index of its source.
    #[inline]
    pub fn entry(&self) -> Option<(EntryRef<'_>, usize)> {
        let (n, source) = self.merge.source(self.current?);
        source.entry().map(|entry| (entry, n))
    }

    /// Seeks to the first entry.
    pub fn seek_first(&mut self) -> Result<()> {
        self.merge.seek_first()?;
        self.pick_current();
        Ok(())
    }

    /// Seeks to the first entry of the first key at or after `key`.
    pub fn seek(&mut self, key: KeyRef<'_>) -> Result<()> {
        self.merge.seek(key)?;
        self.pick_current();
        Ok(())
    }

    /// Advances to the next entry. Returns true if it moved past the current key.
    #[inline]
    #[expect(clippy::should_implement_trait, reason = "a cursor: moves, and can fail")]
    pub fn next(&mut self) -> Result<bool> {
        let Some(current) = self.current else { return Ok(false) };
        self.merge.source_mut(current).next_entry()?;
        self.pick_current();
        if self.current.is_some() {
            return Ok(false);
        }
        self.merge.next_key()?;
        self.pick_current();
        Ok(true)
    }

    /// Picks the source whose entry comes next.
    #[inline]
    fn pick_current(&mut self) {
        self.current = None;
        if !self.merge.valid() {
            return;
        }
        if self.merge.width() == 1 {
            self.current = self.merge.source(0).1.entry().map(|_| 0);
            return;
        }
        let mut best: Option<(Version, Seq)> = None;
        for i in 0..self.merge.width() {
            if let Some(entry) = self.merge.source(i).1.entry()
                && best.is_none_or(|b| (entry.version, entry.seq) > b)
            {
                best = Some((entry.version, entry.seq));
                self.current = Some(i);
            }
        }
    }
}

/// A scan over all stored entries.
pub struct InternalScan<V: Vfs, I: MemIndex> {
    pub(super) entries: Entries<SourceCursor<V, I>>,
    pub(super) seq: Seq,
    pub(super) view: Arc<View<V, I>>,
}

impl<V: Vfs, I: MemIndex> InternalScan<V, I> {
    /// The view it holds.
    pub const fn view(&self) -> &Arc<View<V, I>> {
        &self.view
    }

    /// The seq it reads at.
    pub const fn seq(&self) -> Seq {
        self.seq
    }

    /// Seeks to the first entry.
    ///
    /// # Errors
    /// Returns an error on corruption or a failed read.
    pub fn seek_first(&mut self) -> Result<()> {
        self.entries.seek_first()?;
        self.skip_unpublished()
    }

    /// Seeks to the first entry of the first key at or after `key`.
    ///
    /// # Errors
    /// Returns an error on corruption or a failed read.
    pub fn seek(&mut self, key: KeyRef<'_>) -> Result<()> {
        self.entries.seek(key)?;
        self.skip_unpublished()
    }

    /// Advances to the next entry.
    ///
    /// # Errors
    /// Returns an error on corruption or a failed read.
    #[expect(clippy::should_implement_trait, reason = "a cursor: moves, and can fail")]
    pub fn next(&mut self) -> Result<()> {
        self.entries.next()?;
        self.skip_unpublished()
    }

    /// The current key and entry; `None` at the end.
    pub fn entry(&self) -> Option<(KeyRef<'_>, EntryRef<'_>)> {
        let (entry, _) = self.entries.entry()?;
        Some((self.entries.key(), entry))
    }

    fn skip_unpublished(&mut self) -> Result<()> {
        while self.entries.entry().is_some_and(|(e, _)| e.seq > self.seq) {
            self.entries.next()?;
        }
        Ok(())
    }
}
