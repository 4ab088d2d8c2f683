//! A sorted set of rows, in which ascending keys are appended without a search.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::Bound::{self, Unbounded};
use std::ops::RangeBounds;

use nokv_core::formats::KeyRef;

use super::row::{Row, sort_key};

#[derive(Default)]
pub(super) struct SortedRows {
    tree: BTreeSet<Row>,
    /// The highest rows, in ascending order and above all of `tree`. It is empty only if `tree` is empty too.
    tail: Vec<Row>,
}

impl SortedRows {
    pub(super) fn get(&self, key: KeyRef<'_>) -> Option<&Row> {
        // A loop over a scan mostly asks for the row at one end, or for one beyond it.
        for (end, beyond) in [(self.last()?, Ordering::Greater), (self.first()?, Ordering::Less)] {
            match key.cmp(&end.key()) {
                Ordering::Equal => return Some(end),
                order if order == beyond => return None,
                _ => {}
            }
        }
        if key < self.tail[0].key() {
            return self.tree.get(&sort_key(key.cf, key.user_key)[..]);
        }
        self.tail.binary_search_by(|row| row.key().cmp(&key)).ok().map(|at| &self.tail[at])
    }

    pub(super) fn first(&self) -> Option<&Row> {
        self.tree.first().or(self.tail.first())
    }

    pub(super) fn last(&self) -> Option<&Row> {
        self.tail.last()
    }

    /// The row with the key of `row`.
    pub(super) fn find(&self, row: &Row) -> Option<&Row> {
        if row > self.last()? || row < self.first()? {
            None
        } else if row < self.tail.first()? {
            self.tree.get(row)
        } else {
            self.get(row.key())
        }
    }

    /// Adds `row`, and returns the earlier row with the same key, if any.
    pub(super) fn replace(&mut self, row: Row) -> Option<Row> {
        if self.tail.last().is_none_or(|last| *last < row) {
            self.tail.push(row);
            return None;
        }
        if row >= self.tail[0] {
            if let Ok(at) = self.tail.binary_search(&row) {
                return Some(std::mem::replace(&mut self.tail[at], row));
            }
            let last = Vec::from_iter(self.tail.pop());
            self.tree.extend(std::mem::replace(&mut self.tail, last));
        }
        self.tree.replace(row)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Row> {
        self.tree.iter().chain(&self.tail)
    }

    pub(super) fn range<'a>(
        &'a self,
        (start, end): (Bound<&[u8]>, Bound<&[u8]>),
    ) -> impl DoubleEndedIterator<Item = &'a Row> + use<'a> {
        let is_in = |bounds: (Bound<&[u8]>, Bound<&[u8]>), row: &Row| {
            RangeBounds::<[u8]>::contains(&bounds, row.sort_key())
        };
        let is_below = |row: &Row| !is_in((start, Unbounded), row);
        let tail = if self.tail.last().is_some_and(is_below) {
            &[]
        } else {
            &self.tail[self.tail.partition_point(is_below)..]
        };
        self.tree
            .range::<[u8], _>((start, end))
            .chain(&tail[..tail.partition_point(|row| is_in((Unbounded, end), row))])
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Bound::{Excluded, Included};

    use nokv_core::formats::{CfId, NEVER};
    use nokv_core::splitmix;

    use super::*;

    #[test]
    fn mostly_ascending_rows_behave_as_in_a_tree() {
        let row = |key: u64| Row::new(KeyRef::new(CfId::DEFAULT, &key.to_be_bytes()), None, NEVER, false);
        let mut rows = SortedRows::default();
        let mut model = BTreeSet::new();
        let mut state = 1;
        for step in 20..2000 {
            let mut near = || 2 * step - splitmix::next(&mut state) % 40;
            let key = if step % 7 == 0 { near() } else { 2 * step };
            let from = near();
            assert!(rows.find(&row(key)) == model.get(&row(key)));
            assert!(rows.replace(row(key)) == model.replace(row(key)));
            let (start, end) = (row(from), row(from + 9));
            assert!(rows.get(start.key()) == model.get(start.sort_key()));
            let (start, end) = (start.sort_key(), end.sort_key());
            for range in [
                (Included(start), Excluded(end)),
                (Excluded(start), Included(end)),
                (Excluded(end), Unbounded),
            ] {
                assert!(rows.range(range).eq(model.range::<[u8], _>(range)));
            }
        }
        assert!(rows.iter().eq(&model));
    }
}
