//! The read and iterator methods of [`Db`].

use nokv_core::engine::ReadMode;
use nokv_core::formats::{CfId, KeyRef, Kind, ValuePtr, Version};
use nokv_core::keys::{AsFamily, KeyRange, Prefix};
use nokv_core::read::point::Value;
use nokv_core::table::CursorOptions;
use nokv_core::{Error, MemIndex, Result, Vfs};

use super::redis_view::RedisView;
use super::{Db, Entry, InternalIter, Iter, IterOptions, Snapshot};

/// # Read
impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// Reads `key` from the default column family.
    ///
    /// # Errors
    /// [`crate::Error::Corrupt`] if the data is damaged; [`crate::Error::Closed`] after `close`;
    /// [`crate::Error::RedisCollection`] in a directory of the Redis server.
    #[inline]
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Value>> {
        self.get_cf(CfId::DEFAULT, key)
    }

    /// Iterates over the keys in `range`, from either end, as of this call.
    ///
    /// # Errors
    /// As [`Db::get`].
    ///
    /// ```
    /// # use nokv_db as nokv;
    /// # fn main() -> nokv::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let db = nokv::Db::open(nokv::Options::new(dir.path()))?;
    /// for key in ["a", "b", "c"] {
    ///     db.set(key, "1")?;
    /// }
    /// let keys: nokv::Result<Vec<_>> = db.range(..="b")?.rev().map(|row| Ok(row?.0)).collect();
    /// assert_eq!(keys?, [b"b", b"a"]);
    /// # Ok(())
    /// # }
    /// ```
    pub fn range(&self, range: impl KeyRange) -> Result<Iter<V, I>> {
        self.iter(IterOptions::of(CfId::DEFAULT, &range))
    }

    /// Iterates over the keys that start with `prefix`, as [`Db::range`] does.
    ///
    /// # Errors
    /// As [`Db::get`].
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Iter<V, I>> {
        self.range(Prefix(prefix))
    }

    /// Like [`Db::range`], with further options, such as skipping the values.
    ///
    /// # Errors
    /// As [`Db::get_cf`].
    pub fn iter(&self, options: IterOptions) -> Result<Iter<V, I>> {
        self.iter_from(ReadMode::Latest, options)
    }

    /// Takes a snapshot of the current state.
    ///
    /// # Errors
    /// [`crate::Error::Closed`].
    pub fn snapshot(&self) -> Result<Snapshot<V, I>> {
        Snapshot::take(self)
    }

    /// Reads several keys of one column family from one consistent snapshot. The results are in the order of
    /// `keys`.
    ///
    /// # Errors
    /// As [`Db::get_cf`].
    pub fn multi_get(&self, cf: impl AsFamily, keys: &[&[u8]]) -> Result<Vec<Option<Value>>> {
        let cf = self.own(&cf)?;
        self.check(cf)?;
        if self.has_redis_keys(cf) {
            let snapshot = self.snapshot()?;
            return keys.iter().map(|key| snapshot.get(cf, key)).collect();
        }

        let keys: Vec<KeyRef<'_>> = keys.iter().map(|key| KeyRef::new(cf, key)).collect();
        for key in &keys {
            self.inner.hot.on_read(*key);
        }
        let hits = self.inner.engine.multi_get(&keys)?;
        Ok(hits.into_iter().map(|hit| hit.map(|h| h.value)).collect())
    }

    /// Reads `key` from column family `cf`.
    ///
    /// # Errors
    /// As [`Db::get`]; [`crate::Error::UnknownFamily`].
    #[inline]
    pub fn get_cf(&self, cf: impl AsFamily, key: impl AsRef<[u8]>) -> Result<Option<Value>> {
        self.read(self.own(&cf)?, key.as_ref())
    }

    #[inline]
    fn read(&self, cf: CfId, key: &[u8]) -> Result<Option<Value>> {
        self.check(cf)?;
        self.inner.hot.on_read(KeyRef::new(cf, key));
        if self.has_redis_keys(cf) {
            return Ok(self.get_of_redis(None, key, Version::MAX)?.map(|entry| entry.value));
        }
        Ok(self.inner.engine.get(KeyRef::new(cf, key), Version::MAX)?.map(|hit| hit.value))
    }

    /// Reads the value of `key` together with its metadata.
    ///
    /// # Errors
    /// As [`Db::get_cf`].
    pub fn get_entry(&self, cf: impl AsFamily, key: impl AsRef<[u8]>) -> Result<Option<Entry>> {
        self.get_versioned_entry(cf, key, Version::MAX)
    }

    /// Reads the newest version of `key` at or below `version`. [`Entry::version`] is the version found.
    ///
    /// Reading an old version of a key steps over its newer versions, and in SSTables over those that other
    /// snapshots retain.
    ///
    /// # Errors
    /// As [`Db::get_cf`].
    pub fn get_versioned_entry(
        &self,
        cf: impl AsFamily,
        key: impl AsRef<[u8]>,
        version: Version,
    ) -> Result<Option<Entry>> {
        self.read_entry(None, KeyRef::new(self.own(&cf)?, key.as_ref()), version)
    }

    /// As [`Db::get_versioned_entry`], at a snapshot. For a plain value, use [`Snapshot::get`].
    ///
    /// # Errors
    /// As [`Db::get_cf`]; [`Error::InvalidArgument`] for a snapshot of another database or an earlier open.
    pub fn get_at(
        &self,
        snapshot: &Snapshot<V, I>,
        cf: impl AsFamily,
        key: impl AsRef<[u8]>,
        version: Version,
    ) -> Result<Option<Entry>> {
        self.read_entry(Some(snapshot), KeyRef::new(self.own(&cf)?, key.as_ref()), version)
    }

    fn read_entry(
        &self,
        snapshot: Option<&Snapshot<V, I>>,
        key: KeyRef<'_>,
        version: Version,
    ) -> Result<Option<Entry>> {
        self.check(key.cf)?;
        self.inner.hot.on_read(key);
        if self.has_redis_keys(key.cf) {
            return self.get_of_redis(snapshot, key.user_key, version);
        }
        let hit = match snapshot {
            Some(snapshot) => self.inner.engine.get_at(&snapshot.point, key, version),
            None => self.inner.engine.get(key, version),
        };
        Ok(hit?.map(Entry::from))
    }

    /// Iterates over every stored entry of every column family, including overwritten entries and tombstones.
    /// For tools and replication.
    ///
    /// # Errors
    /// [`crate::Error::Closed`].
    pub fn internal_iter(&self) -> Result<InternalIter<V, I>> {
        self.check(CfId::DEFAULT)?;
        let engine = &self.inner.engine;
        Ok(InternalIter::new(engine, engine.internal_scan(CursorOptions::COMPACTION)?))
    }

    pub(crate) fn iter_from(&self, mode: ReadMode<'_, V, I>, options: IterOptions) -> Result<Iter<V, I>> {
        let view = self.redis_view(mode, options.cf)?;
        self.iter_in(mode, options, view)
    }

    fn iter_in(
        &self,
        mode: ReadMode<'_, V, I>,
        mut options: IterOptions,
        view: Option<RedisView>,
    ) -> Result<Iter<V, I>> {
        self.check(options.cf)?;
        let (mut lower, mut upper) = options.take_bounds();
        let mut cf = options.cf;
        if let Some(view) = view {
            cf = view.family;
            (lower, upper) = view.stored_range(&lower, upper.as_deref());
        }
        let cursor = if options.no_cache { CursorOptions::COMPACTION } else { CursorOptions::default() };
        let scan = self.inner.engine.scan_in(mode, cf, &lower, upper.as_deref(), cursor)?;
        Ok(Iter::new(self.inner.engine.clone(), scan, &options, view))
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// Like [`Db::get_entry`], but also returns an expired entry that compaction has not yet removed, and
    /// knows nothing of the Redis server.
    pub fn get_stored(&self, cf: CfId, key: &[u8]) -> Result<Option<Entry>> {
        self.get_stored_in(ReadMode::Latest, cf, key)
    }

    /// Reads a stored entry like [`Db::get_stored`], in the read mode `mode`.
    pub fn get_stored_in(&self, mode: ReadMode<'_, V, I>, cf: CfId, key: &[u8]) -> Result<Option<Entry>> {
        self.check(cf)?;
        self.inner.hot.on_read(KeyRef::new(cf, key));
        Ok(self.inner.engine.get_with_expired_in(mode, KeyRef::new(cf, key), Version::MAX)?.map(Entry::from))
    }

    /// Reads a stored entry like [`Db::get_stored_in`], and also returns the value's length. A value that is
    /// in the value log comes back empty.
    pub fn get_inline_in(
        &self,
        mode: ReadMode<'_, V, I>,
        cf: CfId,
        key: &[u8],
    ) -> Result<Option<(Entry, u64)>> {
        self.check(cf)?;
        let key = KeyRef::new(cf, key);
        self.inner.hot.on_read(key);
        let Some(mut hit) = self.inner.engine.get_unread_in(mode, key, Version::MAX)? else {
            return Ok(None);
        };
        let len = value_len(hit.kind, &hit.value)?;
        if hit.kind == Kind::Pointer {
            hit.value = Value::owned(Vec::new());
        }
        Ok(Some((hit.into(), len)))
    }

    /// The expiry time of `key` in Unix milliseconds (0 for none), even if it has expired but is still
    /// stored.
    pub fn expiry_of(&self, cf: CfId, key: &[u8]) -> Result<Option<u64>> {
        self.expiry_of_in(ReadMode::Latest, cf, key)
    }

    /// Returns the expiry time like [`Db::expiry_of`], in the read mode `mode`.
    pub fn expiry_of_in(&self, mode: ReadMode<'_, V, I>, cf: CfId, key: &[u8]) -> Result<Option<u64>> {
        self.check(cf)?;
        Ok(self
            .inner
            .engine
            .get_unread_in(mode, KeyRef::new(cf, key), Version::MAX)?
            .map(|hit| hit.expires_at))
    }

    /// The expiry time (0 for none), metadata byte and value length of `key`, even if it has expired but is
    /// still stored. Does not read the value log.
    pub fn measure(&self, cf: CfId, key: &[u8]) -> Result<Option<(u64, u8, u64)>> {
        self.measure_in(ReadMode::Latest, cf, key)
    }

    /// Measures an entry like [`Db::measure`], in the read mode `mode`.
    pub fn measure_in(
        &self,
        mode: ReadMode<'_, V, I>,
        cf: CfId,
        key: &[u8],
    ) -> Result<Option<(u64, u8, u64)>> {
        self.check(cf)?;
        let Some(hit) = self.inner.engine.get_unread_in(mode, KeyRef::new(cf, key), Version::MAX)? else {
            return Ok(None);
        };
        let len = value_len(hit.kind, &hit.value)?;
        Ok(Some((hit.expires_at, hit.meta, len)))
    }

    /// Like [`Db::iter`], but also returns expired entries that compaction has not yet removed.
    pub fn iter_stored(&self, options: IterOptions) -> Result<Iter<V, I>> {
        self.iter_stored_in(ReadMode::Latest, options)
    }

    /// Creates an iterator like [`Db::iter_stored`], in the read mode `mode`, which also applies to the
    /// iterator's moves and value reads. The iterator may outlive a snapshot.
    pub fn iter_stored_in(&self, mode: ReadMode<'_, V, I>, options: IterOptions) -> Result<Iter<V, I>> {
        self.iter_in(mode, options, None).map(Iter::with_expired)
    }

    /// Keeps compactions from dropping expired entries whose expiry time is `unix_ms` or later. See
    /// [`nokv_core::engine::Engine::keep_expired_from`].
    pub fn keep_expired_from(&self, unix_ms: u64) {
        self.inner.engine.keep_expired_from(unix_ms);
    }

    /// An iterator at a snapshot.
    ///
    /// # Errors
    /// As [`Db::iter`].
    pub fn iter_at(&self, snapshot: &Snapshot<V, I>, options: IterOptions) -> Result<Iter<V, I>> {
        self.iter_from(snapshot.read_mode(), options)
    }

    /// Creates an iterator that returns, for each key, the newest version at or below `version`, as
    /// [`Db::get_at`] does. It reads `snapshot` if given, otherwise the current state. [`Iter::version`] and
    /// [`Iter::meta`] describe the current entry.
    ///
    /// # Errors
    /// As [`Db::iter`].
    pub fn iter_at_version(
        &self,
        snapshot: Option<&Snapshot<V, I>>,
        options: IterOptions,
        version: Version,
    ) -> Result<Iter<V, I>> {
        Ok(self.iter_from(snapshot.map_or(ReadMode::Latest, Snapshot::read_mode), options)?.up_to(version))
    }
}

/// Returns a value's length in bytes. `stored` holds the value itself or a value-log pointer to it, depending
/// on `kind`.
pub(crate) fn value_len(kind: Kind, stored: &[u8]) -> Result<u64> {
    if kind == Kind::Pointer {
        let ptr = ValuePtr::decode(stored).map_err(|m| Error::malformed("value pointer", 0, m))?;
        return Ok(u64::from(ptr.value_len));
    }
    Ok(stored.len() as u64)
}
