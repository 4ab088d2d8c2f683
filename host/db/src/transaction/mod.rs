//! Optimistic transactions. Reads use a snapshot and writes are buffered in memory. The commit checks that no
//! key and no range that was read has changed.

use std::borrow::Cow;
use std::collections::BTreeSet;

use nokv_core::formats::{CfId, KeyBuf, KeyRef, NEVER, Seq, Version};
use nokv_core::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use nokv_core::read::point::Value;
use nokv_core::write::WriteBatch;
use nokv_core::{Error, MemIndex, Result, Vfs};

use self::row::{Row, Size, sort_key};
use super::{Db, Entry, Expiry, Iter, IterOptions, Snapshot, expiry_of};

mod commit;
mod iter;
mod priority;
mod ranges;
mod row;
mod sorted_rows;
mod state;
mod write_set;

pub use iter::{ScannedRow, StoredRows, TransactionIter};
pub use priority::Attempts;
pub(crate) use priority::WriteAdmission;
pub use ranges::ScannedRange;
pub use state::TransactionState;

/// How often a transaction's closure runs before its conflict is returned.
pub(crate) const ATTEMPTS_MAX: usize = 100;

/// The most that a transaction may write: keys and values, with a few bytes for each.
const WRITTEN_BYTES_MAX: u64 = u32::MAX as u64;

/// An optimistic, serializable transaction. Reads see a snapshot taken at its start, plus its own writes. The
/// commit fails with [`Conflict`](nokv_core::Error::Conflict) if a key or a range that it read has been
/// written since. Dropping it discards its writes.
///
/// It holds the latest write of each key in memory, up to 4 GiB, plus about 70 bytes for each key. If the
/// writes exceed `mem_table_bytes` without the values that go to the value log, the commit stores them as
/// SSTables. That is atomic too, and other writers wait for it.
///
/// # Limits
/// - A transaction's expiry check runs just before its writes become visible. A reader in between can see the
///   expiry without the writes.
/// - A transaction remembers up to 1,024 separate ranges. Beyond that, a write between two of them can
///   conflict too.
/// - Other writers wait while its conflict check reads keys from disk, or walks its ranges in the active
///   memtable.
pub struct Transaction<'db, V: Vfs, I: MemIndex> {
    snapshot: Snapshot<V, I>,
    /// The preconditions of the commit, without operations.
    conditions: WriteBatch,
    state: TransactionState,
    read: BTreeSet<KeyBuf>,
    db: Cow<'db, Db<V, I>>,
}

impl<'db, V: Vfs, I: MemIndex> Transaction<'db, V, I> {
    pub(crate) fn new(db: &'db Db<V, I>, snapshot: Snapshot<V, I>) -> Self {
        let conditions = WriteBatch::new();
        let state = TransactionState::default();
        Self { snapshot, conditions, state, read: BTreeSet::new(), db: Cow::Borrowed(db) }
    }

    /// Gives the transaction its own handle to the database, so that it can be stored or moved to another
    /// thread.
    pub fn into_owned(self) -> Transaction<'static, V, I> {
        let Self { snapshot, conditions, state, read, db } = self;
        Transaction { snapshot, conditions, state, read, db: Cow::Owned(db.into_owned()) }
    }

    /// Reads `key`. Unless the transaction has already written the key, it is added to the read set that the
    /// commit validates. Its expiry before the commit is no conflict.
    ///
    /// # Errors
    /// As [`Db::get_cf`].
    pub fn get(&mut self, cf: CfId, key: &[u8]) -> Result<Option<Value>> {
        Ok(self.read(cf, key)?.0)
    }

    /// Like [`Transaction::get`], but the transaction must commit before the value expires.
    pub(crate) fn get_until_expiry(&mut self, cf: CfId, key: &[u8]) -> Result<Option<Value>> {
        let (value, expires_at) = self.read(cf, key)?;
        if let Some(at) = expires_at {
            self.conditions.require_before(at);
        }
        Ok(value)
    }

    /// Returns the value of `key` and its expiry time.
    fn read(&mut self, cf: CfId, key: &[u8]) -> Result<(Option<Value>, Option<u64>)> {
        if let Some(own) = self.state.lock().writes.get(&sort_key(cf, key)) {
            return Ok((own.value().map(|value| Value::owned(value.to_vec())), None));
        }
        let entry = self.db.get_at(&self.snapshot, cf, key, Version::MAX)?;
        self.require_unchanged(cf, key);
        Ok(entry.map_or((None, None), |Entry { value, expires_at, .. }| (Some(value), expires_at)))
    }

    /// Iterates over the snapshot, merged with the writes that the transaction has made so far. The iterator
    /// does not borrow the transaction, so a loop over it may write; it does not see those later writes.
    ///
    /// The commit validates the part of the range that the iterator has passed: up to the last key that it
    /// returned, or all of it once it has returned `None`. Any write there is a conflict, also of a new key.
    /// So is the expiry of a key that it returned.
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
        self.db.check(options.cf)?;
        TransactionIter::resume_or_open(&self.state, options, |options| {
            Ok(Box::new(SnapshotRows(self.db.iter_at(&self.snapshot, options)?)))
        })
    }

    /// Sets `key` when the transaction commits.
    ///
    /// # Errors
    /// As [`WriteBatch::put`]; [`Error::BatchTooLarge`] if the writes would exceed 4 GiB, `max_batch_bytes`
    /// or `max_batch_count`. The transaction is then unchanged.
    pub fn set(&mut self, cf: CfId, key: &[u8], value: &[u8]) -> Result<()> {
        self.write(KeyRef::new(cf, key), Some(value), NEVER)
    }

    /// Sets `key` with an expiry time when the transaction commits. A TTL counts from this call.
    ///
    /// # Errors
    /// As [`Transaction::set`].
    pub fn set_with_ttl(&mut self, cf: CfId, key: &[u8], value: &[u8], expiry: Expiry) -> Result<()> {
        self.set_expiring(cf, key, value, self.db.expires_at(expiry))
    }

    /// Like [`Transaction::set`], with an expiry time in Unix milliseconds (0 for none). The transaction's
    /// reads evaluate it as of the snapshot.
    pub(crate) fn set_expiring(&mut self, cf: CfId, key: &[u8], value: &[u8], expires_at: u64) -> Result<()> {
        self.write(KeyRef::new(cf, key), Some(value), expires_at)
    }

    fn write(&self, key: KeyRef<'_>, value: Option<&[u8]>, expires_at: u64) -> Result<()> {
        if key.user_key.len() > KEY_BYTES_MAX {
            return Err(Error::KeyTooLarge(key.user_key.len()));
        }
        if let Some(value) = value.filter(|value| value.len() > VALUE_BYTES_MAX) {
            return Err(Error::ValueTooLarge(value.len()));
        }
        let is_expired = expiry_of(expires_at).is_some_and(|at| at <= self.snapshot.0.time_ms());
        let mut state = self.state.lock();
        if value.is_some() {
            state.parked.discard_past(key);
        }
        state.writes.write(Row::new(key, value, expires_at, is_expired), |Size { ops, bytes }| {
            if bytes > WRITTEN_BYTES_MAX {
                return Err(Error::BatchTooLarge { bytes, count: ops, limit: WRITTEN_BYTES_MAX });
            }
            self.db.inner.queue.check_size(ops, bytes)
        })
    }

    #[cfg(feature = "typed")]
    pub(crate) const fn snapshot(&self) -> &Snapshot<V, I> {
        &self.snapshot
    }

    /// Removes `key` when the transaction commits.
    ///
    /// # Errors
    /// As [`Transaction::set`].
    pub fn del(&mut self, cf: CfId, key: &[u8]) -> Result<()> {
        self.write(KeyRef::new(cf, key), None, NEVER)
    }

    /// Adds `key` to the read set without reading it: the commit fails if the key has changed since the
    /// transaction began.
    pub fn require_unchanged(&mut self, cf: CfId, key: &[u8]) {
        self.read.insert(KeyRef::new(cf, key).to_buf());
    }

    /// The sequence number of the transaction's snapshot.
    pub const fn seq(&self) -> Seq {
        self.snapshot.seq()
    }
}

struct SnapshotRows<V: Vfs, I: MemIndex>(Iter<V, I>);

impl<V: Vfs, I: MemIndex> Iterator for SnapshotRows<V, I> {
    type Item = Result<ScannedRow>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.0.next()?.map(|(key, value)| (key, value, expiry_of(self.0.expires_at()))))
    }
}

impl<V: Vfs, I: MemIndex> StoredRows for SnapshotRows<V, I> {
    fn skip_to(&mut self, rest: &IterOptions) -> Result<()> {
        match (&rest.lower, &rest.upper) {
            (_, Some(upper)) if rest.reverse => self.0.seek_before(KeyRef::new(rest.cf, upper)),
            (lower, _) => self.0.seek(lower.as_deref().unwrap_or_default(), rest.cf),
        }
    }
}
