//! Optimistic transactions. Reads use a snapshot and writes are buffered in memory. The commit checks that no
//! key and no range that was read has changed.

use std::borrow::Cow;
use std::sync::Arc;

use nokv_core::formats::{CfId, KeyBuf, KeyRef, NEVER, Seq, Version};
use nokv_core::keys::{AsFamily, KeyRange, Prefix};
use nokv_core::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use nokv_core::read::point::Value;
use nokv_core::write::WriteBatch;
use nokv_core::{Error, MemIndex, Result, Vfs};

use self::row::{Row, Size};
use super::{BuiltinIndex, Db, Expiry, Iter, IterOptions, Snapshot, StdFs, expiry_of};

mod cleared;
mod commit;
mod iter;
mod priority;
mod ranges;
mod row;
mod sorted_rows;
mod state;
mod walk;
mod write_set;

pub use iter::TransactionIter;
pub use priority::Attempts;
pub(crate) use priority::WriteAdmission;
pub use ranges::ScannedRange;
pub use state::TransactionState;
pub use walk::{ScannedRow, StoredRows};

/// How often a transaction's closure runs before its conflict is returned.
pub(crate) const ATTEMPTS_MAX: usize = 100;

/// The most that a transaction may write: keys and values, with a few bytes for each.
const WRITTEN_BYTES_MAX: u64 = u32::MAX as u64;

/// An optimistic, serializable transaction. Reads see a snapshot taken at its start, plus its own writes. The
/// commit fails with [`Conflict`](nokv_core::Error::Conflict) if a key or a range that it read has been
/// written or has expired since. Dropping it discards its writes.
///
/// Each method takes the column family first: [`CfId::DEFAULT`], or a reference to a [`Family`](crate::Family).
///
/// It holds the latest write of each key in memory, up to 4 GiB, plus about 70 bytes for each key. If the
/// writes exceed `mem_table_bytes` without the values that go to the value log, the commit stores them as
/// SSTables. That is atomic too, and other writers wait for it.
///
/// # Limits
/// - A transaction remembers up to 1,024 separate ranges. Beyond that, a write between two of them can
///   conflict too.
/// - Other writers wait while its conflict check reads keys from disk, or walks its ranges in the active
///   memtable.
pub struct Transaction<'db, V: Vfs = StdFs, I: MemIndex = BuiltinIndex> {
    snapshot: Arc<Snapshot<V, I>>,
    /// The start of the committed batch: the preconditions, and the range deletes.
    head: WriteBatch,
    state: TransactionState,
    /// The keys of [`Transaction::require_unchanged`]. Their expiry times are not known yet.
    unread: Vec<KeyBuf>,
    db: Cow<'db, Db<V, I>>,
}

impl<'db, V: Vfs, I: MemIndex> Transaction<'db, V, I> {
    pub(crate) fn new(db: &'db Db<V, I>, snapshot: Snapshot<V, I>) -> Self {
        let snapshot = Arc::new(snapshot);
        let of_iterators = snapshot.clone();
        let state = TransactionState::new(move |options| {
            Ok(Box::new(SnapshotRows(of_iterators.iter(options.clone())?)))
        });
        Self { snapshot, head: WriteBatch::new(), state, unread: Vec::new(), db: Cow::Borrowed(db) }
    }

    /// Reads `key`. Unless the transaction has already written the key, the commit validates it.
    ///
    /// # Errors
    /// As [`Db::get_cf`].
    pub fn get(&self, cf: impl AsFamily, key: impl AsRef<[u8]>) -> Result<Option<Value>> {
        let key = KeyRef::new(self.db.own(&cf)?, key.as_ref());
        let stored = || {
            let entry = self.db.get_at(&self.snapshot, key.cf, key.user_key, Version::MAX)?;
            Ok(entry.map(|entry| (entry.value, entry.expires_at)))
        };
        Ok(self.read(key, |value| Value::owned(value.to_vec()), stored)?.map(|(value, _)| value))
    }

    /// As [`Snapshot::expiry_of`]. It counts as a read of `key`.
    #[doc(hidden)]
    pub fn expiry_of(&self, cf: CfId, key: &[u8]) -> Result<Option<Option<u64>>> {
        let stored = || Ok(self.snapshot.expiry_of(cf, key)?.map(|expires_at| ((), expires_at)));
        Ok(self.read(KeyRef::new(cf, key), |_| (), stored)?.map(|((), expires_at)| expires_at))
    }

    /// Returns a key's value in some form, and its expiry time: from the transaction's writes, or else from
    /// `stored`, which the commit then validates.
    fn read<T>(
        &self,
        key: KeyRef<'_>,
        of_own: impl FnOnce(&[u8]) -> T,
        stored: impl FnOnce() -> Result<Option<(T, Option<u64>)>>,
    ) -> Result<Option<(T, Option<u64>)>> {
        let state = self.state.lock();
        if let Some(own) = state.writes.get(key) {
            return Ok(own.value().map(|value| (of_own(value), expiry_of(own.expires_at()))));
        }
        if state.writes.is_cleared(key) {
            return Ok(None);
        }
        drop(state);

        // A caller that learns of a Redis collection has read the key too.
        let found = stored();
        let expires_at = match &found {
            Ok(found) => found.as_ref().and_then(|(_, expires_at)| *expires_at),
            Err(Error::RedisCollection(_)) => self.snapshot.expiry_of(key.cf, key.user_key)?.flatten(),
            Err(_) => return found,
        };
        let reads = &mut self.state.lock().reads;
        reads.keys.insert(key.to_buf());
        reads.note_expiry(expires_at);
        found
    }

    /// Iterates over the keys in `range`, from either end: those of the snapshot, merged with the writes that
    /// the transaction has made so far. The iterator does not borrow the transaction, so a loop over it may
    /// write; it does not see those later writes.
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
    /// use nokv::CfId;
    /// db.set("job/1", "first")?;
    /// let oldest = db.transaction(|tx| {
    ///     let mut jobs = tx.range(CfId::DEFAULT, "job/".."job0")?;
    ///     let Some((key, job)) = jobs.next().transpose()? else { return Ok(None) };
    ///     tx.del(CfId::DEFAULT, key)?; // jobs that are appended meanwhile cause no conflict
    ///     Ok(Some(job))
    /// })?;
    /// assert_eq!(oldest.as_deref(), Some(&b"first"[..]));
    /// # Ok(())
    /// # }
    /// ```
    pub fn range(&self, cf: impl AsFamily, range: impl KeyRange) -> Result<TransactionIter> {
        self.iter(IterOptions::of(self.db.own(&cf)?, &range))
    }

    /// Iterates over the keys that start with `prefix`, as [`Transaction::range`] does.
    ///
    /// # Errors
    /// As [`Db::iter`].
    pub fn prefix(&self, cf: impl AsFamily, prefix: impl AsRef<[u8]>) -> Result<TransactionIter> {
        self.range(cf, Prefix(prefix))
    }

    /// Like [`Transaction::range`], with further options.
    ///
    /// # Errors
    /// As [`Db::iter`].
    pub fn iter(&self, options: IterOptions) -> Result<TransactionIter> {
        self.db.check(options.cf)?;
        Ok(self.state.iter(options))
    }

    /// Sets `key` when the transaction commits.
    ///
    /// # Errors
    /// As [`WriteBatch::put`]; [`Error::BatchTooLarge`] if the writes would exceed 4 GiB, `max_batch_bytes`
    /// or `max_batch_count`. The transaction is then unchanged.
    pub fn set(&mut self, cf: impl AsFamily, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        self.write(KeyRef::new(self.db.own(&cf)?, key.as_ref()), Some(value.as_ref()), NEVER)
    }

    /// Sets `key` with an expiry time when the transaction commits. A TTL counts from this call. The
    /// transaction's own reads judge the expiry as of its snapshot.
    ///
    /// # Errors
    /// As [`Transaction::set`].
    pub fn set_with_ttl(
        &mut self,
        cf: impl AsFamily,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        expiry: Expiry,
    ) -> Result<()> {
        let key = KeyRef::new(self.db.own(&cf)?, key.as_ref());
        self.write(key, Some(value.as_ref()), self.db.expires_at(expiry))
    }

    /// Removes `key` when the transaction commits.
    ///
    /// # Errors
    /// As [`Transaction::set`].
    pub fn del(&mut self, cf: impl AsFamily, key: impl AsRef<[u8]>) -> Result<()> {
        self.write(KeyRef::new(self.db.own(&cf)?, key.as_ref()), None, NEVER)
    }

    /// Removes all keys in `range` when the transaction commits, without reading them. That includes the keys
    /// which others write there meanwhile; those cause no conflict.
    ///
    /// # Errors
    /// [`Error::KeyTooLarge`], [`Error::UnknownFamily`]. The transaction is then unchanged.
    pub fn del_range(&mut self, cf: impl AsFamily, range: impl KeyRange) -> Result<()> {
        let cf = self.db.own(&cf)?;
        self.db.check(cf)?;
        let (start, end) = range.bounds();
        if end.as_ref().is_some_and(|end| *end <= start) {
            return Ok(());
        }
        self.head.del_range(cf, range)?;

        let mut state = self.state.lock();
        // A parked walk may hold a row of the range.
        state.parked = Default::default();
        state.writes.clear(cf, start, end);
        Ok(())
    }

    fn write(&self, key: KeyRef<'_>, value: Option<&[u8]>, expires_at: u64) -> Result<()> {
        if key.user_key.len() > KEY_BYTES_MAX {
            return Err(Error::KeyTooLarge(key.user_key.len()));
        }
        if let Some(value) = value.filter(|value| value.len() > VALUE_BYTES_MAX) {
            return Err(Error::ValueTooLarge(value.len()));
        }
        let is_expired = expiry_of(expires_at).is_some_and(|at| at <= self.snapshot.point.time_ms());
        self.state.lock().write(Row::new(key, value, expires_at, is_expired), |Size { ops, bytes }| {
            if bytes > WRITTEN_BYTES_MAX {
                return Err(Error::BatchTooLarge { bytes, count: ops, limit: WRITTEN_BYTES_MAX });
            }
            self.db.inner.queue.check_size(ops, bytes)
        })
    }

    /// Makes the commit validate `key` as if the transaction had read it.
    pub fn require_unchanged(&mut self, cf: CfId, key: impl AsRef<[u8]>) {
        self.unread.push(KeyRef::new(cf, key.as_ref()).to_buf());
    }

    /// Gives the transaction its own handle to the database, so that it can be stored or moved to another
    /// thread.
    pub fn into_owned(self) -> Transaction<'static, V, I> {
        let Self { snapshot, head, state, unread, db } = self;
        Transaction { snapshot, head, state, unread, db: Cow::Owned(db.into_owned()) }
    }

    /// The sequence number of the transaction's snapshot.
    pub fn seq(&self) -> Seq {
        self.snapshot.seq()
    }
}

impl<V: Vfs, I: MemIndex> std::fmt::Debug for Transaction<'_, V, I> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transaction").field("snapshot", &self.snapshot).finish_non_exhaustive()
    }
}

struct SnapshotRows<V: Vfs, I: MemIndex>(Iter<V, I>);

impl<V: Vfs, I: MemIndex> Iterator for SnapshotRows<V, I> {
    type Item = Result<ScannedRow>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.0.next_with_value_error()?.map(|(key, value)| (key, value, expiry_of(self.0.expires_at()))))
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
