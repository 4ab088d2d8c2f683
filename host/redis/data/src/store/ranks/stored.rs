//! Ranks from a backend that keeps its own index of the stored entries, as a region's leader does.

use nokv_core::Result;
use nokv_core::formats::redis;

use super::lookup::Walk;
use super::own::Own;
use super::{Ranks, overlaps};
use crate::store::backend::Table;
use crate::store::keyspace::Collection;
use crate::store::txn::Txn;

/// Collections with fewer entries are scanned instead.
const ENTRIES_MIN: u64 = 64;
/// A transaction that has changed more entries of a collection than this finds ranks by iterating, because
/// each index lookup must go through all its changes.
const CHANGES_MAX: usize = 256;

/// A backend's index of the committed entries of its collections. `prefix` is the key prefix of one
/// collection.
pub trait RankIndex {
    /// Counts the collection's entries below `key`. Returns `None` if the collection cannot be indexed.
    ///
    /// # Errors
    /// Returns the backend's error if it cannot answer now.
    fn rank(&self, table: Table, prefix: &[u8], key: &[u8]) -> Result<Option<u64>>;

    /// Returns the key of the entry with this rank, or `None` if there is none or the collection cannot be
    /// indexed.
    ///
    /// # Errors
    /// As [`RankIndex::rank`].
    fn key_at(&self, table: Table, prefix: &[u8], rank: u64) -> Result<Option<Vec<u8>>>;
}

impl Ranks {
    /// The backend's index and the transaction's changes to its ranks, if the index is worth using.
    fn stored<'t>(
        &mut self,
        txn: &'t Txn,
        table: Table,
        of: &Collection<'_>,
    ) -> Result<Option<(&'t dyn RankIndex, Own<'t>)>> {
        let Some(index) = txn.backend().rank_index() else { return Ok(None) };
        let prefix = redis::collection_prefix(of.space(), of.head.collection);
        let end = of.end();
        if of.head.count < ENTRIES_MIN
            || txn.changes().range(table, &prefix, Some(&end)).nth(CHANGES_MAX).is_some()
            || overlaps(txn.changes(), table, &prefix, &end)
        {
            return Ok(None);
        }
        Ok(Some((index, Own::of(txn, table, (&prefix, &end), self.notes.entry(table).or_default())?)))
    }

    /// The rank of `key` according to the backend's index, if it has one.
    pub(super) fn stored_rank(
        &mut self,
        txn: &Txn,
        table: Table,
        of: &Collection<'_>,
        key: &[u8],
    ) -> Result<Option<u64>> {
        let Some((index, own)) = self.stored(txn, table, of)? else { return Ok(None) };
        let prefix = redis::collection_prefix(of.space(), of.head.collection);
        Ok(index.rank(table, &prefix, key)?.map(|stored| own.before(key, stored)))
    }

    /// Plans a scan like [`Ranks::walk_to`], with the backend's index.
    pub(super) fn stored_walk_to(
        &mut self,
        txn: &Txn,
        table: Table,
        of: &Collection<'_>,
        rank: u64,
        reverse: bool,
    ) -> Result<Option<Walk>> {
        let Some((index, own)) = self.stored(txn, table, of)? else { return Ok(None) };
        let prefix = redis::collection_prefix(of.space(), of.head.collection);
        // Pick a committed entry that the scan reaches no later than the target, wherever the uncommitted
        // writes are. If there is none, the target is close to the end at which the scan starts.
        let start = if reverse { Some(rank + own.removed()) } else { rank.checked_sub(own.added()) };
        let Some(start) = start else { return Ok(None) };
        let Some(key) = index.key_at(table, &prefix, start)? else { return Ok(None) };
        let (first, end) = of.bounds(table);
        Ok(if reverse {
            // `upper` is the key right after `key`, so `start + 1` stored entries lie below it.
            let upper = [&key[..], &[0]].concat();
            let up_to = own.before(&upper, start + 1);
            up_to.checked_sub(rank + 1).map(|skip| Walk { lower: first, upper, skip })
        } else {
            rank.checked_sub(own.before(&key, start)).map(|skip| Walk { lower: key, upper: end, skip })
        })
    }
}
