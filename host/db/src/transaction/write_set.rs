//! The buffered writes of a transaction: one row for each key.
//!
//! 1. An iterator sees the writes as of its creation. Rows and iterators are stamped in the order of their
//!    creation, and a replaced row is kept while an open iterator sees it.
//! 2. A *gap* reaches from one deleted key to another, and the transaction sees no key between them.
//!    Iterators find gaps, and later ones jump over them, so draining a queue takes linear time. A put splits
//!    its gap.
//! 3. A range delete replaces the puts in its range by deletes. So a row is never older than a range delete
//!    that covers it, unless it is a delete too. It finds those puts without passing any row twice.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::ops::Bound::{Excluded, Included, Unbounded};

use nokv_core::formats::{CfId, KeyRef, NEVER};

use super::cleared::ClearedRanges;
use super::row::{Row, Size, sort_key, split_sort_key};
use super::sorted_rows::SortedRows;

/// A range of user keys: its inclusive start, and its exclusive end if it has one.
pub(super) type KeySpan<'a> = (&'a [u8], Option<&'a [u8]>);

/// The bounds of `span` as sort keys.
fn sort_keys_of(cf: CfId, (start, end): KeySpan<'_>) -> (Vec<u8>, Option<Vec<u8>>) {
    let next_family = || Some(sort_key(CfId(cf.0.checked_add(1)?), &[]));
    (sort_key(cf, start), end.map(|end| sort_key(cf, end)).or_else(next_family))
}

/// The writes that one iterator sees.
pub(super) struct Seen {
    stamp: u64,
}

struct Gap {
    last: Vec<u8>,
    /// The stamp of the first iterator for which the gap is empty.
    stamp: u64,
}

/// The buffered writes of a transaction. All keys are sort keys.
#[derive(Default)]
pub(super) struct WriteSet {
    rows: SortedRows,
    size: Size,
    /// For each key, the replaced rows that open iterators may still see, oldest first.
    replaced: BTreeMap<Vec<u8>, Vec<Row>>,
    next_stamp: u64,
    /// Their stamps, in ascending order.
    open_iterators: Vec<u64>,
    cleared: ClearedRanges,
    /// The keys in `cleared` that have been put since their last range delete.
    puts_in_cleared: BTreeSet<Vec<u8>>,
    /// The known gaps by their first keys. They are disjoint.
    gaps: BTreeMap<Vec<u8>, Gap>,
    last_write_stamp: u64,
    /// The stamp of the last put or range delete.
    last_put_stamp: u64,
}

impl WriteSet {
    pub(super) fn get(&self, key: KeyRef<'_>) -> Option<&Row> {
        self.rows.get(key)
    }

    /// Whether a range delete hides the stored row of `key`.
    pub(super) fn is_cleared(&self, key: KeyRef<'_>) -> bool {
        self.cleared.around(key.cf, key.user_key, u64::MAX).is_some()
    }

    /// A deleted range that holds `key`, for an iterator.
    #[inline]
    pub(super) fn cleared_around(&self, seen: &Seen, cf: CfId, key: &[u8]) -> Option<KeySpan<'_>> {
        self.cleared.around(cf, key, seen.stamp)
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = &Row> {
        self.rows.iter()
    }

    pub(super) const fn size(&self) -> Size {
        self.size
    }

    /// The next column family with a row.
    pub(super) fn family_after(&self, cf: CfId) -> Option<CfId> {
        let start = sort_key(CfId(cf.0.checked_add(1)?), &[]);
        Some(self.rows.range((Included(&start[..]), Unbounded)).next()?.key().cf)
    }

    /// Adds `row`, unless `check` refuses the size that the set would have.
    pub(super) fn write<E>(
        &mut self,
        mut row: Row,
        check: impl FnOnce(Size) -> Result<(), E>,
    ) -> Result<(), E> {
        row.set_stamp(self.next_stamp);
        let earlier = self.rows.find(&row).inspect(|earlier| row.replace(earlier));
        let added = row.size();
        let removed = earlier.map(Row::size).unwrap_or_default();
        let size = Size {
            ops: self.size.ops + added.ops - removed.ops,
            bytes: self.size.bytes + added.bytes - removed.bytes,
        };
        check(size)?;
        self.size = size;

        if row.value().is_some() {
            self.last_put_stamp = self.next_stamp;
            self.split_gap(row.sort_key());
            if self.is_cleared(row.key()) {
                self.puts_in_cleared.insert(row.sort_key().to_vec());
            }
        }
        self.last_write_stamp = self.next_stamp;
        self.next_stamp += 1;

        // Keep the replaced row if an open iterator may see it, and drop the newest kept rows that none sees.
        let open = &self.open_iterators;
        if let Some(old) = self.rows.replace(row).filter(|old| open.last() >= Some(&old.stamp())) {
            let kept = self.replaced.entry(old.sort_key().to_vec()).or_default();
            let opened_before = |row: &Row| open.partition_point(|stamp| *stamp < row.stamp());
            while kept.pop_if(|older| opened_before(older) == opened_before(&old)).is_some() {}
            kept.push(old);
        }
        Ok(())
    }

    /// Deletes the keys of `cf` in `start..end`, which is not empty.
    pub(super) fn clear(&mut self, cf: CfId, start: Vec<u8>, end: Option<Vec<u8>>) {
        let delete_of = |key: KeyRef<'_>| Row::new(key, None, NEVER, false);
        let (first, after) = sort_keys_of(cf, (&start, end.as_deref()));
        let in_range = (Included(first), after.map_or(Unbounded, Excluded));
        let put_again = self.puts_in_cleared.extract_if(in_range, |_| true);
        let mut deletes = Vec::from_iter(put_again.map(|key| delete_of(split_sort_key(&key))));
        for (start, end) in self.cleared.add(cf, start, end, self.next_stamp) {
            let puts = self.rows_in(cf, (&start, end.as_deref())).filter(|row| row.value().is_some());
            deletes.extend(puts.map(|put| delete_of(put.key())));
        }

        for delete in deletes {
            let Ok(()) = self.write(delete, |_| Ok::<_, Infallible>(()));
        }
        self.last_put_stamp = self.next_stamp;
        self.last_write_stamp = self.next_stamp;
        self.next_stamp += 1;
    }

    pub(super) fn open_iterator(&mut self) -> Seen {
        let stamp = self.next_stamp;
        self.next_stamp += 1;
        self.open_iterators.push(stamp);
        Seen { stamp }
    }

    pub(super) const fn is_unchanged_since(&self, seen: &Seen) -> bool {
        self.last_write_stamp <= seen.stamp
    }

    /// Whether all later writes are deletes of single keys.
    pub(super) const fn has_only_deletes_since(&self, seen: &Seen) -> bool {
        self.last_put_stamp <= seen.stamp
    }

    pub(super) fn close_iterator(&mut self, seen: &Seen) {
        if let Ok(at) = self.open_iterators.binary_search(&seen.stamp) {
            self.open_iterators.remove(at);
        }
        if self.open_iterators.is_empty() && !self.replaced.is_empty() {
            self.replaced.clear();
        }
    }

    fn rows_in(&self, cf: CfId, span: KeySpan<'_>) -> impl DoubleEndedIterator<Item = &Row> + use<'_> {
        let (start, end) = sort_keys_of(cf, span);
        self.rows.range((Included(&start), end.as_deref().map_or(Unbounded, Excluded)))
    }

    /// The first or, with `reverse`, the last row in `span` that an iterator sees.
    pub(super) fn first_seen(&self, seen: &Seen, cf: CfId, span: KeySpan<'_>, reverse: bool) -> Option<&Row> {
        let (start, end) = span;
        let (start, end) = (KeyRef::new(cf, start), end.map(|end| KeyRef::new(cf, end)));
        let (lowest, highest) = (self.rows.first()?.key(), self.rows.last()?.key());
        if highest < start || end.is_some_and(|end| end <= start.max(lowest)) {
            return None;
        }
        let mut rows = self.rows_in(cf, span).filter_map(|row| {
            if row.stamp() <= seen.stamp {
                return Some(row);
            }
            let older = self.replaced.get(row.sort_key())?;
            older[..older.partition_point(|row| row.stamp() <= seen.stamp)].last()
        });
        if reverse { rows.next_back() } else { rows.next() }
    }

    /// The last gap that overlaps `first..=last`.
    fn gap_in(&self, first: &[u8], last: &[u8]) -> Option<(&Vec<u8>, &Gap)> {
        self.gaps
            .range::<[u8], _>((Unbounded, Included(last)))
            .next_back()
            .filter(|(_, gap)| first <= &gap.last[..])
    }

    fn take_gap_in(&mut self, first: &[u8], last: &[u8]) -> Option<(Vec<u8>, Gap)> {
        let start = self.gap_in(first, last)?.0.clone();
        self.gaps.remove_entry(&start)
    }

    /// The first and the last key of the gap around `key`, for an iterator.
    pub(super) fn gap_around(&self, seen: &Seen, key: &[u8]) -> Option<[&[u8]; 2]> {
        self.gap_in(key, key)
            .filter(|(_, gap)| gap.stamp <= seen.stamp)
            .map(|(first, gap)| [&first[..], &gap.last])
    }

    /// Records that an iterator saw no key in `first..=last`.
    pub(super) fn add_gap(&mut self, seen: &Seen, mut first: Vec<u8>, mut last: Vec<u8>) {
        if !self.has_only_deletes_since(seen) {
            return;
        }
        let mut stamp = seen.stamp;
        while let Some((start, gap)) = self.take_gap_in(&first, &last) {
            first = first.min(start);
            last = last.max(gap.last);
            stamp = stamp.max(gap.stamp);
        }
        self.gaps.insert(first, Gap { last, stamp });
    }

    /// Splits the gap around `key`, if there is one, because `key` is being put.
    fn split_gap(&mut self, key: &[u8]) {
        let Some((first, gap)) = self.take_gap_in(key, key) else { return };
        if let Some(before) = self.rows.range((Included(&first[..]), Excluded(key))).next_back() {
            self.gaps.insert(first, Gap { last: before.sort_key().to_vec(), stamp: gap.stamp });
        }
        if let Some(after) = self.rows.range((Excluded(key), Included(&gap.last[..]))).next() {
            self.gaps.insert(after.sort_key().to_vec(), gap);
        }
    }
}
