//! Commits transactions that exceed one write batch, such as `SPOP` or `RPUSH` of a million elements.
//!
//! The collection with the most changes is copied to a new collection number ahead of the commit
//! ([`super::build`]). The transaction is left with the new head and a range delete of the old elements, so
//! it fits and stays atomic.
//!
//! 1. An embedded database rebuilds after a batch is rejected as too large. On a worker it also rebuilds
//!    collections that are mostly new anyway. Everything else is committed unchanged.
//! 2. Every change to a collection saves its head, so the heads in a transaction identify the changed
//!    collections.
//! 3. If no collection has many changes, `layouts` removes what the optimized format added. If the batch is
//!    still too large, the whole transaction fails. On a cluster, nothing can be written ahead into a
//!    database that it flushes.
//!
//! A cluster uses the same mechanism to co-locate a small collection with its key, and to move a collection
//! away when an element name is too long for a co-located row.

use std::cmp::Reverse;

use nokv_core::formats::redis::counters::ENTRY_BYTES;
use nokv_core::formats::redis::stream::State;
use nokv_core::formats::redis::{self, Head, Kind};
use nokv_core::{Error, Result};

use super::backend::{CommitError, Table};
use super::build::Build;
use super::changes::{Changes, Put};
use super::keyspace::{Collection, Elements, Keyspace, has_scores, part_of, state_of};

mod layouts;

/// Overhead of a write, in addition to its key and value.
const WRITE_BYTES: usize = 16;
/// Maximum collections that one commit co-locates with their keys, and the maximum elements and bytes of
/// each.
const MOVED_MAX: usize = 4;
const MOVED_ELEMENTS_MAX: u64 = 1000;
const MOVED_BYTES_MAX: u64 = 256 << 10;

/// If a fork's transaction holds more memory than this, the fork rebuilds collections before it commits.
const AHEAD_FROM_BYTES: usize = 4 << 20;

/// A collection that the transaction changes.
struct Changed {
    space: u8,
    key: Vec<u8>,
    kind: Kind,
    expires_at: u64,
    head: Head,
    stream: State,
}

impl Changed {
    /// The half-open key range of its elements.
    fn bounds(&self) -> (Vec<u8>, Vec<u8>) {
        let at = |number| redis::collection_prefix(self.space, number).to_vec();
        (at(self.head.collection), at(self.head.collection + 1))
    }

    /// Adds up a measure of the keys and values of its changed rows.
    fn sum(&self, changes: &Changes, measure: impl Fn(&[u8], Option<&Put>) -> usize) -> usize {
        let (lower, upper) = self.bounds();
        let rows = [Table::Elements, Table::Scores]
            .into_iter()
            .flat_map(|table| changes.range(table, &lower, Some(&upper)));
        rows.map(|(key, put)| measure(key, put.as_ref())).sum()
    }

    /// Returns whether the head shows that the collection is cheap to move. A Bloom filter's head cannot show
    /// this.
    fn is_small(&self) -> bool {
        self.kind != Kind::Bloom
            && self.head.count <= MOVED_ELEMENTS_MAX
            && self.head.element_bytes().saturating_add(self.head.count.saturating_mul(ENTRY_BYTES))
                <= MOVED_BYTES_MAX
            && (self.head.longest as usize) < redis::NAME_BYTES_MAX / 2
    }
}

impl Keyspace {
    /// Commits the transaction, rebuilding collections until it fits.
    pub(super) fn commit_rebuilt(&mut self) -> std::result::Result<u64, CommitError> {
        let mut has_misfit = false;
        let mut may_shrink = true;
        loop {
            let result = self.txn().commit();
            let (changed, near_key) = match result {
                Err(CommitError::Store(Error::BatchTooLarge { .. })) => (self.most_changed(), true),
                Err(CommitError::Store(Error::KeyTooLarge(_))) => (self.misfit(), false),
                _ => return result,
            };
            if changed.is_none() && near_key && std::mem::take(&mut may_shrink) {
                self.write_layouts_ahead().map_err(CommitError::Store)?;
                continue;
            }
            let Some(changed) = changed else { return result };
            let number = self.new_number().map_err(CommitError::Store)?;
            self.rebuild(&changed, number, near_key && !has_misfit).map_err(CommitError::Store)?;
            has_misfit |= !near_key;
        }
    }

    /// Rebuilds large collections of which the transaction changes at least half, so that its commit is
    /// short. A commit blocks other writers, but rebuilding does not.
    ///
    /// # Errors
    /// The backend's error. The transaction must not commit then.
    pub fn rebuild_ahead(&mut self) -> Result<()> {
        while self.txn().memory() > AHEAD_FROM_BYTES
            && let Some(changed) = self.most_changed()
            && changed.kind != Kind::Bloom
            && 2 * changed.sum(self.txn().changes(), |_, _| 1) as u64 >= changed.head.count
        {
            let number = self.new_number()?;
            self.rebuild(&changed, number, true)?;
        }
        Ok(())
    }

    /// The collection with the most changes, if it has enough to be worth rebuilding and can be written
    /// before the commit.
    fn most_changed(&mut self) -> Option<Changed> {
        let next = self.next_number();
        let piece_bytes = self.builds().piece_bytes();
        let is_shared = self.is_shared();
        let changes = self.txn().changes();
        let bytes =
            |key: &[u8], put: Option<&Put>| key.len() + put.map_or(0, |put| put.value.len()) + WRITE_BYTES;
        let free = changed(changes).filter(|of| {
            !is_shared || !changes.hides(Table::Elements, &redis::collection_prefix(of.space, next))
        });
        let (bytes, most) =
            free.map(|of| (of.sum(changes, bytes), of)).min_by_key(|(bytes, _)| Reverse(*bytes))?;
        (bytes as u64 > piece_bytes).then_some(most)
    }

    /// Finds a collection with a new row whose key is too long for its current placement.
    fn misfit(&self) -> Option<Changed> {
        let changes = self.txn_ref().changes();
        let backend = self.txn_ref().backend();
        changed(changes)
            .find(|of| of.sum(changes, |key, put| usize::from(put.is_some() && !backend.fits(key))) > 0)
    }

    /// Co-locates the small collections that the transaction changes with their keys.
    pub(super) fn colocate_changed(&mut self) -> Result<()> {
        let changes = self.txn_ref().changes();
        let backend = self.txn_ref().backend();
        if !backend.is_shared() {
            return Ok(());
        }
        let away =
            changed(changes).filter(|of| of.is_small() && backend.is_away(of.head.collection, &of.key));
        for of in away.take(MOVED_MAX).collect::<Vec<_>>() {
            if of.kind == Kind::Stream && !self.has_few_rows(&of)? {
                continue;
            }
            // Allocation fails when disks are full. The move is optional, so skip it.
            let Ok(number) = self.new_number() else { break };
            self.rebuild(&of, number, true)?;
        }
        Ok(())
    }

    /// Scans the rows to check that a stream is cheap to move. Its head does not count consumers and pending
    /// entries.
    fn has_few_rows(&self, of: &Changed) -> Result<bool> {
        let (lower, upper) = of.bounds();
        let mut cursor = self.txn_ref().scan(Table::Elements, &lower, Some(&upper), false)?;
        let mut rows = 0;
        let mut bytes = 0;
        while cursor.advance()? {
            let key_bytes = cursor.key().len();
            rows += 1;
            bytes += (key_bytes + cursor.entry()?.value.len()) as u64;
            if rows > MOVED_ELEMENTS_MAX || bytes > MOVED_BYTES_MAX || key_bytes >= redis::NAME_BYTES_MAX / 2
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn new_number(&mut self) -> Result<u64> {
        let number = self.take_number();
        self.check_numbers()?;
        Ok(number)
    }

    /// Copies a collection, including uncommitted changes, to a new number and points its key at the copy.
    /// Returns the number as placed.
    fn rebuild(&mut self, old: &Changed, number: u64, near_key: bool) -> Result<u64> {
        let mut head = Head { collection: number, ..old.head };
        if near_key {
            head.collection = self.txn().backend().place_collection(head.collection, &old.key);
        }
        let collection = Collection {
            db: self.db_of(old.space),
            key: &old.key,
            kind: old.kind,
            expires_at: old.expires_at,
            head,
            stream: old.stream,
            exists: true,
            space: old.space,
            elements: Elements::of(old.kind, &head),
        };

        let prefix = collection.element(&[]);
        let mut build = Build::of(collection);
        let (lower, upper) = old.bounds();
        let tables: &[Table] = if has_scores(old.kind, &old.head) {
            &[Table::Elements, Table::Scores]
        } else {
            &[Table::Elements]
        };

        for table in tables {
            let mut cursor = self.txn().take_range(*table, &lower, &upper)?;
            while cursor.advance()? {
                let key = [&prefix, part_of(cursor.key())].concat();
                build.put(self, *table, &key, cursor.entry()?.value.into_vec())?;
            }
        }

        // Only the collection number changes. Effects and counts are already recorded.
        build.end(self);
        let value = build.collection.to_value();
        let put = Put { value, kind: old.kind as u8, expires_at: old.expires_at };
        self.txn().put(Table::Keys(old.space), &old.key, put);
        if old.expires_at != 0 {
            let at = redis::expiry_key(old.space, old.expires_at, &old.key);
            let value = redis::expiry_value(old.kind, build.collection.head.collection).to_vec();
            self.txn().set(Table::Expiries, &at, value);
        }
        Ok(head.collection)
    }
}

/// The collections in rows whose heads the transaction writes.
fn changed(changes: &Changes) -> impl Iterator<Item = Changed> {
    let keys = changes.tables().filter_map(|(table, writes)| match table {
        Table::Keys(space) => Some((space, writes)),
        _ => None,
    });
    keys.flat_map(|(space, writes)| {
        writes.iter().filter_map(move |(key, put)| {
            let put = put.as_ref().filter(|put| !redis::packed::is_packed(&put.value))?;
            let kind = Kind::from_byte(put.kind).filter(|kind| !kind.is_single())?;
            let head = Head::decode(&put.value).ok()?;
            let stream = state_of(kind, &put.value).ok()?;
            Some(Changed { space, key: key.clone(), kind, expires_at: put.expires_at, head, stream })
        })
    })
}
