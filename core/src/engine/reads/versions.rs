//! Iterates over all versions in a key range that are visible at a snapshot, for copying to another store.
//!
//! [`Versions`] yields a version exactly if `Engine::get_at` finds it at that version. Entries are sorted
//! by key, then by descending version and seq, so anything that shadows an entry comes first:
//! 1. an entry of the same version;
//! 2. a delete or expired entry of a version at least as high, if its seq is higher;
//! 3. a range delete over the key with a higher seq.

use alloc::vec::Vec;

use nokv_formats::{CfId, EntryRef, KeyRef, Kind, Seq, Version};

use crate::engine::{Entries, Snapshot};
use crate::error::Result;
use crate::index::MemIndex;
use crate::range_set::RangeSet;
use crate::read::merge::MergeCursor;
use crate::read::scan::{SourceCursor, sources};
use crate::read::view::View;
use crate::sync::Arc;
use crate::table::CursorOptions;
use crate::vfs::Vfs;

/// A cursor over visible versions. It holds a view, which pins the files it reads.
pub struct Versions<V: Vfs, I: MemIndex> {
    entries: Entries<SourceCursor<V, I>>,
    ranges: Option<RangeSet>,
    end: End,
    seq: Seq,
    now_ms: u64,
    hidden: Hidden,
    view: Arc<View<V, I>>,
}

/// Where a range ends.
struct End {
    cf: CfId,
    /// Exclusive upper bound; `None` for the end of the family.
    upper: Option<Vec<u8>>,
}

impl End {
    fn is_after(&self, key: KeyRef<'_>) -> bool {
        key.cf == self.cf && self.upper.as_ref().is_none_or(|upper| key.user_key < upper.as_slice())
    }
}

/// Shadowing state of the current key.
#[derive(Debug, Default)]
struct Hidden {
    /// The version of the key's previous entry.
    version: Option<Version>,
    /// The seq of the newest delete so far, of any kind. It hides the later entries with lower seqs, because
    /// all versions so far were at least as high as those that follow.
    below: Seq,
}

impl Hidden {
    /// Consumes the next entry and returns whether it is visible at `now_ms`.
    fn is_next_visible(&mut self, entry: &EntryRef<'_>, now_ms: u64) -> bool {
        let is_newest = self.version.replace(entry.version) != Some(entry.version);
        let expired = entry.kind.has_value() && entry.is_expired(now_ms);
        let is_hidden = entry.seq < self.below;
        if entry.kind == Kind::Delete || expired {
            self.below = self.below.max(entry.seq);
            return false;
        }
        is_newest && !is_hidden && entry.kind.has_value()
    }
}

impl<V: Vfs, I: MemIndex> Versions<V, I> {
    /// Positions a cursor on the first visible version in `lower..upper`.
    pub(in crate::engine) fn new(
        view: Arc<View<V, I>>,
        snapshot: &Snapshot<V, I>,
        cf: CfId,
        lower: &[u8],
        upper: Option<&[u8]>,
    ) -> Result<Self> {
        let mut versions = Self {
            entries: Entries::new(MergeCursor::new(sources(&view, CursorOptions::COMPACTION))),
            ranges: view.ranges()?,
            end: End { cf, upper: upper.map(<[u8]>::to_vec) },
            seq: snapshot.seq(),
            now_ms: snapshot.time_ms(),
            hidden: Hidden::default(),
            view,
        };
        versions.entries.seek(KeyRef::new(cf, lower))?;
        versions.start_key();
        versions.skip_invisible()?;
        Ok(versions)
    }

    /// The view it holds.
    pub const fn view(&self) -> &Arc<View<V, I>> {
        &self.view
    }

    /// The current version; `None` at the end. A [`Kind::Pointer`] is unresolved: see
    /// [`Engine::value_of`](crate::engine::Engine::value_of).
    pub fn entry(&self) -> Option<(KeyRef<'_>, EntryRef<'_>)> {
        let (entry, _) = self.entries.entry()?;
        let key = self.entries.key();
        self.end.is_after(key).then_some((key, entry))
    }

    /// Advances to the next version.
    ///
    /// # Errors
    /// Returns an error on corruption or a failed read.
    #[expect(clippy::should_implement_trait, reason = "a cursor: moves, and can fail")]
    pub fn next(&mut self) -> Result<()> {
        self.step()?;
        self.skip_invisible()
    }

    fn step(&mut self) -> Result<()> {
        if self.entries.next()? {
            self.start_key();
        }
        Ok(())
    }

    fn start_key(&mut self) {
        let newest = match &self.ranges {
            Some(ranges) if self.entries.valid() => ranges.newest_covering(self.entries.key(), self.seq),
            _ => None,
        };
        self.hidden = Hidden { version: None, below: newest.unwrap_or_default() };
    }

    /// Skips entries invisible to the snapshot.
    fn skip_invisible(&mut self) -> Result<()> {
        while let Some((entry, _)) = self.entries.entry()
            && self.end.is_after(self.entries.key())
            && !(entry.seq <= self.seq && self.hidden.is_next_visible(&entry, self.now_ms))
        {
            self.step()?;
        }
        Ok(())
    }
}
