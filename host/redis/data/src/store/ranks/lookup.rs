//! Key-to-rank and rank-to-key lookups. An index supplies the starting point for a short scan.

use nokv_core::Result;
use nokv_core::formats::redis;

use super::Ranks;
use super::fences::Fences;
use crate::fail::Answer;
use crate::store::backend::{Cursor, Table};
use crate::store::keyspace::{Collection, Keyspace};
use crate::store::txn::Txn;

/// A scan that reaches a rank: start at one end of `lower..upper` and skip `skip` entries.
pub(super) struct Walk {
    pub(super) lower: Vec<u8>,
    pub(super) upper: Vec<u8>,
    pub(super) skip: u64,
}

/// How many entries a cursor has, up to `limit`.
fn count(mut cursor: Box<dyn Cursor>, limit: u64) -> Result<u64> {
    let mut entries = 0;
    while entries < limit && cursor.advance()? {
        entries += 1;
    }
    Ok(entries)
}

impl Ranks {
    /// Plans a scan to `rank` from a fence before it (after it, if `reverse`). Returns `None` without a
    /// usable index.
    pub(super) fn walk_to(
        &mut self,
        txn: &Txn,
        table: Table,
        of: &Collection<'_>,
        rank: u64,
        reverse: bool,
    ) -> Result<Option<Walk>> {
        if let Some(walk) = self.stored_walk_to(txn, table, of, rank, reverse)? {
            return Ok(Some(walk));
        }

        let Some((name, own)) = self.of(txn, table, of)? else { return Ok(None) };
        // Pick a committed entry that the scan reaches no later than the target, wherever the uncommitted
        // writes are.
        let start = if reverse { rank + own.removed() } else { rank.saturating_sub(own.added()) };
        let find = |fences: &Fences| fences.of_rank(start.min(fences.entries.saturating_sub(1)));
        let Some((at, index)) = self.find_run(txn.backend().as_ref(), &name, find)? else { return Ok(None) };

        let (first, end) = of.bounds(table);
        let (lower, upper) = index.bounds(at);
        Ok(if reverse {
            let up_to = own.before(&upper, at.before + index.fences.run(at).entries);
            up_to.checked_sub(rank + 1).map(|skip| Walk { lower: first, upper, skip })
        } else {
            let before = own.before(&lower, at.before);
            rank.checked_sub(before).map(|skip| Walk { lower, upper: end, skip })
        })
    }
}

impl Keyspace {
    /// Returns whether the collection's index is that of `table`. A key has only one.
    pub(crate) fn has_rank_index(&mut self, of: &Collection<'_>, table: Table) -> bool {
        let index = self.ranks_and_txn().0.by_key.get(&(of.space(), of.key.to_vec()));
        index.is_some_and(|index| index.table == table)
    }

    /// Counts the collection's entries that sort before `part`, which need not exist.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn rank_of(&mut self, of: &Collection<'_>, table: Table, part: &[u8]) -> Answer<u64> {
        let prefix = redis::collection_prefix(of.space(), of.head.collection);
        let key = [&prefix[..], part].concat();
        if of.is_packed() {
            return Ok(count(self.scan_elements(of, table, (&prefix, &key), false)?, u64::MAX)?);
        }

        let (ranks, txn) = self.ranks_and_txn();
        if let Some(rank) = ranks.stored_rank(txn, table, of, &key)? {
            return Ok(rank);
        }

        // Using an index iterates over all buffered writes. If there are many, scanning to a low rank is
        // cheaper.
        let writes =
            txn.changes().tables().find(|(of, _)| *of == table).map_or(0, |(_, writes)| writes.len() as u64);
        if writes > ranks.sizes.walk_max {
            let rank = count(txn.scan(table, &prefix, Some(&key), false)?, writes)?;
            if rank < writes {
                return Ok(rank);
            }
        }

        let mut before = 0;
        let mut lower = prefix.to_vec();
        if let Some((name, own)) = ranks.of(txn, table, of)?
            && let Some((at, index)) = ranks.find_run(txn.backend().as_ref(), &name, |f| f.of_key(part))?
        {
            lower = index.bounds(at).0;
            before = own.before(&lower, at.before);
        }
        Ok(before + count(txn.scan(table, &lower, Some(&key), false)?, u64::MAX)?)
    }

    /// Opens a cursor whose first entry is the one at `rank` (0-based). It continues to the last entry, or to
    /// the first if `reverse` is set. The cursor is empty if `rank` is out of range.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn seek_rank(
        &mut self,
        of: &Collection<'_>,
        table: Table,
        rank: u64,
        reverse: bool,
    ) -> Answer<Box<dyn Cursor>> {
        let (lower, end) = of.bounds(table);
        if of.is_packed() {
            let mut cursor = self.scan_elements(of, table, (&lower, &end), reverse)?;
            let skip = if reverse && rank < of.head.count { of.head.count - 1 - rank } else { rank };
            for _ in 0..skip.min(of.head.count) {
                cursor.advance()?;
            }
            return Ok(cursor);
        }

        let (ranks, txn) = self.ranks_and_txn();
        if rank >= of.head.count {
            return Ok(txn.scan(table, &end, Some(&end), reverse)?);
        }

        let behind = of.head.count - 1 - rank;
        let mut walk = Walk { lower, upper: end, skip: if reverse { behind } else { rank } };
        if rank.min(behind) > ranks.sizes.walk_max
            && let Some(shorter) = ranks.walk_to(txn, table, of, rank, reverse)?
        {
            walk = shorter;
        } else if walk.skip > of.head.count / 2 {
            // The other end is closer. Find the key from there, then start the scan at that key.
            let other = of.head.count - 1 - walk.skip;
            let mut cursor = txn.scan(table, &walk.lower, Some(&walk.upper), !reverse)?;
            for _ in 0..=other {
                cursor.advance()?;
            }
            let key = cursor.key().to_vec();
            walk.skip = 0;
            if reverse {
                walk.upper = [&key[..], &[0]].concat();
            } else {
                walk.lower = key;
            }
        }

        let mut cursor = txn.scan(table, &walk.lower, Some(&walk.upper), reverse)?;
        for _ in 0..walk.skip {
            cursor.advance()?;
        }
        Ok(cursor)
    }
}
