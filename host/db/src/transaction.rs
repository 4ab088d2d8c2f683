//! Optimistic transactions. Reads use a snapshot and writes are buffered in a batch. The commit checks that no key that
//! was read has changed.

use std::collections::BTreeMap;

use nokv_core::formats::{CfId, KeyBuf, KeyRef, Seq, Version};
use nokv_core::read::point::Value;
use nokv_core::write::WriteBatch;
use nokv_core::{MemIndex, Result, Vfs};

use super::{Db, Snapshot, WriteOptions};

/// An optimistic transaction. Reads see a snapshot taken at its start, plus its own writes. The commit fails with
/// [`Conflict`](nokv_core::Error::Conflict) if a key that it read has been written since. Dropping it discards its
/// writes.
pub struct Transaction<'db, V: Vfs, I: MemIndex> {
    db: &'db Db<V, I>,
    snapshot: Snapshot<V, I>,
    batch: WriteBatch,
    /// The transaction's buffered writes; `None` is a delete.
    written: BTreeMap<KeyBuf, Option<Vec<u8>>>,
    read: BTreeMap<KeyBuf, ()>,
}

impl<'db, V: Vfs, I: MemIndex> Transaction<'db, V, I> {
    pub(crate) const fn new(db: &'db Db<V, I>, snapshot: Snapshot<V, I>) -> Self {
        Self { db, snapshot, batch: WriteBatch::new(), written: BTreeMap::new(), read: BTreeMap::new() }
    }

    /// Reads `key`. Unless the transaction has already written the key, it is added to the read set that the commit
    /// validates.
    ///
    /// # Errors
    /// As [`Db::get_cf`].
    pub fn get(&mut self, cf: CfId, key: &[u8]) -> Result<Option<Value>> {
        let at = KeyRef::new(cf, key).to_buf();
        if let Some(own) = self.written.get(&at) {
            return Ok(own.clone().map(Value::owned));
        }
        let entry = self.db.get_at(&self.snapshot, cf, key, Version::MAX)?;
        self.read.insert(at, ());
        Ok(entry.map(|e| e.value))
    }

    /// Sets `key` when the transaction commits.
    ///
    /// # Errors
    /// As [`WriteBatch::put`].
    pub fn set(&mut self, cf: CfId, key: &[u8], value: &[u8]) -> Result<()> {
        self.batch.put(cf, key, value)?;
        self.written.insert(KeyRef::new(cf, key).to_buf(), Some(value.to_vec()));
        Ok(())
    }

    /// Removes `key` when the transaction commits.
    ///
    /// # Errors
    /// As [`WriteBatch::delete`].
    pub fn del(&mut self, cf: CfId, key: &[u8]) -> Result<()> {
        self.batch.delete(cf, key)?;
        self.written.insert(KeyRef::new(cf, key).to_buf(), None);
        Ok(())
    }

    /// Adds `key` to the read set without reading it: the commit fails if the key has changed since the transaction
    /// began.
    pub fn require_unchanged(&mut self, cf: CfId, key: &[u8]) {
        self.read.insert(KeyRef::new(cf, key).to_buf(), ());
    }

    /// The sequence number of the transaction's snapshot.
    pub const fn seq(&self) -> Seq {
        self.snapshot.seq()
    }

    /// Commits the transaction. A read-only transaction always succeeds, because it read one consistent snapshot.
    ///
    /// # Errors
    /// [`Conflict`](nokv_core::Error::Conflict) if a key in the read set has changed; otherwise as [`Db::write`].
    pub fn commit(mut self, options: &WriteOptions) -> Result<Seq> {
        if self.batch.is_empty() {
            return Ok(self.snapshot.seq());
        }
        for key in self.read.keys() {
            self.batch.require_unchanged(key.cf, &key.user_key, self.snapshot.seq());
        }
        self.db.write(self.batch, options)
    }
}
