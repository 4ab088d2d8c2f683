//! The operations that an embedded database and a cluster client have in common.

use nokv_core::formats::{CfId, Seq};
use nokv_core::read::point::Value;
use nokv_core::write::WriteBatch;
use nokv_core::{Error, ErrorKind, MemIndex, Result, Vfs};

use super::transaction::ATTEMPTS_MAX;
use super::{Db, Entry, Expiry, IterOptions, Snapshot, StatsSnapshot, Transaction, WriteOptions};

/// The basic key-value interface. The trait is object-safe, so the same program can use an embedded database
/// or a cluster. Unless an implementation provides batches, snapshots and transactions, they fail with
/// [`ErrorKind::Unsupported`].
///
/// ```
/// # use nokv_db as nokv;
/// # fn main() -> nokv::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// let db: Box<dyn nokv::CoreApi> = Box::new(nokv::Db::open(nokv::Options::new(dir.path()))?);
/// db.set(b"k", b"v")?;
/// assert!(db.get(b"k")?.is_some());
/// db.close()
/// # }
/// ```
pub trait CoreApi: Send + Sync {
    /// Sets a key in the default column family.
    ///
    /// # Errors
    /// As [`Db::set`].
    fn set(&self, key: &[u8], value: &[u8]) -> Result<()>;

    /// Sets a key in the default column family, with an expiry time.
    ///
    /// # Errors
    /// As [`Db::set_with_ttl`].
    fn set_with_ttl(&self, key: &[u8], value: &[u8], expiry: Expiry) -> Result<()>;

    /// Reads a key from the default column family.
    ///
    /// # Errors
    /// As [`Db::get_entry`].
    fn get(&self, key: &[u8]) -> Result<Option<Entry>>;

    /// Deletes a key from the default column family.
    ///
    /// # Errors
    /// As [`Db::del`].
    fn del(&self, key: &[u8]) -> Result<()>;

    /// Sets a key in column family `cf`.
    ///
    /// # Errors
    /// As [`Db::set_cf`].
    fn set_cf(&self, cf: CfId, key: &[u8], value: &[u8]) -> Result<()>;

    /// Reads a key from column family `cf`.
    ///
    /// # Errors
    /// As [`Db::get_entry`].
    fn get_cf(&self, cf: CfId, key: &[u8]) -> Result<Option<Entry>>;

    /// Deletes a key from column family `cf`.
    ///
    /// # Errors
    /// As [`Db::del_cf`].
    fn del_cf(&self, cf: CfId, key: &[u8]) -> Result<()>;

    /// An iterator over visible keys and values.
    ///
    /// # Errors
    /// As [`Db::iter`].
    fn iter(&self, options: IterOptions) -> Result<BoxedIter>;

    /// Commits `batch` atomically, as durably as [`CoreApi::set`]. Returns its position in commit order: a
    /// sequence number, or a cluster's timestamp.
    ///
    /// # Errors
    /// As [`Db::write`]. A cluster takes puts, with or without expiry, and deletes; other operations and
    /// preconditions fail with [`ErrorKind::Unsupported`].
    fn write_batch(&self, batch: WriteBatch) -> Result<Seq> {
        let _ = batch;
        Err(unsupported("batches"))
    }

    /// Takes a snapshot of the current state.
    ///
    /// # Errors
    /// As [`Db::snapshot`].
    fn snapshot(&self) -> Result<Box<dyn CoreSnapshot + '_>> {
        Err(unsupported("snapshots"))
    }

    /// Begins a serializable transaction. The caller commits it with [`CoreTransaction::commit`].
    ///
    /// # Errors
    /// As [`Db::begin`].
    fn begin(&self) -> Result<Box<dyn CoreTransaction + '_>> {
        Err(unsupported("transactions"))
    }

    /// Runs `body` in a transaction and commits it. After a conflict it runs `body` again, up to 100 attempts
    /// in total.
    ///
    /// # Errors
    /// The error returned by `body`; otherwise as [`CoreApi::begin`] and [`CoreTransaction::commit`].
    fn transaction(&self, body: &mut dyn FnMut(&mut dyn CoreTransaction) -> Result<()>) -> Result<()> {
        for _ in 0..ATTEMPTS_MAX {
            let mut tx = self.begin()?;
            body(&mut *tx)?;
            match tx.commit() {
                Err(error) if error.kind() == ErrorKind::Conflict => {}
                result => return result.map(drop),
            }
        }
        Err(Error::Conflict)
    }

    /// Returns a snapshot of the database's statistics.
    ///
    /// # Errors
    /// Never fails for an embedded database. Fails for a remote one that is unreachable.
    fn stats(&self) -> Result<StatsSnapshot>;

    /// Closes the database or the connection to it.
    ///
    /// # Errors
    /// As [`Db::close`].
    fn close(&self) -> Result<()>;
}

fn unsupported(what: &str) -> Error {
    let message = format!("this implementation of CoreApi does not support {what}");
    Error::Other { kind: ErrorKind::Unsupported, message }
}

/// The snapshot of [`CoreApi::snapshot`]: all its reads see the same state.
pub trait CoreSnapshot: Send + Sync {
    /// Reads `key`.
    ///
    /// # Errors
    /// As [`CoreApi::get_cf`].
    fn get(&self, cf: CfId, key: &[u8]) -> Result<Option<Value>>;

    /// An iterator over the snapshot's keys and values.
    ///
    /// # Errors
    /// As [`CoreApi::iter`].
    fn iter(&self, options: IterOptions) -> Result<BoxedIter>;

    /// The snapshot's position in commit order: it sees the commits up to this one.
    fn seq(&self) -> Seq;
}

/// The transaction of [`CoreApi::begin`]. It is optimistic and serializable: it reads a snapshot plus its own
/// writes, and commits only if nothing that it read has been written or has expired since. Dropping it
/// discards its writes.
pub trait CoreTransaction: Send {
    /// Reads `key`.
    ///
    /// # Errors
    /// As [`CoreApi::get_cf`].
    fn get(&mut self, cf: CfId, key: &[u8]) -> Result<Option<Value>>;

    /// An iterator that behaves as [`Transaction::iter`]: the commit validates the part of the range that it
    /// has passed.
    ///
    /// # Errors
    /// As [`CoreApi::iter`].
    fn iter(&self, options: IterOptions) -> Result<BoxedIter>;

    /// Sets `key` when the transaction commits.
    ///
    /// # Errors
    /// As [`Transaction::set`].
    fn set(&mut self, cf: CfId, key: &[u8], value: &[u8]) -> Result<()>;

    /// Sets `key` with an expiry time when the transaction commits. A TTL counts from this call.
    ///
    /// # Errors
    /// As [`Transaction::set`].
    fn set_with_ttl(&mut self, cf: CfId, key: &[u8], value: &[u8], expiry: Expiry) -> Result<()>;

    /// Removes `key` when the transaction commits.
    ///
    /// # Errors
    /// As [`Transaction::del`].
    fn del(&mut self, cf: CfId, key: &[u8]) -> Result<()>;

    /// Commits, as durably as [`CoreApi::set`], and returns the position in commit order. A read-only
    /// transaction always succeeds, and returns the position of its snapshot.
    ///
    /// # Errors
    /// [`ErrorKind::Conflict`]: nothing was written, begin again. On a cluster, a concurrent write of a key that the
    /// transaction only wrote is a conflict too. Otherwise as [`CoreApi::write_batch`].
    fn commit(self: Box<Self>) -> Result<Seq>;
}

/// The iterator of [`CoreApi::iter`].
pub type BoxedIter = Box<dyn Iterator<Item = Result<(Vec<u8>, Value)>> + Send>;

impl<V: Vfs, I: MemIndex> CoreApi for Db<V, I> {
    fn set(&self, key: &[u8], value: &[u8]) -> Result<()> {
        Self::set(self, key, value)
    }

    fn set_with_ttl(&self, key: &[u8], value: &[u8], expiry: Expiry) -> Result<()> {
        Self::set_with_ttl(self, key, value, expiry)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Entry>> {
        self.get_entry(CfId::DEFAULT, key)
    }

    fn del(&self, key: &[u8]) -> Result<()> {
        Self::del(self, key)
    }

    fn set_cf(&self, cf: CfId, key: &[u8], value: &[u8]) -> Result<()> {
        Self::set_cf(self, cf, key, value)
    }

    fn get_cf(&self, cf: CfId, key: &[u8]) -> Result<Option<Entry>> {
        self.get_entry(cf, key)
    }

    fn del_cf(&self, cf: CfId, key: &[u8]) -> Result<()> {
        Self::del_cf(self, cf, key)
    }

    fn iter(&self, options: IterOptions) -> Result<BoxedIter> {
        Ok(Box::new(Self::iter(self, options)?))
    }

    fn write_batch(&self, batch: WriteBatch) -> Result<Seq> {
        self.write(batch, &WriteOptions::default())
    }

    fn snapshot(&self) -> Result<Box<dyn CoreSnapshot + '_>> {
        Ok(Box::new(Self::snapshot(self)?))
    }

    fn begin(&self) -> Result<Box<dyn CoreTransaction + '_>> {
        Ok(Box::new(DbTransaction(Self::begin(self)?)))
    }

    fn transaction(&self, body: &mut dyn FnMut(&mut dyn CoreTransaction) -> Result<()>) -> Result<()> {
        self.retry_conflicts(&WriteOptions::default(), |tx| {
            let mut tx = DbTransaction(tx);
            Ok((body(&mut tx)?, tx.0))
        })
    }

    fn stats(&self) -> Result<StatsSnapshot> {
        Ok(Self::stats(self))
    }

    fn close(&self) -> Result<()> {
        Self::close(self)
    }
}

impl<V: Vfs, I: MemIndex> CoreSnapshot for Snapshot<V, I> {
    fn get(&self, cf: CfId, key: &[u8]) -> Result<Option<Value>> {
        Self::get(self, cf, key)
    }

    fn iter(&self, options: IterOptions) -> Result<BoxedIter> {
        Ok(Box::new(Self::iter(self, options)?))
    }

    fn seq(&self) -> Seq {
        Self::seq(self)
    }
}

/// A wrapper, because the trait's `get` takes `&mut self`, and would hide [`Transaction::get`] from a closure.
struct DbTransaction<'db, V: Vfs, I: MemIndex>(Transaction<'db, V, I>);

impl<V: Vfs, I: MemIndex> CoreTransaction for DbTransaction<'_, V, I> {
    fn get(&mut self, cf: CfId, key: &[u8]) -> Result<Option<Value>> {
        self.0.get(cf, key)
    }

    fn iter(&self, options: IterOptions) -> Result<BoxedIter> {
        Ok(Box::new(self.0.iter(options)?))
    }

    fn set(&mut self, cf: CfId, key: &[u8], value: &[u8]) -> Result<()> {
        self.0.set(cf, key, value)
    }

    fn set_with_ttl(&mut self, cf: CfId, key: &[u8], value: &[u8], expiry: Expiry) -> Result<()> {
        self.0.set_with_ttl(cf, key, value, expiry)
    }

    fn del(&mut self, cf: CfId, key: &[u8]) -> Result<()> {
        self.0.del(cf, key)
    }

    fn commit(self: Box<Self>) -> Result<Seq> {
        self.0.commit(&WriteOptions::default())
    }
}
