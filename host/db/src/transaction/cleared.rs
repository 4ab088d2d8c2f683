//! The key ranges that a transaction has deleted. They hide the rows of its snapshot.
//!
//! The deleted keys only grow in number. So an iterator sees a key as deleted if the first range delete that
//! covered it is older than the iterator, and no iterator needs a copy.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use nokv_core::formats::{CfId, KeyRef};

use super::row::{sort_key, split_sort_key};
use super::write_set::KeySpan;

/// An inclusive start, and an exclusive end unless it is the end of the family.
type OwnedSpan = (Vec<u8>, Option<Vec<u8>>);

/// The end and the stamp of disjoint ranges, by the sort key of their start.
#[derive(Default)]
struct Ranges(BTreeMap<Vec<u8>, (Option<Vec<u8>>, u64)>);

impl Ranges {
    /// The last range of `cf` that starts at or before `key`.
    fn last_from(&self, cf: CfId, key: &[u8]) -> Option<(KeySpan<'_>, u64)> {
        let (start, (end, stamp)) = self.0.range(..=sort_key(cf, key)).next_back()?;
        let start = split_sort_key(start);
        (start.cf == cf).then_some(((start.user_key, end.as_deref()), *stamp))
    }

    fn around(&self, cf: CfId, key: &[u8]) -> Option<(KeySpan<'_>, u64)> {
        self.last_from(cf, key).filter(|((_, end), _)| end.is_none_or(|end| key < end))
    }

    /// Removes the first range of `cf` that starts from `first` up to and including `last`.
    fn take_first(&mut self, cf: CfId, first: &[u8], last: Option<&[u8]>) -> Option<(OwnedSpan, u64)> {
        let (next, _) = self.0.range::<[u8], _>((Included(&sort_key(cf, first)[..]), Unbounded)).next()?;
        let KeyRef { cf: next_cf, user_key: start } = split_sort_key(next);
        if next_cf != cf || last.is_some_and(|last| last < start) {
            return None;
        }
        let start = start.to_vec();
        let (end, stamp) = self.0.remove(&sort_key(cf, &start))?;
        Some(((start, end), stamp))
    }
}

#[derive(Default)]
pub(super) struct ClearedRanges {
    /// The union of all range deletes. No two of its ranges touch, and each has the stamp of its newest piece.
    joined: Ranges,
    /// The part that each range delete was the first to cover.
    pieces: Ranges,
}

impl ClearedRanges {
    /// Adds a range that is not empty. Returns the parts of it that were not deleted before.
    pub(super) fn add(
        &mut self,
        cf: CfId,
        start: Vec<u8>,
        end: Option<Vec<u8>>,
        stamp: u64,
    ) -> Vec<OwnedSpan> {
        let first = match self.joined.last_from(cf, &start) {
            Some(((first, own_end), _)) if own_end.is_none_or(|own_end| *own_end >= *start) => first.to_vec(),
            _ => start.clone(),
        };

        // Take out the ranges that it overlaps or touches. The spaces between them are new.
        let mut added = Vec::new();
        let mut covered_to = Some(start);
        let mut newest = 0;
        while let Some(((next, next_end), next_stamp)) = self.joined.take_first(cf, &first, end.as_deref()) {
            if let Some(from) = std::mem::replace(&mut covered_to, next_end)
                && from < next
            {
                added.push((from, Some(next)));
            }
            newest = newest.max(next_stamp);
        }
        if let Some(from) = covered_to.take_if(|from| end.as_ref().is_none_or(|end| *from < *end)) {
            added.push((from, end.clone()));
            covered_to = end;
        }

        for (start, end) in &added {
            self.pieces.0.insert(sort_key(cf, start), (end.clone(), stamp));
            newest = stamp;
        }
        self.joined.0.insert(sort_key(cf, &first), (covered_to, newest));
        added
    }

    /// A range around `key` that deletes with a stamp up to `stamp` have covered.
    #[inline]
    pub(super) fn around(&self, cf: CfId, key: &[u8], stamp: u64) -> Option<KeySpan<'_>> {
        if self.joined.0.is_empty() {
            return None;
        }
        let (whole, newest) = self.joined.around(cf, key)?;
        if newest <= stamp {
            return Some(whole);
        }
        let (piece, first) = self.pieces.around(cf, key)?;
        (first <= stamp).then_some(piece)
    }
}

#[cfg(test)]
mod tests {
    use nokv_core::splitmix;

    use super::*;

    #[test]
    fn each_key_is_added_once_and_is_hidden_from_its_first_delete_on() {
        const KEYS: u8 = 40;
        let keys_of = |(start, end): KeySpan<'_>| start[0]..end.map_or(KEYS, |end| end[0]);
        for mut state in 0..200 {
            let mut cleared = ClearedRanges::default();
            let mut first_delete = [[u64::MAX; KEYS as usize]; 2];
            for stamp in 0..30 {
                let mut below = |bound: u8| (splitmix::next(&mut state) % u64::from(bound)) as u8;
                let (cf, start) = (below(2), below(KEYS));
                let end = Some(start + 1 + below(6)).filter(|end| *end < KEYS).map(|end| vec![end]);
                let model = &mut first_delete[usize::from(cf)];
                let span = (&[start][..], end.as_deref());
                let new = Vec::from_iter(keys_of(span).filter(|key| model[usize::from(*key)] == u64::MAX));
                new.iter().for_each(|key| model[usize::from(*key)] = stamp);

                let added = cleared.add(CfId(cf.into()), vec![start], end, stamp);
                assert!(added.iter().flat_map(|(start, end)| keys_of((start, end.as_deref()))).eq(new));
                let seen = u64::from(below(stamp as u8 + 1));
                let is_hidden = |key: u8| model[usize::from(key)] <= seen;
                for key in 0..KEYS {
                    let hidden = cleared.around(CfId(cf.into()), &[key], seen).map(keys_of);
                    assert_eq!(hidden.is_some(), is_hidden(key));
                    assert!(hidden.is_none_or(|mut keys| keys.contains(&key) && keys.all(is_hidden)));
                }
            }
        }
    }
}
