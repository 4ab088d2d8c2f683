//! The key ranges that a transaction has read.
//!
//! 1. The ranges are sorted, and no two overlap or touch.
//! 2. The set covers every key that was added. Beyond [`RANGES_MAX`] ranges it also covers gaps between them,
//!    which can cause a needless conflict but never hides one.

use nokv_core::formats::CfId;
use nokv_core::formats::key::compare;

/// The number of ranges above which neighbours in one column family are joined.
pub(super) const RANGES_MAX: usize = 1024;
/// The number of gaps that are closed at once. Finding the smallest gaps takes a pass over all ranges, which
/// this many additions share.
const JOINED_AT_ONCE: usize = 64;

/// The keys `start..end` of a column family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScannedRange {
    /// Column family.
    pub cf: CfId,
    /// Inclusive lower bound.
    pub start: Vec<u8>,
    /// Exclusive upper bound; `None` is the end of the column family.
    pub end: Option<Vec<u8>>,
}

#[derive(Debug, Default)]
pub(super) struct ScannedRanges(pub(super) Vec<ScannedRange>);

impl ScannedRanges {
    /// Adds `start..end`. Extending a range, as each step of an iterator does, reuses its buffers.
    pub(super) fn add(&mut self, cf: CfId, start: &[u8], end: Option<&[u8]>) {
        if end.is_some_and(|end| compare(end, start).is_le()) {
            return;
        }

        let ranges = &mut self.0;
        let ends_before = |r: &ScannedRange| r.end.as_deref().is_some_and(|end| compare(end, start).is_lt());
        let starts_within = |r: &ScannedRange| end.is_none_or(|end| compare(&r.start, end).is_le());
        let from = ranges.partition_point(|r| r.cf < cf || (r.cf == cf && ends_before(r)));
        let to = from + ranges[from..].partition_point(|r| r.cf == cf && starts_within(r));
        if from == to {
            ranges.insert(from, ScannedRange { cf, start: start.to_vec(), end: end.map(<[u8]>::to_vec) });
            if ranges.len() > RANGES_MAX {
                self.close_smallest_gaps();
            }
            return;
        }

        if to > from + 1 {
            self.join(from, to);
        }
        let range = &mut self.0[from];
        if compare(start, &range.start).is_lt() {
            start.clone_into(&mut range.start);
        }
        match (&mut range.end, end) {
            (Some(own), Some(end)) if compare(own, end).is_lt() => end.clone_into(own),
            (own, None) => *own = None,
            _ => {}
        }
    }

    /// Replaces the ranges at `from..to` by one that spans them.
    fn join(&mut self, from: usize, to: usize) {
        let last = self.0.drain(from + 1..to).next_back();
        if let Some(last) = last {
            self.0[from].end = last.end;
        }
    }

    /// Joins the neighbours whose facing bounds share the longest prefix, so that unrelated keys stay
    /// uncovered.
    fn close_smallest_gaps(&mut self) {
        let shared = |(at, pair): (usize, &[ScannedRange])| {
            if pair[0].cf != pair[1].cf {
                return None;
            }
            let end = pair[0].end.as_ref()?;
            Some((end.iter().zip(&pair[1].start).take_while(|(a, b)| a == b).count(), at))
        };
        let mut gaps: Vec<_> = self.0.windows(2).enumerate().filter_map(shared).collect();
        gaps.sort_unstable_by(|a, b| b.cmp(a));
        gaps.truncate(JOINED_AT_ONCE);
        gaps.sort_unstable_by_key(|(_, at)| *at);
        for (_, at) in gaps.into_iter().rev() {
            self.join(at, at + 2);
        }
    }
}

#[cfg(test)]
mod tests {
    use nokv_core::splitmix;

    use super::*;

    const CF: CfId = CfId::DEFAULT;

    fn covers(ranges: &ScannedRanges, cf: CfId, key: &[u8]) -> bool {
        ranges
            .0
            .iter()
            .any(|r| r.cf == cf && r.start.as_slice() <= key && r.end.as_deref().is_none_or(|end| key < end))
    }

    #[test]
    fn the_read_set_covers_exactly_what_was_added() {
        let mut state = 2;
        let mut random = |below: u64| (splitmix::next(&mut state) % below) as u8;
        for _ in 0..500 {
            let mut ranges = ScannedRanges::default();
            let mut model = [[false; 30]; 2];
            for _ in 0..8 {
                let cf = random(2);
                let start = random(24);
                let end = (random(12) > 0).then(|| [start + random(6)]);
                ranges.add(CfId(cf.into()), &[start], end.as_ref().map(|end| &end[..]));
                model[cf as usize][start as usize..end.map_or(30, |[end]| end as usize)].fill(true);
            }
            for (cf, model) in (0..).zip(model) {
                assert_eq!(std::array::from_fn(|key| covers(&ranges, CfId(cf), &[key as u8])), model);
            }
            let are_apart =
                |a: &ScannedRange, b: &ScannedRange| a.end.as_ref().is_some_and(|end| *end < b.start);
            assert!(ranges.0.is_sorted_by(|a, b| a.cf < b.cf || (a.cf == b.cf && are_apart(a, b))));
        }
    }

    #[test]
    fn a_full_read_set_joins_close_neighbours_and_forgets_nothing() {
        let mut ranges = ScannedRanges::default();
        let keys =
            (0..2 * RANGES_MAX).map(|n| format!("{}/{:05}", ["left", "right"][n % 2], n * 7919 % 10_000));
        keys.clone().for_each(|key| ranges.add(CF, key.as_bytes(), Some(format!("{key}x").as_bytes())));
        assert!((RANGES_MAX - JOINED_AT_ONCE..=RANGES_MAX).contains(&ranges.0.len()));
        assert!(keys.into_iter().all(|key| covers(&ranges, CF, key.as_bytes())));
        assert!(!covers(&ranges, CF, b"middle"));
    }
}
