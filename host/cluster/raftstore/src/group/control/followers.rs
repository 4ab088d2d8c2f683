//! The progress of each `backup --follow`, kept so that the cluster can say when one has stopped.
//!
//! ```text
//! 00 "b" -> (id u64, stored_ms u64, lag_ms_max u64)*    little-endian; `stored_ms` is cluster time
//! ```
//! The row only causes warnings. A report that is lost with its proposal is replaced by the next one.

use std::collections::BTreeMap;

use nokv_db::Result;
use nokv_percolator::unix_ms;
use nokv_proto::v1::Hold;

use super::{CONTROL_BYTE, put};
use crate::data::Data;

const FOLLOWERS: &[u8] = &[CONTROL_BYTE, b'b'];
/// A follower that has been stopped for this long is taken to be retired.
const FORGET_MS: u64 = 7 * 24 * 3_600_000;
/// The maximum number of followers in the row. Beyond it, the follower that is furthest behind is evicted.
const FOLLOWERS_MAX: usize = 16;

/// Maps each follower's id to the time up to which it has stored all changes, and the lag at which it counts
/// as stopped.
#[derive(Debug, Default)]
pub(super) struct Followers(BTreeMap<u64, (u64, u64)>);

impl Followers {
    pub(super) fn load(data: &dyn Data) -> Result<Self> {
        Ok(data.plain(FOLLOWERS)?.map(|row| Self::decode(&row)).unwrap_or_default())
    }

    fn decode(row: &[u8]) -> Self {
        let number = |bytes: &[u8]| bytes.first_chunk::<8>().map_or(0, |bytes| u64::from_le_bytes(*bytes));
        let (records, _) = row.as_chunks::<24>();
        Self(records.iter().map(|one| (number(one), (number(&one[8..]), number(&one[16..])))).collect())
    }

    fn encode(&self) -> Vec<u8> {
        self.0
            .iter()
            .flat_map(|(id, (stored, lag))| [*id, *stored, *lag])
            .flat_map(u64::to_le_bytes)
            .collect()
    }

    /// Records a report at the timestamp `now`, and appends the write of the row to `ops`.
    pub(super) fn report(&mut self, report: &Hold, now: u64, ops: &mut Vec<u8>) {
        self.0.insert(report.follower, (unix_ms(report.at.min(now)), report.lag_ms_max));
        if self.0.len() > FOLLOWERS_MAX
            && let Some(id) = self.0.iter().min_by_key(|(_, (stored_ms, _))| *stored_ms).map(|(id, _)| *id)
        {
            self.0.remove(&id);
        }
        put(ops, FOLLOWERS, &self.encode());
    }

    /// The smallest lag at the timestamp `now`, in milliseconds.
    pub(super) fn least_lag(&self, now: u64) -> Option<u64> {
        self.0
            .values()
            .map(|(stored_ms, _)| unix_ms(now).saturating_sub(*stored_ms))
            .min()
            .filter(|ms| *ms < FORGET_MS)
    }

    /// The lag of each follower that counts as stopped at the timestamp `now`, in milliseconds.
    pub(super) fn stopped(&self, now: u64) -> Vec<u64> {
        let lag = |&(stored_ms, lag_ms_max): &(u64, u64)| {
            let lag_ms = unix_ms(now).saturating_sub(stored_ms);
            (lag_ms_max..lag_ms_max.saturating_add(FORGET_MS)).contains(&lag_ms).then_some(lag_ms)
        };
        self.0.values().filter_map(lag).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::COUNTER_BITS;
    use super::*;

    #[test]
    fn a_silent_follower_is_reported_by_the_next_leader_until_it_is_forgotten() {
        let mut followers = Followers::default();
        let at = |ms: u64| ms << COUNTER_BITS;
        for (follower, ms) in [(7, 1000), (8, 1000), (8, 1400)] {
            followers.report(
                &Hold { at: at(ms), follower, lag_ms_max: 500, purpose: 0 },
                at(ms),
                &mut Vec::new(),
            );
        }
        let followers = Followers::decode(&followers.encode());
        assert!(followers.stopped(at(1499)).is_empty());
        assert_eq!(followers.stopped(at(1500)), [500]);
        assert!(followers.stopped(at(1900 + FORGET_MS)).is_empty());
    }
}
