//! The decoder of a Redis key's stored value. It reports the value's type, its size and the rows that it
//! owns.
//!
//! Code outside the Redis server's keyspace asks this module, and does not interpret a [`Head`] or a type
//! byte itself.
//!
//! 1. Decoding reads only the head. It does not validate packed elements, nor look at rows.
//! 2. Stored counters are sums of [`weight_of`] and [`totals_of`]: see `weight.rs`.

use alloc::vec::Vec;

use super::counters::{ENTRY_BYTES, Totals};
use super::stream::State;
use super::{Head, Kind, collection_prefix, packed};
use crate::bytes::Malformed;

/// The rows of a collection in `redis.elements` and `redis.scores`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OwnedRows {
    /// The collection number.
    pub collection: u64,
    /// The accounted size of the elements.
    pub weight: u64,
}

impl OwnedRows {
    /// The inclusive lower and the exclusive upper bound of the rows' keys, in both tables.
    pub fn bounds(&self, space: u8) -> (Vec<u8>, Vec<u8>) {
        let upper = match self.collection.checked_add(1) {
            Some(next) => collection_prefix(space, next).to_vec(),
            None => alloc::vec![space.saturating_add(1)],
        };
        (collection_prefix(space, self.collection).to_vec(), upper)
    }
}

/// The field expiries of a hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FieldExpiries {
    /// No field expires before this Unix time.
    pub first_ms: u64,
    /// The number of fields with an expiry.
    pub fields: u64,
    /// Whether a row names the field at which the scan for expired fields resumes.
    pub has_resume_row: bool,
}

/// A stored value, by its form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoredValue<'v> {
    /// A string that is stored whole.
    String {
        /// Its bytes.
        bytes: &'v [u8],
    },
    /// A JSON document.
    Json {
        /// Its text.
        text: &'v [u8],
    },
    /// A small collection that is stored in its key's row: see [`packed`].
    Packed {
        /// Its type.
        kind: Kind,
        /// The number of elements.
        count: u64,
        /// Their accounted size.
        weight: u64,
    },
    /// A large string: see [`chunked`](super::chunked).
    ChunkedString {
        /// Its chunks.
        rows: OwnedRows,
        /// Its length. Only a corrupt head lacks it.
        len: Option<u64>,
        /// It has at least this many chunks.
        stored: u32,
    },
    /// A list.
    List {
        /// Its elements.
        rows: OwnedRows,
        /// Their number.
        count: u64,
        /// The positions of the first and the last element.
        positions: Option<(u64, u64)>,
        /// Whether neighbours may be more or less than one stride apart.
        has_gaps: bool,
        /// Whether popped elements may still have rows outside `positions`.
        has_stale_rows: bool,
    },
    /// A set.
    Set {
        /// Its members, and perhaps an [order](super::order) row.
        rows: OwnedRows,
        /// The number of members.
        count: u64,
    },
    /// A sorted set.
    SortedSet {
        /// Its members, by name and by score.
        rows: OwnedRows,
        /// The number of members.
        count: u64,
        /// Inclusive bounds on the [bits](super::score_to_bits) of the scores, if known.
        score_bounds: Option<(u64, u64)>,
    },
    /// A hash.
    Hash {
        /// Its fields, their expiries, and perhaps an [order](super::order) row.
        rows: OwnedRows,
        /// The number of fields.
        count: u64,
        /// `None` if no field has an expiry.
        expiries: Option<FieldExpiries>,
    },
    /// A stream: see [`stream`](super::stream).
    Stream {
        /// Its entries and consumer groups.
        rows: OwnedRows,
        /// The number of entries.
        count: u64,
        /// Its state. Only a corrupt head lacks it.
        state: Option<State>,
        /// Whether trimmed entries may still have rows.
        has_stale_rows: bool,
    },
    /// A Bloom filter: see [`crate::bloom`].
    Bloom {
        /// Its description and its blocks.
        rows: OwnedRows,
        /// The number of those rows.
        count: u64,
    },
}

/// Returns whether the value of an entry with this type byte is a head, and so must be read to learn more
/// than its type.
#[inline]
pub const fn has_head(type_byte: u8) -> bool {
    matches!(Kind::from_byte(type_byte), Some(kind) if !kind.is_single())
}

/// The accounted size of a value, excluding its key. A value that does not decode counts with its length.
#[inline]
pub fn weight_of(type_byte: u8, value: &[u8]) -> u64 {
    StoredValue::collection(type_byte, value).map_or(value.len() as u64, |value| value.weight())
}

/// What a key adds to the counters of its space. `value` is `None` for a plain value of `len` bytes.
#[inline]
pub fn totals_of(name: &[u8], value: Option<&StoredValue<'_>>, len: u64, expires_at: u64) -> Totals {
    let weight = value.map_or(len, StoredValue::weight);
    Totals {
        keys: 1,
        bytes: weight.saturating_add(name.len() as u64 + ENTRY_BYTES).cast_signed(),
        volatile_hashes: value.is_some_and(|value| value.field_expiries().is_some()).into(),
        ..if expires_at == 0 { Totals::ZERO } else { Totals::of_expiry(expires_at) }
    }
}

impl<'v> StoredValue<'v> {
    /// Decodes a key's entry. A cluster's prefix for the home of co-located rows must have been removed.
    ///
    /// # Errors
    /// [`Malformed`] for an unknown type or an invalid head.
    #[inline]
    pub fn decode(type_byte: u8, value: &'v [u8]) -> Result<Self, Malformed> {
        match Kind::from_byte(type_byte).ok_or(Malformed::new(0, "type of a Redis key"))? {
            Kind::String => Ok(Self::String { bytes: value }),
            Kind::Json => Ok(Self::Json { text: value }),
            kind => Self::of_head(kind, value),
        }
    }

    /// Decodes an entry if it is a head. Other programs may use the same type bytes for values that are not.
    #[inline]
    pub fn collection(type_byte: u8, value: &'v [u8]) -> Option<Self> {
        if has_head(type_byte) { Self::decode(type_byte, value).ok() } else { None }
    }

    fn of_head(kind: Kind, value: &'v [u8]) -> Result<Self, Malformed> {
        let head = Head::decode(value)?;
        let count = head.count;
        let weight = head.weight(kind);
        let rows = OwnedRows { collection: head.collection, weight };
        let has_gaps = head.has(Head::HAS_GAPS);
        let has_stale_rows = head.has(Head::STALE_ROWS);
        Ok(match kind {
            Kind::String | Kind::Json => return Err(Malformed::new(0, "type of a collection")),
            _ if packed::is_packed(value) => Self::Packed { kind, count, weight },
            Kind::List => Self::List { rows, count, positions: head.ends, has_gaps, has_stale_rows },
            Kind::Set => Self::Set { rows, count },
            Kind::SortedSet => Self::SortedSet { rows, count, score_bounds: head.ends },
            Kind::Hash => {
                let expiries = if head.has(Head::EXPIRING_FIELDS) { head.ends } else { None };
                let named = |(first_ms, fields)| FieldExpiries { first_ms, fields, has_resume_row: has_gaps };
                Self::Hash { rows, count, expiries: expiries.map(named) }
            }
            Kind::Stream => Self::Stream { rows, count, state: State::of_value(value).ok(), has_stale_rows },
            Kind::Bloom if head.has(Head::CHUNKED_STRING) => {
                Self::ChunkedString { rows, len: head.bytes, stored: head.longest }
            }
            Kind::Bloom => Self::Bloom { rows, count },
        })
    }

    /// The type that clients see.
    pub const fn kind(&self) -> Kind {
        match self {
            Self::String { .. } | Self::ChunkedString { .. } => Kind::String,
            Self::Json { .. } => Kind::Json,
            Self::Packed { kind, .. } => *kind,
            Self::List { .. } => Kind::List,
            Self::Set { .. } => Kind::Set,
            Self::SortedSet { .. } => Kind::SortedSet,
            Self::Hash { .. } => Kind::Hash,
            Self::Stream { .. } => Kind::Stream,
            Self::Bloom { .. } => Kind::Bloom,
        }
    }

    /// The type for a message, such as "a hash".
    pub const fn description(&self) -> &'static str {
        match self.kind() {
            Kind::String if self.rows().is_some() => "a chunked string",
            Kind::String => "a string",
            Kind::Json => "a JSON document",
            Kind::List => "a list",
            Kind::Set => "a set",
            Kind::SortedSet => "a sorted set",
            Kind::Hash => "a hash",
            Kind::Stream => "a stream",
            Kind::Bloom => "a Bloom filter",
        }
    }

    /// The accounted size, excluding the key.
    pub const fn weight(&self) -> u64 {
        match self {
            Self::String { bytes } | Self::Json { text: bytes } => bytes.len() as u64,
            Self::Packed { weight, .. } => *weight,
            Self::ChunkedString { rows, .. }
            | Self::List { rows, .. }
            | Self::Set { rows, .. }
            | Self::SortedSet { rows, .. }
            | Self::Hash { rows, .. }
            | Self::Stream { rows, .. }
            | Self::Bloom { rows, .. } => rows.weight,
        }
    }

    /// The rows that belong to the value, unless it is stored whole in its key's row.
    pub const fn rows(&self) -> Option<OwnedRows> {
        match self {
            Self::String { .. } | Self::Json { .. } | Self::Packed { .. } => None,
            Self::ChunkedString { rows, .. }
            | Self::List { rows, .. }
            | Self::Set { rows, .. }
            | Self::SortedSet { rows, .. }
            | Self::Hash { rows, .. }
            | Self::Stream { rows, .. }
            | Self::Bloom { rows, .. } => Some(*rows),
        }
    }

    /// The field expiries, if this is a hash that has any.
    pub const fn field_expiries(&self) -> Option<FieldExpiries> {
        match self {
            Self::Hash { expiries, .. } => *expiries,
            _ => None,
        }
    }

    /// Returns whether only releases with the optimized format can read the value.
    pub const fn is_optimized(&self) -> bool {
        matches!(
            self,
            Self::Packed { .. }
                | Self::ChunkedString { .. }
                | Self::List { has_stale_rows: true, .. }
                | Self::Stream { has_stale_rows: true, .. }
        )
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn stored(flags: u8, ends: Option<(u64, u64)>) -> Vec<u8> {
        let mut value = Vec::new();
        Head { collection: 7, count: 2, longest: 3, flags, ends, bytes: Some(6) }.encode(&mut value);
        value
    }

    #[test]
    fn decoding_names_the_overloaded_fields_of_a_head() {
        let rows = OwnedRows { collection: 7, weight: 7 };
        let hash = stored(Head::EXPIRING_FIELDS | Head::HAS_GAPS, Some((9, 1)));
        let expiries = Some(FieldExpiries { first_ms: 9, fields: 1, has_resume_row: true });
        assert_eq!(StoredValue::decode(4, &hash), Ok(StoredValue::Hash { rows, count: 2, expiries }));
        let rows = OwnedRows { collection: 7, weight: 70 };
        let string = stored(Head::CHUNKED_STRING, None);
        let string = StoredValue::decode(6, &string).expect("a head");
        assert_eq!((string.kind(), string.rows(), string.is_optimized()), (Kind::String, Some(rows), true));
        let packed = StoredValue::decode(4, b"\x02\x00\x01\x01\x04\x01a\x011").expect("a head");
        assert_eq!((packed.kind(), packed.rows(), packed.weight()), (Kind::Hash, None, 3));
    }

    #[test]
    fn bounds_of_the_last_collection_end_with_its_space() {
        let (lower, upper) = OwnedRows { collection: u64::MAX, weight: 0 }.bounds(3);
        assert_eq!((lower, upper), (collection_prefix(3, u64::MAX).to_vec(), vec![4]));
    }

    proptest! {
        #[test]
        fn weight_is_that_of_the_head_or_else_the_length(type_byte in 0..9u8, flags in 0..64u8, cut in 0..34usize) {
            let mut value = stored(flags, None);
            value.truncate(cut);
            let kind = Kind::from_byte(type_byte).filter(|kind| !kind.is_single());
            let weight = kind.zip(Head::decode(&value).ok()).map(|(kind, head)| head.weight(kind));
            prop_assert_eq!(weight_of(type_byte, &value), weight.unwrap_or(value.len() as u64));
        }
    }
}
