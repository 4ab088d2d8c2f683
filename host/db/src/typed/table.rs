//! The handle of a typed table, and its operations on the current state.

use std::borrow::Borrow;
use std::marker::PhantomData;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::bounds::Bounds;
use super::{
    AsKey, BatchTable, Key, KeyPrefix, KeyRange, Range, SnapshotTable, TransactionTable, row_key, value,
};
use crate::{
    BuiltinIndex, CfId, Db, Expiry, Family, MemIndex, Result, Snapshot, StdFs, Transaction, Vfs, WriteBatch,
};

/// An ordered map from `K` to `T` in a database, from [`Db::open_table`]. Like [`Db`], it is a cheap handle
/// that threads can share, and it keeps the database open.
///
/// Each call stands alone. To combine calls, also on several tables, use [`Table::at`], [`Table::in_batch`]
/// or [`Table::in_tx`].
pub struct Table<K, T, V: Vfs = StdFs, I: MemIndex = BuiltinIndex> {
    pub(super) family: Family<V, I>,
    pub(super) name: Arc<str>,
    pub(super) read_back: value::ReadBack,
    types: PhantomData<fn() -> (K, T)>,
}

impl<K: Key, T: Serialize + DeserializeOwned, V: Vfs, I: MemIndex> Table<K, T, V, I> {
    pub(super) fn new(db: Db<V, I>, name: &str, cf: CfId) -> Self {
        Self {
            family: Family { db, id: cf },
            name: name.into(),
            read_back: value::read_back::<T>,
            types: PhantomData,
        }
    }

    /// The name that the table was opened with.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Reads the value of `key`.
    ///
    /// # Errors
    /// [`WrongType`](crate::ErrorKind::WrongType) if the stored value is not a `T`; otherwise as
    /// [`Db::get_cf`].
    pub fn get(&self, key: impl AsKey<K>) -> Result<Option<T>> {
        let key = row_key(&key);
        self.family.get(&key)?.map(|stored| value::decode(&self.name, &key, &stored)).transpose()
    }

    /// Returns whether `key` has a value, without decoding it.
    ///
    /// # Errors
    /// As [`Db::get_cf`].
    pub fn contains_key(&self, key: impl AsKey<K>) -> Result<bool> {
        Ok(self.family.get(row_key(&key))?.is_some())
    }

    /// Iterates over all rows.
    ///
    /// # Errors
    /// As [`Db::iter`].
    pub fn iter(&self) -> Result<Range<K, T>> {
        self.range(..)
    }

    /// Iterates over the rows whose keys are in `range`.
    ///
    /// # Errors
    /// As [`Db::iter`].
    pub fn range(&self, range: impl KeyRange<K>) -> Result<Range<K, T>> {
        Ok(Range::new(&self.name, self.family.range(range.bounds())?))
    }

    /// Iterates over the rows whose keys start with `prefix`.
    ///
    /// # Errors
    /// As [`Db::iter`].
    pub fn prefix(&self, prefix: impl KeyPrefix<K>) -> Result<Range<K, T>> {
        Ok(Range::new(&self.name, self.family.range(Bounds::of_prefix(&prefix))?))
    }

    /// Sets `key` to `value`, which is a `&T` or a borrowed form such as `&str`. Does not read the old value.
    ///
    /// # Errors
    /// [`InvalidArgument`](crate::Error::InvalidArgument) if `value` fails to serialize, could not be read
    /// back, or is nested more than 128 levels deep; otherwise as [`Db::set_cf`].
    pub fn insert<B: Serialize + ?Sized>(&self, key: impl AsKey<K>, value: &B) -> Result<()>
    where
        T: Borrow<B>,
    {
        self.family.db.write_one(self.family.id, |batch| self.in_batch(batch).insert(key, value))
    }

    /// Like [`Table::insert`], but the row expires.
    ///
    /// # Errors
    /// As [`Table::insert`].
    pub fn insert_with_ttl<B: Serialize + ?Sized>(
        &self,
        key: impl AsKey<K>,
        value: &B,
        expiry: Expiry,
    ) -> Result<()>
    where
        T: Borrow<B>,
    {
        self.family
            .db
            .write_one(self.family.id, |batch| self.in_batch(batch).insert_with_ttl(key, value, expiry))
    }

    /// Removes `key`, if it exists.
    ///
    /// # Errors
    /// As [`Db::del_cf`].
    pub fn remove(&self, key: impl AsKey<K>) -> Result<()> {
        self.family.del(row_key(&key))
    }

    /// Removes all keys in `range` with one write, without reading them. `remove_range(..)` empties the
    /// table.
    ///
    /// # Errors
    /// As [`Db::del_range`].
    pub fn remove_range(&self, range: impl KeyRange<K>) -> Result<()> {
        self.family.del_range(range.bounds())
    }

    /// The table as `snapshot` sees it.
    pub const fn at<'a>(&'a self, snapshot: &'a Snapshot<V, I>) -> SnapshotTable<'a, K, T, V, I> {
        SnapshotTable { table: self, snapshot }
    }

    /// Adds writes of this table to `batch`. Commit it with [`Db::write`] on this table's database.
    pub const fn in_batch<'a>(&'a self, batch: &'a mut WriteBatch) -> BatchTable<'a, K, T, V, I> {
        BatchTable { table: self, batch }
    }

    /// Reads and writes the table in the transaction `tx`.
    pub const fn in_tx<'a, 'db>(
        &'a self,
        tx: &'a mut Transaction<'db, V, I>,
    ) -> TransactionTable<'a, 'db, K, T, V, I> {
        TransactionTable { table: self, tx }
    }
}

impl<K, T, V: Vfs, I: MemIndex> Clone for Table<K, T, V, I> {
    fn clone(&self) -> Self {
        Self { family: self.family.clone(), name: self.name.clone(), ..*self }
    }
}

impl<K, T, V: Vfs, I: MemIndex> std::fmt::Debug for Table<K, T, V, I> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Table").field("db", &self.family.db).field("name", &self.name).finish_non_exhaustive()
    }
}
