//! The buffered writes of a transaction: one row for each key.
//!
//! 1. An iterator sees the writes as of its creation. Rows and iterators are stamped in the order of their
//!    creation, and a replaced row is kept while an open iterator sees it.
//! 2. A *gap* reaches from one deleted key to another, and the transaction sees no key between them.
//!    Iterators find gaps, and later ones jump over them, so draining a queue takes linear time. A put splits
//!    its gap.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use super::row::{Row, Size, sort_key, split_sort_key};
use super::sorted_rows::SortedRows;
use crate::CfId;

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
    open_iterators: BTreeSet<u64>,
    /// The known gaps by their first keys. They are disjoint.
    gaps: BTreeMap<Vec<u8>, Gap>,
    last_put_stamp: u64,
}

impl WriteSet {
    pub(super) fn get(&self, key: &[u8]) -> Option<&Row> {
        self.rows.get(key)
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
        Some(split_sort_key(self.rows.range((Included(&start[..]), Unbounded)).next()?.sort_key()).cf)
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
        }
        self.next_stamp += 1;

        // Keep the replaced row if an open iterator may see it, and drop the newest kept rows that none sees.
        let open = &self.open_iterators;
        if let Some(old) = self.rows.replace(row).filter(|old| open.last() >= Some(&old.stamp())) {
            let kept = self.replaced.entry(old.sort_key().to_vec()).or_default();
            while kept.pop_if(|older| open.range(older.stamp()..old.stamp()).next().is_none()).is_some() {}
            kept.push(old);
        }
        Ok(())
    }

    /// Returns the stamp of a new iterator.
    pub(super) fn open_iterator(&mut self) -> u64 {
        self.open_iterators.insert(self.next_stamp);
        self.next_stamp += 1;
        self.next_stamp - 1
    }

    pub(super) const fn has_put_after(&self, stamp: u64) -> bool {
        self.last_put_stamp > stamp
    }

    pub(super) fn close_iterator(&mut self, stamp: u64) {
        self.open_iterators.remove(&stamp);
        if self.open_iterators.is_empty() {
            self.replaced.clear();
        }
    }

    /// The rows in a range that the iterator with `stamp` sees.
    pub(super) fn seen_by(
        &self,
        stamp: u64,
        range: (Bound<&[u8]>, Bound<&[u8]>),
    ) -> impl DoubleEndedIterator<Item = &Row> {
        self.rows.range(range).filter_map(move |row| {
            if row.stamp() <= stamp {
                return Some(row);
            }
            let older = self.replaced.get(row.sort_key())?;
            older[..older.partition_point(|row| row.stamp() <= stamp)].last()
        })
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

    /// The first and the last key of the gap around `key`, for the iterator with `stamp`.
    pub(super) fn gap_around(&self, stamp: u64, key: &[u8]) -> Option<[&[u8]; 2]> {
        self.gap_in(key, key)
            .filter(|(_, gap)| gap.stamp <= stamp)
            .map(|(first, gap)| [&first[..], &gap.last])
    }

    /// Records that the iterator with `stamp` saw no key in `first..=last`.
    pub(super) fn add_gap(&mut self, mut stamp: u64, mut first: Vec<u8>, mut last: Vec<u8>) {
        if self.has_put_after(stamp) {
            return;
        }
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
