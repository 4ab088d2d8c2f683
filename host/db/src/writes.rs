//! The write and transaction methods of [`Db`].

use nokv_core::formats::{CfId, Seq, Version};
use nokv_core::keys::{AsFamily, KeyRange};
use nokv_core::write::WriteBatch;
use nokv_core::{Error, MemIndex, Result, Vfs};

use super::commit::CommitParams;
use super::transaction::Attempts;
use super::{Db, Expiry, SCRATCH, Transaction, WriteOptions, WriteSnapshot};

/// The origin of a write, which decides the checks and delays that apply to it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Writer {
    Ordinary,
    Paced,
    Replica,
}

/// # Write
impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// Sets `key` to `value`.
    ///
    /// # Errors
    /// [`Error::KeyTooLarge`] or [`Error::ValueTooLarge`]; [`Error::ReadOnly`], with the cause, after an
    /// earlier failure; [`Error::OutcomeUnknown`] if a sync failed; [`Error::Closed`];
    /// [`Error::HotKeyWriteThrottle`] if `key` has reached `write_hot_key_limit`. A full disk returns
    /// [`Error::Io`] with nothing written.
    pub fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        self.set_cf(CfId::DEFAULT, key, value)
    }

    /// Sets `key` to `value` with an expiry time. An expiry in the past acts as an immediate delete.
    ///
    /// # Errors
    /// As [`Db::set`].
    pub fn set_with_ttl(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, expiry: Expiry) -> Result<()> {
        let at = self.expires_at(expiry);
        self.write_one(CfId::DEFAULT, |batch| batch.put_expiring(CfId::DEFAULT, key, value, at))
    }

    /// Removes `key` with all its versions.
    ///
    /// # Errors
    /// As [`Db::set`].
    pub fn del(&self, key: impl AsRef<[u8]>) -> Result<()> {
        self.del_cf(CfId::DEFAULT, key)
    }

    /// Removes all keys in `range` with one write, without reading them. `del_range(..)` empties the default
    /// column family, and `del_range(Prefix("log/"))` removes the keys with that [prefix](crate::Prefix).
    ///
    /// # Errors
    /// As [`Db::set`].
    pub fn del_range(&self, range: impl KeyRange) -> Result<()> {
        self.del_range_cf(CfId::DEFAULT, range)
    }

    pub(crate) fn del_range_cf(&self, cf: CfId, range: impl KeyRange) -> Result<()> {
        self.check(cf)?;
        let mut batch = WriteBatch::new();
        batch.del_range(cf, range)?;
        if batch.is_empty() { Ok(()) } else { self.write(batch, &WriteOptions::default()).map(drop) }
    }

    /// Commits a batch atomically, even across column families. Returns the sequence number of its last
    /// operation.
    ///
    /// # Errors
    /// As [`Db::set`]. These errors also occur, with nothing written: [`Error::BatchTooLarge`];
    /// [`Error::Conflict`] if a precondition fails; [`Error::DeadlineExceeded`]; [`Error::InvalidArgument`]
    /// for preconditions if `detect_conflicts` is off.
    ///
    /// ```
    /// # use nokv_db as nokv;
    /// # fn main() -> nokv::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let db = nokv::Db::open(nokv::Options::new(dir.path()))?;
    /// use nokv::{CfId, WriteBatch, WriteOptions};
    /// let mut batch = WriteBatch::new();
    /// batch.put(CfId::DEFAULT, "a", "1")?;
    /// batch.delete(CfId::DEFAULT, "b")?;
    /// db.write(batch, &WriteOptions::SYNC)?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn write(&self, batch: WriteBatch, options: &WriteOptions) -> Result<Seq> {
        self.write_for_more(batch, options).map(|(seq, _)| seq)
    }

    /// Runs `body` in an optimistic transaction and commits its writes if nothing that it read has changed.
    /// On [`Error::Conflict`] it runs `body` again, up to 100 attempts in total.
    ///
    /// After three conflicts the transaction gets priority: the writes of other threads wait until it has
    /// committed. If `body` then takes much longer than before, for example because it waits for one of those
    /// threads, they continue.
    ///
    /// An `Err` of `body` rolls the transaction back, and any `Ok` commits it. To fail with an error of your
    /// own, or to sync, use [`Db::transaction_with`].
    ///
    /// # Errors
    /// The error returned by `body`; [`Error::Conflict`] after the last attempt; otherwise as [`Db::write`].
    ///
    /// ```
    /// # use nokv_db as nokv;
    /// # fn main() -> nokv::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let db = nokv::Db::open(nokv::Options::new(dir.path()))?;
    /// use nokv::CfId;
    /// let count = db.transaction(|tx| {
    ///     let n: u64 = tx.get(CfId::DEFAULT, b"count")?.map_or(0, |v| v.len() as u64);
    ///     tx.set(CfId::DEFAULT, b"count", &vec![b'x'; n as usize + 1])?;
    ///     Ok(n + 1)
    /// })?;
    /// assert_eq!(count, 1);
    /// # Ok(())
    /// # }
    /// ```
    pub fn transaction<T>(&self, body: impl FnMut(&mut Transaction<'_, V, I>) -> Result<T>) -> Result<T> {
        self.transaction_with(&WriteOptions::default(), body)
    }

    /// Like [`Db::transaction`], but commits with `options`, and lets `body` fail with an error of your own.
    ///
    /// # Errors
    /// The error returned by `body`, after which nothing is written; otherwise as [`Db::transaction`].
    ///
    /// ```
    /// # use nokv_db as nokv;
    /// # fn main() -> nokv::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let db = nokv::Db::open(nokv::Options::new(dir.path()))?;
    /// #[derive(Debug, PartialEq)]
    /// enum ShopError {
    ///     SoldOut,
    ///     Database(nokv::Error),
    /// }
    ///
    /// impl From<nokv::Error> for ShopError {
    ///     fn from(error: nokv::Error) -> Self {
    ///         Self::Database(error)
    ///     }
    /// }
    ///
    /// let (stock, sold) = (db.family("stock")?, db.family("sold")?);
    /// let sale = db.transaction_with(&nokv::WriteOptions::SYNC, |tx| {
    ///     tx.set(&sold, "lamp", "Ada")?;
    ///     tx.get(&stock, "lamp")?.ok_or(ShopError::SoldOut)?;
    ///     Ok(tx.del(&stock, "lamp")?)
    /// });
    /// assert_eq!(sale, Err(ShopError::SoldOut));
    /// assert_eq!(sold.get("lamp")?, None);
    /// # Ok(())
    /// # }
    /// ```
    pub fn transaction_with<T, E: From<Error>>(
        &self,
        options: &WriteOptions,
        mut body: impl FnMut(&mut Transaction<'_, V, I>) -> Result<T, E>,
    ) -> Result<T, E> {
        self.retry_conflicts(options, |mut tx| Ok((body(&mut tx)?, tx)))
    }

    /// Commits the transaction that `attempt` returns, and starts again after a conflict.
    pub(crate) fn retry_conflicts<'db, T, E: From<Error>>(
        &'db self,
        options: &WriteOptions,
        mut attempt: impl FnMut(Transaction<'db, V, I>) -> Result<(T, Transaction<'db, V, I>), E>,
    ) -> Result<T, E> {
        let mut attempts = self.attempts();
        loop {
            attempts.wait(options.deadline)?;
            let (value, tx) = attempt(self.begin()?)?;
            match tx.commit(options) {
                Ok(_) => return Ok(value),
                Err(Error::Conflict) if attempts.retry() => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Begins an optimistic transaction. The caller commits it with [`Transaction::commit`].
    ///
    /// # Errors
    /// [`Error::Closed`]; [`Error::InvalidArgument`] if `detect_conflicts` is off.
    pub fn begin(&self) -> Result<Transaction<'_, V, I>> {
        self.check_conflicts_are_detected()?;
        Ok(Transaction::new(self, self.snapshot()?))
    }

    /// Sets `key` in a column family.
    ///
    /// # Errors
    /// As [`Db::set`]; [`Error::UnknownFamily`].
    pub fn set_cf(&self, cf: impl AsFamily, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        let cf = self.own(&cf)?;
        self.write_one(cf, |batch| batch.put(cf, key, value))
    }

    /// Removes `key` in a column family, with all its versions.
    ///
    /// # Errors
    /// As [`Db::set_cf`].
    pub fn del_cf(&self, cf: impl AsFamily, key: impl AsRef<[u8]>) -> Result<()> {
        let cf = self.own(&cf)?;
        self.write_one(cf, |batch| batch.delete(cf, key))
    }

    /// Writes one MVCC version of `key` with an application-defined metadata byte. Other versions are kept.
    ///
    /// # Errors
    /// As [`Db::set_cf`]; [`Error::InvalidArgument`] for version `MAX`.
    pub fn set_versioned_entry(
        &self,
        cf: impl AsFamily,
        key: impl AsRef<[u8]>,
        version: Version,
        value: impl AsRef<[u8]>,
        meta: u8,
    ) -> Result<()> {
        let cf = self.own(&cf)?;
        self.write_one(cf, |batch| batch.put_versioned(cf, key, version, value, meta))
    }

    /// Writes a tombstone that hides the versions of `key` at or below `version`.
    ///
    /// # Errors
    /// As [`Db::set_versioned_entry`].
    pub fn delete_versioned_entry(
        &self,
        cf: impl AsFamily,
        key: impl AsRef<[u8]>,
        version: Version,
    ) -> Result<()> {
        let cf = self.own(&cf)?;
        self.write_one(cf, |batch| batch.delete_versioned(cf, key, version))
    }

    /// Removes exactly one version of `key`, so that older versions become visible again. [`Version::MAX`]
    /// denotes the unversioned entry.
    ///
    /// # Errors
    /// As [`Db::set_cf`].
    pub fn purge(&self, cf: impl AsFamily, key: impl AsRef<[u8]>, version: Version) -> Result<()> {
        let cf = self.own(&cf)?;
        self.write_one(cf, |batch| batch.purge(cf, key, version))
    }

    #[inline(never)]
    fn write_batch(
        &self,
        mut batch: WriteBatch,
        options: &WriteOptions,
        writer: Writer,
    ) -> Result<(Seq, WriteBatch)> {
        self.check(CfId::DEFAULT)?;
        batch.check_database(self.inner.engine.identity())?;
        let mut _turn = None;
        if writer == Writer::Ordinary && self.has_redis_keys(CfId::DEFAULT) {
            _turn = Some(self.inner.plain_writes.lock());
            batch = self.stored_batch(batch)?;
        }

        // Check each operation's column family, unless all up to the highest one exist.
        let mut checked = CfId::DEFAULT;
        if batch.family_max() > CfId::WRITE
            && !self.inner.engine.families().are_live_through(batch.family_max())
        {
            for op in batch.iter() {
                if std::mem::replace(&mut checked, op.key.cf) != op.key.cf {
                    self.check(checked)?;
                }
            }
        }

        if batch.is_conditional() {
            if writer == Writer::Ordinary {
                self.check_conflicts_are_detected()?;
            }
            self.inner.engine.precheck_ranges(&mut batch)?;
        }

        let commit_short = |short: &mut WriteBatch| {
            self.inner.engine.precheck_ranges(short)?;
            self.commit(short, options, writer)
        };
        let seq = match self.inner.engine.commit_shortened(&batch, commit_short)? {
            Some(seq) => seq,
            None => self.commit(&batch, options, writer)?,
        };
        batch.clear();
        Ok((seq, batch))
    }

    /// Commits the batch that `fill` builds, reusing the thread's scratch batch.
    pub(crate) fn write_one(&self, cf: CfId, fill: impl FnOnce(&mut WriteBatch) -> Result<()>) -> Result<()> {
        self.check(cf)?;
        // The scratch batch may be gone if the thread is exiting.
        let mut batch = SCRATCH.try_with(|scratch| scratch.take()).unwrap_or_default();
        batch.clear();
        fill(&mut batch)?;
        if self.has_redis_keys(cf) {
            return self.write(batch, &WriteOptions::default()).map(drop);
        }
        self.commit(&batch, &WriteOptions::default(), Writer::Ordinary)?;
        // Keep only small batches for reuse, or every thread that once wrote a large value would retain its
        // buffer.
        if batch.bytes() <= 64 << 10 {
            batch.clear();
            let _ = SCRATCH.try_with(|scratch| scratch.replace(batch));
        }
        Ok(())
    }

    fn apply_batch(&self, batch: &WriteBatch, no_wait: bool) -> Result<Seq> {
        let mut entered = self.enter()?;
        if batch.is_conditional() {
            let text = "a batch with preconditions cannot be applied: use Db::write";
            return Err(Error::InvalidArgument(text.to_string()));
        }
        let options = WriteOptions { disable_wal: true, ..WriteOptions::default() };
        let params = CommitParams { sync: false, scale: 1, no_wait, is_paced: false };
        entered.watch(|| self.inner.queue.commit(&self.target(), batch, &options, params))
    }

    #[inline]
    fn commit(&self, batch: &WriteBatch, options: &WriteOptions, writer: Writer) -> Result<Seq> {
        let _admitted = self.inner.admission.admit(options.deadline)?;
        let mut entered = self.enter()?;
        if options.disable_wal && options.sync == Some(true) {
            let text = "sync and disable_wal exclude each other: there is no log record to sync";
            return Err(Error::InvalidArgument(text.to_string()));
        }
        let sync = options.sync.unwrap_or(self.inner.options.sync_writes) && !options.disable_wal;
        let inner = &*self.inner;
        let scale = if writer == Writer::Replica { 1 } else { inner.hot.admit(batch)? };
        let params = CommitParams { sync, scale, no_wait: false, is_paced: writer != Writer::Ordinary };
        inner.queue.check(batch)?;
        if !inner.engine.times_next_write() {
            return entered.watch(|| inner.queue.commit(&self.target(), batch, options, params));
        }
        let started = inner.engine.monotonic_ns();
        let result = entered.watch(|| inner.queue.commit(&self.target(), batch, options, params));
        inner.engine.note_write_time(inner.engine.monotonic_ns().saturating_sub(started));
        result
    }

    /// Fails unless `detect_conflicts` is on, which batches with preconditions require.
    pub(super) fn check_conflicts_are_detected(&self) -> Result<()> {
        if self.inner.options.detect_conflicts {
            return Ok(());
        }
        let text = "detect_conflicts is off: enable it to use transactions or batches with preconditions";
        Err(Error::InvalidArgument(text.to_string()))
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// Converts `expiry` to its stored form: Unix milliseconds, at least 1 because 0 means no expiry.
    pub fn expires_at(&self, expiry: Expiry) -> u64 {
        match expiry {
            Expiry::At(ms) => ms.max(1),
            Expiry::In(after) => {
                let after = u64::try_from(after.as_millis()).unwrap_or(u64::MAX);
                self.inner.engine.now_ms().saturating_add(after).max(1)
            }
        }
    }

    /// Like [`Db::write`], but also returns the cleared batch so that its buffer can be reused.
    ///
    /// # Errors
    /// As [`Db::write`].
    pub fn write_for_more(&self, batch: WriteBatch, options: &WriteOptions) -> Result<(Seq, WriteBatch)> {
        self.write_batch(batch, options, Writer::Ordinary)
    }

    /// Commits a batch like [`Db::write_for_more`], for a server that follows [`Db::write_pace`]. The server
    /// needs preconditions, so `detect_conflicts` does not apply.
    pub fn write_paced(&self, batch: WriteBatch, options: &WriteOptions) -> Result<(Seq, WriteBatch)> {
        self.write_batch(batch, options, Writer::Paced)
    }

    /// Like [`Db::write_paced`], for a write that another database has accepted. `write_hot_key_limit` does
    /// not apply.
    pub fn write_replicated(&self, batch: WriteBatch, options: &WriteOptions) -> Result<(Seq, WriteBatch)> {
        self.write_batch(batch, options, Writer::Replica)
    }

    /// Applies a batch that is already committed elsewhere, such as in a Raft log. The batch skips the WAL,
    /// hot-key throttling, `max_batch_count` and `max_batch_bytes`, and is visible on return. Unless it has
    /// been flushed (see [`nokv_core::engine::Engine::flushed_seq`]), a crash loses the whole batch and all
    /// batches applied after it. Writes to a dropped column family have no effect.
    ///
    /// Blocks during a write stall. Returns the sequence number of the batch's last operation.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the batch has preconditions; [`Error::BatchTooLarge`] if it exceeds the
    /// memtable size; [`Error::UnknownFamily`] for a column family that never existed; [`Error::ReadOnly`];
    /// [`Error::Closed`]. A full disk returns [`Error::Io`] with nothing written.
    pub fn apply(&self, batch: WriteBatch) -> Result<Seq> {
        self.apply_batch(&batch, false)
    }

    /// Like [`Db::apply`], but returns [`Error::Busy`] with nothing written instead of blocking: when the
    /// memtables are full, level 0 has reached its stop threshold, or an ingest is running. Retry after a
    /// flush or compaction finishes, which [`crate::Event::StepDone`] signals.
    ///
    /// # Errors
    /// As [`Db::apply`]; [`Error::Busy`].
    pub fn try_apply(&self, batch: &WriteBatch) -> Result<Seq> {
        self.apply_batch(batch, true)
    }

    /// Returns the statistics of the write path.
    pub fn write_snapshot(&self) -> WriteSnapshot {
        self.inner.queue.snapshot()
    }

    /// How often background work waited because of `background_bytes_per_second`.
    pub fn background_limit_waits(&self) -> u64 {
        self.inner.signals.limit_waits()
    }

    /// The retry policy of [`Db::transaction`], for bindings that run the loop themselves.
    pub fn attempts(&self) -> Attempts {
        Attempts::new(self.inner.admission.clone())
    }
}
