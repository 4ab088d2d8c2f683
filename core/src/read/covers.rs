//! The range deletes that cover the keys of a scan.
//!
//! Each source is binary-searched, and the result is cached for the key span over which it holds in all
//! sources. A scan therefore pays only for the range tombstones it crosses. Concurrent memtable writes are
//! harmless: they have higher seqs and only split fragments.

use alloc::vec::Vec;

use nokv_formats::{KeyBuf, KeyRef, Seq};

use crate::access::budget::{ReadBudget, ReadTier, spend_rows};
use crate::error::Result;
use crate::index::MemIndex;
use crate::memtable::Memtable;
use crate::range_set::RangeSet;
use crate::read::scan::ScanRange;
use crate::read::view::View;
use crate::sync::Arc;
use crate::table::Table;
use crate::vfs::Vfs;

enum Source<V: Vfs, I> {
    Memtable(Arc<Memtable<I>>),
    Table(Arc<Table<V>>, Arc<RangeSet>),
}

/// A range delete over a key. Sorts by seq first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Cover {
    seq: Seq,
    /// An index into `sources`.
    source: usize,
}

/// The sources with range deletes in the range of a scan, and the last answer.
pub(crate) struct Covers<V: Vfs, I> {
    sources: Vec<Source<V, I>>,
    seq: Seq,
    /// The keys for which `newest` holds.
    known: Option<ScanRange>,
    /// The newest range delete over them.
    newest: Option<Cover>,
}

impl<V: Vfs, I: MemIndex> Covers<V, I> {
    /// Collects the sources with range deletes for a scan of `range` at `seq`. Non-blocking if there is a
    /// budget.
    pub(crate) fn new(
        view: &View<V, I>,
        range: &ScanRange,
        seq: Seq,
        budget: Option<&ReadBudget>,
    ) -> Result<Self> {
        let lower = range.lower.as_ref();
        let upper = range.upper.as_ref().map(KeyBuf::as_ref);
        let mut sources = Vec::new();
        for memtable in view.memtables() {
            if memtable.has_range_deletes() && memtable.with_ranges(|set| set.overlaps(lower, upper)) {
                sources.push(Source::Memtable(memtable.clone()));
            }
        }

        for table in view.tables.with_range_deletes() {
            let props = &table.meta().props;
            if lower <= props.largest.as_ref() && upper.is_none_or(|upper| props.smallest.as_ref() < upper) {
                let set = table.range_set_from(ReadTier::of(budget))?;
                if set.overlaps(lower, upper) {
                    sources.push(Source::Table(table.clone(), set.clone()));
                }
            }
        }

        spend_rows(budget, sources.len())?;
        Ok(Self { sources, seq, known: None, newest: None })
    }

    /// True if no key of the scan is covered.
    #[inline]
    pub(crate) const fn is_empty(&self) -> bool {
        self.sources.is_empty()
    }

    /// The newest range delete up to the scan's seq that covers `key`.
    #[inline]
    pub(crate) fn newest(&mut self, key: KeyRef<'_>) -> Option<Seq> {
        if !self.is_empty() && !self.is_cached(key) {
            self.look_up(key);
        }
        self.newest.map(|cover| cover.seq)
    }

    /// Counts steps over hidden keys for the source of the range delete over `key`, so that it is flushed or
    /// compacted sooner. It is that merge which drops the keys.
    pub(crate) fn add_skipped(&self, key: KeyRef<'_>, steps: u64) {
        let Some(Cover { source, .. }) = self.newest else { return };
        if !self.is_cached(key) {
            return;
        }
        match &self.sources[source] {
            Source::Memtable(memtable) => memtable.add_skipped(steps),
            Source::Table(table, _) => table.add_skipped(steps),
        }
    }

    fn is_cached(&self, key: KeyRef<'_>) -> bool {
        self.known.as_ref().is_some_and(|ScanRange { lower, upper }| {
            lower.as_ref() <= key && upper.as_ref().is_none_or(|upper| key < upper.as_ref())
        })
    }

    /// Finds the newest range delete over `key`, and caches it with the key span for which it holds.
    fn look_up(&mut self, key: KeyRef<'_>) {
        let mut known = ScanRange { lower: KeyBuf::default(), upper: None };
        let mut newest = None;
        for (n, source) in self.sources.iter().enumerate() {
            let mut ask = |set: &RangeSet| {
                let (lower, upper) = set.bounds_around(key);
                if let Some(lower) = lower.filter(|lower| *lower > known.lower.as_ref()) {
                    known.lower.set(lower);
                }
                if let Some(upper) = upper
                    && known.upper.as_ref().is_none_or(|nearest| upper < nearest.as_ref())
                {
                    known.upper.get_or_insert_default().set(upper);
                }
                newest = newest.max(set.newest_covering(key, self.seq).map(|seq| Cover { seq, source: n }));
            };
            match source {
                Source::Memtable(memtable) => memtable.with_ranges(ask),
                Source::Table(_, set) => ask(set),
            }
        }
        self.known = Some(known);
        self.newest = newest;
    }
}
