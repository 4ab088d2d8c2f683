//! Bounded, bidirectional iterators over the entries visible at a fixed seq and time.
//!
//! A scan holds a view, which pins its data without blocking writes or compactions.

use alloc::vec::Vec;

use nokv_formats::{EntryRef, KeyBuf, KeyRef, Kind, Seq, Version};

use crate::cursor::Cursor;
use crate::error::Result;
use crate::index::MemIndex;
use crate::read::budget::{ReadBudget, ReadTier, spend_rows, spend_value};
use crate::read::covers::Covers;
use crate::read::merge::{MergeBuffers, MergeCursor};
use crate::read::point::{Lender, Value};
use crate::read::resolve::{Bounds, Next, Resolver};
use crate::read::view::View;
use crate::sync::Arc;
use crate::table::{Block, CursorOptions, TableCursor};
use crate::vfs::Vfs;

mod dead_keys;
mod source;

use source::sources_in;
pub use source::{SourceCursor, sources};

/// A seek in a table costs about as much as this many switches between tables.
const SWITCHES_PER_SEEK: u64 = 4;

/// Whether a key's first entry is what a read returns, if no other source and no range delete has the key.
#[inline(always)]
fn is_visible_value(entry: &EntryRef<'_>, bounds: Bounds, now_ms: u64) -> bool {
    entry.kind.has_value()
        && entry.version <= bounds.version
        && entry.seq <= bounds.seq
        && !entry.is_expired(now_ms)
}

/// What a scan covers.
#[derive(Debug, Clone)]
pub struct ScanRange {
    /// Families and keys from here on (included).
    pub lower: KeyBuf,
    /// Up to here (not included); `None`: to the end.
    pub upper: Option<KeyBuf>,
}

/// An iterator over the visible entries of a view.
pub struct Scan<V: Vfs, I: MemIndex> {
    merge: MergeCursor<SourceCursor<V, I>>,
    covers: Covers<V, I>,
    range: ScanRange,
    bounds: Bounds,
    now_ms: u64,
    resolver: Resolver,
    /// Bit n: source n is a memtable whose entries are all of version MAX.
    plain: u64,
    /// Index of the source with the visible entry, among those that hold the current key; `None` if invalid.
    visible_source: Option<usize>,
    /// Number of invisible keys skipped.
    skipped: u64,
    /// Forward steps from a key of an older source to a key of the active memtable.
    switches: u64,
    /// Those to another newer source.
    table_switches: u64,
    /// Set if the scan is non-blocking.
    budget: Option<Arc<ReadBudget>>,
    view: Arc<View<V, I>>,
}

impl<V: Vfs, I: MemIndex> Scan<V, I> {
    /// Creates an unpositioned scan of `range` in `view` at `seq` and `now_ms`.
    ///
    /// # Errors
    /// Fails if a table's range tombstones cannot be read.
    pub fn new(
        view: Arc<View<V, I>>,
        range: ScanRange,
        seq: Seq,
        now_ms: u64,
        options: CursorOptions,
    ) -> Result<Self> {
        Self::within(view, range, seq, now_ms, options, None)
    }

    /// As [`Scan::new`]; non-blocking if there is a budget.
    pub(crate) fn within(
        view: Arc<View<V, I>>,
        range: ScanRange,
        seq: Seq,
        now_ms: u64,
        options: CursorOptions,
        budget: Option<Arc<ReadBudget>>,
    ) -> Result<Self> {
        spend_rows(budget.as_deref(), 1)?;
        let bounds = Bounds { version: Version::MAX, seq };
        let plain = view.memtables().take(64).enumerate();
        let plain = plain.fold(0, |bits, (n, memtable)| bits | u64::from(memtable.is_plain()) << n);
        Ok(Self {
            merge: MergeCursor::new(sources_in(&view, &range, options, ReadTier::of(budget.as_deref()))),
            covers: Covers::new(&view, &range, seq, budget.as_deref())?,
            range,
            bounds,
            now_ms,
            resolver: Resolver::new(bounds),
            plain,
            visible_source: None,
            skipped: 0,
            switches: 0,
            table_switches: 0,
            budget,
            view,
        })
    }

    /// Includes expired entries that no merge has dropped yet.
    pub const fn see_expired(&mut self) {
        self.now_ms = 0;
    }

    /// From the next move on, returns each key's newest version up to `version`.
    pub fn see_version(&mut self, version: Version) {
        self.bounds.version = version;
        self.resolver = Resolver::new(self.bounds);
    }

    /// Reuses the buffers of an earlier scan. The scan is invalid until the next seek.
    #[must_use]
    pub fn with_buffers(mut self, buffers: MergeBuffers) -> Self {
        self.visible_source = None;
        self.merge.use_buffers(buffers);
        self
    }

    /// Takes the buffers for reuse. The scan is invalid until the next seek.
    pub fn take_buffers(&mut self) -> MergeBuffers {
        self.visible_source = None;
        self.merge.take_buffers()
    }

    /// The view it holds.
    pub const fn view(&self) -> &Arc<View<V, I>> {
        &self.view
    }

    #[inline]
    pub(crate) fn budget(&self) -> Option<&ReadBudget> {
        self.budget.as_deref()
    }

    /// Charges a value that the caller uses in place to the budget of a non-blocking scan.
    ///
    /// # Errors
    /// [`crate::Error::WouldBlock`] if that exceeds the budget.
    #[doc(hidden)]
    #[inline]
    pub fn spend_value(&self, bytes: usize) -> Result<()> {
        spend_value(self.budget(), bytes)
    }

    /// The seq it reads at.
    pub const fn seq(&self) -> Seq {
        self.bounds.seq
    }

    /// Whether the cursor is positioned.
    pub const fn valid(&self) -> bool {
        self.visible_source.is_some()
    }

    /// The current key.
    #[inline]
    pub fn key(&self) -> Option<KeyRef<'_>> {
        self.visible_source.map(|_| self.merge.key())
    }

    /// The current entry. For a [`Kind::Pointer`], the value is the encoded pointer.
    #[inline(always)]
    pub fn entry(&self) -> Option<EntryRef<'_>> {
        self.merge.source(self.visible_source?).1.entry()
    }

    /// The current row, if its value is stored inline with the metadata byte 0. A large value shares its block.
    /// A small one is copied, because a kept row would otherwise hold many times its size.
    ///
    /// # Errors
    /// [`crate::Error::WouldBlock`] if the value exceeds the budget.
    #[doc(hidden)]
    #[inline]
    pub fn plain_row(&self) -> Option<Result<(Vec<u8>, Value)>> {
        let (_, source) = self.merge.source(self.visible_source?);
        let entry = source.entry().filter(|entry| entry.kind == Kind::Put && entry.meta == 0)?;
        let block = match source {
            SourceCursor::Mem(_) => None,
            SourceCursor::Table(cursor) => cursor.block(),
            SourceCursor::Level(level) => level.cursor().and_then(TableCursor::block),
        };
        let row = |()| {
            let copied = || Value::owned(entry.value.to_vec());
            (
                source.key().user_key.to_vec(),
                block.map_or_else(copied, |block| Value::of_block(entry.value, block)),
            )
        };
        Some(self.spend_value(entry.value.len()).map(row))
    }

    /// Seeks to the first entry.
    pub fn seek_first(&mut self) -> Result<()> {
        self.clear();
        self.merge.seek(self.range.lower.as_ref())?;
        self.find_forward()
    }

    /// Seeks to the last entry.
    pub fn seek_last(&mut self) -> Result<()> {
        self.clear();
        match &self.range.upper {
            None => self.merge.seek_last()?,
            Some(upper) => {
                self.merge.seek_for_prev(upper.as_ref())?;
                if self.merge.valid() && self.merge.key() == upper.as_ref() {
                    self.merge.prev_key()?;
                }
            }
        }
        self.find_backward()
    }

    /// Seeks to the first entry at or after `key`.
    pub fn seek(&mut self, key: KeyRef<'_>) -> Result<()> {
        self.clear();
        self.merge.seek(key.max(self.range.lower.as_ref()))?;
        self.find_forward()
    }

    /// Seeks to the last entry at or before `key`.
    pub fn seek_for_prev(&mut self, key: KeyRef<'_>) -> Result<()> {
        if self.range.upper.as_ref().is_some_and(|upper| key >= upper.as_ref()) {
            return self.seek_last();
        }
        self.clear();
        self.merge.seek_for_prev(key)?;
        self.find_backward()
    }

    /// Moves to the next entry, becoming invalid after the last. Does nothing if already invalid.
    #[expect(clippy::should_implement_trait, reason = "a cursor: moves, and can fail")]
    pub fn next(&mut self) -> Result<()> {
        self.next_with(|_, _, _| None::<()>).map(drop)
    }

    /// As [`Scan::next`]. Also returns the [plain row](Scan::plain_row), if that is at hand.
    #[doc(hidden)]
    #[inline(always)]
    pub fn next_row(&mut self, lender: &mut Lender) -> Result<Option<(Vec<u8>, Value)>> {
        let is_unlimited = self.budget.is_none();
        self.next_with(
            #[inline(always)]
            |key, entry, block| {
                if is_unlimited && entry.kind == Kind::Put && entry.meta == 0 {
                    Some((key.to_vec(), lender.value(entry.value, block)))
                } else {
                    None
                }
            },
        )
    }

    /// While one table is ahead of all other sources, rows come straight from its block, and are passed to `make`.
    #[inline(always)]
    fn next_with<T>(
        &mut self,
        make: impl FnOnce(&[u8], &EntryRef<'_>, &Arc<Block>) -> Option<T>,
    ) -> Result<Option<T>> {
        if self.visible_source.take().is_none() {
            return Ok(None);
        }
        let mut has_moved = false;
        if let Some((source, nearest)) = self.merge.run()
            && let Some(cursor) = source.table_cursor()
            && let Some((key, entry, block)) = cursor.next_in_block()
        {
            if nearest.is_after(key)
                && self.range.upper.as_ref().is_none_or(|upper| key < upper.as_ref())
                && self.covers.is_empty()
                && is_visible_value(&entry, self.bounds, self.now_ms)
            {
                spend_rows(self.budget.as_deref(), 1)?;
                self.visible_source = Some(0);
                return Ok(make(key.user_key, &entry, block));
            }
            has_moved = true;
        }
        self.next_merged(has_moved)?;
        Ok(None)
    }

    /// The general case of [`Scan::next`]. `has_moved` says that the source of the last key has left it.
    #[inline(never)]
    fn next_merged(&mut self, has_moved: bool) -> Result<()> {
        let from = self.merge.source(0).0;
        if has_moved {
            self.merge.end_run();
        } else {
            self.merge.next_key()?;
        }
        if self.merge.valid()
            && let (to, _) = self.merge.source(0)
            && to < from
        {
            *(if to == 0 { &mut self.switches } else { &mut self.table_switches }) += 1;
        }
        self.find_forward()
    }

    /// Moves to the previous entry.
    pub fn prev(&mut self) -> Result<()> {
        if self.visible_source.is_none() {
            return Ok(());
        }
        self.clear();
        self.merge.prev_key()?;
        self.find_backward()
    }

    const fn clear(&mut self) {
        self.visible_source = None;
    }

    fn find_forward(&mut self) -> Result<()> {
        self.find::<true>()
    }

    fn find_backward(&mut self) -> Result<()> {
        self.find::<false>()
    }

    /// Moves on from the merge's key to the first one that is visible.
    #[inline]
    fn find<const FORWARD: bool>(&mut self) -> Result<()> {
        if self.stops_at_key::<FORWARD>()? {
            return Ok(());
        }
        self.skip_dead_keys::<FORWARD>()
    }

    /// Returns true if the merge is past the range or on a visible key, which then becomes current.
    #[inline(always)]
    fn stops_at_key<const FORWARD: bool>(&mut self) -> Result<bool> {
        let is_past = !self.merge.valid()
            || if FORWARD {
                matches!(&self.range.upper, Some(upper) if self.merge.key() >= upper.as_ref())
            } else {
                self.merge.key() < self.range.lower.as_ref()
            };
        if is_past {
            return Ok(true);
        }
        spend_rows(self.budget(), 1)?;
        self.resolve()
    }

    /// Charges the sources with what this scan paid for merging them, so that a range that is scanned often is flushed
    /// and compacted into one sorted run. The oldest source would be read in any case.
    ///
    /// While nothing is written, one merge removes all upper tables for good, so each is charged with the whole loss.
    /// Under writes, merging that early costs more than it saves.
    pub(crate) fn charge_merged_sources(&mut self, is_quiet: bool) {
        let mut tables = self.merge.sources().iter().rev().filter_map(|source| match source {
            SourceCursor::Mem(_) => None,
            SourceCursor::Table(cursor) => cursor.valid().then(|| cursor.table()),
            SourceCursor::Level(cursor) => cursor.table(),
        });
        let switches = core::mem::take(&mut self.switches);
        if tables.next().is_some() && switches > 0 {
            self.view.active.add_switches(switches);
        }
        let table_switches = core::mem::take(&mut self.table_switches);
        let seeks =
            if is_quiet { tables.clone().count() as u64 + table_switches / SWITCHES_PER_SEEK } else { 1 };
        for table in tables {
            table.add_extra_seeks(seeks);
        }
    }

    /// Returns and resets the number of invisible keys skipped.
    pub const fn take_skipped(&mut self) -> u64 {
        core::mem::replace(&mut self.skipped, 0)
    }

    /// Positions the scan on the current key's visible entry. Returns false if there is none.
    #[inline(always)]
    fn resolve(&mut self) -> Result<bool> {
        // The common cases: one source has the key, and its highest version is a value that nothing can hide, or a delete
        // that hides all else.
        if self.merge.width() == 1
            && let (n, source) = self.merge.source(0)
            && let Some(entry) = source.entry()
            && entry.version <= self.bounds.version
            && entry.seq <= self.bounds.seq
        {
            if is_visible_value(&entry, self.bounds, self.now_ms) && self.covers.is_empty() {
                self.visible_source = Some(0);
                return Ok(true);
            }
            if entry.kind == Kind::Delete && self.is_plain(n) {
                return Ok(false);
            }
        }
        self.resolve_all()
    }

    /// Is source `n` a memtable whose entries are all of version MAX?
    #[inline]
    fn is_plain(&self, n: usize) -> bool {
        u32::try_from(n).is_ok_and(|n| self.plain.checked_shr(n).is_some_and(|bits| bits & 1 != 0))
    }

    /// The general case of [`Scan::resolve`].
    #[inline(never)]
    fn resolve_all(&mut self) -> Result<bool> {
        self.resolver.reset();
        let mut range_delete = self.covers.newest(self.merge.key());
        let mut best = None;
        let now_ms = self.now_ms;
        'sources: for i in 0..self.merge.width() {
            let is_plain = self.is_plain(self.merge.source(i).0);
            self.resolver.begin_source(range_delete.take(), is_plain);
            let source = self.merge.source_mut(i);
            while let Some(entry) = source.entry() {
                let mut is_best = false;
                let next = self.resolver.push(&entry, || now_ms, &mut is_best);
                if is_best {
                    // The source stays on this entry, since its later ones are never requested.
                    debug_assert!(next != Next::Entry, "an older entry of the best one's source");
                    best = Some(i);
                }
                match next {
                    Next::Entry => {
                        let (version, seq) = self.resolver.next_wanted(&entry);
                        source.next_entry()?;
                        source.skip_entries(version, seq);
                    }
                    Next::Source => break,
                    Next::Done => break 'sources,
                }
            }
            if self.resolver.end_hidden() {
                break;
            }
        }
        self.visible_source = best;
        Ok(best.is_some())
    }
}
