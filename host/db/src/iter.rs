//! Iterators over a [`Db`](crate::Db).

use nokv_core::engine::{Engine, Pin, PinOwner, SAMPLED_ONE_IN};
use nokv_core::formats::redis::value::{StoredValue, has_head};
use nokv_core::formats::{CfId, KeyRef, Kind, Seq, Version};
use nokv_core::keys::{AsFamily, KeyRange, prefix_end};
use nokv_core::read::point::{Lender, Value};
use nokv_core::read::scan::{Ends, Scan};
use nokv_core::{Error, MemIndex, Result, Vfs};
use std::sync::Arc;

use super::redis_view::RedisView;
use super::{BuiltinIndex, Entry, StdFs};

/// All options of an iterator. [`Db::range`](crate::Db::range) and [`Db::prefix`](crate::Db::prefix) fill
/// in the usual ones.
///
/// ```
/// # use nokv_db as nokv;
/// let options = nokv::IterOptions { prefix: Some(b"user/".to_vec()), key_only: true, ..Default::default() };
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
    pub(crate) fn of(cf: CfId, range: &impl KeyRange) -> Self {
        let (lower, upper) = range.bounds();
        Self { cf, lower: Some(lower), upper, ..Self::default() }
    }

    /// Removes the prefix and the bounds, and returns their intersection as an inclusive lower and an
    /// exclusive upper bound.
    pub(crate) fn take_bounds(&mut self) -> (Vec<u8>, Option<Vec<u8>>) {
        let mut lower = self.lower.take().unwrap_or_default();
        let mut upper = self.upper.take();
        if let Some(prefix) = self.prefix.take() {
            if let Some(end) = prefix_end(&prefix) {
                upper = Some(upper.map_or(end.clone(), |u| u.min(end)));
            }
            lower = lower.max(prefix);
        }
        (lower, upper)
    }
}

/// An iterator over keys and values, from either end. It reads from one consistent snapshot for its whole
/// lifetime. Stop at the first error.
///
/// It is also a cursor, which copies no key: move it with `seek`, `rewind`, `next_entry` and `prev_entry`, and
/// read its row with `key`, `value` and `with_value`. Reading changes nothing. After a move, a loop starts with
/// the row that the cursor is on; after `next`, the cursor is on the row that was returned.
pub struct Iter<V: Vfs = StdFs, I: MemIndex = BuiltinIndex> {
    ends: Ends<V, I>,
    rows: RowReader<V, I>,
    cf: CfId,
    /// The number of times the iterator has advanced, used to choose which advances are timed.
    steps: u64,
    _pin: Pin<V, I>,
}

/// Reads the row that a scan is on, as the caller is to see it.
struct RowReader<V: Vfs, I: MemIndex> {
    engine: Arc<Engine<V, I>>,
    key_only: bool,
    /// Set if it reads the keys of the Redis server for a plain reader.
    view: Option<RedisView>,
    /// The bytes of a stored key that the reader does not see.
    prefix_bytes: usize,
    lender: Lender,
}

impl<V: Vfs, I: MemIndex> RowReader<V, I> {
    #[inline]
    fn key<'s>(&self, scan: &'s Scan<V, I>) -> Option<&'s [u8]> {
        scan.key().map(|key| &key.user_key[self.prefix_bytes..])
    }

    fn value(&self, scan: &Scan<V, I>) -> Result<Option<Value>> {
        if self.key_only {
            return Ok(scan.entry().map(|_| Value::owned(Vec::new())));
        }
        let stored = self.engine.scan_value(scan)?;
        let Some(view) = self.view else { return Ok(stored) };
        let Some((entry, stored)) = scan.entry().zip(stored) else { return Ok(None) };
        let (_, value) = view.value(&*self.engine, (scan.view(), scan.seq()), entry.meta, stored)?;
        Ok(Some(value))
    }

    #[inline]
    const fn may_be_head(&self, meta: u8) -> bool {
        self.view.is_some() && has_head(meta)
    }

    #[inline(always)]
    fn row(&mut self, scan: &Scan<V, I>) -> Option<Result<(Vec<u8>, Value)>> {
        if !self.key_only
            && self.prefix_bytes == 0
            && let Some(row) = scan.plain_row(&mut self.lender)
        {
            return Some(Ok(row));
        }
        self.row_of_any_kind(scan)
    }

    /// The slow path of `row`, however the value is stored.
    #[inline(never)]
    fn row_of_any_kind(&self, scan: &Scan<V, I>) -> Option<Result<(Vec<u8>, Value)>> {
        let key = self.key(scan)?.to_vec();
        self.value(scan).map(|value| value.map(|value| (key, value))).transpose()
    }

    /// Moves `ends` to the row that the iterator returns next.
    #[inline(always)]
    fn next_front<'e>(&self, steps: &mut u64, ends: &'e mut Ends<V, I>) -> Result<Option<&'e Scan<V, I>>> {
        if ends.is_on_returned_row() { self.step(steps, || ends.next_front()) } else { ends.next_front() }
    }

    /// Runs a move of an iterator that has made `steps` of them, and times a sample of those.
    #[inline(always)]
    fn step<T>(&self, steps: &mut u64, step: impl FnOnce() -> T) -> T {
        let started_ns = steps.is_multiple_of(SAMPLED_ONE_IN).then(|| self.engine.monotonic_ns());
        *steps = steps.wrapping_add(1);
        let result = step();
        if let Some(started_ns) = started_ns {
            self.engine.note_scan_step_time(self.engine.monotonic_ns().saturating_sub(started_ns));
        }
        result
    }
}

impl<V: Vfs, I: MemIndex> Iter<V, I> {
    /// Creates an iterator with the family, the direction and `key_only` of `options`.
    pub(crate) fn new(
        engine: Arc<Engine<V, I>>,
        scan: Scan<V, I>,
        options: &IterOptions,
        view: Option<RedisView>,
    ) -> Self {
        let pin = engine.pin_view(PinOwner::Iterator, scan.view().clone(), scan.seq());
        let prefix_bytes = view.map_or(0, RedisView::prefix_bytes);
        let rows =
            RowReader { engine, key_only: options.key_only, view, prefix_bytes, lender: Lender::default() };
        Self { ends: Ends::new(scan, options.reverse), rows, cf: options.cf, steps: 0, _pin: pin }
    }

    /// Makes a new iterator also return expired entries that are still stored. See [`Scan::see_expired`].
    pub(crate) fn with_expired(mut self) -> Self {
        self.ends.scans_mut().for_each(Scan::see_expired);
        self
    }

    /// Makes a new iterator return, for each key, the newest version at or below `version`.
    pub(crate) fn up_to(mut self, version: Version) -> Self {
        self.ends.scans_mut().for_each(|scan| scan.see_version(version));
        self
    }

    /// Seeks to the first key, or to the last key with [`IterOptions::reverse`].
    ///
    /// # Errors
    /// `Corrupt` or `Io` if a block cannot be read.
    pub fn rewind(&mut self) -> Result<()> {
        let is_reverse = self.ends.is_reverse();
        let scan = self.ends.move_cursor();
        if is_reverse { scan.seek_last() } else { scan.seek_first() }
    }

    /// Seeks to the first key at or after `key`; with [`IterOptions::reverse`], to the last key at or before
    /// it.
    ///
    /// # Errors
    /// `InvalidArgument` if `cf` is not the iterator's column family. `Corrupt` or `Io` if a block cannot be
    /// read.
    pub fn seek(&mut self, key: impl AsRef<[u8]>, cf: impl AsFamily) -> Result<()> {
        let cf = self.rows.engine.own_family(&cf)?;
        self.seek_to(KeyRef::new(cf, key.as_ref()))
    }

    fn seek_to(&mut self, key: KeyRef<'_>) -> Result<()> {
        if key.cf != self.cf {
            let text = format!("an iterator of column family {} cannot seek in family {}", self.cf, key.cf);
            return Err(Error::InvalidArgument(text));
        }
        let stored = self.rows.view.map(|view| (view.family, view.stored_key(key.user_key)));
        let key = stored.as_ref().map_or(key, |(cf, key)| KeyRef::new(*cf, key));
        let is_reverse = self.ends.is_reverse();
        let scan = self.ends.move_cursor();
        if is_reverse { scan.seek_for_prev(key) } else { scan.seek(key) }
    }

    /// Like `next`, but if only the value cannot be read, it returns the key with that error.
    #[inline]
    #[expect(clippy::type_complexity, reason = "a row, and two places at which it can fail")]
    pub(crate) fn next_with_value_error(
        &mut self,
    ) -> Option<Result<(Vec<u8>, std::result::Result<Value, Box<Error>>)>> {
        let scan = match self.rows.next_front(&mut self.steps, &mut self.ends) {
            Ok(scan) => scan?,
            Err(error) => return Some(Err(error)),
        };
        Some(Ok(match self.rows.row(scan)? {
            Ok((key, value)) => (key, Ok(value)),
            Err(error) => (self.rows.key(scan)?.to_vec(), Err(Box::new(error))),
        }))
    }

    /// Seeks a reverse iterator like [`Iter::seek`], but to the last key strictly before `key`.
    pub(crate) fn seek_before(&mut self, key: KeyRef<'_>) -> Result<()> {
        self.seek_to(key)?;
        if self.key() == Some(key.user_key) { self.prev_entry() } else { Ok(()) }
    }

    /// Moves to the next larger key, regardless of [`IterOptions::reverse`].
    ///
    /// # Errors
    /// `Corrupt` or `Io` if a block cannot be read.
    pub fn next_entry(&mut self) -> Result<()> {
        self.rows.step(&mut self.steps, || self.ends.move_cursor().next())
    }

    /// Moves to the next smaller key, regardless of [`IterOptions::reverse`].
    ///
    /// # Errors
    /// `Corrupt` or `Io` if a block cannot be read.
    pub fn prev_entry(&mut self) -> Result<()> {
        self.rows.step(&mut self.steps, || self.ends.move_cursor().prev())
    }

    /// Whether the iterator is positioned on a key.
    pub const fn valid(&self) -> bool {
        self.ends.cursor().valid()
    }

    /// The current key; `None` if the iterator is not valid.
    pub fn key(&self) -> Option<&[u8]> {
        self.rows.key(self.ends.cursor())
    }

    /// The current value, which is empty with `key_only`; `None` if the iterator is not valid.
    ///
    /// # Errors
    /// `Corrupt` or `Io` if the value cannot be read from the value log. `RedisCollection` for a collection of
    /// the Redis server; the iterator can go on behind it.
    pub fn value(&self) -> Result<Option<Value>> {
        self.rows.value(self.ends.cursor())
    }

    /// Passes the current value to the callback `look`. The value is copied only if it is in the value log.
    /// Returns false if the iterator is not valid.
    ///
    /// # Errors
    /// As [`Iter::value`].
    pub fn with_value(&self, look: &mut dyn FnMut(&[u8])) -> Result<bool> {
        let scan = self.ends.cursor();
        match scan.entry() {
            Some(entry)
                if !self.rows.key_only && entry.kind == Kind::Put && !self.rows.may_be_head(entry.meta) =>
            {
                scan.spend_value(entry.value.len())?;
                look(entry.value);
            }
            Some(_) => self.value()?.iter().for_each(|value| look(value)),
            None => return Ok(false),
        }
        Ok(true)
    }

    /// The current value with its metadata.
    ///
    /// # Errors
    /// As [`Iter::value`].
    pub fn entry(&self) -> Result<Option<Entry>> {
        let (Some(value), Some(meta)) = (self.value()?, self.meta()) else { return Ok(None) };
        Ok(self.ends.cursor().entry().map(|e| Entry {
            value,
            version: e.version,
            meta,
            expires_at: super::expiry_of(e.expires_at),
            seq: e.seq,
        }))
    }

    /// The MVCC version of the current entry. Does not read the value.
    pub fn version(&self) -> Option<Version> {
        self.ends.cursor().entry().map(|entry| entry.version)
    }

    /// The application-defined metadata byte of the current entry. Does not read the value.
    pub fn meta(&self) -> Option<u8> {
        let scan = self.ends.cursor();
        let meta = scan.entry()?.meta;
        // If a head cannot be read, its value reports the error.
        let is_string = |head: Value| {
            matches!(StoredValue::collection(meta, &head), Some(StoredValue::ChunkedString { .. }))
        };
        let is_chunked = self.rows.may_be_head(meta)
            && self.rows.engine.scan_value(scan).is_ok_and(|head| head.is_some_and(is_string));
        Some(if is_chunked { 0 } else { meta })
    }

    /// The sequence number of the iterator's snapshot.
    pub const fn seq(&self) -> Seq {
        self.ends.cursor().seq()
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Iter<V, I> {
    /// The expiry time of the current entry in Unix milliseconds; 0 if it never expires.
    pub fn expires_at(&self) -> u64 {
        self.ends.cursor().entry().map_or(0, |entry| entry.expires_at)
    }

    /// The length of the current value in bytes. Does not read the value log.
    ///
    /// # Errors
    /// `Corrupt` if the entry's value-log pointer is malformed.
    pub fn value_len(&self) -> Result<u64> {
        self.ends.cursor().entry().map_or(Ok(0), |entry| super::reads::value_len(entry.kind, entry.value))
    }

    /// Up to `len` bytes from the start of the current value. See [`Engine::scan_value_head`].
    ///
    /// # Errors
    /// As [`Iter::value`].
    pub fn value_head(&self, len: usize) -> Result<Vec<u8>> {
        self.rows.engine.scan_value_head(self.ends.cursor(), len)
    }

    /// See [`Engine::start_value_read`].
    pub fn start_value_read(&self) {
        self.rows.engine.start_value_read(self.ends.cursor());
    }
}

impl<V: Vfs, I: MemIndex> Iterator for Iter<V, I> {
    type Item = Result<(Vec<u8>, Value)>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        match self.rows.next_front(&mut self.steps, &mut self.ends) {
            Ok(scan) => self.rows.row(scan?),
            Err(error) => Some(Err(error)),
        }
    }
}

impl<V: Vfs, I: MemIndex> DoubleEndedIterator for Iter<V, I> {
    fn next_back(&mut self) -> Option<Self::Item> {
        match self.ends.next_back() {
            Ok(scan) => self.rows.row(scan?),
            Err(error) => Some(Err(error)),
        }
    }
}

impl<V: Vfs, I: MemIndex> Drop for Iter<V, I> {
    fn drop(&mut self) {
        self.ends.scans_mut().for_each(|scan| self.rows.engine.recycle(scan));
    }
}

impl<V: Vfs, I: MemIndex> std::fmt::Debug for Iter<V, I> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Iter").field("cf", &self.cf).field("seq", &self.seq()).finish_non_exhaustive()
    }
}
