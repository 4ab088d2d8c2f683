//! Bounded, bidirectional iterators over the entries visible at a fixed seq and time.
//!
//! A scan holds a view, which pins its data without blocking writes or compactions.
//!
//! Each move has a fast path, for a key whose newest entry is plainly the visible one. Any other key takes
//! the general path: the [`Resolver`] reads its entries, and `dead_keys` steps over it if none is visible.

use alloc::vec::Vec;

use nokv_formats::{EntryRef, KeyBuf, KeyRef, Kind, Seq, Version};

use crate::access::budget::{ReadBudget, ReadTier, spend_rows, spend_value};
use crate::error::Result;
use crate::index::MemIndex;
use crate::read::covers::Covers;
use crate::read::merge::Direction::{self, Backward, Forward};
use crate::read::merge::{FlatMerge, MergeBuffers};
use crate::read::point::{Lender, Value};
use crate::read::resolve::{Bounds, Next, Resolver};
use crate::read::view::View;
use crate::sync::Arc;
use crate::table::CursorOptions;
use crate::vfs::Vfs;

mod charges;
mod dead_keys;
mod ends;
mod source;
mod view_sources;

use charges::Switches;
pub use ends::Ends;
pub use source::{SourceCursor, sources};
pub(crate) use view_sources::ViewRun;
use view_sources::{Row, ViewSources};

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
    merge: FlatMerge<ViewSources<V, I>>,
    covers: Covers<V, I>,
    range: ScanRange,
    bounds: Bounds,
    now_ms: u64,
    resolver: Resolver,
    /// Bit n: source n is a memtable whose entries are all of version MAX.
    plain: u64,
    /// The source of the current entry; `None` if the scan is invalid.
    visible_source: Option<usize>,
    /// Number of invisible keys skipped.
    skipped: u64,
    switches: Switches,
    /// Set if the scan is non-blocking.
    budget: Option<Arc<ReadBudget>>,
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

    /// Creates a scan like [`Scan::new`]. It is non-blocking if there is a budget.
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
        let covers = Covers::new(&view, &range, seq, budget.as_deref())?;

        Ok(Self {
            merge: FlatMerge::new(ViewSources::new(view, options, ReadTier::of(budget.as_deref()))),
            covers,
            range,
            bounds,
            now_ms,
            resolver: Resolver::new(bounds),
            plain,
            visible_source: None,
            skipped: 0,
            switches: Switches::default(),
            budget,
        })
    }

    /// Creates another scan of the same rows, which is not positioned.
    fn fork(&self) -> Result<Self> {
        let (view, options) = (self.view().clone(), self.merge.sources.options);
        let mut fork =
            Self::within(view, self.range.clone(), self.seq(), self.now_ms, options, self.budget.clone())?;
        fork.see_version(self.bounds.version);
        Ok(fork)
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
        let runs = buffers.lend_to(&mut self.merge);
        self.merge.sources.replace_runs(runs);
        self
    }

    /// Takes the buffers for reuse. The scan is invalid until the next seek.
    pub fn take_buffers(&mut self) -> MergeBuffers {
        self.visible_source = None;
        let runs = self.merge.sources.replace_runs(Vec::new());
        MergeBuffers::take_from(&mut self.merge, runs)
    }

    /// The view it holds.
    pub const fn view(&self) -> &Arc<View<V, I>> {
        &self.merge.sources.view
    }

    #[inline]
    pub(crate) fn budget(&self) -> Option<&ReadBudget> {
        self.budget.as_deref()
    }

    /// Charges a value that the caller uses in place to the budget of a non-blocking scan.
    ///
    /// # Errors
    /// [`crate::Error::WouldBlock`] if that exceeds the budget.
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
        self.merge.sources.row(self.visible_source?).map(|row| row.entry)
    }

    /// The current row, if its value is stored inline with the metadata byte 0, and need not be charged to a
    /// budget.
    #[inline(always)]
    pub fn plain_row(&self, lender: &mut Lender) -> Option<(Vec<u8>, Value)> {
        let Row { key, entry, block } = self.merge.sources.row(self.visible_source?)?;
        if entry.kind != Kind::Put || entry.meta != 0 || self.budget.is_some() {
            return None;
        }
        let key = key.user_key.to_vec();
        let value = match block {
            Some(block) => lender.value(entry.value, block),
            None => Value::owned(entry.value.to_vec()),
        };
        Some((key, value))
    }

    /// Seeks to the first entry.
    pub fn seek_first(&mut self) -> Result<()> {
        self.begin_seek();
        self.merge.seek(Forward, self.range.lower.as_ref())?;
        self.find(Forward)
    }

    /// Seeks to the last entry.
    pub fn seek_last(&mut self) -> Result<()> {
        self.begin_seek();
        match &self.range.upper {
            None => self.merge.seek_start(Backward)?,
            Some(upper) => {
                self.merge.seek(Backward, upper.as_ref())?;
                if self.merge.is_valid() && self.merge.key() == upper.as_ref() {
                    self.merge.step_all(Backward)?;
                }
            }
        }
        self.find(Backward)
    }

    /// Seeks to the first entry at or after `key`.
    pub fn seek(&mut self, key: KeyRef<'_>) -> Result<()> {
        self.begin_seek();
        self.merge.seek(Forward, key.max(self.range.lower.as_ref()))?;
        self.find(Forward)
    }

    /// Seeks to the last entry at or before `key`.
    pub fn seek_for_prev(&mut self, key: KeyRef<'_>) -> Result<()> {
        if self.range.upper.as_ref().is_some_and(|upper| key >= upper.as_ref()) {
            return self.seek_last();
        }
        self.begin_seek();
        self.merge.seek(Backward, key)?;
        self.find(Backward)
    }

    fn begin_seek(&mut self) {
        self.visible_source = None;
        self.merge.sources.open(&self.range);
    }

    /// Moves to the next entry, becoming invalid after the last. Does nothing if already invalid.
    #[expect(clippy::should_implement_trait, reason = "a cursor: moves, and can fail")]
    pub fn next(&mut self) -> Result<()> {
        self.step(Forward)
    }

    /// Moves to the previous entry.
    pub fn prev(&mut self) -> Result<()> {
        self.step(Backward)
    }

    /// Moves to the next visible entry in `direction`. Inlined into both directions, so that each has its own
    /// code.
    #[inline(always)]
    fn step(&mut self, direction: Direction) -> Result<()> {
        let Some(from) = self.visible_source.take() else { return Ok(()) };
        self.merge.step(direction)?;
        if !self.merge.is_valid() {
            return Ok(());
        }
        let to = self.merge.holder(0);
        self.switches.note(from, to);

        if let Some(row) = self.merge.sources.row(to)
            && self.is_within(direction, row.key)
            && self.is_plainly_visible(&row.entry)
        {
            spend_rows(self.budget(), 1)?;
            self.visible_source = Some(to);
            return Ok(());
        }
        self.find(direction)
    }

    /// Whether a walk in `direction` has not yet left the range at `key`.
    #[inline(always)]
    fn is_within(&self, direction: Direction, key: KeyRef<'_>) -> bool {
        match (direction, &self.range.upper) {
            (Forward, None) => true,
            (Forward, Some(upper)) => key < upper.as_ref(),
            (Backward, _) => key >= self.range.lower.as_ref(),
        }
    }

    /// Whether `entry`, the first one of the newest source of the merge's key, is the visible one whatever
    /// else is stored.
    #[inline(always)]
    fn is_plainly_visible(&self, entry: &EntryRef<'_>) -> bool {
        // An older source can hold a higher version of the key, unless this is the highest that the scan asks
        // for.
        let is_highest = entry.version == self.bounds.version
            || (entry.version < self.bounds.version && self.merge.width() == 1);
        is_highest
            && entry.kind.has_value()
            && entry.seq <= self.bounds.seq
            && !entry.is_expired(self.now_ms)
            && self.covers.is_empty()
    }

    /// Moves on from the merge's key to the first one that is visible.
    #[inline(never)]
    fn find(&mut self, direction: Direction) -> Result<()> {
        if self.stops_at_key(direction)? {
            return Ok(());
        }
        self.skip_dead_keys(direction)
    }

    /// Returns true if the merge is past the range or on a visible key, which then becomes current.
    #[inline(always)]
    fn stops_at_key(&mut self, direction: Direction) -> Result<bool> {
        if !self.merge.is_valid() || !self.is_within(direction, self.merge.key()) {
            return Ok(true);
        }
        spend_rows(self.budget(), 1)?;

        let newest = self.merge.holder(0);
        if self.merge.sources.row(newest).is_some_and(|row| self.is_plainly_visible(&row.entry)) {
            self.visible_source = Some(newest);
        } else if !self.is_deleted_in_memtable() {
            self.visible_source = self.resolve()?;
        }
        Ok(self.visible_source.is_some())
    }

    /// Returns and resets the number of invisible keys skipped.
    pub const fn take_skipped(&mut self) -> u64 {
        core::mem::replace(&mut self.skipped, 0)
    }

    /// Is source `n` a memtable whose entries are all of version MAX?
    #[inline]
    fn is_plain(&self, n: usize) -> bool {
        u32::try_from(n).is_ok_and(|n| self.plain.checked_shr(n).is_some_and(|bits| bits & 1 != 0))
    }

    /// Reads the entries of the merge's key, and returns the source of the visible one, which stays on that
    /// entry.
    #[inline(never)]
    fn resolve(&mut self) -> Result<Option<usize>> {
        self.resolver.reset();
        let mut range_delete = self.covers.newest(self.merge.key());
        let mut best = None;
        let now_ms = self.now_ms;

        for i in 0..self.merge.width() {
            let n = self.merge.holder(i);
            self.resolver.begin_source(range_delete.take(), self.is_plain(n));
            while let Some(Row { entry, .. }) = self.merge.sources.row(n) {
                let mut is_best = false;
                let next = self.resolver.push(&entry, || now_ms, &mut is_best);
                if is_best {
                    debug_assert!(next != Next::Entry, "an older entry of the best one's source");
                    best = Some(n);
                }
                match next {
                    Next::Entry => {
                        let (version, seq) = self.resolver.next_wanted(&entry);
                        self.merge.sources.next_entry(n, version, seq)?;
                    }
                    Next::Source => break,
                    Next::Done => return Ok(best),
                }
            }
            if self.resolver.end_hidden() {
                break;
            }
        }
        Ok(best)
    }
}
