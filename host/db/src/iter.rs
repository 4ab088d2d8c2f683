//! Iterators over a [`Db`](crate::Db).

use nokv_core::engine::{Engine, InternalScan, Pin, PinOwner, SAMPLED_ONE_IN};
use nokv_core::formats::redis::value::{StoredValue, has_head};
use nokv_core::formats::{CfId, EntryRef, KeyRef, Kind, Seq, Version};
use nokv_core::read::point::{Lender, Value};
use nokv_core::read::scan::Scan;
use nokv_core::{MemIndex, Result, Vfs};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::Entry;
use super::redis_view::RedisView;

/// The key range, direction and caching behaviour of an iterator.
///
/// ```
/// # use nokv_db as nokv;
/// let options = nokv::IterOptions { prefix: Some(b"user/".to_vec()), ..Default::default() };
/// ```
#[derive(Debug, Clone, Default)]
pub struct IterOptions {
    /// Column family.
    pub cf: CfId,
    /// Restricts the iterator to keys with this prefix.
    pub prefix: Option<Vec<u8>>,
    /// Inclusive lower bound.
    pub lower: Option<Vec<u8>>,
    /// Exclusive upper bound.
    pub upper: Option<Vec<u8>>,
    /// Skips values: [`Iter::value`] is empty, and the value log is not read.
    pub key_only: bool,
    /// Iterates in descending key order: `for` loops and [`Iter::rewind`] start at the last key.
    pub reverse: bool,
    /// Does not fill the block cache. Use this for full scans.
    pub no_cache: bool,
}

impl IterOptions {
    /// Removes the prefix and the bounds, and returns their intersection as an inclusive lower and an
    /// exclusive upper bound.
    pub(crate) fn take_bounds(&mut self) -> (Vec<u8>, Option<Vec<u8>>) {
        let mut lower = self.lower.take().unwrap_or_default();
        let mut upper = self.upper.take();
        if let Some(prefix) = self.prefix.take() {
            if let Some(end) = nokv_core::engine::prefix_end(&prefix) {
                upper = Some(upper.map_or(end.clone(), |u| u.min(end)));
            }
            lower = lower.max(prefix);
        }
        (lower, upper)
    }
}

/// An iterator over keys and values. It reads from one consistent snapshot for its whole lifetime.
///
/// Use it as a Rust iterator (in the direction of [`IterOptions::reverse`]), or as a cursor: `seek`,
/// `next_entry`, `prev_entry`, `valid`, `key`, `value`.
///
/// The two uses mix. After `seek`, `rewind`, `next_entry` or `prev_entry`, a loop starts with the row that
/// the cursor is on. If that row was already read with `key`, `value`, `with_value`, `entry`, `version` or
/// `meta`, the loop starts with the following one. `valid` reads no row.
pub struct Iter<V: Vfs, I: MemIndex> {
    engine: Arc<Engine<V, I>>,
    scan: Scan<V, I>,
    key_only: bool,
    reverse: bool,
    /// Set if it reads the keys of the Redis server for a plain reader.
    view: Option<RedisView>,
    /// The bytes of a stored key that the reader does not see.
    prefix_bytes: usize,
    /// True until the iterator is first positioned. While true, `Iterator::next` starts by seeking to the
    /// first key.
    fresh: bool,
    /// Whether the cursor has moved to a row that the caller has not read. `Iterator::next` then yields it
    /// without advancing. Atomic only because reads take `&self` and the iterator is `Sync`.
    is_unread: AtomicBool,
    /// The number of times the iterator has advanced, used to choose which advances are timed.
    steps: u64,
    lender: Lender,
    _pin: Pin<V, I>,
}

impl<V: Vfs, I: MemIndex> Drop for Iter<V, I> {
    fn drop(&mut self) {
        self.engine.recycle(&mut self.scan);
    }
}

impl<V: Vfs, I: MemIndex> Iter<V, I> {
    pub(crate) fn new(
        engine: Arc<Engine<V, I>>,
        scan: Scan<V, I>,
        key_only: bool,
        reverse: bool,
        view: Option<RedisView>,
    ) -> Self {
        let pin = engine.pin_view(PinOwner::Iterator, scan.view().clone(), scan.seq());
        let is_unread = AtomicBool::new(false);
        Self {
            engine,
            scan,
            key_only,
            reverse,
            view,
            prefix_bytes: view.map_or(0, RedisView::prefix_bytes),
            fresh: true,
            is_unread,
            steps: 0,
            lender: Lender::default(),
            _pin: pin,
        }
    }

    /// Makes the iterator also return expired entries that are still stored. See [`Scan::see_expired`].
    pub(crate) fn with_expired(mut self) -> Self {
        self.scan.see_expired();
        self
    }

    /// Makes the iterator return, for each key, the newest version at or below `version`.
    pub(crate) fn up_to(mut self, version: Version) -> Self {
        self.scan.see_version(version);
        self
    }

    /// The scan, for reading the current row. `Iterator::next` does not yield that row afterwards.
    #[inline]
    fn read_row(&self) -> &Scan<V, I> {
        self.is_unread.store(false, Ordering::Relaxed);
        &self.scan
    }

    /// The MVCC version of the current entry. Does not read the value.
    pub fn version(&self) -> Option<Version> {
        self.read_row().entry().map(|entry| entry.version)
    }

    /// The application-defined metadata byte of the current entry. Does not read the value.
    pub fn meta(&self) -> Option<u8> {
        let meta = self.read_row().entry()?.meta;
        // If a head cannot be read, its value reports the error.
        let is_string = |head: Value| {
            matches!(StoredValue::collection(meta, &head), Some(StoredValue::ChunkedString { .. }))
        };
        let is_chunked = self.may_be_head(meta)
            && self.engine.scan_value(&self.scan).is_ok_and(|head| head.is_some_and(is_string));
        Some(if is_chunked { 0 } else { meta })
    }

    #[inline]
    const fn may_be_head(&self, meta: u8) -> bool {
        self.view.is_some() && has_head(meta)
    }

    /// The expiry time of the current entry in Unix milliseconds; 0 if it never expires.
    #[doc(hidden)]
    pub fn expires_at(&self) -> u64 {
        self.read_row().entry().map_or(0, |entry| entry.expires_at)
    }

    #[inline(always)]
    fn step(&mut self, step: fn(&mut Scan<V, I>) -> Result<()>) -> Result<()> {
        let is_timed = self.steps.is_multiple_of(SAMPLED_ONE_IN);
        self.steps = self.steps.wrapping_add(1);
        if is_timed { self.timed_step(step) } else { step(&mut self.scan) }
    }

    #[inline(never)]
    fn timed_step(&mut self, step: fn(&mut Scan<V, I>) -> Result<()>) -> Result<()> {
        let started = self.engine.monotonic_ns();
        let result = step(&mut self.scan);
        self.engine.note_scan_step_time(self.engine.monotonic_ns().saturating_sub(started));
        result
    }

    /// Seeks to the first key, or to the last key for a reverse iterator.
    ///
    /// # Errors
    /// `Corrupt` or `Io` if a block cannot be read.
    pub fn rewind(&mut self) -> Result<()> {
        self.fresh = false;
        *self.is_unread.get_mut() = true;
        if self.reverse { self.scan.seek_last() } else { self.scan.seek_first() }
    }

    /// Seeks to the first key at or after `key`; for a reverse iterator, to the last key at or before it.
    ///
    /// # Errors
    /// `Corrupt` or `Io` if a block cannot be read.
    pub fn seek(&mut self, key: &[u8], cf: CfId) -> Result<()> {
        self.fresh = false;
        *self.is_unread.get_mut() = true;
        let stored = self.view.map(|view| (view.family, view.stored_key(key)));
        let key = stored.as_ref().map_or(KeyRef::new(cf, key), |(cf, key)| KeyRef::new(*cf, key));
        if self.reverse { self.scan.seek_for_prev(key) } else { self.scan.seek(key) }
    }

    /// Seeks a reverse iterator like [`Iter::seek`], but to the last key strictly before `key`.
    pub(crate) fn seek_before(&mut self, key: KeyRef<'_>) -> Result<()> {
        self.seek(key.user_key, key.cf)?;
        let is_at_key = self.scan.key().is_some_and(|at| at.user_key[self.prefix_bytes..] == *key.user_key);
        if is_at_key { self.prev_entry() } else { Ok(()) }
    }

    /// Whether the iterator is positioned on a key.
    pub const fn valid(&self) -> bool {
        self.scan.valid()
    }

    /// Moves to the next larger key, regardless of [`IterOptions::reverse`].
    ///
    /// # Errors
    /// `Corrupt` or `Io` if a block cannot be read.
    pub fn next_entry(&mut self) -> Result<()> {
        *self.is_unread.get_mut() = true;
        self.step(Scan::next)
    }

    /// Moves to the next smaller key, regardless of [`IterOptions::reverse`].
    ///
    /// # Errors
    /// `Corrupt` or `Io` if a block cannot be read.
    pub fn prev_entry(&mut self) -> Result<()> {
        *self.is_unread.get_mut() = true;
        self.step(Scan::prev)
    }

    /// The current key; `None` if the iterator is not valid.
    pub fn key(&self) -> Option<&[u8]> {
        self.read_row().key().map(|key| &key.user_key[self.prefix_bytes..])
    }

    /// The current value, which is empty with `key_only`; `None` if the iterator is not valid.
    ///
    /// # Errors
    /// `Corrupt` or `Io` if the value cannot be read from the value log. `RedisCollection` for a collection of
    /// the Redis server; the iterator can go on behind it.
    pub fn value(&self) -> Result<Option<Value>> {
        if self.key_only {
            return Ok(self.read_row().entry().map(|_| Value::owned(Vec::new())));
        }
        let stored = self.engine.scan_value(self.read_row())?;
        let Some(view) = self.view else { return Ok(stored) };
        let Some((entry, stored)) = self.scan.entry().zip(stored) else { return Ok(None) };
        let (_, value) =
            view.value(&*self.engine, (self.scan.view(), self.scan.seq()), entry.meta, stored)?;
        Ok(Some(value))
    }

    /// Passes the current value to the callback `look`. The value is copied only if it is in the value log.
    /// Returns false if the iterator is not valid.
    ///
    /// # Errors
    /// As [`Iter::value`].
    pub fn with_value(&self, look: &mut dyn FnMut(&[u8])) -> Result<bool> {
        match self.read_row().entry() {
            Some(entry) if !self.key_only && entry.kind == Kind::Put && !self.may_be_head(entry.meta) => {
                self.scan.spend_value(entry.value.len())?;
                look(entry.value);
            }
            Some(_) => self.value()?.iter().for_each(|value| look(value)),
            None => return Ok(false),
        }
        Ok(true)
    }

    /// The length of the current value in bytes. Does not read the value log.
    ///
    /// # Errors
    /// `Corrupt` if the entry's value-log pointer is malformed.
    #[doc(hidden)]
    pub fn value_len(&self) -> Result<u64> {
        self.read_row().entry().map_or(Ok(0), |entry| super::reads::value_len(entry.kind, entry.value))
    }

    /// Up to `len` bytes from the start of the current value. See [`Engine::scan_value_head`].
    ///
    /// # Errors
    /// As [`Iter::value`].
    #[doc(hidden)]
    pub fn value_head(&self, len: usize) -> Result<Vec<u8>> {
        self.engine.scan_value_head(self.read_row(), len)
    }

    /// See [`Engine::start_value_read`].
    #[doc(hidden)]
    pub fn start_value_read(&self) {
        self.engine.start_value_read(&self.scan);
    }

    /// The current value with its metadata.
    ///
    /// # Errors
    /// As [`Iter::value`].
    pub fn entry(&self) -> Result<Option<Entry>> {
        let (Some(value), Some(meta)) = (self.value()?, self.meta()) else { return Ok(None) };
        Ok(self.scan.entry().map(|e| Entry {
            value,
            version: e.version,
            meta,
            expires_at: super::expiry_of(e.expires_at),
            seq: e.seq,
        }))
    }

    /// The sequence number of the iterator's snapshot.
    pub const fn seq(&self) -> Seq {
        self.scan.seq()
    }
}

impl<V: Vfs, I: MemIndex> Iterator for Iter<V, I> {
    type Item = Result<(Vec<u8>, Value)>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let moved = match (self.fresh, self.reverse) {
            (true, _) => self.rewind(),
            _ if *self.is_unread.get_mut() => Ok(()),
            (false, false) => self.step(Scan::next),
            (false, true) => self.step(Scan::prev),
        };
        *self.is_unread.get_mut() = false;
        if let Err(error) = moved {
            return Some(Err(error));
        }

        if !self.key_only
            && self.prefix_bytes == 0
            && let Some(row) = self.scan.plain_row(&mut self.lender)
        {
            return Some(Ok(row));
        }
        self.row_of_any_kind()
    }
}

impl<V: Vfs, I: MemIndex> Iter<V, I> {
    /// The slow path of `next`: reads the current row, however its value is stored.
    #[inline(never)]
    fn row_of_any_kind(&self) -> Option<Result<(Vec<u8>, Value)>> {
        let key = self.key()?.to_vec();
        match self.value() {
            Ok(value) => value.map(|value| Ok((key, value))),
            Err(error) => Some(Err(error)),
        }
    }
}

/// One raw stored entry, as returned by [`InternalIter`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InternalEntry {
    /// The internal key: see [`split_internal_key`].
    pub key: Vec<u8>,
    /// The type of the entry, such as put, delete or value-log pointer.
    pub kind: Kind,
    /// The application-defined metadata byte.
    pub meta: u8,
    /// Expiry time in Unix milliseconds; 0 if the entry never expires.
    pub expires_at: u64,
    /// The value, or its encoded value-log pointer if the entry's kind is [`Kind::Pointer`].
    pub value: Vec<u8>,
}

/// An iterator over every stored entry of every column family, including overwritten entries and tombstones,
/// in internal key order.
pub struct InternalIter<V: Vfs, I: MemIndex> {
    scan: InternalScan<V, I>,
    fresh: bool,
    _pin: Pin<V, I>,
}

impl<V: Vfs, I: MemIndex> InternalIter<V, I> {
    pub(crate) fn new(engine: &Arc<Engine<V, I>>, scan: InternalScan<V, I>) -> Self {
        let pin = engine.pin_view(PinOwner::InternalIterator, scan.view().clone(), scan.seq());
        Self { scan, fresh: true, _pin: pin }
    }
}

impl<V: Vfs, I: MemIndex> Iterator for InternalIter<V, I> {
    type Item = Result<InternalEntry>;

    fn next(&mut self) -> Option<Self::Item> {
        let moved = if std::mem::take(&mut self.fresh) { self.scan.seek_first() } else { self.scan.next() };
        if let Err(error) = moved {
            return Some(Err(error));
        }
        let (key, entry) = self.scan.entry()?;
        Some(Ok(InternalEntry {
            key: internal_key(key, &entry),
            kind: entry.kind,
            meta: entry.meta,
            expires_at: entry.expires_at,
            value: entry.value.to_vec(),
        }))
    }
}

/// The parts of an internal key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InternalKey<'a> {
    /// Column family.
    pub cf: CfId,
    /// The user's key.
    pub user_key: &'a [u8],
    /// MVCC version; `MAX` for unversioned entries.
    pub version: Version,
    /// Sequence number, which gives the commit order.
    pub seq: Seq,
}

/// Encodes an internal key as `cf u32, user key, version u64, seq u64`, big-endian. Only tools use this form;
/// it is never stored.
fn internal_key(key: KeyRef<'_>, entry: &EntryRef<'_>) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(key.user_key.len() + 20);
    bytes.extend_from_slice(&key.cf.0.to_be_bytes());
    bytes.extend_from_slice(key.user_key);
    bytes.extend_from_slice(&entry.version.0.to_be_bytes());
    bytes.extend_from_slice(&entry.seq.0.to_be_bytes());
    bytes
}

/// Parses an internal key. Returns `None` if `key` is too short.
pub fn split_internal_key(key: &[u8]) -> Option<InternalKey<'_>> {
    let (cf, rest) = key.split_first_chunk::<4>()?;
    let (rest, seq) = rest.split_last_chunk::<8>()?;
    let (user_key, version) = rest.split_last_chunk::<8>()?;
    Some(InternalKey {
        cf: CfId(u32::from_be_bytes(*cf)),
        user_key,
        version: Version(u64::from_be_bytes(*version)),
        seq: Seq(u64::from_be_bytes(*seq)),
    })
}
