//! A coprocessor request's access to key ranges: scans, and ranks through a range index.

use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Included};

use nokv_proto::Bytes;
use nokv_proto::v1::{MutationKind, Value};

use super::{BUDGET_BYTES, CoprocessorRows, NeedsTransaction, Page, ROW_BYTES, value_of};
use crate::flush_locks::FlushLocks;
use crate::group::coprocessor::range_index::Progress;

const fn bounds<'a>((start, end): (&'a [u8], &'a [u8])) -> (Bound<&'a [u8]>, Bound<&'a [u8]>) {
    (Included(start), Excluded(end))
}

/// A row that the request adds to an indexed range, or removes from it.
struct OwnChange<'a> {
    key: &'a Bytes,
    /// The number of indexed rows below the key.
    rank: u64,
    is_added: bool,
}

impl CoprocessorRows {
    /// Checks that a range is in the region.
    fn admit_range(&mut self, (start, end): (&[u8], &[u8])) -> Result<(), NeedsTransaction> {
        if start >= end || *start < *self.start || (!self.end.is_empty() && *end > *self.end) {
            return Err(NeedsTransaction);
        }
        self.touch(start);
        self.spend(0)
    }

    /// Checks that no key in a range is locked.
    fn check_locks(&mut self, range: (&[u8], &[u8])) -> Result<(), NeedsTransaction> {
        let flush = FlushLocks(&self.overlay.flush_locks).overlapping(range.0, range.1).next();
        if let Some((key, lock)) = flush {
            return self.meet_lock(&key, &lock);
        }
        if let Some(locked) = self.cache.locked() {
            let first = locked.range::<[u8], _>(bounds(range)).next().cloned();
            return first.map_or(Ok(()), |key| self.check_lock(&key));
        }
        // Reading a limited number of locks cannot miss one: a range with more locks exceeds the unit's byte
        // budget, and the check fails anyway.
        for key in self.applied.locked(range, BUDGET_BYTES / ROW_BYTES)? {
            self.spend(key.len())?;
            self.check_lock(&key)?;
        }
        let overlay = self.overlay.clone();
        overlay.keys(range.0, range.1).try_for_each(|key| self.spend(0).and_then(|()| self.check_lock(key)))
    }

    /// Scans about `limit` rows from the start of `start..end`, or from its end if `reverse`. Tombstones
    /// count as rows, unless the range has an index. Rows from an index may show a version that is newer than
    /// their own.
    ///
    /// # Errors
    /// Returns [`NeedsTransaction`] if the range leaves the region, a row is locked or unreadable, or the
    /// budget is spent.
    pub fn scan(
        &mut self,
        (mut start, mut end): (Bytes, Bytes),
        reverse: bool,
        limit: usize,
    ) -> Result<Page, NeedsTransaction> {
        if start >= end {
            return Ok(Page::default());
        }
        self.admit_range((&start, &end))?;

        let mut found = Vec::new();
        let mut bytes = self.spent;
        let mut last = None;
        let mut take = |key: Bytes, value: Value| {
            bytes += ROW_BYTES + key.len() + value.value.len();
            last = (found.len() + 1 >= limit || bytes > self.spent_max).then(|| key.clone());
            found.push((key, value));
            last.is_none()
        };

        let index = self.cache.complete((&start, &end));
        if let Some(index) = index {
            self.newest = self.newest.max(index.newest);
            for (key, value) in index.rows((&start, &end), reverse) {
                let value = match value.or_else(|| self.overlay.newest(&key).cloned()) {
                    Some(value) => value,
                    None => self.applied.value(&key)?.ok_or(NeedsTransaction)?,
                };
                if !take(key, value) {
                    break;
                }
            }
        } else {
            self.applied.values((&start, &end), reverse, &mut |key, value| {
                let value = self.overlay.visible(&key, value);
                take(key, value)
            })?;
        }
        let is_indexed = index.is_some();

        // If the scan stopped early, end this page at the last row read, and return the rest of the range for
        // the next page.
        let rest = last.map(|last| {
            if reverse {
                (std::mem::replace(&mut start, last.clone()), last)
            } else {
                let behind = Bytes::from([&last[..], &[0]].concat());
                (behind.clone(), std::mem::replace(&mut end, behind))
            }
        });
        self.check_locks((&start, &end))?;

        // An index includes the proposed versions.
        let proposed = (!is_indexed).then(|| self.overlay.versions(&start, &end)).into_iter().flatten();
        let own = self.writes.range::<[u8], _>(bounds((&start, &end)));
        let newer = proposed
            .map(|(key, value)| (key.clone(), value.clone()))
            .chain(own.map(|(key, write)| (key.clone(), value_of(&write.mutation))));
        let mut rows = merge(found, newer, reverse);

        for (key, value) in &rows {
            self.spend(key.len() + value.value.len())?;
            self.see(value);
        }
        rows.first().into_iter().chain(rows.last()).for_each(|(key, _)| self.touch(key));
        rows.retain(|(_, value)| !value.deleted);
        Ok(Page { rows, rest })
    }

    /// Asks the leader to keep an index of the live rows in `start..end`, and builds it as far as one request
    /// may. Returns whether it is complete. Ranges with an index must not overlap.
    ///
    /// # Errors
    /// Returns [`NeedsTransaction`] if a row is unreadable.
    pub fn index(&mut self, range: (&[u8], &[u8])) -> Result<bool, NeedsTransaction> {
        let is_here =
            range.0 < range.1 && self.covers(range.0) && (self.end.is_empty() || *range.1 <= *self.end);
        let Some(index) = is_here.then(|| self.cache.open(range)).flatten() else { return Ok(false) };
        if let Err(error) = index.build(&*self.applied, &self.overlay, &mut self.build_bytes_left) {
            if let Progress::Building(from) = &index.progress {
                let rest = (from.clone(), index.end.clone());
                self.cache.cold_ranges.insert(rest);
            }
            return Err(error.into());
        }
        self.unit.awaits_index = matches!(index.progress, Progress::Building(_));
        Ok(index.progress == Progress::Complete)
    }

    /// Prepares a lookup by rank. Returns false if the range cannot have an index.
    fn admit_ranks(&mut self, range: (&[u8], &[u8])) -> Result<bool, NeedsTransaction> {
        self.unit.awaits_index = false;
        if !self.index(range)? {
            self.unit.is_postponed = self.unit.awaits_index;
            return if self.unit.is_postponed { Err(NeedsTransaction) } else { Ok(false) };
        }
        self.admit_range(range)?;
        self.check_locks(range)?;
        let index = self.cache.complete(range).ok_or(NeedsTransaction)?;
        self.newest = self.newest.max(index.newest);
        let mut own = 0;
        for (key, write) in self.writes.range_mut::<[u8], _>(bounds(range)) {
            write.indexed.get_or_insert_with(|| index.rank(key));
            own += 1;
        }
        // A lookup goes through all of the request's writes in the range.
        self.spend(own)?;
        Ok(true)
    }

    /// The request's changes to the set of keys in a range, in key order. Call [`Self::admit_ranks`] first.
    fn own_changes<'a>(&'a self, range: (&[u8], &[u8])) -> impl Iterator<Item = OwnChange<'a>> + use<'a> {
        self.writes.range::<[u8], _>(bounds(range)).filter_map(|(key, write)| {
            let (rank, existed) = write.indexed?;
            let exists = write.mutation.kind() != MutationKind::Delete;
            (existed != exists).then_some(OwnChange { key, rank, is_added: exists })
        })
    }

    /// Counts the live rows of `range` that are below `key`. Returns `None` if the range cannot have an
    /// index.
    ///
    /// # Errors
    /// As [`CoprocessorRows::scan`]. Also fails while the index is incomplete: see
    /// [`CoprocessorRows::is_postponed`].
    pub fn rank(&mut self, range: (&[u8], &[u8]), key: &[u8]) -> Result<Option<u64>, NeedsTransaction> {
        if !self.admit_ranks(range)? {
            return Ok(None);
        }
        let key = key.clamp(range.0, range.1);
        let (indexed, _) = self.cache.complete(range).ok_or(NeedsTransaction)?.rank(key);
        let own = self.own_changes((range.0, key)).map(|change| if change.is_added { 1 } else { -1 });
        Ok(indexed.checked_add_signed(own.sum()))
    }

    /// Finds the live row of `range` that has `rank` such rows below it. Returns `None` if there are too few
    /// rows, or the range cannot have an index.
    ///
    /// # Errors
    /// As [`CoprocessorRows::rank`].
    pub fn key_at(&mut self, range: (&[u8], &[u8]), rank: u64) -> Result<Option<Bytes>, NeedsTransaction> {
        if !self.admit_ranks(range)? {
            return Ok(None);
        }
        // The rank of the wanted row in the index, given the changes that were passed so far.
        let mut indexed = rank;
        for change in self.own_changes(range) {
            if indexed < change.rank {
                break;
            }
            if change.is_added && indexed == change.rank {
                return Ok(Some(change.key.clone()));
            }
            indexed = if change.is_added { indexed - 1 } else { indexed.saturating_add(1) };
        }
        Ok(self.cache.complete(range).and_then(|index| index.key_at(indexed)))
    }
}

/// Lays `newer` versions over `rows`, which are in scan order. Of two versions of a key in `newer`, the later
/// one wins.
fn merge(
    rows: Vec<(Bytes, Value)>,
    newer: impl Iterator<Item = (Bytes, Value)>,
    reverse: bool,
) -> Vec<(Bytes, Value)> {
    let mut newer = newer.peekable();
    if newer.peek().is_none() {
        return rows;
    }
    let mut all = BTreeMap::from_iter(rows);
    all.extend(newer);
    if reverse { all.into_iter().rev().collect() } else { all.into_iter().collect() }
}
