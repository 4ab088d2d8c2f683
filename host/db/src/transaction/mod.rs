//! Optimistic transactions. Reads use a snapshot and writes are buffered in a batch. The commit checks that no key and
//! no range that was read has changed.

use std::borrow::Cow;
use std::collections::BTreeSet;

use nokv_core::formats::{CfId, KeyBuf, KeyRef, Seq, Version};
use nokv_core::read::point::Value;
use nokv_core::write::WriteBatch;
use nokv_core::{MemIndex, Result, Vfs};

use super::{Db, Entry, Expiry, IterOptions, Snapshot, WriteOptions, expiry_of};

mod iter;
mod priority;
mod ranges;
mod state;

pub use iter::{ScannedRow, TransactionIter};
pub use priority::Attempts;
pub(crate) use priority::WriteAdmission;
pub use ranges::ScannedRange;
pub use state::TransactionState;

/// How often a transaction's closure runs before its conflict is returned.
pub(crate) const ATTEMPTS_MAX: usize = 100;

/// An optimistic, serializable transaction. Reads see a snapshot taken at its start, plus its own writes. The commit
/// fails with [`Conflict`](nokv_core::Error::Conflict) if a key or a range that it read has been written since.
/// Dropping it discards its writes.
pub struct Transaction<'db, V: Vfs, I: MemIndex> {
    snapshot: Snapshot<V, I>,
    batch: WriteBatch,
    state: TransactionState,
    read: BTreeSet<KeyBuf>,
    db: Cow<'db, Db<V, I>>,
}

impl<'db, V: Vfs, I: MemIndex> Transaction<'db, V, I> {
    pub(crate) fn new(db: &'db Db<V, I>, snapshot: Snapshot<V, I>) -> Self {
        let (batch, state) = (WriteBatch::new(), TransactionState::default());
        Self { snapshot, batch, state, read: BTreeSet::new(), db: Cow::Borrowed(db) }
    }

    /// Gives the transaction its own handle to the database, so that it can be stored or moved to another thread.
    pub fn into_owned(self) -> Transaction<'static, V, I> {
        let Self { snapshot, batch, state, read, db } = self;
        Transaction { snapshot, batch, state, read, db: Cow::Owned(db.into_owned()) }
    }

    /// Reads `key`. Unless the transaction has already written the key, it is added to the read set that the commit
    /// validates. Its expiry before the commit is no conflict.
    ///
    /// # Errors
    /// As [`Db::get_cf`].
    pub fn get(&mut self, cf: CfId, key: &[u8]) -> Result<Option<Value>> {
        Ok(self.read(cf, key)?.0)
    }

    /// Like [`Transaction::get`], but the transaction must commit before the value expires.
    pub(crate) fn get_until_expiry(&mut self, cf: CfId, key: &[u8]) -> Result<Option<Value>> {
        let (value, expires_at) = self.read(cf, key)?;
        expires_at.into_iter().for_each(|at| self.batch.require_before(at));
        Ok(value)
    }

    /// Returns the value of `key` and its expiry time.
    fn read(&mut self, cf: CfId, key: &[u8]) -> Result<(Option<Value>, Option<u64>)> {
        let at = KeyRef::new(cf, key).to_buf();
        if let Some(own) = self.state.get(&at) {
            return Ok((own, None));
        }
        let entry = self.db.get_at(&self.snapshot, cf, key, Version::MAX)?;
        self.read.insert(at);
        Ok(entry.map_or((None, None), |Entry { value, expires_at, .. }| (Some(value), expires_at)))
    }

    /// Iterates over the snapshot, merged with the writes that the transaction has made so far. The iterator does not
    /// borrow the transaction, so a loop over it may write; it does not see those later writes.
    ///
    /// The commit validates the part of the range that the iterator has passed: up to the last key that it returned, or
    /// all of it once it has returned `None`. Any write there is a conflict, also of a new key. So is the expiry of a
    /// key that it returned.
    ///
    /// # Errors
    /// As [`Db::iter`].
    ///
    /// ```
    /// # use nokv_db as nokv;
    /// # fn main() -> nokv::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let db = nokv::Db::open(nokv::Options::new(dir.path()))?;
    /// use nokv::{CfId, IterOptions};
    /// db.set(b"job/1", b"first")?;
    /// let oldest = db.transaction(|tx| {
    ///     let mut jobs = tx.iter(IterOptions { prefix: Some(b"job/".to_vec()), ..Default::default() })?;
    ///     let Some((key, job)) = jobs.next().transpose()? else { return Ok(None) };
    ///     tx.del(CfId::DEFAULT, &key)?; // jobs that are appended meanwhile cause no conflict
    ///     Ok(Some(job))
    /// })?;
    /// assert_eq!(oldest.as_deref(), Some(&b"first"[..]));
    /// # Ok(())
    /// # }
    /// ```
    pub fn iter(&self, options: IterOptions) -> Result<TransactionIter> {
        let mut stored = self.db.iter_at(&self.snapshot, options.clone())?;
        let rows = std::iter::from_fn(move || {
            let pair = stored.next()?;
            Some(pair.map(|(key, value)| (key, value, expiry_of(stored.expires_at()))))
        });
        Ok(self.state.iter(options, Box::new(rows)))
    }

    /// Sets `key` when the transaction commits.
    ///
    /// # Errors
    /// As [`WriteBatch::put`].
    pub fn set(&mut self, cf: CfId, key: &[u8], value: &[u8]) -> Result<()> {
        self.batch.put(cf, key, value)?;
        self.state.write(cf, key, Some(value));
        Ok(())
    }

    /// Sets `key` with an expiry time when the transaction commits. A TTL counts from this call.
    ///
    /// # Errors
    /// As [`WriteBatch::put`].
    pub fn set_with_ttl(&mut self, cf: CfId, key: &[u8], value: &[u8], expiry: Expiry) -> Result<()> {
        self.set_expiring(cf, key, value, self.db.expires_at(expiry))
    }

    /// Like [`Transaction::set`], with an expiry time in Unix milliseconds (0 for none). The transaction's reads evaluate
    /// it as of the snapshot.
    pub(crate) fn set_expiring(&mut self, cf: CfId, key: &[u8], value: &[u8], expires_at: u64) -> Result<()> {
        self.batch.put_expiring(cf, key, value, expires_at)?;
        let is_live = expiry_of(expires_at).is_none_or(|at| at > self.snapshot.0.time_ms());
        self.state.write(cf, key, is_live.then_some(value));
        Ok(())
    }

    #[cfg(feature = "typed")]
    pub(crate) const fn snapshot(&self) -> &Snapshot<V, I> {
        &self.snapshot
    }

    /// Removes `key` when the transaction commits.
    ///
    /// # Errors
    /// As [`WriteBatch::delete`].
    pub fn del(&mut self, cf: CfId, key: &[u8]) -> Result<()> {
        self.batch.delete(cf, key)?;
        self.state.write(cf, key, None);
        Ok(())
    }

    /// Adds `key` to the read set without reading it: the commit fails if the key has changed since the transaction
    /// began.
    pub fn require_unchanged(&mut self, cf: CfId, key: &[u8]) {
        self.read.insert(KeyRef::new(cf, key).to_buf());
    }

    /// The sequence number of the transaction's snapshot.
    pub const fn seq(&self) -> Seq {
        self.snapshot.seq()
    }

    /// Commits the transaction. A read-only transaction always succeeds, because it read one consistent snapshot.
    ///
    /// # Errors
    /// [`Conflict`](nokv_core::Error::Conflict) if a key or a range in the read set has changed; otherwise as
    /// [`Db::write`].
    pub fn commit(mut self, options: &WriteOptions) -> Result<Seq> {
        let since = self.snapshot.seq();
        if self.batch.is_empty() {
            return Ok(since);
        }
        self.require_reads_unchanged();
        self.db.write(self.batch, options)
    }

    /// Like [`Transaction::commit`], but may be called again after `DeadlineExceeded`. Drop the transaction after any
    /// other result.
    #[doc(hidden)]
    pub fn try_commit(&mut self, options: &WriteOptions) -> Result<Seq> {
        if self.batch.is_empty() {
            return Ok(self.snapshot.seq());
        }
        self.require_reads_unchanged();
        self.db.write(self.batch.clone(), options)
    }

    /// Moves the read set into the batch's preconditions.
    fn require_reads_unchanged(&mut self) {
        let since = self.snapshot.seq();
        for key in std::mem::take(&mut self.read) {
            self.batch.require_unchanged(key.cf, &key.user_key, since);
        }
        let (ranges, expires_at) = self.state.take_reads();
        for ScannedRange { cf, start, end } in ranges {
            self.batch.require_range_unchanged(cf, &start, end.as_deref(), since);
        }
        expires_at.into_iter().for_each(|at| self.batch.require_before(at));
    }
}
