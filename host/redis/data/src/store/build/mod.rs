//! Bulk construction of collections that may exceed one write batch, such as the result of `SUNIONSTORE`.
//!
//! Elements without a head are invisible, so they can be written in pieces before the command commits. A
//! `building` record tracks them until the head is written:
//!
//! ```text
//! a. record and first piece   one batch, once more than one piece is buffered
//! b. further pieces           one batch each
//! c. the command's commit     remaining elements, head, deletion of the record, the command's other writes
//!
//! crash before a     nothing was written
//! crash from a to c  record and elements but no head: Keyspace::open removes both
//! crash after c      complete collection, no record
//! ```
//! A command that fails or conflicts leaves the same state as a crash before c. So does dropping the builder
//! and committing the rest of the transaction. `Builds::sweep` cleans up when the next transaction begins:
//!
//! ```text
//! d. delete elements and record   one batch of range deletes; skipped if the record is gone, since c committed
//!
//! crash before d     same as between a and c
//! crash after d      nothing is left
//! ```
//! On a backend without range deletes, d takes many batches and the last one deletes the record. Such a
//! backend also deletes large collections this way, by writing a record for them.
//!
//! 1. A collection that fits in one piece is written entirely by the command's commit.
//! 2. The commit of a flush would delete what is written ahead, so the flush spares the new collection. On a
//!    cluster it cannot, and nothing is written ahead.
//! 3. Another server treats every record as abandoned when it starts. It rewrites the record before deleting
//!    anything, and c commits only if the record is unchanged.

use nokv_core::Result;
use nokv_core::formats::redis::{self, Kind};

use super::backend::{Backend, BatchLimit, CommitError, Conditions, Table, Unchanged};
use super::changes::{Changes, Put};
use super::field_expiry::{BY_TIME_VALUE, by_field, by_time};
use super::keyspace::{Collection, Keyspace};
use crate::fail::Answer;

/// Piece size in bytes, unless the backend's batch limit requires less.
const PIECE_BYTES: u64 = 1 << 20;
/// Upper bound on the overhead of a write, in addition to its key and value.
pub(super) const WRITE_BYTES: u64 = 32;
/// Key bytes, including per-write overhead, that one sweep step deletes on a backend without range deletes.
const STEP_BYTES: usize = 256 << 10;

/// The tables that hold the rows of collections.
pub(super) const ROW_TABLES: [Table; 2] = [Table::Elements, Table::Scores];

/// Space and collection number.
type Which = (u8, u64);

/// Tracks collections whose elements were written before the commit and whose head is not committed yet.
#[derive(Debug)]
pub(super) struct Builds {
    /// Collections of the current transaction that have no head.
    open: Vec<Which>,
    /// Collections whose head the current transaction writes.
    pub(super) finished: Vec<Which>,
    /// The collection numbers that the current transaction has allocated.
    pub(super) created: Vec<u64>,
    /// Orphans of earlier transactions, waiting to be swept.
    left: Vec<Which>,
    piece_bytes: u64,
}

impl Builds {
    /// Derives the piece size from the backend's batch limit.
    pub(super) fn new(limit: BatchLimit) -> Self {
        // The last partial piece shares a batch with the command's other writes, so leave space for both.
        let by_writes = (limit.writes / 4).saturating_mul(WRITE_BYTES);
        let piece_bytes = PIECE_BYTES.min(limit.bytes / 4).min(by_writes);
        Self { open: Vec::new(), finished: Vec::new(), created: Vec::new(), left: Vec::new(), piece_bytes }
    }

    /// Piece size in bytes.
    pub(super) const fn piece_bytes(&self) -> u64 {
        self.piece_bytes
    }

    /// Called when the transaction has committed. Its collections without a head become orphans.
    pub(super) fn committed(&mut self) {
        self.finished.clear();
        self.created.clear();
        self.left.append(&mut self.open);
    }

    /// Called when the transaction did not commit. All its collections become orphans.
    pub(super) fn abandoned(&mut self) {
        self.left.append(&mut self.open);
        self.left.append(&mut self.finished);
        self.created.clear();
    }

    /// Records that the transaction deletes a collection. Its elements are swept later.
    pub(super) fn dropped(&mut self, space: u8, collection: u64) {
        self.open.push((space, collection));
    }

    /// Records an orphan left by an earlier process.
    pub(super) fn found(&mut self, space: u8, collection: u64) {
        self.left.push((space, collection));
    }

    /// Takes over the orphans of another keyspace.
    pub(super) fn take_leftovers(&mut self, other: &mut Self) {
        self.left.append(&mut other.left);
    }

    /// Forgets the orphans, because another server is handling them.
    pub(super) fn forget_found(&mut self) {
        self.left.clear();
    }

    /// Deletes some or all orphaned elements.
    ///
    /// # Errors
    /// A storage operation failed. The next sweep handles the remaining orphans.
    pub(super) fn sweep(&mut self, backend: &dyn Backend) -> Result<()> {
        if !backend.has_range_deletes() {
            return self.sweep_some(backend);
        }
        while let Some((space, collection)) = self.left.last().copied() {
            let name = record_name(collection);
            if backend.get(Table::System, &name)?.is_some() {
                let lower = redis::collection_prefix(space, collection);
                let upper = redis::collection_prefix(space, collection + 1);
                let mut changes = Changes::default();
                changes.delete_range(Table::Elements, &lower, Some(&upper));
                changes.delete_range(Table::Scores, &lower, Some(&upper));
                changes.delete(Table::System, &name);
                match backend.commit(&changes, &Conditions::NONE) {
                    Ok(_) => {}
                    Err(CommitError::Conflict) => return Ok(()),
                    Err(CommitError::Store(error)) => return Err(error),
                }
            }
            self.left.pop();
        }
        Ok(())
    }

    /// One sweep step using point deletes.
    fn sweep_some(&mut self, backend: &dyn Backend) -> Result<()> {
        let Some((space, collection)) = self.left.last().copied() else { return Ok(()) };
        let name = record_name(collection);

        let since = backend.begin();
        let mut changes = Changes::default();
        let mut room = STEP_BYTES;
        if backend.get(Table::System, &name)?.is_some() {
            let lower = redis::collection_prefix(space, collection);
            let upper = redis::collection_prefix(space, collection + 1);
            for table in [Table::Elements, Table::Scores] {
                let mut cursor = backend.scan_keys(table, &lower, Some(&upper))?;
                while room > 0 && cursor.advance()? {
                    changes.delete(table, cursor.key());
                    room = room.saturating_sub(cursor.key().len() + WRITE_BYTES as usize);
                }
            }

            if room > 0 {
                changes.delete(Table::System, &name);
            }
            // A commit whose response was lost may have completed the collection in the meantime.
            let mut unchanged = Conditions::NONE;
            unchanged.push(Table::System, &name, since);
            match backend.commit(&changes, &unchanged) {
                Ok(_) => {}
                Err(CommitError::Conflict) => return Ok(()),
                Err(CommitError::Store(error)) => return Err(error),
            }
        }

        if room > 0 {
            self.left.pop();
        }
        Ok(())
    }
}

/// The key of a collection's `building` record.
pub(super) fn record_name(collection: u64) -> Vec<u8> {
    [redis::SYSTEM_BUILDING, &collection.to_be_bytes()].concat()
}

/// A collection builder. [`Build::finish`] stores the result under its key. If the builder is dropped
/// instead, its elements are cleaned up.
#[derive(Debug)]
pub struct Build<'k> {
    /// The collection. The caller sets its expiry, flags and ends; the builder tracks element count and
    /// lengths.
    pub collection: Collection<'k>,
    pending: Changes,
    /// Upper bound on the batch size of `pending`.
    pending_bytes: u64,
    /// The sequence number of the first piece, once it has been written.
    ahead: Option<u64>,
}

impl Build<'_> {
    /// Adds an element, which must be a new one.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn element(&mut self, keys: &mut Keyspace, part: &[u8], value: Vec<u8>) -> Answer<()> {
        if self.collection.kind == Kind::List {
            self.collection.note_length(value.len());
        } else {
            self.collection.note_pair(part.len(), value.len());
        }
        self.collection.head.count += 1;
        if self.add_packed(keys, part, &value)? {
            return Ok(());
        }
        self.collection.note_order(part, true);
        let key = self.collection.element(part);
        Ok(self.put(keys, Table::Elements, &key, value)?)
    }

    /// Adds an element to a packed collection. Returns false if the collection is in rows, or now needs them.
    fn add_packed(&mut self, keys: &mut Keyspace, part: &[u8], value: &[u8]) -> Result<bool> {
        if self.collection.is_outgrown_by(part, value) {
            self.unpack(keys)?;
        }
        Ok(self.collection.add_packed(part, value))
    }

    /// Stores the elements as rows from now on.
    pub(crate) fn unpack(&mut self, keys: &mut Keyspace) -> Result<()> {
        for (table, key, value) in keys.take_packed(&mut self.collection) {
            self.put(keys, table, &key, value)?;
        }
        Ok(())
    }

    /// Adds a member of a sorted set, which must be a new one.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn scored(&mut self, keys: &mut Keyspace, member: &[u8], score: f64) -> Answer<()> {
        self.collection.note_length(member.len());
        let bits = redis::score_to_bits(score);
        self.collection.note_score(bits);
        self.collection.head.count += 1;
        let value = (score + 0.0).to_le_bytes();
        if self.add_packed(keys, member, &value)? {
            return Ok(());
        }
        let key = self.collection.score(bits, member);
        self.put(keys, Table::Scores, &key, Vec::new())?;
        let key = self.collection.element(member);
        Ok(self.put(keys, Table::Elements, &key, value.to_vec())?)
    }

    /// Sets the expiry of a field that was already added. The time may be in the past.
    pub(crate) fn field_expiry(&mut self, keys: &mut Keyspace, field: &[u8], time: u64) -> Answer<()> {
        self.unpack(keys)?;
        keys.count_field_expiry(&mut self.collection, time);
        let key = self.collection.element(&by_time(time, field));
        self.put(keys, Table::Scores, &key, BY_TIME_VALUE.to_vec())?;
        let key = self.collection.element(&by_field(field));
        Ok(self.put(keys, Table::Scores, &key, time.to_le_bytes().to_vec())?)
    }

    /// Adds an encoded stream row. The caller must update the head.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn part(&mut self, keys: &mut Keyspace, part: &[u8], value: Vec<u8>) -> Answer<()> {
        self.unpack(keys)?;
        let key = self.collection.element(part);
        Ok(self.put(keys, Table::Elements, &key, value)?)
    }

    /// Adds an encoded row of the collection. The caller must update the head.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub(super) fn put(
        &mut self,
        keys: &mut Keyspace,
        table: Table,
        key: &[u8],
        value: Vec<u8>,
    ) -> Result<()> {
        if !keys.txn().backend().fits(key) {
            // The row key is too long here. The commit will move the collection to a number under which it
            // fits.
            keys.txn().set(table, key, value);
            return Ok(());
        }
        self.pending_bytes += (key.len() + value.len()) as u64 + WRITE_BYTES;
        self.pending.put(table, key, Put { value, kind: 0, expires_at: 0 });
        if self.pending_bytes > keys.builds().piece_bytes {
            self.write_ahead(keys, key)?;
        }
        Ok(())
    }

    /// Commits the buffered piece ahead of the transaction, with the `building` record if it is the first.
    fn write_ahead(&mut self, keys: &mut Keyspace, key: &[u8]) -> Result<()> {
        // A non-blocking attempt may be a trial run, which must store nothing. A cluster's backend decides by
        // itself.
        if !keys.is_blocking() && !keys.is_shared() {
            return Err(nokv_core::Error::WouldBlock);
        }
        keys.check_numbers()?;

        if self.ahead.is_none() {
            let space = self.collection.space();
            let collection = self.collection.head.collection;
            if !keys.is_shared() {
                keys.txn().spare_new_collection(space, collection);
            } else if ROW_TABLES.iter().any(|table| keys.txn().changes().hides(*table, key)) {
                self.move_to(keys);
                return Ok(());
            }

            let record = Put { value: vec![space], kind: 0, expires_at: 0 };
            self.pending.put(Table::System, &record_name(collection), record);
            // Register first: a write that reports an error may still have been applied.
            keys.builds().open.push((space, collection));
        }

        self.pending.note_command(!keys.txn().changes().uses_reserve());
        // ORDER: the `building` record is written in the same batch as the first piece.
        let seq = keys.txn().write_ahead(&self.pending)?;
        self.ahead.get_or_insert(seq);
        self.pending.clear();
        self.pending_bytes = 0;
        Ok(())
    }

    /// Moves the buffered writes into the transaction.
    fn move_to(&mut self, keys: &mut Keyspace) {
        self.pending_bytes = 0;
        keys.txn().put_all(&mut self.pending);
    }
}

impl<'k> Build<'k> {
    /// Starts a builder. The collection's number must be unused.
    pub(super) fn of(collection: Collection<'k>) -> Self {
        Self { collection, pending: Changes::default(), pending_bytes: 0, ahead: None }
    }

    /// Stores the collection under its key, in the transaction. The key's old value must already be removed.
    /// An empty collection creates no key.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn finish(mut self, keys: &mut Keyspace) -> Answer<Collection<'k>> {
        self.end(keys);
        keys.save(&self.collection)?;
        self.collection.exists = self.collection.head.count > 0;
        Ok(self.collection)
    }

    /// Adds the remaining elements and the deletion of the `building` record to the transaction. The caller
    /// writes the head.
    pub(super) fn end(&mut self, keys: &mut Keyspace) {
        self.move_to(keys);
        if let Some(since) = self.ahead {
            let which = (self.collection.space(), self.collection.head.collection);
            let name = record_name(which.1);
            // ORDER: the record is deleted in the batch that writes the head.
            keys.txn().delete(Table::System, &name);
            keys.txn().require(Unchanged { table: Table::System, key: name, since });
            let builds = keys.builds();
            builds.open.retain(|open| *open != which);
            builds.finished.push(which);
        }
    }
}

impl Keyspace {
    /// Returns whether orphaned elements are waiting for [`Keyspace::begin`] to sweep them.
    pub const fn has_leftovers(&mut self) -> bool {
        !self.builds().left.is_empty()
    }

    /// The deleted collections whose elements are still stored, besides those of a running cleanup.
    pub const fn leftovers(&mut self) -> usize {
        self.builds().left.len()
    }

    /// Begins a new collection for `key`; see [`Build::finish`].
    pub fn build<'k>(&mut self, db: u8, key: &'k [u8], kind: Kind) -> Build<'k> {
        Build::of(self.new_collection(db, key, kind))
    }
}

#[cfg(test)]
mod tests;
