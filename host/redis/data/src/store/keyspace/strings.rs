//! Access to parts of a string in both of its forms: whole in its key's row, or in [chunks](chunked).
//!
//! 1. A string that is written whole is stored whole. A large one is split when a part of it changes, or its
//!    expiry changes again. The split is part of the command's commit.
//! 2. Strings of space 0 are split only with `nokv-chunk-all-databases`: not all readers of a cluster can
//!    join them.
//! 3. [`Keyspace::find`] joins the chunks, so only commands that want to avoid this know of them.

use std::borrow::Cow;
use std::ops::Range;

use nokv_core::formats::redis::chunked::{self, CHUNK_BYTES};
use nokv_core::formats::redis::{Head, Kind};
use nokv_core::read::point::Value;

use super::{Collection, Found, Keyspace, Slot, found, part_of};
use crate::fail::{Answer, Fail};
use crate::store::backend::{Cursor, Table};

/// Strings up to this length stay whole.
const WHOLE_BYTES_MAX: usize = 2 * CHUNK_BYTES;

/// The bytes that are copied or counted in a nanosecond, at least.
const BYTES_PER_EFFORT: usize = 2;

const CORRUPT: Fail = Fail::of("ERR storage: a string has an invalid length or chunk");

fn is_chunked(found: &Found) -> bool {
    found.kind == chunked::KIND && found.visible_kind() == Kind::String
}

fn length_of(head: &Head) -> Answer<usize> {
    chunked::checked_len(head.bytes).map_err(|_| CORRUPT)
}

/// Copies the bytes that two pieces of a string share, given the offsets at which they start.
fn overlay(to: &mut [u8], to_at: usize, from: &[u8], from_at: usize) {
    let start = to_at.max(from_at);
    let end = (to_at + to.len()).min(from_at.saturating_add(from.len()));
    if start < end {
        to[start - to_at..end - to_at].copy_from_slice(&from[start - from_at..end - from_at]);
    }
}

/// The bytes in `range`, given the chunks that overlap it.
fn gather(chunks: &mut dyn Cursor, range: Range<usize>) -> Answer<Vec<u8>> {
    let mut bytes = vec![0; range.len()];
    while chunks.advance()? {
        let at = chunked::offset_of(part_of(chunks.key())).ok_or(CORRUPT)?;
        chunks.with_value(&mut |chunk| overlay(&mut bytes, range.start, chunk, at))?;
    }
    Ok(bytes)
}

/// The value of a chunked string, given its head and a cursor over its rows.
///
/// # Errors
/// A storage operation failed, or the string is corrupt.
pub fn join_chunks(head: &Head, chunks: &mut dyn Cursor) -> Answer<Vec<u8>> {
    gather(chunks, 0..length_of(head)?)
}

/// Appends zeros up to a length. A long run is allocated zeroed and not written, so it takes no memory of its
/// own.
pub(crate) fn pad(value: &mut Vec<u8>, len: usize) {
    if len / 2 > value.len() {
        let mut padded = vec![0; len];
        padded[..value.len()].copy_from_slice(value);
        *value = padded;
    } else if len > value.len() {
        value.resize(len, 0);
    }
}

/// A string, or a missing key, of which a command reads or writes parts.
pub(crate) struct Parts<'k> {
    slot: Slot<'k>,
    len: usize,
    /// The value, unless it is in `chunks`.
    whole: Value,
    chunks: Option<Collection<'k>>,
}

impl<'k> Parts<'k> {
    /// Takes the result of [`Keyspace::stored_slot`]. Fails if the key has another type.
    pub(crate) fn of(keys: &Keyspace, mut slot: Slot<'k>) -> Answer<Self> {
        let mut whole = Value::owned(Vec::new());
        let mut chunks = None;
        match &mut slot.found {
            Some(found) if found.kind == Kind::String => std::mem::swap(&mut whole, &mut found.value),
            Some(found) if is_chunked(found) => chunks = Some(keys.collection_of(slot.db, slot.key, found)?),
            Some(_) => return Err(Fail::WRONG_TYPE),
            None => {}
        }
        let len = chunks.as_ref().map_or(Ok(whole.len()), |of| length_of(&of.head))?;
        Ok(Self { slot, len, whole, chunks })
    }

    /// Returns whether the key existed at the lookup.
    pub(crate) const fn exists(&self) -> bool {
        self.slot.found.is_some()
    }

    /// The length in bytes.
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    /// The bytes in `range`, with zeros beyond the end.
    pub(crate) fn read(&self, keys: &mut Keyspace, range: Range<usize>) -> Answer<Vec<u8>> {
        let Some(of) = &self.chunks else {
            keys.budget.spend(range.len() / BYTES_PER_EFFORT)?;
            let mut bytes = vec![0; range.len()];
            overlay(&mut bytes, range.start, &self.whole, 0);
            return Ok(bytes);
        };
        let first = range.start - range.start % CHUNK_BYTES;
        let lower = of.element(&chunked::part_at(first));
        if range.end > first + CHUNK_BYTES {
            keys.budget.check_tentative(range.len())?;
            let upper = of.element(&chunked::part_at(range.end.next_multiple_of(CHUNK_BYTES)));
            let mut chunks = keys.txn.scan(Table::Elements, &lower, Some(&upper), false)?;
            return gather(&mut *chunks, range);
        }
        let mut bytes = vec![0; range.len()];
        if let Some(chunk) = keys.txn.get(Table::Elements, &lower)? {
            overlay(&mut bytes, range.start, &chunk.value, first);
        }
        Ok(bytes)
    }

    /// Reads bytes like [`Parts::read`], without a copy if the string is stored whole.
    pub(crate) fn view(&self, keys: &mut Keyspace, range: Range<usize>) -> Answer<Cow<'_, [u8]>> {
        match self.whole.get(range.clone()) {
            Some(bytes) => keys.budget.spend(bytes.len() / BYTES_PER_EFFORT).map(|()| Cow::Borrowed(bytes)),
            None => self.read(keys, range).map(Cow::Owned),
        }
    }

    fn take_whole(&mut self) -> Vec<u8> {
        std::mem::replace(&mut self.whole, Value::owned(Vec::new())).into_vec()
    }

    /// Pads the string with zeros to at least `len` bytes. The caller has checked that length, and must save
    /// it.
    pub(crate) fn grow(&mut self, keys: &mut Keyspace, len: usize) -> Answer<()> {
        self.len = self.len.max(len);
        // After a flush, chunks cannot be written ahead, and would count toward the size of the commit.
        let is_flushed = || keys.txn.changes().hides(Table::Keys(keys.space(self.slot.db)), self.slot.key);
        if self.chunks.is_none() && keys.may_split(self.slot.db, self.len) && !is_flushed() {
            let whole = self.take_whole();
            self.chunks = Some(keys.split(&self.slot, &whole, self.slot.expires_at())?);
        }
        if let Some(of) = &mut self.chunks {
            of.set_bytes(self.len as u64);
            return Ok(());
        }
        keys.budget.check_tentative(len)?;
        let mut whole = self.take_whole();
        pad(&mut whole, len);
        self.whole = Value::owned(whole);
        Ok(())
    }

    /// Overwrites the bytes from `at` on, after a [`Parts::grow`] to their end.
    pub(crate) fn write(&mut self, keys: &mut Keyspace, at: usize, bytes: &[u8]) -> Answer<()> {
        let end = at + bytes.len();
        self.grow(keys, end)?;
        let Some(of) = &self.chunks else {
            let mut whole = self.take_whole();
            whole[at..end].copy_from_slice(bytes);
            self.whole = Value::owned(whole);
            return Ok(());
        };
        keys.budget.note_value(bytes.len());
        for start in (at - at % CHUNK_BYTES..end).step_by(CHUNK_BYTES) {
            let row = of.element(&chunked::part_at(start));
            let len = CHUNK_BYTES.min(end - start);
            let is_replaced = at <= start && len == CHUNK_BYTES;
            let old = if is_replaced { None } else { keys.txn.get(Table::Elements, &row)? };
            let mut chunk = old.map_or_else(Vec::new, |old| old.value.into_vec());
            pad(&mut chunk, len);
            overlay(&mut chunk, start, bytes, at);
            keys.txn.set(Table::Elements, &row, chunk);
        }
        Ok(())
    }

    /// Changes the value from `old` to `new`, which is as long. Writes only the chunks that differ.
    pub(crate) fn update(&mut self, keys: &mut Keyspace, old: &[u8], new: &[u8]) -> Answer<()> {
        let chunks = old.chunks(CHUNK_BYTES).zip(new.chunks(CHUNK_BYTES)).enumerate();
        for (n, (_, new)) in chunks.filter(|(_, (old, new))| old != new) {
            self.write(keys, n * CHUNK_BYTES, new)?;
        }
        Ok(())
    }

    /// Stores a whole value instead, with the expiry that the string had.
    pub(crate) fn replace(self, keys: &mut Keyspace, value: Vec<u8>) -> Answer<()> {
        let expires_at = self.slot.expires_at();
        keys.put(self.slot, value, expires_at)
    }

    /// Stores the string with the expiry that it had.
    pub(crate) fn save(self, keys: &mut Keyspace) -> Answer<()> {
        let expires_at = self.slot.expires_at();
        match &self.chunks {
            Some(of) => keys.save(of),
            None => keys.put_in_place(self.slot, self.whole.into_vec(), expires_at),
        }
    }

    /// Stores a whole value instead, without an expiry.
    pub(crate) fn set(self, keys: &mut Keyspace, value: &[u8]) -> Answer<()> {
        keys.budget.check_tentative(value.len())?;
        keys.put(self.slot, value.to_vec(), 0)
    }
}

impl Keyspace {
    /// Looks up a key that must be a string or missing, without reading its chunks.
    pub(crate) fn parts<'k>(&mut self, db: u8, key: &'k [u8]) -> Answer<Parts<'k>> {
        let slot = self.stored_slot(db, key)?;
        Parts::of(self, slot)
    }

    /// Turns the head of a chunked string into the string. It keeps the head's weight.
    pub(super) fn joined(&self, db: u8, key: &[u8], found: Found) -> Answer<Found> {
        if !is_chunked(&found) {
            return Ok(found);
        }
        let of = self.collection_of(db, key, &found)?;
        self.budget.check_tentative(length_of(&of.head)?)?;
        let mut chunks = self.all_elements(&of)?;
        let value = Value::owned(join_chunks(&of.head, &mut *chunks)?);
        Ok(Found { kind: Kind::String, value, ..found })
    }

    /// The inverse of [`Keyspace::joined`]: the stored head, if `of` came from one.
    pub(super) fn unjoined(&mut self, space: u8, key: &[u8], of: &Found) -> Answer<Option<Found>> {
        let table = Table::Keys(space);
        if of.kind != Kind::String
            || of.weight <= WHOLE_BYTES_MAX as u64
            || self.txn.measure(table, key)?.is_none_or(|stored| stored.kind != chunked::KIND as u8)
        {
            return Ok(None);
        }
        self.txn.get(table, key)?.map(found).transpose()
    }

    /// Returns whether a string of this length may be stored in chunks.
    pub(super) fn may_split(&self, db: u8, len: usize) -> bool {
        len > WHOLE_BYTES_MAX && (self.command.chunks_all_databases || self.space(db) != 0)
    }

    /// Replaces a key by `value` in chunks.
    pub(super) fn split<'k>(
        &mut self,
        slot: &Slot<'k>,
        value: &[u8],
        expires_at: u64,
    ) -> Answer<Collection<'k>> {
        self.budget.check_tentative(value.len())?;
        self.budget.note_value(value.len());
        self.replace(slot)?;
        let mut build = self.build(slot.db, slot.key, chunked::KIND);
        let of = &mut build.collection;
        of.head.flags = Head::CHUNKED_STRING;
        of.head.count = 1;
        of.expires_at = expires_at;
        of.set_bytes(value.len() as u64);
        for (index, chunk) in value.chunks(CHUNK_BYTES).enumerate() {
            build.part(self, &chunked::part_at(index * CHUNK_BYTES), chunk.to_vec())?;
        }
        build.finish(self)
    }
}
