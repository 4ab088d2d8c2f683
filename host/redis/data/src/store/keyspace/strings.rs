//! Access to parts of a string in both of its forms: whole in its key's row, or in [chunks](chunked).
//!
//! 1. A string that a client sets is stored whole. A large one is split when a part of it changes, or its
//!    expiry changes again. The split is part of the command's commit. A large string that is loaded, restored
//!    or computed goes through a [`ChunkWriter`], and is never whole in memory.
//! 2. A chunk of zeros need not be stored, so a sparse bitmap costs only its bits, also when it is copied.
//! 3. [`Keyspace::find`] joins the chunks, so only commands that want to avoid this know of them.
//! 4. The head counts the stored chunks. So a read of the whole string notices a lost one, and a read of a part
//!    does if the string has no holes.

use std::borrow::Cow;
use std::ops::Range;

use nokv_core::formats::redis::chunked::{self, CHUNK_BYTES};
use nokv_core::formats::redis::{Head, Kind};
use nokv_core::read::point::Value;

use super::{Collection, Found, Keyspace, Slot, found, part_of};
use crate::fail::{Answer, Fail};
use crate::store::backend::{Cursor, Table};
use crate::store::build::Build;

/// Strings up to this length stay whole.
const WHOLE_BYTES_MAX: usize = 2 * CHUNK_BYTES;

/// The bytes that are copied or counted in a nanosecond, at least.
const BYTES_PER_EFFORT: usize = 2;

const CORRUPT: Fail = Fail::of("ERR storage: a string has an invalid length or chunk");
const LOST: Fail = Fail::of("ERR storage: a string has lost a chunk");

/// Returns whether a change to a part of a string of this length splits it.
pub(crate) const fn is_split(len: usize) -> bool {
    len > WHOLE_BYTES_MAX
}

pub(crate) fn is_chunked(found: &Found) -> bool {
    found.kind == chunked::KIND && found.visible_kind() == Kind::String
}

fn length_of(head: &Head) -> Answer<usize> {
    chunked::checked_len(head.bytes).map_err(|_| CORRUPT)
}

/// Returns `len` if a string of this length is known to have no holes, and otherwise 0.
const fn dense_len(head: &Head, len: usize) -> usize {
    if head.longest >= chunks_in(0..len) { len } else { 0 }
}

/// Copies the bytes that two pieces of a string share, given the offsets at which they start.
fn overlay(to: &mut [u8], to_at: usize, from: &[u8], from_at: usize) {
    let start = to_at.max(from_at);
    let end = (to_at + to.len()).min(from_at.saturating_add(from.len()));
    if start < end {
        to[start - to_at..end - to_at].copy_from_slice(&from[start - from_at..end - from_at]);
    }
}

/// The number of chunks that hold a part of `range`, if all are stored.
const fn chunks_in(range: Range<usize>) -> u32 {
    if range.start >= range.end {
        0
    } else {
        (range.end.div_ceil(CHUNK_BYTES) - range.start / CHUNK_BYTES) as u32
    }
}

/// Passes each chunk to `take`, with its offset. Returns their number, and fails if it is below `stored`.
fn each_chunk(
    chunks: &mut dyn Cursor,
    stored: u32,
    mut take: impl FnMut(usize, &dyn Cursor) -> Answer<()>,
) -> Answer<u32> {
    let mut found = 0;
    while chunks.advance()? {
        take(chunked::offset_of(part_of(chunks.key())).ok_or(CORRUPT)?, chunks)?;
        found += 1;
    }
    chunked::require_chunks(found, stored).map(|()| found).map_err(|_| LOST)
}

/// The bytes in `range`, given the chunks that overlap it, of which there must be at least `stored`.
fn gather(chunks: &mut dyn Cursor, range: Range<usize>, stored: u32) -> Answer<Vec<u8>> {
    let mut bytes = vec![0; range.len()];
    overlay_chunks(&mut bytes, range.start, chunks, stored)?;
    Ok(bytes)
}

/// Copies chunks into a piece of their string that starts at `at`. Counts them like [`each_chunk`].
fn overlay_chunks(piece: &mut [u8], at: usize, chunks: &mut dyn Cursor, stored: u32) -> Answer<u32> {
    each_chunk(chunks, stored, |start, chunk| {
        Ok(chunk.with_value(&mut |chunk| overlay(piece, at, chunk, start))?)
    })
}

/// Passes the length of a chunked string to `begin`, and then all its bytes to `take`, a chunk at a time.
///
/// # Errors
/// A storage operation or a callback failed, or the string is corrupt.
pub fn in_order<T>(
    head: &Head,
    chunks: &mut dyn Cursor,
    to: &mut T,
    begin: impl FnOnce(&mut T, usize) -> Answer<()>,
    mut take: impl FnMut(&mut T, &[u8]) -> Answer<()>,
) -> Answer<()> {
    const ZEROS: &[u8] = &[0; CHUNK_BYTES];
    let len = length_of(head)?;
    begin(to, len)?;

    let mut done = 0;
    let mut take_after_zeros = |at: usize, chunk: &[u8]| {
        if !(done..=len).contains(&at) {
            return Err(CORRUPT);
        }
        for start in (done..at).step_by(CHUNK_BYTES) {
            take(to, &ZEROS[..CHUNK_BYTES.min(at - start)])?;
        }
        done = at + chunk.len();
        if chunk.is_empty() { Ok(()) } else { take(to, chunk) }
    };
    each_chunk(chunks, head.longest, |at, chunk| take_after_zeros(at, &chunk.entry()?.value))?;
    take_after_zeros(len, &[])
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
    /// Every chunk that begins below this offset is stored.
    dense_len: usize,
    /// No chunk that begins at or above this offset is stored.
    stored_len: usize,
    /// The chunks that [`Parts::read_on`] has met.
    chunks_read: u32,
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
        let dense_len = chunks.as_ref().map_or(0, |of| dense_len(&of.head, len));
        Ok(Self { slot, len, whole, chunks, dense_len, stored_len: len, chunks_read: 0 })
    }

    /// The chunk that begins at `start`; `None` for a hole.
    fn chunk(&self, keys: &mut Keyspace, row: &[u8], start: usize) -> Answer<Option<Value>> {
        match keys.txn.get(Table::Elements, row)? {
            None if start < self.dense_len => Err(LOST),
            chunk => Ok(chunk.map(|chunk| chunk.value)),
        }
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
            let stored = if first == 0 && range.end >= self.len {
                of.head.longest
            } else {
                chunks_in(first..range.end.min(self.dense_len))
            };
            return gather(&mut *chunks, range, stored);
        }
        let mut bytes = vec![0; range.len()];
        if let Some(chunk) = self.chunk(keys, &lower, first)? {
            overlay(&mut bytes, range.start, &chunk, first);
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

    /// Reads the bytes in `range` that the string has, for a caller that reads all of it in order. Each range
    /// begins where a chunk does. Unlike [`Parts::read`], this notices a lost chunk of a sparse string.
    pub(crate) fn read_on(&mut self, keys: &mut Keyspace, range: Range<usize>) -> Answer<Cow<'_, [u8]>> {
        let range = range.start.min(self.len)..range.end.min(self.len);
        let Some(of) = self.chunks.as_ref() else { return Ok(Cow::Borrowed(&self.whole[range])) };
        let mut bytes = vec![0; range.len()];
        if range.is_empty() {
            return Ok(bytes.into());
        }

        let lower = of.element(&chunked::part_at(range.start));
        let upper = of.element(&chunked::part_at(range.end.next_multiple_of(CHUNK_BYTES)));
        let mut chunks = keys.txn.scan(Table::Elements, &lower, Some(&upper), false)?;
        let stored = if range.end == self.len { of.head.longest.saturating_sub(self.chunks_read) } else { 0 };
        self.chunks_read += overlay_chunks(&mut bytes, range.start, &mut *chunks, stored)?;
        Ok(bytes.into())
    }

    fn take_whole(&mut self) -> Vec<u8> {
        std::mem::replace(&mut self.whole, Value::owned(Vec::new())).into_vec()
    }

    /// Pads the string with zeros to at least `len` bytes. The caller has checked that length, and must save
    /// it.
    pub(crate) fn grow(&mut self, keys: &mut Keyspace, len: usize) -> Answer<()> {
        self.len = self.len.max(len);
        if self.chunks.is_none() && is_split(self.len) {
            let whole = self.take_whole();
            self.stored_len = whole.len();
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

        // A chunk that is replaced is not read, so it counts as new only if it certainly is.
        let mut added = 0;
        for start in (at - at % CHUNK_BYTES..end).step_by(CHUNK_BYTES) {
            let row = of.element(&chunked::part_at(start));
            let len = CHUNK_BYTES.min(end - start);
            let is_replaced = at <= start && len == CHUNK_BYTES;
            let old = if is_replaced { None } else { self.chunk(keys, &row, start)? };
            added += u32::from(if is_replaced { start >= self.stored_len } else { old.is_none() });
            let mut chunk = old.map_or_else(Vec::new, Value::into_vec);
            pad(&mut chunk, len);
            overlay(&mut chunk, start, bytes, at);
            keys.txn.set(Table::Elements, &row, chunk);
        }

        self.stored_len = self.stored_len.max(end);
        if let Some(of) = &mut self.chunks {
            of.head.longest = of.head.longest.saturating_add(added);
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
        let len = length_of(&of.head)?;
        self.budget.check_tentative(len)?;
        let mut chunks = self.all_elements(&of)?;
        let value = Value::owned(gather(&mut *chunks, 0..len, of.head.longest)?);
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
        let mut string = ChunkWriter::new(self, slot.db, slot.key, value.len());
        string.write(self, 0, value)?;
        string.finish(self, expires_at)
    }

    /// Copies the chunked string `found` to a key that does not exist, a chunk at a time.
    pub(crate) fn copy_chunks(&mut self, from: (u8, &[u8]), found: &Found, to: (u8, &[u8])) -> Answer<()> {
        let source = self.collection_of(from.0, from.1, found)?;
        let mut string = ChunkWriter::new(self, to.0, to.1, length_of(&source.head)?);
        let mut chunks = self.all_elements(&source)?;
        each_chunk(&mut *chunks, source.head.longest, |at, chunk| {
            string.write(self, at, &chunk.entry()?.value)
        })?;
        drop(chunks);
        string.finish(self, found.expires_at).map(drop)
    }
}

/// Builds a new string in chunks. It may exceed one write batch.
pub(crate) struct ChunkWriter<'k> {
    build: Build<'k>,
    len: usize,
}

impl<'k> ChunkWriter<'k> {
    /// Starts a string of `len` zeros. The key must not exist when [`ChunkWriter::finish`] is called.
    pub(crate) fn new(keys: &mut Keyspace, db: u8, key: &'k [u8], len: usize) -> Self {
        let mut build = keys.build(db, key, chunked::KIND);
        let of = &mut build.collection;
        of.head.flags = Head::CHUNKED_STRING;
        of.head.count = 1;
        of.set_bytes(len as u64);
        Self { build, len }
    }

    /// Writes `bytes` at `at`, where a chunk begins that has not been written yet.
    pub(crate) fn write(&mut self, keys: &mut Keyspace, at: usize, bytes: &[u8]) -> Answer<()> {
        debug_assert!(at.is_multiple_of(CHUNK_BYTES), "a piece begins inside a chunk");
        self.build.unpack(keys)?;
        for (start, chunk) in (at..).step_by(CHUNK_BYTES).zip(bytes.chunks(CHUNK_BYTES)) {
            // The last chunk stays, because a collection without rows looks as if it had lost them.
            if start + CHUNK_BYTES >= self.len || chunk != &[0; CHUNK_BYTES][..chunk.len()] {
                self.build.part(keys, &chunked::part_at(start), chunk.to_vec())?;
                self.build.collection.head.longest += 1;
            }
        }
        Ok(())
    }

    /// Stores the string under its key.
    pub(crate) fn finish(mut self, keys: &mut Keyspace, expires_at: u64) -> Answer<Collection<'k>> {
        self.build.collection.expires_at = expires_at;
        self.build.finish(keys)
    }
}
