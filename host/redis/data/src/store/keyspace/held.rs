//! What a key holds, as it was looked up.

use std::cell::Cell;

use nokv_core::formats::Malformed;
use nokv_core::formats::redis::stream::State;
use nokv_core::formats::redis::{self, Head, Kind};
use nokv_core::read::point::Value;

use super::super::backend::Table;
use super::super::field_expiry;
use super::super::sizes::ENTRY_BYTES;

/// What a key holds.
#[derive(Debug, Clone)]
pub struct Found {
    /// Its type.
    pub kind: Kind,
    /// Unix milliseconds, 0 = never.
    pub expires_at: u64,
    /// The string, or the stored head.
    pub value: Value,
    /// What it counts in [`super::super::sizes`], without the key.
    pub weight: u64,
}

/// A key that was looked up, for whoever is to change it.
#[derive(Debug)]
pub struct Slot<'k> {
    /// The database.
    pub db: u8,
    /// The key.
    pub key: &'k [u8],
    /// What it holds.
    pub found: Option<Found>,
}

impl Slot<'_> {
    /// Its expiry, 0 for none.
    pub fn expires_at(&self) -> u64 {
        self.found.as_ref().map_or(0, |found| found.expires_at)
    }
}

/// A collection that was looked up or is new.
#[derive(Debug)]
pub struct Collection<'k> {
    /// The database.
    pub db: u8,
    /// The key.
    pub key: &'k [u8],
    /// Its type.
    pub kind: Kind,
    /// Unix milliseconds, 0 = never.
    pub expires_at: u64,
    /// The head. Whoever changes elements keeps `count` and `longest` right.
    pub head: Head,
    /// Of a stream: what stands behind the head.
    pub stream: State,
    /// It is stored.
    pub exists: bool,
    pub(in crate::store) space: u8,
    pub(in crate::store) elements: Elements,
}

/// What is known of the bytes of a collection's elements.
#[derive(Debug, Clone, Default)]
pub(in crate::store) struct Elements {
    /// How many there were when it was looked up, and how many were written since.
    count: u64,
    /// Their bytes.
    bytes: u64,
    /// What the collection counts as it stands in the transaction.
    pub(in crate::store) weight: Cell<u64>,
    /// Of a hash: the first field expiry of its head as it stands in the transaction.
    pub(super) first_expiry: Cell<Option<u64>>,
    /// Of a hash: a field has lost the expiry that the head names as the first.
    pub(super) is_first_stale: bool,
}

impl Elements {
    /// Those of a stored head.
    pub(in crate::store) const fn of(head: &Head) -> Self {
        let bytes = bytes_of(head);
        Self {
            count: head.count,
            bytes,
            weight: Cell::new(weight_of(bytes, head.count)),
            first_expiry: Cell::new(field_expiry::first(head)),
            is_first_stale: false,
        }
    }
}

/// The bytes of a collection's elements, as its head knows them. One of an earlier version knows the longest element.
const fn bytes_of(head: &Head) -> u64 {
    match head.bytes {
        Some(bytes) => bytes,
        None => head.count.saturating_mul(head.longest as u64),
    }
}

const fn weight_of(bytes: u64, count: u64) -> u64 {
    bytes.saturating_add(count.saturating_mul(ENTRY_BYTES))
}

/// What a key counts that holds this head, without the key.
pub(in crate::store) const fn weight_of_head(head: &Head) -> u64 {
    weight_of(bytes_of(head), head.count)
}

/// Has the collection rows in [`Table::Scores`]?
pub(in crate::store) const fn has_scores(kind: Kind, head: &Head) -> bool {
    matches!(kind, Kind::SortedSet) || field_expiry::first(head).is_some()
}

/// What stands behind the stored head of a collection of this type.
///
/// # Errors
/// It is damaged.
pub(in crate::store) fn state_of(kind: Kind, value: &[u8]) -> Result<State, Malformed> {
    if kind == Kind::Stream { State::of_value(value) } else { Ok(State::default()) }
}

impl Collection<'_> {
    /// The value of its key.
    pub(in crate::store) fn to_value(&self) -> Vec<u8> {
        let mut value = Vec::with_capacity(if self.kind == Kind::Stream { 96 } else { 40 });
        self.stored_head().encode(&mut value);
        if self.kind == Kind::Stream {
            self.stream.encode(&mut value);
        }
        value
    }

    /// The key of an element in [`Table::Elements`].
    pub fn element(&self, part: &[u8]) -> Vec<u8> {
        [&redis::collection_prefix(self.space, self.head.collection), part].concat()
    }

    /// The key of a member in [`Table::Scores`].
    pub fn score(&self, bits: u64, member: &[u8]) -> Vec<u8> {
        [&redis::collection_prefix(self.space, self.head.collection)[..], &bits.to_be_bytes(), member]
            .concat()
    }

    /// Where its elements stand in a table: the first key that one may have, and the first behind all. What was taken from
    /// the ends is not within.
    pub fn bounds(&self, table: Table) -> (Vec<u8>, Vec<u8>) {
        let is_by_ends =
            matches!((self.kind, table), (Kind::List, Table::Elements) | (Kind::SortedSet, Table::Scores));
        match self.head.ends.filter(|_| is_by_ends) {
            Some((first, last)) => {
                let upper = last.checked_add(1).map(|behind| self.element(&behind.to_be_bytes()));
                (self.element(&first.to_be_bytes()), upper.unwrap_or_else(|| self.end()))
            }
            None => (self.element(&[]), self.end()),
        }
    }

    /// Notes the score of a member that is about to be added.
    pub fn note_score(&mut self, bits: u64) {
        self.head.ends = match self.head.ends {
            Some((first, last)) => Some((first.min(bits), last.max(bits))),
            None => (self.head.count == 0).then_some((bits, bits)),
        };
    }

    /// The first key behind all its elements.
    pub fn end(&self) -> Vec<u8> {
        collection_end(self.space, self.head.collection)
    }

    /// The space of its database.
    pub const fn space(&self) -> u8 {
        self.space
    }

    /// Notes the length of an element that is about to be written.
    pub fn note_length(&mut self, bytes: usize) {
        self.head.longest = self.head.longest.max(u32::try_from(bytes).unwrap_or(u32::MAX));
        self.elements.count += 1;
        self.elements.bytes = self.elements.bytes.saturating_add(bytes as u64);
    }

    /// As [`Collection::note_length`], of a field and its value: the longer one counts as the length.
    pub fn note_pair(&mut self, field: usize, value: usize) {
        self.note_length(field.max(value));
        self.elements.bytes = self.elements.bytes.saturating_add(field.min(value) as u64);
    }

    /// The head as it is to be stored. Elements that went, or were replaced, count as much as the others do on average:
    /// nobody looks them up for that.
    pub(in crate::store) fn stored_head(&self) -> Head {
        // The bytes of a stream are known by its longest entry: behind its head stands something else.
        if self.kind == Kind::Stream {
            return Head { bytes: None, ..self.head };
        }
        let Elements { count, bytes, .. } = self.elements;
        let bytes = if count > self.head.count {
            (u128::from(bytes) * u128::from(self.head.count) / u128::from(count)) as u64
        } else {
            bytes
        };
        Head { bytes: Some(bytes), ..self.head }
    }
}

/// The first key behind all elements of a collection.
pub(super) fn collection_end(space: u8, collection: u64) -> Vec<u8> {
    redis::collection_prefix(space, collection + 1).to_vec()
}

/// The part of an element's key behind the collection's.
pub fn part_of(key: &[u8]) -> &[u8] {
    key.get(redis::COLLECTION_PREFIX_BYTES..).unwrap_or_default()
}
