//! Copies collections and builds new ones from a sequence of elements. They may exceed one write batch.

use crate::commands::Answer;
use crate::rdb::Element;
use crate::store::build::Build;
use crate::store::keyspace::{Found, Keyspace, is_chunked, part_of};
use crate::types::hash;
use nokv_core::formats::Malformed;
use nokv_core::formats::redis::stream::Part;
use nokv_core::formats::redis::{self, Head, Kind};

/// The position of the first element of a new list.
const LIST_START: u64 = 1 << 63;
/// The gap between the positions of adjacent elements in a new list.
const LIST_STRIDE: u64 = 1 << 20;

/// Decodes a stored score.
///
/// # Errors
/// The value is not 8 bytes long.
pub fn score(stored: &[u8]) -> Answer<f64> {
    let bytes = stored.try_into().map_err(|_| Malformed::new(0, "score of a member"))?;
    Ok(f64::from_le_bytes(bytes))
}

/// Copies the value and expiry of `from` to the key `to`, which must not exist.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn copy(keys: &mut Keyspace, from: (u8, &[u8]), found: Found, to: (u8, &[u8])) -> Answer<()> {
    let expires_at = found.expires_at;
    if is_chunked(&found) {
        return keys.copy_chunks(from, &found, to);
    }
    if found.kind.is_single() {
        let slot = keys.slot(to.0, to.1)?;
        return keys.put_as(slot, found.kind, found.value.into_vec(), expires_at);
    }

    let source = keys.collection_of(from.0, from.1, &found)?;
    let mut target = Filling::new(keys, to.0, to.1, found.kind);
    target.0.collection.head.flags = source.head.flags & (Head::EXPIRING_FIELDS | Head::NOT_INTEGERS);
    if source.head.has(Head::EXPIRING_FIELDS) {
        target.0.unpack(keys)?;
    }

    let mut cursor = keys.all_elements(&source)?;
    let mut expiries = hash::Expiries::all(keys.txn(), &source)?;
    let stale = source.stale_ranges();
    while cursor.advance()? {
        if stale.iter().any(|(lower, upper)| (&lower[..]..&upper[..]).contains(&cursor.key())) {
            continue;
        }
        let part = part_of(cursor.key()).to_vec();
        let value = cursor.entry()?.value;
        if found.kind == Kind::Stream {
            target.0.part(keys, &part, value.into_vec())?;
        } else if found.kind == Kind::SortedSet {
            let score = score(&value)?;
            target.0.scored(keys, &part, score)?;
        } else {
            target.0.element(keys, &part, value.into_vec())?;
            if let time @ 1.. = expiries.of(&part)? {
                target.0.field_expiry(keys, &part, time)?;
            }
        }
    }
    drop(cursor);

    let head = &mut target.0.collection.head;
    head.longest = source.head.longest;
    if found.kind != Kind::Hash {
        head.flags = source.head.flags & !Head::STALE_ROWS;
        head.ends = source.head.ends;
    }
    if found.kind == Kind::Stream {
        head.count = source.head.count;
        target.0.collection.stream = source.stream;
    }
    target.finish(keys, expires_at)
}

/// A new collection that is filled element by element.
pub struct Filling<'k>(Build<'k>);

impl<'k> Filling<'k> {
    /// Starts a collection. The key must not exist when [`Filling::finish`] is called.
    pub fn new(keys: &mut Keyspace, db: u8, key: &'k [u8], kind: Kind) -> Self {
        Self(keys.build(db, key, kind))
    }

    /// Appends an element to a list.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn push(&mut self, keys: &mut Keyspace, element: Vec<u8>) -> Answer<()> {
        let at = LIST_START + self.0.collection.head.count * LIST_STRIDE;
        let first = self.0.collection.head.ends.map_or(at, |(first, _)| first);
        self.0.collection.head.ends = Some((first, at));
        self.0.element(keys, &at.to_be_bytes(), element)
    }

    /// Adds a new member to a set.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn member(&mut self, keys: &mut Keyspace, member: &[u8]) -> Answer<()> {
        if crate::commands::args::parse_integer(member).is_none() {
            self.0.collection.head.flags |= Head::NOT_INTEGERS;
        }
        self.0.element(keys, member, Vec::new())
    }

    /// Adds a new field to a hash.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn field(&mut self, keys: &mut Keyspace, field: &[u8], value: Vec<u8>) -> Answer<()> {
        self.0.element(keys, field, value)
    }

    /// Adds a new member to a sorted set.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn scored(&mut self, keys: &mut Keyspace, member: &[u8], score: f64) -> Answer<()> {
        self.0.scored(keys, member, redis::score_from_bits(redis::score_to_bits(score)))
    }

    /// Adds the next element of an RDB payload.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub(super) fn add(&mut self, keys: &mut Keyspace, element: Element<'_>) -> Answer<()> {
        match element {
            Element::Single(element) if self.0.collection.kind == Kind::List => {
                self.push(keys, element.to_vec())
            }
            Element::Single(member) => self.member(keys, member),
            Element::Scored(member, score) => self.scored(keys, member, score),
            Element::Pair(field, value) => self.field(keys, field, value.to_vec()),
            Element::Expiring(field, value, unix_ms) => {
                self.field(keys, field, value.to_vec())?;
                let time = keys.store_time(unix_ms);
                self.0.field_expiry(keys, field, time)
            }
            Element::Part(part, value) if crate::rdb::stream::is_of_producers(part) => {
                self.0.part(keys, part, value.to_vec())
            }
            Element::Part(part, value) => {
                if matches!(Part::decode(part)?, Part::Entry(_)) {
                    self.0.collection.head.count += 1;
                    self.0.collection.note_length(value.len());
                }
                self.0.part(keys, part, value.to_vec())
            }
            Element::Piece { .. } => unreachable!("only a string comes in pieces"),
            Element::State(state) => {
                self.0.collection.stream = state;
                Ok(())
            }
        }
    }

    /// Stores the collection under its key. `expires_at` is in Unix milliseconds, 0 for never.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn finish(mut self, keys: &mut Keyspace, expires_at: u64) -> Answer<()> {
        self.0.collection.expires_at = expires_at;
        self.0.finish(keys).map(drop)
    }
}
