//! In-memory rank indexes for large collections. They map a key to its rank and back without scanning from
//! one end. They are only a cache: everything works without them.
//!
//! An index covers one collection in one table. Fence keys divide it into runs, each with an entry count:
//!
//! ```text
//! blocks      [        37 entries         ] [      50 entries      ]    up to 64 runs each
//! runs        ""  12 | "c" 15 | "fa"  10    "h"   9 | "k"  ...          fence <= first key of its run
//! ```
//! Computing a rank takes a sum over blocks, a sum over runs, and a scan within one run.
//!
//! 1. An index reflects the store at sequence number `as_of`. Every change to a collection writes its head,
//!    so the index is valid if the head's key is unchanged since then. It is therefore built only for the key
//!    under which the head is committed.
//! 2. Before first changing an entry, a transaction records whether it existed ([`Ranks::note`]). On commit,
//!    these notes and the writes yield the delta of each run. The commit requires that the head is unchanged
//!    since `as_of`. An index is dropped if a changed entry has no note, or if its total differs from the
//!    head's count. An aborted transaction changes no counts.
//! 3. An index counts committed entries, and a transaction adjusts for its own writes (`own.rs`). It falls
//!    back to a scan if it has range-deleted part of the collection or changed a large share of it.
//! 4. All indexes together are limited to `Sizes::bytes_max`, with LRU eviction.
//! 5. If the backend has its own index (`stored.rs`), that is used instead.

mod fences;
mod lookup;
mod own;
mod stored;
mod transfer;

use std::collections::{HashMap, HashSet};

use nokv_core::Result;
use nokv_core::formats::redis::{self, COLLECTION_PREFIX_BYTES, Head};

use self::fences::{Fences, RunPosition, SIZES, Sizes, runs_of};
use self::own::Own;
pub use self::stored::RankIndex;
use super::backend::{Backend, Table, Unchanged};
use super::changes::Changes;
use super::keyspace::{Collection, Keyspace, part_of};
use super::txn::Txn;
use super::writes::Writes;

/// A space and a key in it.
type Name = (u8, Vec<u8>);
/// For each changed entry, whether it existed before the transaction.
type Notes = HashMap<Vec<u8>, bool>;

#[derive(Debug)]
struct Index {
    table: Table,
    prefix: [u8; COLLECTION_PREFIX_BYTES],
    end: Vec<u8>,
    as_of: u64,
    /// Logical time of the last use, for LRU eviction.
    used: u64,
    fences: Fences,
}

/// The rank index cache, and the changes of the current transaction that its commit applies to the cache.
#[derive(Debug)]
pub struct Ranks {
    by_key: HashMap<Name, Index>,
    /// Table and prefix of each indexed collection.
    covered: HashSet<(Table, [u8; COLLECTION_PREFIX_BYTES])>,
    /// For each changed entry, whether it existed before the transaction.
    notes: HashMap<Table, Notes>,
    uses: u64,
    bytes: usize,
    sizes: Sizes,
    /// Whether another thread has the indexes, so that a command that needs one must run there.
    are_elsewhere: bool,
}

impl Ranks {
    pub(super) fn new() -> Self {
        Self {
            by_key: HashMap::new(),
            covered: HashSet::new(),
            notes: HashMap::new(),
            uses: 0,
            bytes: 0,
            sizes: SIZES,
            are_elsewhere: false,
        }
    }

    /// A cache that never builds an index.
    pub(super) fn none() -> Self {
        Self { sizes: Sizes { entries_min: u64::MAX, ..SIZES }, ..Self::new() }
    }

    /// A cache for a thread without the indexes: a lookup that needs one fails with `WouldBlock`.
    pub(super) fn elsewhere() -> Self {
        Self { are_elsewhere: true, ..Self::new() }
    }

    /// Returns whether a key has an index.
    pub(super) fn has(&self, space: u8, key: &[u8]) -> bool {
        !self.by_key.is_empty() && self.by_key.contains_key(&(space, key.to_vec()))
    }

    /// Records whether an entry exists (`stands`) before the transaction first changes it. Later notes for
    /// the entry are ignored. A missing note is safe: the index is dropped.
    pub fn note(&mut self, table: Table, key: &[u8], stands: bool) {
        if self.covered.is_empty() {
            return;
        }
        let Some(prefix) = key.first_chunk::<COLLECTION_PREFIX_BYTES>() else { return };
        if self.covered.contains(&(table, *prefix)) {
            self.notes.entry(table).or_default().entry(key.to_vec()).or_insert(stands);
        }
    }

    /// Records only an entry's first change. After that, `stands` describes uncommitted state.
    fn note_first(&mut self, changes: &Changes, table: Table, key: &[u8], stands: bool) {
        if !self.covered.is_empty() && !changes.has_written(table, key) {
            self.note(table, key, stands);
        }
    }

    /// Clears the notes for a new transaction.
    pub(super) fn begin(&mut self) {
        for notes in self.notes.values_mut() {
            notes.clear();
        }
    }

    /// Before a commit, requires that the head of each affected index is unchanged. Returns the keys of those
    /// indexes.
    pub(super) fn prepare(&self, txn: &mut Txn) -> Vec<Name> {
        let mut touched = Vec::new();
        if self.by_key.is_empty() {
            return touched;
        }

        let mut required = Vec::new();
        for (table, writes) in txn.changes().tables() {
            let Table::Keys(space) = table else { continue };
            self.touched_of(space, writes, &mut touched);
        }

        let ranges = txn.changes().ranges();
        if ranges.iter().any(|range| matches!(range.table, Table::Keys(_))) {
            let hidden = |name: &&Name| ranges.iter().any(|range| range.covers(Table::Keys(name.0), &name.1));
            touched.extend(self.by_key.keys().filter(hidden).cloned());
        }

        for name in &touched {
            if let Some(index) = self.by_key.get(name) {
                required.push(Unchanged {
                    table: Table::Keys(name.0),
                    key: name.1.clone(),
                    since: index.as_of,
                });
            }
        }
        for condition in required {
            txn.require(condition);
        }
        touched
    }

    /// Adds the indexed keys of `space` that `writes` changes to `touched`. It iterates over the smaller of
    /// the two sets.
    fn touched_of(&self, space: u8, writes: &Writes, touched: &mut Vec<Name>) {
        if writes.len() <= self.by_key.len() {
            let names = writes.iter().map(|(key, _)| (space, key.clone()));
            touched.extend(names.filter(|name| self.by_key.contains_key(name)));
        } else {
            let written = |name: &&Name| name.0 == space && writes.get(&name.1).is_some();
            touched.extend(self.by_key.keys().filter(written).cloned());
        }
    }

    /// Drops the affected indexes after a failed commit.
    pub(super) fn not_committed(&mut self, touched: &[Name]) {
        for name in touched {
            self.remove(name);
        }
    }

    /// Updates the affected indexes after a commit whose last write was `seq`.
    pub(super) fn committed(&mut self, touched: &[Name], changes: &Changes, seq: u64) {
        for name in touched {
            let Some(index) = self.by_key.get_mut(name) else { continue };
            let before = index.fences.bytes;
            let notes = self.notes.get(&index.table);
            let goes_on = index.follow(name, notes, changes, seq);
            self.bytes = self.bytes + index.fences.bytes - before;
            if !goes_on {
                self.remove(name);
            }
        }
    }

    fn remove(&mut self, name: &Name) {
        if let Some(index) = self.by_key.remove(name) {
            self.bytes -= index.fences.bytes;
            self.covered.remove(&(index.table, index.prefix));
        }
    }

    /// Finds a valid index for a collection with `stored` committed entries. Drops a stale one.
    fn valid(
        &mut self,
        rows: &dyn Backend,
        table: Table,
        of: &Collection<'_>,
        stored: u64,
    ) -> Result<Option<Name>> {
        let name = (of.space(), of.key.to_vec());
        let Some(index) = self.by_key.get(&name) else { return Ok(None) };
        let prefix = redis::collection_prefix(of.space(), of.head.collection);
        let condition = Unchanged { table: Table::Keys(name.0), key: name.1.clone(), since: index.as_of };
        let is_of_it = index.table == table && index.prefix == prefix && index.fences.entries == stored;
        if is_of_it && rows.is_unchanged(&condition)? {
            return Ok(Some(name));
        }
        self.remove(&name);
        Ok(None)
    }

    /// Builds an index in one scan. Returns `None` if it would be too large or the collection changed
    /// concurrently.
    fn make(
        &mut self,
        rows: &dyn Backend,
        table: Table,
        of: &Collection<'_>,
        stored: u64,
    ) -> Result<Option<Name>> {
        let prefix = redis::collection_prefix(of.space(), of.head.collection);
        let end = of.end();
        let as_of = rows.seq();
        let mut cursor = rows.scan(table, &prefix, Some(&end), false)?;
        let run = self.sizes.run_of(stored);
        let bytes_max = self.sizes.bytes_max;
        let Some(runs) = runs_of(cursor.as_mut(), Box::default(), run, bytes_max / 2)? else {
            return Ok(None);
        };
        drop(cursor);

        let fences = Fences::new(runs, self.sizes);
        if fences.entries != stored {
            return Ok(None);
        }

        let name = (of.space(), of.key.to_vec());
        self.adopt(name.clone(), Index { table, prefix, end, as_of, used: 0, fences });
        Ok(Some(name))
    }

    /// Returns a collection's index and the transaction's adjustments to it. Builds a missing index if
    /// worthwhile.
    fn of<'t>(&mut self, txn: &'t Txn, table: Table, of: &Collection<'_>) -> Result<Option<(Name, Own<'t>)>> {
        if of.head.count < self.sizes.entries_min || !of.exists {
            return Ok(None);
        }
        if self.are_elsewhere {
            return Err(nokv_core::Error::WouldBlock);
        }

        let prefix = redis::collection_prefix(of.space(), of.head.collection);
        let end = of.end();
        let changed_max = of.head.count / self.sizes.changed_one_in;
        let changed = txn.changes().range(table, &prefix, Some(&end)).zip(0..=changed_max).count() as u64;
        if changed > changed_max
            || overlaps(txn.changes(), table, &prefix, &end)
            || !(self.has(of.space(), of.key) || may_make(txn, of, changed)?)
        {
            return Ok(None);
        }

        let own = Own::of(txn, table, (&prefix, &end), self.notes.entry(table).or_default())?;
        let Some(stored) = own.stored(of.head.count) else { return Ok(None) };
        let rows = txn.backend().as_ref();
        let name = match self.valid(rows, table, of, stored)? {
            None if may_make(txn, of, changed)? => self.make(rows, table, of, stored)?,
            name => name,
        };
        Ok(name.map(|name| (name, own)))
    }

    /// Returns the run that `find` selects, after splitting it if it has grown too large.
    fn find_run(
        &mut self,
        rows: &dyn Backend,
        name: &Name,
        find: impl Fn(&Fences) -> RunPosition,
    ) -> Result<Option<(RunPosition, &Index)>> {
        self.uses += 1;
        let uses = self.uses;
        let Some(index) = self.by_key.get_mut(name) else { return Ok(None) };
        index.used = uses;

        let mut at = find(&index.fences);
        let run = self.sizes.run_of(index.fences.entries);
        if index.fences.run(at).entries > 2 * run {
            let before = index.fences.bytes;
            let (lower, upper) = index.bounds(at);
            let mut cursor = rows.scan(index.table, &lower, Some(&upper), false)?;
            let fence = index.fences.run(at).fence.clone();
            let entries = index.fences.run(at).entries;
            let runs = runs_of(cursor.as_mut(), fence, run, usize::MAX)?.unwrap_or_default();
            if runs.iter().map(|run| run.entries).sum::<u64>() != entries {
                // A concurrent write happened after the index was validated.
                self.remove(name);
                return Ok(None);
            }

            index.fences.replace(at, runs);
            at = find(&index.fences);
            self.bytes = self.bytes + index.fences.bytes - before;
        }
        Ok(self.by_key.get(name).map(|index| (at, index)))
    }
}

/// Returns whether a transaction that changed `changed` entries of a collection may build its index.
fn may_make(txn: &Txn, of: &Collection<'_>, changed: u64) -> Result<bool> {
    // Another server may write during the long scan. The commit would conflict, and every retry would scan
    // again.
    if changed > 0 && txn.backend().is_shared() {
        return Ok(false);
    }
    let heads = Table::Keys(of.space());
    if !txn.changes().has_written(heads, of.key) {
        return Ok(true);
    }
    // The transaction wrote this key, so it may have renamed or created the collection. Check that the
    // committed head names the same one.
    let stored = txn.backend().get(heads, of.key)?.filter(|stored| stored.kind == of.kind as u8);
    let head = stored.and_then(|stored| Head::decode(&stored.value).ok());
    Ok(head.is_some_and(|head| head.collection == of.head.collection))
}

/// Returns whether a range delete overlaps `lower..end`.
fn overlaps(changes: &Changes, table: Table, lower: &[u8], end: &[u8]) -> bool {
    !changes.ranges_in(table, lower, Some(end)).is_empty()
}

impl Index {
    /// The half-open key range of a run: from its fence to the next one.
    fn bounds(&self, at: RunPosition) -> (Vec<u8>, Vec<u8>) {
        let lower = [&self.prefix[..], &self.fences.run(at).fence].concat();
        let upper =
            self.fences.end(at).map_or_else(|| self.end.clone(), |end| [&self.prefix[..], end].concat());
        (lower, upper)
    }

    /// Applies a commit to the index. Returns false if the index must be dropped.
    fn follow(&mut self, name: &Name, notes: Option<&Notes>, changes: &Changes, seq: u64) -> bool {
        let head = match changes.get(Table::Keys(name.0), &name.1) {
            Some(Some(put)) => Head::decode(&put.value),
            _ => return false,
        };
        let Ok(head) = head else { return false };
        if redis::collection_prefix(name.0, head.collection) != self.prefix
            || overlaps(changes, self.table, &self.prefix, &self.end)
        {
            return false;
        }
        for (key, put) in changes.range(self.table, &self.prefix, Some(&self.end)) {
            let Some(stood) = notes.and_then(|notes| notes.get(key)).copied() else { return false };
            let stands = put.is_some();
            if stood != stands && !self.fences.change(part_of(key), stands) {
                return false;
            }
        }
        self.as_of = seq;
        self.fences.entries == head.count
    }
}

impl Keyspace {
    /// For tests: disables rank indexes, so that every rank is found by a scan.
    pub fn disable_rank_indexes(&mut self) {
        *self.ranks_and_txn().0 = Ranks::none();
    }

    /// For tests: returns whether a key has a rank index.
    pub fn has_ranks(&mut self, space: u8, key: &[u8]) -> bool {
        self.ranks_and_txn().0.has(space, key)
    }

    /// For tests: how often a rank index was used.
    pub fn rank_index_uses(&mut self) -> u64 {
        self.ranks_and_txn().0.uses
    }

    /// Writes an entry of a collection. `stands` says whether it already exists.
    pub fn put_entry(&mut self, table: Table, key: &[u8], value: Vec<u8>, stands: bool) {
        let (ranks, txn) = self.ranks_and_txn();
        ranks.note_first(txn.changes(), table, key, stands);
        txn.set(table, key, value);
    }

    /// Deletes an existing entry of a collection.
    pub fn delete_entry(&mut self, table: Table, key: &[u8]) {
        let (ranks, txn) = self.ranks_and_txn();
        ranks.note_first(txn.changes(), table, key, true);
        txn.delete(table, key);
    }
}

#[cfg(test)]
mod tests;
