//! A typed table in a snapshot, a batch or a transaction.

use std::borrow::Borrow;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::bounds::Bounds;
use super::{AsKey, Key, KeyPrefix, KeyRange, Range, Table, row_key, value};
use crate::{BuiltinIndex, Expiry, MemIndex, Result, Snapshot, StdFs, Transaction, Value, Vfs, WriteBatch};

/// A table as a snapshot sees it, from [`Table::at`].
///
/// # Errors
/// Its methods fail as those of [`Table`] do, and with [`InvalidArgument`](crate::Error::InvalidArgument) for a snapshot of another
/// database.
pub struct SnapshotTable<'a, K, T, V: Vfs = StdFs, I: MemIndex = BuiltinIndex> {
    pub(super) table: &'a Table<K, T, V, I>,
    pub(super) snapshot: &'a Snapshot<V, I>,
}

impl<K: Key, T: DeserializeOwned, V: Vfs, I: MemIndex> SnapshotTable<'_, K, T, V, I> {
    /// Reads the value of `key` at the snapshot, as [`Table::get`] does.
    pub fn get(&self, key: impl AsKey<K>) -> Result<Option<T>> {
        let key = row_key(&key);
        self.read(&key)?.map(|stored| value::decode(&self.table.name, &key, &stored)).transpose()
    }

    /// Returns whether `key` has a value at the snapshot, as [`Table::contains_key`] does.
    pub fn contains_key(&self, key: impl AsKey<K>) -> Result<bool> {
        Ok(self.read(&row_key(&key))?.is_some())
    }

    /// Iterates over all rows at the snapshot, as [`Table::iter`] does.
    pub fn iter(&self) -> Result<Range<K, T>> {
        self.range(..)
    }

    /// Iterates over the rows in `range` at the snapshot, as [`Table::range`] does.
    pub fn range(&self, range: impl KeyRange<K>) -> Result<Range<K, T>> {
        self.scan(range.bounds())
    }

    /// Iterates over the rows with `prefix` at the snapshot, as [`Table::prefix`] does.
    pub fn prefix(&self, prefix: impl KeyPrefix<K>) -> Result<Range<K, T>> {
        self.scan(Bounds::of_prefix(&prefix))
    }

    fn read(&self, key: &[u8]) -> Result<Option<Value>> {
        self.snapshot.get(&self.table.family, key)
    }

    fn scan(&self, bounds: Bounds) -> Result<Range<K, T>> {
        Ok(Range::new(&self.table.name, self.snapshot.range(&self.table.family, bounds)?))
    }
}

/// Adds writes of a table to a batch, from [`Table::in_batch`].
///
/// # Errors
/// Its methods fail for a value that cannot be stored, as [`Table::insert`] does, and as [`WriteBatch::put`].
/// The batch is then unchanged.
pub struct BatchTable<'a, K, T, V: Vfs = StdFs, I: MemIndex = BuiltinIndex> {
    pub(super) table: &'a Table<K, T, V, I>,
    pub(super) batch: &'a mut WriteBatch,
}

impl<K: Key, T, V: Vfs, I: MemIndex> BatchTable<'_, K, T, V, I> {
    /// Adds a put to the batch, as in [`Table::insert`].
    pub fn insert<B: Serialize + ?Sized>(&mut self, key: impl AsKey<K>, value: &B) -> Result<()>
    where
        T: Borrow<B>,
    {
        let Table { family, name, read_back, .. } = self.table;
        self.batch.put(family, row_key(&key), value::encode(name, value, *read_back)?)
    }

    /// Adds an expiring put to the batch, as in [`Table::insert_with_ttl`]. A TTL counts from this call, not
    /// from the commit.
    pub fn insert_with_ttl<B: Serialize + ?Sized>(
        &mut self,
        key: impl AsKey<K>,
        value: &B,
        expiry: Expiry,
    ) -> Result<()>
    where
        T: Borrow<B>,
    {
        let Table { family, name, read_back, .. } = self.table;
        let value = value::encode(name, value, *read_back)?;
        self.batch.put_expiring(family, row_key(&key), value, family.db.expires_at(expiry))
    }

    /// Adds a delete to the batch, as in [`Table::remove`].
    pub fn remove(&mut self, key: impl AsKey<K>) -> Result<()> {
        self.batch.delete(&self.table.family, row_key(&key))
    }

    /// Adds a range delete to the batch, as in [`Table::remove_range`].
    pub fn remove_range(&mut self, range: impl KeyRange<K>) -> Result<()> {
        self.batch.del_range(&self.table.family, range.bounds())
    }
}

/// A table in a transaction, from [`Table::in_tx`]. Reads see the transaction's own writes, and the commit
/// validates them as [`Transaction::get`] and [`Transaction::range`] describe. A [`Range`] does not borrow the
/// transaction, so a loop over it may write.
///
/// # Errors
/// Its methods fail as those of [`Table`] do, and with [`InvalidArgument`](crate::Error::InvalidArgument) for a transaction of
/// another database.
pub struct TransactionTable<'a, 'db, K, T, V: Vfs = StdFs, I: MemIndex = BuiltinIndex> {
    pub(super) table: &'a Table<K, T, V, I>,
    pub(super) tx: &'a mut Transaction<'db, V, I>,
}

impl<K: Key, T: DeserializeOwned, V: Vfs, I: MemIndex> TransactionTable<'_, '_, K, T, V, I> {
    /// Reads the value of `key` in the transaction, as [`Table::get`] does.
    pub fn get(&self, key: impl AsKey<K>) -> Result<Option<T>> {
        let key = row_key(&key);
        self.read(&key)?.map(|stored| value::decode(&self.table.name, &key, &stored)).transpose()
    }

    /// Returns whether `key` has a value in the transaction, as [`Table::contains_key`] does.
    pub fn contains_key(&self, key: impl AsKey<K>) -> Result<bool> {
        Ok(self.read(&row_key(&key))?.is_some())
    }

    /// Iterates over all rows in the transaction, as [`Table::iter`] does.
    pub fn iter(&self) -> Result<Range<K, T>> {
        self.range(..)
    }

    /// Iterates over the rows in `range` in the transaction, as [`Table::range`] does.
    pub fn range(&self, range: impl KeyRange<K>) -> Result<Range<K, T>> {
        self.scan(range.bounds())
    }

    /// Iterates over the rows with `prefix` in the transaction, as [`Table::prefix`] does.
    pub fn prefix(&self, prefix: impl KeyPrefix<K>) -> Result<Range<K, T>> {
        self.scan(Bounds::of_prefix(&prefix))
    }

    /// Sets `key` when the transaction commits, as in [`Table::insert`].
    pub fn insert<B: Serialize + ?Sized>(&mut self, key: impl AsKey<K>, value: &B) -> Result<()>
    where
        T: Borrow<B>,
    {
        let Table { family, name, read_back, .. } = self.table;
        self.tx.set(family, row_key(&key), value::encode(name, value, *read_back)?)
    }

    /// Sets `key` with an expiry when the transaction commits, as in [`Table::insert_with_ttl`]. A TTL counts
    /// from this call, not from the commit.
    pub fn insert_with_ttl<B: Serialize + ?Sized>(
        &mut self,
        key: impl AsKey<K>,
        value: &B,
        expiry: Expiry,
    ) -> Result<()>
    where
        T: Borrow<B>,
    {
        let Table { family, name, read_back, .. } = self.table;
        self.tx.set_with_ttl(family, row_key(&key), value::encode(name, value, *read_back)?, expiry)
    }

    /// Removes `key` when the transaction commits, as in [`Table::remove`].
    pub fn remove(&mut self, key: impl AsKey<K>) -> Result<()> {
        self.tx.del(&self.table.family, row_key(&key))
    }

    /// Removes all keys in `range` when the transaction commits, as [`Transaction::del_range`] does.
    pub fn remove_range(&mut self, range: impl KeyRange<K>) -> Result<()> {
        self.tx.del_range(&self.table.family, range.bounds())
    }

    fn read(&self, key: &[u8]) -> Result<Option<Value>> {
        self.tx.get(&self.table.family, key)
    }

    fn scan(&self, bounds: Bounds) -> Result<Range<K, T>> {
        Ok(Range::new(&self.table.name, self.tx.range(&self.table.family, bounds)?))
    }
}
