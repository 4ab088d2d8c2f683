//! Write batches, stored in their WAL encoding.
//!
//! A batch is atomic across families: after a crash it is there as a whole or not at all.

use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::vec::Vec;

use nokv_formats::batch::{Op, Ops};
use nokv_formats::{CfId, KeyRef, Kind, NEVER, Seq, Version};

use crate::error::{Error, Result};
use crate::keys::{AsFamily, KeyRange, LAST_KEY};
use crate::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

/// A condition that is checked when the batch is committed: no write has touched `key` after `since`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Precondition<'a> {
    /// The key.
    pub key: KeyRef<'a>,
    /// The seq at which the caller read it.
    pub since: Seq,
}

/// A precondition on a range: no write has touched a key of `start..end` after `since`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RangeCondition {
    pub(crate) cf: CfId,
    pub(crate) start: Vec<u8>,
    /// The exclusive end key; `None` extends the range to the end of the family.
    pub(crate) end: Option<Vec<u8>>,
    pub(crate) since: Seq,
}

/// The preconditions that come from range reads.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ScanConditions {
    pub(crate) ranges: Vec<RangeCondition>,
    /// The batch must commit before this time, in Unix milliseconds.
    pub(crate) before_ms: Option<u64>,
}

/// A [`Precondition`] as a batch stores it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct KeyCondition {
    cf: CfId,
    /// The end of its key in `condition_keys`.
    key_end: usize,
    since: Seq,
}

/// Writes that are committed together, in order.
///
/// Each method takes the column family first: a [`CfId`], or a reference to the family's handle. Handles of
/// different databases give [`Error::InvalidArgument`], here or at the commit.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WriteBatch {
    ops: Vec<u8>,
    count: u32,
    value_bytes_max: usize,
    /// The highest column family id.
    family_max: CfId,
    conditions: Vec<KeyCondition>,
    condition_keys: Vec<u8>,
    /// The preconditions from range reads. Boxed, so that batches without them pay one word and one
    /// comparison.
    pub(crate) scans: Option<Box<ScanConditions>>,
    /// See [`WriteBatch::use_reserve`].
    pub(crate) uses_reserve: bool,
    /// The number of operations from [`WriteBatch::put_bookkeeping`].
    pub(crate) bookkeeping: u16,
    /// Whether [`WriteBatch::del_range`] has added a range without an end.
    pub(crate) has_open_range: bool,
    /// The database of the family handles that it was given.
    database: Option<u64>,
}

impl WriteBatch {
    /// An empty batch.
    pub const fn new() -> Self {
        Self {
            ops: Vec::new(),
            count: 0,
            value_bytes_max: 0,
            family_max: CfId::DEFAULT,
            conditions: Vec::new(),
            condition_keys: Vec::new(),
            scans: None,
            uses_reserve: false,
            bookkeeping: 0,
            has_open_range: false,
            database: None,
        }
    }

    /// An empty batch with room for `bytes` of operations.
    pub fn with_capacity(bytes: usize) -> Self {
        Self { ops: Vec::with_capacity(bytes), ..Self::new() }
    }

    /// Adds any operation.
    ///
    /// # Errors
    /// [`Error::KeyTooLarge`], [`Error::ValueTooLarge`]; the batch is as before.
    #[inline]
    pub fn push(&mut self, op: &Op<'_>) -> Result<()> {
        if op.key.user_key.len() > KEY_BYTES_MAX {
            return Err(Error::KeyTooLarge(op.key.user_key.len()));
        }
        if op.kind == Kind::RangeDelete {
            if op.value.len() > KEY_BYTES_MAX {
                return Err(Error::KeyTooLarge(op.value.len()));
            }
        } else if op.value.len() > VALUE_BYTES_MAX {
            return Err(Error::ValueTooLarge(op.value.len()));
        }
        if op.kind == Kind::Put {
            self.value_bytes_max = self.value_bytes_max.max(op.value.len());
        }
        self.family_max = self.family_max.max(op.key.cf);
        self.ops.reserve(op.encoded_len_max());
        op.encode(&mut self.ops);
        self.count += 1;
        Ok(())
    }

    /// Sets `key` to `value`.
    ///
    /// # Errors
    /// [`Error::KeyTooLarge`], [`Error::ValueTooLarge`].
    pub fn put(&mut self, cf: impl AsFamily, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        let cf = self.family(&cf)?;
        self.push(&plain(Kind::Put, cf, key.as_ref(), value.as_ref()))
    }

    #[inline]
    fn family(&mut self, family: &impl AsFamily) -> Result<CfId> {
        match family.database() {
            Some(database) if *self.database.get_or_insert(database) != database => Err(foreign_family()),
            _ => Ok(family.id()),
        }
    }

    /// Sets `key` to `value` until `expires_at` (Unix milliseconds, 0 = forever).
    ///
    /// # Errors
    /// [`Error::KeyTooLarge`], [`Error::ValueTooLarge`].
    pub fn put_expiring(
        &mut self,
        cf: impl AsFamily,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        expires_at: u64,
    ) -> Result<()> {
        let cf = self.family(&cf)?;
        self.push(&Op { expires_at, ..plain(Kind::Put, cf, key.as_ref(), value.as_ref()) })
    }

    /// Sets version `version` of `key`.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] for version `MAX`, which plain writes have.
    pub fn put_versioned(
        &mut self,
        cf: impl AsFamily,
        key: impl AsRef<[u8]>,
        version: Version,
        value: impl AsRef<[u8]>,
        meta: u8,
    ) -> Result<()> {
        check_version(version)?;
        let cf = self.family(&cf)?;
        self.push(&Op { version, meta, ..plain(Kind::Put, cf, key.as_ref(), value.as_ref()) })
    }

    /// Deletes `key` with all its versions.
    ///
    /// # Errors
    /// [`Error::KeyTooLarge`].
    pub fn delete(&mut self, cf: impl AsFamily, key: impl AsRef<[u8]>) -> Result<()> {
        let cf = self.family(&cf)?;
        self.push(&plain(Kind::Delete, cf, key.as_ref(), &[]))
    }

    /// Deletes the versions of `key` up to `version`.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] for version `MAX`.
    pub fn delete_versioned(
        &mut self,
        cf: impl AsFamily,
        key: impl AsRef<[u8]>,
        version: Version,
    ) -> Result<()> {
        let cf = self.family(&cf)?;
        check_version(version)?;
        self.push(&Op { version, ..plain(Kind::Delete, cf, key.as_ref(), &[]) })
    }

    /// Removes exactly version `version` of `key` (`MAX`: the plain entry).
    ///
    /// # Errors
    /// [`Error::KeyTooLarge`].
    pub fn purge(&mut self, cf: impl AsFamily, key: impl AsRef<[u8]>, version: Version) -> Result<()> {
        let cf = self.family(&cf)?;
        self.push(&Op { version, ..plain(Kind::Purge, cf, key.as_ref(), &[]) })
    }

    /// Deletes every key in `start..end` with all its versions. An empty range does nothing. This is the
    /// operation as it is stored; [`WriteBatch::del_range`] takes any range.
    ///
    /// # Errors
    /// [`Error::KeyTooLarge`].
    pub fn delete_range(
        &mut self,
        cf: impl AsFamily,
        start: impl AsRef<[u8]>,
        end: impl AsRef<[u8]>,
    ) -> Result<()> {
        let cf = self.family(&cf)?;
        self.push(&plain(Kind::RangeDelete, cf, start.as_ref(), end.as_ref()))
    }

    /// Deletes every key in `range` with all its versions, without reading them.
    ///
    /// A range without an end takes 128 KiB of the batch. `write` shortens it, unless the family has a key
    /// that starts with 32 bytes of `0xff`.
    ///
    /// # Errors
    /// [`Error::KeyTooLarge`].
    pub fn del_range(&mut self, cf: impl AsFamily, range: impl KeyRange) -> Result<()> {
        let cf = self.family(&cf)?;
        match range.bounds() {
            (start, Some(end)) if start >= end => Ok(()),
            (start, Some(end)) => self.delete_range(cf, start, end),
            (start, None) => {
                self.delete_range(cf, start, &LAST_KEY[..])?;
                self.has_open_range = true;
                self.delete(cf, &LAST_KEY[..])
            }
        }
    }

    /// Fails unless all family handles that it was given are of the database with this identity.
    #[inline]
    pub fn check_database(&self, identity: u64) -> Result<()> {
        if self.database.is_some_and(|database| database != identity) {
            Err(foreign_family())
        } else {
            Ok(())
        }
    }

    /// Commits the batch only if no write has touched `key` after `since`; otherwise the whole batch is
    /// refused with [`Error::Conflict`].
    ///
    /// Keep a snapshot at `since` open until the write. Otherwise a compaction may already have dropped the
    /// tombstone that would prove a change, so a key without a plain value is conservatively reported as a
    /// conflict.
    #[inline]
    pub fn require_unchanged(&mut self, cf: CfId, key: &[u8], since: Seq) {
        self.condition_keys.extend_from_slice(key);
        self.conditions.push(KeyCondition { cf, key_end: self.condition_keys.len(), since });
    }

    /// Commits the batch only if no write has touched any key of `start..end` after `since`, be it a new key;
    /// otherwise the whole batch is refused with [`Error::Conflict`]. Without `end`, the range extends to the
    /// end of the family.
    ///
    /// Keep a snapshot at `since` open until the write. Otherwise any tombstone that a compaction has dropped
    /// meanwhile is conservatively reported as a conflict.
    pub fn require_range_unchanged(&mut self, cf: CfId, start: &[u8], end: Option<&[u8]>, since: Seq) {
        if end.is_none_or(|end| start < end) {
            let range = RangeCondition { cf, start: start.to_vec(), end: end.map(<[u8]>::to_vec), since };
            self.scans.get_or_insert_default().ranges.push(range);
        }
    }

    /// Commits the batch only before `unix_ms`; later it is refused with [`Error::Conflict`]. Use it for the
    /// expiry time of an entry that the batch relies on.
    pub fn require_before(&mut self, unix_ms: u64) {
        let before_ms = &mut self.scans.get_or_insert_default().before_ms;
        *before_ms = Some(before_ms.unwrap_or(u64::MAX).min(unix_ms));
    }

    /// The preconditions on single keys.
    pub fn preconditions(&self) -> impl Iterator<Item = Precondition<'_>> {
        let mut start = 0;
        self.conditions.iter().map(move |KeyCondition { cf, key_end: end, since }| {
            let key = self.condition_keys.get(start..*end).unwrap_or_default();
            start = *end;
            Precondition { key: KeyRef::new(*cf, key), since: *since }
        })
    }

    /// Whether the batch has any preconditions.
    pub const fn is_conditional(&self) -> bool {
        !self.conditions.is_empty() || self.scans.is_some()
    }

    /// How many operations.
    pub const fn len(&self) -> usize {
        self.count as usize
    }

    /// True without operations.
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Encoded bytes of the operations.
    pub fn bytes(&self) -> usize {
        self.ops.len()
    }

    /// The longest inline value.
    pub const fn value_bytes_max(&self) -> usize {
        self.value_bytes_max
    }

    /// The highest column family id in the batch; `default` if it is empty.
    pub const fn family_max(&self) -> CfId {
        self.family_max
    }

    /// The encoded operations.
    pub fn encoded(&self) -> &[u8] {
        &self.ops
    }

    /// The operations in order.
    pub fn iter(&self) -> impl Iterator<Item = Op<'_>> {
        // Our own encoding always decodes.
        Ops::new(&self.ops).map_while(|op| op.ok())
    }

    /// Empties the batch and keeps its memory.
    #[inline]
    pub fn clear(&mut self) {
        self.ops.clear();
        self.conditions.clear();
        self.condition_keys.clear();
        self.scans = None;
        self.uses_reserve = false;
        self.bookkeeping = 0;
        self.has_open_range = false;
        self.database = None;
        self.count = 0;
        self.value_bytes_max = 0;
        self.family_max = CfId::DEFAULT;
    }

    /// The same batch with its operations replaced.
    pub(crate) fn with_ops(&self, ops: Vec<u8>) -> Self {
        Self {
            ops,
            count: self.count,
            value_bytes_max: 0,
            family_max: self.family_max,
            conditions: self.conditions.clone(),
            condition_keys: self.condition_keys.clone(),
            scans: self.scans.clone(),
            uses_reserve: self.uses_reserve,
            bookkeeping: self.bookkeeping,
            has_open_range: self.has_open_range,
            database: self.database,
        }
    }

    /// The same batch without its operations.
    pub(crate) fn without_ops(&self) -> Self {
        Self { count: 0, bookkeeping: 0, has_open_range: false, ..self.with_ops(Vec::new()) }
    }
}

#[doc(hidden)]
impl WriteBatch {
    /// Lets a batch that adds no lasting data use part of the WAL space that a full disk reserves for
    /// deletes.
    pub const fn use_reserve(&mut self, uses_reserve: bool) {
        self.uses_reserve = uses_reserve;
    }

    /// Appends a small row that describes the other operations, which must all precede it. It does not count
    /// for the limit on operations, for hot keys or for early flushes, and alone it causes no write to the
    /// value log.
    ///
    /// # Errors
    /// As [`WriteBatch::put`].
    #[inline]
    pub fn put_bookkeeping(&mut self, cf: CfId, key: &[u8], value: &[u8]) -> Result<()> {
        let value_bytes_max = self.value_bytes_max;
        self.put(cf, key, value)?;
        self.value_bytes_max = value_bytes_max;
        self.bookkeeping = self.bookkeeping.saturating_add(1);
        Ok(())
    }

    /// The number of operations before those from [`WriteBatch::put_bookkeeping`].
    pub const fn data_len(&self) -> usize {
        self.len() - self.bookkeeping as usize
    }

    /// Returns a copy in which all keys of the family `from` are in `to`, behind the byte `prefix`, which is
    /// below 255.
    ///
    /// # Errors
    /// [`Error::KeyTooLarge`].
    pub fn moved(&self, from: CfId, to: CfId, prefix: u8) -> Result<Self> {
        let moved = |cf: CfId, key: &[u8]| {
            if cf == from { (to, [&[prefix], key].concat()) } else { (cf, key.to_vec()) }
        };
        let mut batch = Self { conditions: Vec::new(), condition_keys: Vec::new(), ..self.without_ops() };
        batch.has_open_range = self.has_open_range;
        // The highest key does not fit behind a prefix. A range without an end reaches to the next prefix.
        let is_last = |cf: CfId, key: &[u8]| self.has_open_range && cf == from && key == LAST_KEY;
        for op in self.iter().filter(|op| !(op.kind == Kind::Delete && is_last(op.key.cf, op.key.user_key))) {
            let (cf, key) = moved(op.key.cf, op.key.user_key);
            let end = match op.kind {
                Kind::RangeDelete if is_last(op.key.cf, op.value) => Some([prefix + 1].to_vec()),
                Kind::RangeDelete => Some(moved(op.key.cf, op.value).1),
                _ => None,
            };
            batch.push(&Op {
                key: KeyRef::new(cf, &key),
                value: end.as_deref().unwrap_or(op.value),
                ..op
            })?;
        }

        for Precondition { key, since } in self.preconditions() {
            let (cf, key) = moved(key.cf, key.user_key);
            batch.require_unchanged(cf, &key, since);
        }
        for range in
            batch.scans.iter_mut().flat_map(|scans| &mut scans.ranges).filter(|range| range.cf == from)
        {
            range.end =
                Some(range.end.as_ref().map_or_else(|| [prefix + 1].to_vec(), |end| moved(from, end).1));
            (range.cf, range.start) = moved(from, &range.start);
        }
        Ok(batch)
    }
}

pub(crate) const fn plain<'a>(kind: Kind, cf: CfId, user_key: &'a [u8], value: &'a [u8]) -> Op<'a> {
    Op { kind, key: KeyRef { cf, user_key }, version: Version::MAX, meta: 0, expires_at: NEVER, value }
}

#[cold]
pub(crate) fn foreign_family() -> Error {
    Error::InvalidArgument("the column family or table is of another database".to_string())
}

fn check_version(version: Version) -> Result<()> {
    if version == Version::MAX {
        return Err(Error::InvalidArgument(
            "version u64::MAX is reserved for unversioned writes".to_string(),
        ));
    }
    Ok(())
}
