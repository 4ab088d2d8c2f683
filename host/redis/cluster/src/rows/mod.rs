//! The layout of Redis data in a cluster, shared by the gateway, backups and the command line. [`attached`]
//! defines the byte format.
//!
//! Elements, scores and expiries are either *co-located* (stored directly after a Redis key) or *separate*
//! (stored in the key space of their table). If a collection's number has the [`COLOCATED`] bit, its rows are
//! stored after its *home*: the key for which it was created. Every value that refers to such a collection
//! also records the home, and the collection's header has [`HOMED_KIND`] in its kind byte.

use nokv_client::space::{cluster_key, default_key, front};
use nokv_client::{Bytes, Span, Value};
use nokv_db::core::formats::redis;
use nokv_db::core::formats::redis::value::{StoredValue, has_head};
use nokv_db::{CfId, Error, Result};
pub use nokv_proto::attached::HOMED_KIND;
use nokv_proto::attached::{self, HOME_BYTES_MAX};
pub use nokv_redis::store::field_expiry;

mod check;

pub use check::{check, faults};

/// The bit in a collection's number that marks its rows as co-located. The numbers are timestamps, which
/// reach this bit in 500 years.
pub const COLOCATED: u64 = 1 << 62;

/// Returns whether a row of a cluster holds a packed collection or the head of a chunked string.
pub fn is_optimized(key: &[u8], meta: u32, value: &[u8]) -> bool {
    matches!(
        collection_of(key, meta as u8, value),
        Some(StoredValue::Packed { .. } | StoredValue::ChunkedString { .. })
    )
}

/// Decodes a row of a cluster if it is the head of a Redis key.
pub fn collection_of<'v>(key: &[u8], meta: u8, value: &'v [u8]) -> Option<StoredValue<'v>> {
    attached::without_home(key, meta, value).and_then(|(kind, head)| StoredValue::collection(kind, head))
}

/// If `value` is the header of a co-located collection, returns its kind byte without the [`HOMED_KIND`]
/// bits.
pub fn homed_kind(value: &Value) -> Option<u8> {
    // If one of the bits was clear, the XOR sets it, and the result is no valid kind.
    Some(value.meta as u8 ^ HOMED_KIND).filter(|kind| has_head(*kind))
}

/// Returns the cluster key of a Redis key in the Redis space `space`.
pub fn owner_of(space: u8, key: &[u8]) -> Result<Bytes> {
    Ok(if space == 0 {
        cluster_key(CfId::DEFAULT, key)?
    } else {
        front::KEYS.key(&[&[space], key].concat())?
    })
}

/// Splits a cluster key into its Redis space and Redis key. Returns `None` for keys of other key spaces.
pub fn name_of(key: &[u8]) -> Option<(u8, &[u8])> {
    if let Some(name) = default_key(key) {
        return Some((0, name));
    }
    let (space, name) = front::KEYS.strip(key)?.split_first()?;
    Some((*space, name))
}

/// Returns the collection number in an element or score key, if that row is co-located.
pub fn number_of_row(row: &[u8]) -> Option<u64> {
    // The number follows the byte of the Redis space.
    Some(u64::from_be_bytes(*row.get(1..)?.first_chunk()?)).filter(|number| number & COLOCATED != 0)
}

/// A row that may refer to a collection (a header, an expiry row or a `building` record), with its key in its
/// table.
#[derive(Clone, Copy)]
pub enum CollectionRef<'a> {
    /// The header of a collection.
    Head(&'a [u8]),
    /// An expiry row.
    Expiry(&'a [u8]),
    /// The record of a collection under construction.
    Build(&'a [u8]),
}

impl<'a> CollectionRef<'a> {
    /// Returns the number of the collection that a decoded value refers to, if that collection is co-located.
    pub fn number(self, kind: u8, value: &[u8]) -> Option<u64> {
        let number = match self {
            Self::Head(_) => StoredValue::collection(kind, value)?.rows()?.collection,
            Self::Expiry(_) => redis::split_expiry_value(value).ok()?.1,
            Self::Build(name) => redis::split_building(name, value).ok()?.1,
        };
        (number & COLOCATED != 0).then_some(number)
    }

    /// The Redis key that this row belongs to. A `building` record has none.
    pub fn own_key(self) -> Option<&'a [u8]> {
        match self {
            Self::Head(key) => Some(key),
            Self::Expiry(row) => redis::split_expiry_key(row).ok().map(|(_, key)| key),
            Self::Build(_) => None,
        }
    }

    /// If a stored value refers to a co-located collection, returns the collection number, the home key and
    /// the value without the home.
    pub fn homed(self, value: &'a Value) -> Option<(u64, &'a [u8], Bytes)> {
        let (home, plain) = attached::split_home(&value.value)?;
        let kind = if matches!(self, Self::Head(_)) { homed_kind(value)? } else { value.meta as u8 };
        let number = self.number(kind, plain)?;
        // A value omits its home if that is its own key.
        let home = home.or_else(|| self.own_key()).filter(|home| home.len() <= HOME_BYTES_MAX)?;
        Some((number, home, value.value.slice_ref(plain)))
    }
}

/// The location of a collection's elements.
pub struct Elements<'a> {
    /// The collection's number.
    pub number: u64,
    /// The key that the elements are co-located with, or `None` if they are stored separately.
    pub home: Option<&'a [u8]>,
    /// The key ranges of the elements and of their scores.
    pub spans: [Span; 2],
}

/// Locates the elements of the Redis key `name`. Returns `None` unless its stored `value` is the header of
/// a collection that is not packed.
pub fn elements_of<'a>(space: u8, name: &'a [u8], value: &'a Value) -> Result<Option<Elements<'a>>> {
    if let Some((number, home, _)) = CollectionRef::Head(name).homed(value) {
        let owner = owner_of(space, home)?;
        let at = |tag, number| attached::key(&owner, tag, &redis::collection_prefix(space, number)).into();
        let spans = [attached::ELEMENT, attached::SCORE].map(|tag| Span {
            start: at(tag, number),
            end: at(tag, number.saturating_add(1)),
            with_attached: true,
            ..Span::default()
        });
        return Ok(Some(Elements { number, home: Some(home), spans }));
    }

    let rows = StoredValue::collection(value.meta as u8, &value.value).and_then(|value| value.rows());
    Ok(rows.map(|rows| {
        let prefix = redis::collection_prefix(space, rows.collection);
        let spans = [front::ELEMENTS, front::SCORES].map(|table| table.span(&prefix, b"", None));
        Elements { number: rows.collection, home: None, spans }
    }))
}

/// The two possible cluster keys of an expiry row: next to its Redis key, or in the time-ordered expiry
/// table.
pub struct Expiry {
    /// The key next to the Redis key.
    pub colocated: Bytes,
    /// The key in the expiry table.
    pub separate: Bytes,
}

impl Expiry {
    /// Derives both keys from the key of an expiry row in its table.
    pub fn of(row: &[u8]) -> Result<Self> {
        let (time, key) = redis::split_expiry_key(row).map_err(|m| Error::malformed("an expiry", 0, m))?;
        let colocated = attached::key(&owner_of(row[0], key)?, attached::EXPIRY, &time.to_be_bytes()).into();
        Ok(Self { colocated, separate: front::EXPIRIES.key(row)? })
    }

    /// Derives both keys from the cluster key of a co-located expiry row.
    pub fn of_colocated(key: &[u8]) -> Option<Self> {
        let time = attached::expiry(key)?;
        let (space, name) = name_of(attached::owner(key))?;
        if name.len() > redis::NAME_BYTES_MAX {
            return None;
        }
        Self::of(&redis::expiry_key(space, time, name)).ok()
    }
}
