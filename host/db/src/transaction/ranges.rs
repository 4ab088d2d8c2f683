//! The key ranges that a transaction has read.
//!
//! 1. The ranges are sorted, and no two overlap or touch.
//! 2. The set covers every key that was added. Beyond [`RANGES_MAX`] ranges it also covers gaps between them, which can
//!    cause a needless conflict but never hides one.

use nokv_core::formats::CfId;

/// The number of ranges above which neighbours in one column family are joined.
pub(super) const RANGES_MAX: usize = 1024;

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
        if end.is_some_and(|end| end <= start) {
            return;
        }
        let ranges = &mut self.0;
        let ends_before = |r: &ScannedRange| r.end.as_deref().is_some_and(|end| end < start);
        let starts_within = |r: &ScannedRange| end.is_none_or(|end| r.start.as_slice() <= end);
        let from = ranges.partition_point(|r| r.cf < cf || (r.cf == cf && ends_before(r)));
        let to = from + ranges[from..].partition_point(|r| r.cf == cf && starts_within(r));
        if from == to {
            ranges.insert(from, ScannedRange { cf, start: start.to_vec(), end: end.map(<[u8]>::to_vec) });
            if ranges.len() > RANGES_MAX {
                self.close_smallest_gap();
            }
            return;
        }
        self.join(from, to);
        let range = &mut self.0[from];
        if start < range.start.as_slice() {
            start.clone_into(&mut range.start);
        }
        match (&mut range.end, end) {
            (Some(own), Some(end)) if own.as_slice() < end => end.clone_into(own),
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

    /// Joins the neighbours whose facing bounds share the longest prefix, so that unrelated keys stay uncovered.
    fn close_smallest_gap(&mut self) {
        let shared = |(at, pair): (usize, &[ScannedRange])| {
            let end = pair[0].end.as_ref().filter(|_| pair[0].cf == pair[1].cf)?;
            Some((end.iter().zip(&pair[1].start).take_while(|(a, b)| a == b).count(), at))
        };
        if let Some((_, at)) = self.0.windows(2).enumerate().filter_map(shared).max() {
            self.join(at, at + 2);
        }
    }
}
