//! `FLUSHDB` and `FLUSHALL` of much data, by range tombstones: two Raft entries per region instead of a delete per row.
//!
//! | step | if the gateway dies after it |
//! |---|---|
//! | a. each region deletes its keys, atomically | some regions are empty; the rows of their collections are unreachable |
//! | b. each region deletes the elements and expiries up to a timestamp at which a has left no key | done |
//!
//! A key that is written later has newer rows, so step b spares them. The next flush deletes what a dead gateway
//! has left. `commit.rs` deletes the keys instead of step a if they are few, or if the transaction does more than flush.

use nokv_client::BlockingNet;
use nokv_core::formats::redis::SPACES;
use nokv_db::Result;
use nokv_proto::spaces::Selection;
use nokv_redis::store::backend::Table;
use nokv_redis::store::changes::{Changes, DeletedRange};

use crate::counts::sum;
use crate::gateway::Gateway;

/// Fewer keys are deleted in one transaction, and the other rows of less data one by one.
const KEYS_MIN: i64 = 4096;
const BYTES_MIN: i64 = 1 << 20;
/// A region with this many tombstones gets no more until garbage collection has removed some.
const TOMBSTONES_MAX: u32 = 256;

/// A flush that is worth range tombstones.
#[derive(Clone, Copy)]
pub(crate) struct LargeFlush {
    /// A bit for each space.
    pub(crate) spaces: u32,
    pub(crate) has_many_keys: bool,
}

/// Returns whether a range covers a whole table or a whole Redis database. Such a range need not be deleted atomically.
pub(crate) fn is_flush(range: &DeletedRange) -> bool {
    range.lower.len() <= 1 && range.upper.as_ref().is_none_or(|upper| upper.len() <= 1)
}

/// The spaces that `changes` flush, if their range deletes do exactly that.
fn flushed_spaces(changes: &Changes) -> Option<u32> {
    let mut spaces = 0;
    for range in changes.ranges() {
        match range.table {
            Table::Keys(space) if range.lower.is_empty() && range.upper.is_none() => {
                spaces |= 1_u32.checked_shl(space.into())?
            }
            Table::Elements | Table::Scores | Table::Expiries if is_flush(range) => {}
            _ => return None,
        }
    }
    let matches = |table| {
        (0..SPACES as u8)
            .all(|space| changes.hides(table, &[space]) == Selection::keys(spaces).has_space(space))
    };
    (spaces != 0 && [Table::Elements, Table::Scores, Table::Expiries].into_iter().all(matches))
        .then_some(spaces)
}

impl<N: BlockingNet> Gateway<N> {
    pub(crate) fn large_flush(&self, changes: &Changes, at: u64) -> Result<Option<LargeFlush>> {
        let Some(spaces) = flushed_spaces(changes) else { return Ok(None) };
        let regions = self.reader.wait(self.shared.cluster().count_keys(at, spaces))?.unwrap_or_default();
        let flushed = (0..SPACES as u8).filter(|space| Selection::keys(spaces).has_space(*space));
        let (keys, bytes) =
            flushed.map(|space| sum(&regions, space)).fold((0_i64, 0_i64), |(keys, bytes), totals| {
                (keys.saturating_add(totals.keys), bytes.saturating_add(totals.bytes))
            });
        let tombstones = regions.iter().map(|region| region.tombstones).max().unwrap_or(0);
        // After a large flush, a scan for the rows to delete would step over all the hidden ones.
        let has_many_keys = keys >= KEYS_MIN || (keys == 0 && (1..TOMBSTONES_MAX / 8).contains(&tombstones));
        let is_large = has_many_keys || bytes >= BYTES_MIN;
        Ok((is_large && tombstones < TOMBSTONES_MAX).then_some(LargeFlush { spaces, has_many_keys }))
    }
}
