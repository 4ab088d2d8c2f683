//! The default column family of a database that the Redis server has used, as plain readers and writers see it.
//!
//! 1. It is Redis database 0, wherever `SWAPDB` has put that.
//! 2. A chunked string is joined, at the sequence number of its head. The value of a collection is an error.
//! 3. A write keeps the server's rows in step: see `writes.rs`.
//! 4. Calls for stored entries, such as [`Db::get_stored`] and [`Db::apply`], bypass the view.
//!
//! Any other database pays one load of a flag for each call.

use std::borrow::Cow;
use std::sync::Arc;

use nokv_core::engine::{Engine, ReadMode};
use nokv_core::formats::redis::value::{OwnedRows, StoredValue, has_head};
use nokv_core::formats::redis::{self, FAMILY_ELEMENTS, FAMILY_KEYS, FAMILY_SYSTEM, SYSTEM_SPACES, chunked};
use nokv_core::formats::{CfId, KeyRef, Seq, Version};
use nokv_core::read::point::Value;
use nokv_core::read::scan::{Scan, ScanRange};
use nokv_core::read::view::View;
use nokv_core::table::CursorOptions;
use nokv_core::{Error, MemIndex, Result, Vfs};

use crate::sync::atomic::Ordering;
use crate::{Db, Entry, IterOptions, Snapshot};

mod writes;

/// Where the keys of Redis database 0 are stored.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RedisView {
    pub(crate) family: CfId,
    /// Unless it is 0, it is also the first byte of each stored key.
    space: u8,
}

impl RedisView {
    /// The number of bytes before the name in a stored key.
    pub(crate) const fn prefix_bytes(self) -> usize {
        if self.space == 0 { 0 } else { 1 }
    }

    pub(crate) fn stored_key(self, name: &[u8]) -> Cow<'_, [u8]> {
        if self.space == 0 { name.into() } else { [&[self.space], name].concat().into() }
    }

    /// The stored keys of the names in `lower..upper`.
    pub(crate) fn stored_range(self, lower: &[u8], upper: Option<&[u8]>) -> (Vec<u8>, Option<Vec<u8>>) {
        let next_space = (self.space != 0).then(|| vec![self.space + 1]);
        (self.stored_key(lower).into(), upper.map(|upper| self.stored_key(upper).into()).or(next_space))
    }

    /// Returns what a plain reader gets for a stored entry: its metadata byte and its value. `at` is the state
    /// in which the entry was read.
    pub(crate) fn value<V: Vfs, I: MemIndex>(
        self,
        engine: &Engine<V, I>,
        at: (&Arc<View<V, I>>, Seq),
        meta: u8,
        stored: Value,
    ) -> Result<(u8, Value)> {
        // Another program may use the same metadata byte for a value that is no head.
        match StoredValue::collection(meta, &stored) {
            None => Ok((meta, stored)),
            Some(StoredValue::ChunkedString { rows, len, stored }) => {
                Ok((0, self.join(engine, at, rows, len, stored)?))
            }
            Some(collection) => Err(Error::RedisCollection(collection.description())),
        }
    }

    #[cold]
    fn join<V: Vfs, I: MemIndex>(
        self,
        engine: &Engine<V, I>,
        (view, seq): (&Arc<View<V, I>>, Seq),
        rows: OwnedRows,
        len: Option<u64>,
        stored: u32,
    ) -> Result<Value> {
        let lost = || Error::corrupt(engine.dir(), 0, "a string of the Redis server has lost chunks");
        let corrupt = |malformed| Error::malformed("a chunked string", 0, malformed);
        let mut string = chunked::Joiner::new(len, stored).map_err(corrupt)?;

        let cf = engine.families().get(FAMILY_ELEMENTS).ok_or_else(lost)?;
        let (prefix, end) = rows.bounds(self.space);
        let (lower, upper) = (KeyRef::new(cf, &prefix), KeyRef::new(cf, &end));
        let range = ScanRange { lower: lower.to_buf(), upper: Some(upper.to_buf()) };
        let mut chunks = Scan::new(view.clone(), range, seq, engine.now_ms(), CursorOptions::default())?;
        chunks.seek_first()?;

        let mut stored_bytes = 0;
        while let (Some(key), Some(chunk)) = (chunks.key(), engine.scan_value(&chunks)?) {
            let part = key.user_key.get(prefix.len()..).unwrap_or_default();
            string.add(part, &chunk).map_err(corrupt)?;
            stored_bytes += chunk.len();
            chunks.next()?;
        }

        let string = string.finish().map_err(|_| lost())?;

        // The head need not count all chunks. A repair may have lost another, unless a Redis server has started
        // since.
        if stored_bytes < string.len()
            && let Some(losses) = engine.repair_losses()?
            && losses.iter().any(|lost| lost.first.as_ref() < upper && lower <= lost.last.as_ref())
        {
            return Err(lost());
        }
        Ok(Value::owned(string))
    }
}

/// Whether a database with a column family of this name is one that the Redis server has used.
pub(crate) fn is_of_redis(family: &str) -> bool {
    redis::families::NAMES.contains(&family)
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// Whether plain calls on `cf` see the keys of the Redis server.
    #[inline]
    pub fn has_redis_keys(&self, cf: CfId) -> bool {
        cf == CfId::DEFAULT && self.inner.has_redis_families.load(Ordering::Relaxed)
    }

    /// The view of `cf` in the state that `mode` reads; `None` if `cf` is plain.
    #[inline]
    pub(crate) fn redis_view(&self, mode: ReadMode<'_, V, I>, cf: CfId) -> Result<Option<RedisView>> {
        if self.has_redis_keys(cf) { self.database_zero(mode).map(Some) } else { Ok(None) }
    }

    #[cold]
    fn database_zero(&self, mode: ReadMode<'_, V, I>) -> Result<RedisView> {
        let engine = &self.inner.engine;
        let read =
            |system| engine.get_with_expired_in(mode, KeyRef::new(system, SYSTEM_SPACES), Version::MAX);
        let row = self.cf(FAMILY_SYSTEM).map(read).transpose()?.flatten();
        let spaces = row.map(|row| redis::decode_spaces(&row.value)).transpose();
        match spaces.map_err(|malformed| Error::malformed("the row spaces", 0, malformed))? {
            None | Some([0, ..]) => Ok(RedisView { family: CfId::DEFAULT, space: 0 }),
            Some([space, ..]) => {
                let family =
                    self.cf(FAMILY_KEYS).ok_or_else(|| Error::UnknownFamily(FAMILY_KEYS.to_owned()))?;
                Ok(RedisView { family, space })
            }
        }
    }

    /// Where a plain key is stored, for the calls on stored entries.
    ///
    /// # Errors
    /// As [`Db::get_cf`].
    #[inline]
    pub fn stored_key<'k>(
        &self,
        mode: ReadMode<'_, V, I>,
        cf: CfId,
        key: &'k [u8],
    ) -> Result<(CfId, Cow<'k, [u8]>)> {
        Ok(self.redis_view(mode, cf)?.map_or((cf, key.into()), |view| (view.family, view.stored_key(key))))
    }

    /// Reads a key of Redis database 0.
    #[cold]
    pub(crate) fn get_of_redis(
        &self,
        snapshot: Option<&Snapshot<V, I>>,
        key: &[u8],
        version: Version,
    ) -> Result<Option<Entry>> {
        let mode = || snapshot.map_or(ReadMode::Latest, Snapshot::read_mode);
        let (family, stored) = self.stored_key(mode(), CfId::DEFAULT, key)?;
        let stored = KeyRef::new(family, &stored);
        let hit = match snapshot {
            Some(snapshot) => self.inner.engine.get_at(&snapshot.point, stored, version)?,
            None => self.inner.engine.get(stored, version)?,
        };
        if !hit.as_ref().is_some_and(|hit| has_head(hit.meta)) {
            return Ok(hit.map(Entry::from));
        }

        // Read it again with an iterator, which pins the chunks of the head that it sees.
        let (lower, upper) = (Some(key.to_vec()), Some([key, &[0]].concat()));
        let mut iter =
            self.iter_from(mode(), IterOptions { lower, upper, ..IterOptions::default() })?.up_to(version);
        iter.rewind()?;
        iter.entry()
    }
}
