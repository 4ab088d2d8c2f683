//! Results of key lookups.

use std::cell::{Cell, RefCell};

use nokv_core::formats::Malformed;
use nokv_core::formats::redis::packed::Packed;
use nokv_core::formats::redis::stream::State;
use nokv_core::formats::redis::value::StoredValue;
use nokv_core::formats::redis::{self, Head, Kind, chunked};
use nokv_core::read::point::Value;

use super::super::backend::Table;
use super::super::field_expiry;
use super::order::{OrderEdits, has_order_row};

/// The value and metadata of an existing key.
#[derive(Debug, Clone)]
pub struct Found {
    /// Its type.
    pub kind: Kind,
    /// Unix milliseconds, 0 = never.
    pub expires_at: u64,
    /// The string, or the stored head.
    pub value: Value,
    /// Its size as accounted in [`super::super::sizes`], excluding the key.
    pub weight: u64,
}

impl Found {
    /// Returns whether a lookup of metadata has left the value out. Its length is then `weight`.
    pub(crate) fn is_unread(&self) -> bool {
        self.kind.is_single() && self.value.is_empty() && self.weight != 0
    }

    /// The type that clients see.
    pub(crate) fn visible_kind(&self) -> Kind {
        chunked::type_of(self.kind as u8, &self.value).unwrap_or(self.kind)
    }

    /// The length of a string or document, also if it is unread or chunked.
    pub fn value_len(&self) -> Option<u64> {
        match StoredValue::collection(self.kind as u8, &self.value) {
            Some(StoredValue::ChunkedString { len, .. }) => len,
            _ if self.is_unread() => Some(self.weight),
            _ => self.kind.is_single().then_some(self.value.len() as u64),
        }
    }
}

/// A key and its lookup result, which the write methods take.
#[derive(Debug)]
pub struct Slot<'k> {
    /// The database.
    pub db: u8,
    /// The key.
    pub key: &'k [u8],
    /// The current value, if the key exists.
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
    /// The head. Code that changes elements must update `count` and `longest`.
    pub head: Head,
    /// For a stream: the state stored after the head.
    pub stream: State,
    /// Whether the key already exists.
    pub exists: bool,
    pub(in crate::store) space: u8,
    pub(in crate::store) elements: Elements,
}

/// A collection's packed elements, and bookkeeping of size, expiry and form.
#[derive(Debug, Clone)]
pub(in crate::store) struct Elements {
    /// The element count at lookup, plus the elements written since.
    count: u64,
    /// The total bytes of the elements in `count`.
    bytes: u64,
    /// The collection's accounted size, as last loaded or saved.
    pub(in crate::store) weight: Cell<u64>,
    /// For a hash: the head's first field expiry, as last loaded or saved.
    pub(super) first_expiry: Cell<Option<u64>>,
    /// For a hash: whether the head's first field expiry must be recomputed.
    pub(super) is_first_stale: bool,
    /// The elements, if they are stored in the key's row.
    pub(super) packed: Option<Packed>,
    pub(super) order: OrderEdits,
    /// The collection number, as last loaded or saved.
    pub(super) number: Cell<u64>,
    /// The rows that the next save deletes, because their elements have been packed.
    pub(super) old_rows: RefCell<Vec<(Table, Vec<u8>)>>,
}

impl Elements {
    /// Initializes the bookkeeping from a stored head.
    pub(in crate::store) fn of(kind: Kind, head: &Head) -> Self {
        let bytes = head.element_bytes();
        Self {
            count: head.count,
            bytes,
            weight: Cell::new(head.weight(kind)),
            first_expiry: Cell::new(field_expiry::first(head)),
            is_first_stale: false,
            packed: None,
            order: OrderEdits::new(),
            number: Cell::new(head.collection),
            old_rows: RefCell::new(Vec::new()),
        }
    }
}

/// Returns whether the collection may have rows in [`Table::Scores`].
pub(in crate::store) const fn has_scores(kind: Kind, head: &Head) -> bool {
    matches!(kind, Kind::SortedSet) || field_expiry::first(head).is_some() || has_order_row(kind, head)
}

/// Decodes the stream state stored after the head. Other types get the default.
///
/// # Errors
/// The stored head is corrupt.
pub(in crate::store) fn state_of(kind: Kind, value: &[u8]) -> Result<State, Malformed> {
    if kind == Kind::Stream { State::of_value(value) } else { Ok(State::default()) }
}

impl Collection<'_> {
    /// Encodes the value stored under the collection's key.
    pub(in crate::store) fn to_value(&self) -> Vec<u8> {
        if let Some(packed) = &self.elements.packed {
            return packed.encode(&self.head);
        }
        let mut value = Vec::with_capacity(if self.kind == Kind::Stream { 96 } else { 48 });
        self.stored_head().encode(&mut value);
        if self.kind == Kind::Stream {
            self.stream.encode(&mut value);
        }
        value
    }

    /// The key of an element in [`Table::Elements`]. A packed collection has no such rows: use
    /// [`crate::types`].
    pub fn element(&self, part: &[u8]) -> Vec<u8> {
        [&redis::collection_prefix(self.space, self.head.collection), part].concat()
    }

    /// The key of a member in [`Table::Scores`].
    pub fn score(&self, bits: u64, member: &[u8]) -> Vec<u8> {
        [&redis::collection_prefix(self.space, self.head.collection)[..], &bits.to_be_bytes(), member]
            .concat()
    }

    /// The half-open key range of the elements in `table`. It excludes the tombstones and stale rows of
    /// elements popped from the ends.
    pub fn bounds(&self, table: Table) -> (Vec<u8>, Vec<u8>) {
        let is_by_ends =
            matches!((self.kind, table), (Kind::List, Table::Elements) | (Kind::SortedSet, Table::Scores));
        match self.head.ends {
            Some((first, last)) if is_by_ends => {
                let upper = last.checked_add(1).map(|behind| self.element(&behind.to_be_bytes()));
                (self.element(&first.to_be_bytes()), upper.unwrap_or_else(|| self.end()))
            }
            _ => (self.element(&[]), self.end()),
        }
    }

    /// Extends the score bounds for a member that is about to be added.
    pub fn note_score(&mut self, bits: u64) {
        self.head.ends = match self.head.ends {
            Some((first, last)) => Some((first.min(bits), last.max(bits))),
            None => (self.head.count == 0).then_some((bits, bits)),
        };
    }

    /// The exclusive upper bound of the collection's element keys.
    pub fn end(&self) -> Vec<u8> {
        collection_end(self.space, self.head.collection)
    }

    /// The space of its database.
    pub const fn space(&self) -> u8 {
        self.space
    }

    /// Records the length of an element that is about to be written.
    pub fn note_length(&mut self, bytes: usize) {
        self.head.longest = self.head.longest.max(u32::try_from(bytes).unwrap_or(u32::MAX));
        self.elements.count += 1;
        self.elements.bytes = self.elements.bytes.saturating_add(bytes as u64);
    }

    /// Records the lengths of a field and its value, like [`Collection::note_length`]. The longer one counts
    /// as the element's length.
    pub fn note_pair(&mut self, field: usize, value: usize) {
        self.note_length(field.max(value));
        self.elements.bytes = self.elements.bytes.saturating_add(field.min(value) as u64);
    }

    /// Sets the length of a chunked string.
    pub(super) const fn set_bytes(&mut self, bytes: u64) {
        self.elements.bytes = bytes;
    }

    /// The head to store. Removed and overwritten elements are assumed to have the average size, to avoid
    /// reading them.
    pub(in crate::store) fn stored_head(&self) -> Head {
        // A stream stores its state in place of the byte total, so its size is estimated from its longest
        // entry.
        if self.kind == Kind::Stream {
            return Head { bytes: None, ..self.head };
        }
        if let Some(packed) = &self.elements.packed {
            return Head { bytes: Some(packed.bytes() as u64), ..self.head };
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

/// The exclusive upper bound of the collection's element keys.
pub(super) fn collection_end(space: u8, collection: u64) -> Vec<u8> {
    redis::collection_prefix(space, collection + 1).to_vec()
}

/// Strips the collection prefix from an element key.
pub fn part_of(key: &[u8]) -> &[u8] {
    key.get(redis::COLLECTION_PREFIX_BYTES..).unwrap_or_default()
}
