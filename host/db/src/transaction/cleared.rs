//! The key ranges that a transaction has deleted. They hide the rows of its snapshot.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use nokv_core::formats::{CfId, KeyRef};

use super::row::{sort_key, split_sort_key};

/// The exclusive end of each range, by the sort key of its start. `None` is the end of the family. No two
/// ranges overlap or touch.
#[derive(Clone, Default)]
pub(super) struct ClearedRanges(BTreeMap<Vec<u8>, Option<Vec<u8>>>);

impl ClearedRanges {
    pub(super) fn add(&mut self, cf: CfId, mut start: Vec<u8>, mut end: Option<Vec<u8>>) {
        if let Some((first, Some(own_end))) = self.last_from(cf, &start)
            && *own_end >= *start
        {
            start = first.to_vec();
        } else if let Some((_, None)) = self.last_from(cf, &start) {
            return;
        }

        // Join the ranges that start inside the new one.
        let start = sort_key(cf, &start);
        while let Some((next, _)) = self.0.range::<[u8], _>((Included(&start[..]), Unbounded)).next() {
            let KeyRef { cf: next_cf, user_key } = split_sort_key(next);
            if next_cf != cf || end.as_deref().is_some_and(|end| end < user_key) {
                break;
            }
            let next_end = self.0.remove(&next.clone()).flatten();
            end = end.zip(next_end).map(|(end, next_end)| end.max(next_end));
        }
        self.0.insert(start, end);
    }

    /// The start and the end of the range that holds `key`.
    pub(super) fn around(&self, cf: CfId, key: &[u8]) -> Option<(&[u8], Option<&[u8]>)> {
        self.last_from(cf, key).filter(|(_, end)| end.is_none_or(|end| key < end))
    }

    /// The last range of `cf` that starts at or before `key`.
    fn last_from(&self, cf: CfId, key: &[u8]) -> Option<(&[u8], Option<&[u8]>)> {
        let (start, end) = self.0.range(..=sort_key(cf, key)).next_back()?;
        let start = split_sort_key(start);
        (start.cf == cf).then_some((start.user_key, end.as_deref()))
    }
}
