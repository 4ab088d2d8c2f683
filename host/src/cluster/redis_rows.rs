//! The rows of Redis keys in a cluster, as far as other programs than the Redis server need them. [`attached`] has the bytes.
//!
//! Elements, scores and expiries are *attached* to a key, or lie *apart* in the spaces of their tables. The rows of a collection
//! whose number has [`COLOCATED`] lie behind its *home*: the key for which it was made. Each value that names such a collection names
//! the home, too. Such a head also has [`HOMED_KIND`] in its kind byte.

use nokv_client::space::{cluster_key, default_key, front};
use nokv_client::{Bytes, Span, Value};
use nokv_core::formats::redis::{self, Head, Kind};
pub(super) use nokv_proto::attached::HOMED_KIND;
use nokv_proto::attached::{self, HOME_BYTES_MAX};

use crate::{CfId, Error, Result};

/// The bit in the number of a collection whose rows are attached. Timestamps, which serve as numbers, reach it in 500 years.
pub(super) const COLOCATED: u64 = 1 << 62;

/// The plain kind byte, if this is that of a homed head.
pub(super) fn homed_kind(value: &Value) -> Option<u8> {
    Kind::from_byte(value.meta as u8 ^ HOMED_KIND).filter(|kind| !kind.is_single()).map(|kind| kind as u8)
}

/// The cluster's key for a Redis key of a space.
pub(super) fn owner_of(space: u8, key: &[u8]) -> Result<Bytes> {
    Ok(if space == 0 {
        cluster_key(CfId::DEFAULT, key)?
    } else {
        front::KEYS.key(&[&[space], key].concat())?
    })
}

/// The space and the Redis key in a key of the cluster.
pub(super) fn name_of(key: &[u8]) -> Option<(u8, &[u8])> {
    let named = default_key(key).map(|key| (&0, key)).or_else(|| front::KEYS.strip(key)?.split_first());
    named.map(|(space, key)| (*space, key))
}

/// The number in the key of an element or a score, if that row is attached.
pub(super) fn number_of_row(row: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(*row.get(1..)?.first_chunk()?)).filter(|number| number & COLOCATED != 0)
}

/// An entry that may name a collection, with its key in its table.
#[derive(Clone, Copy)]
pub(super) enum CollectionRef<'a> {
    Head(&'a [u8]),
    Expiry(&'a [u8]),
    Build(&'a [u8]),
}

impl<'a> CollectionRef<'a> {
    /// The collection in a plain value, if its rows are attached.
    pub(super) fn number(self, kind: u8, value: &[u8]) -> Option<u64> {
        let number = match self {
            Self::Head(_) if Kind::from_byte(kind)?.is_single() => return None,
            Self::Head(_) => Head::decode(value).ok()?.collection,
            Self::Expiry(_) => redis::split_expiry_value(value).ok()?.1,
            Self::Build(name) => redis::split_building(name, value).ok()?.1,
        };
        (number & COLOCATED != 0).then_some(number)
    }

    /// The Redis key that the entry is about.
    pub(super) fn own_key(self) -> Option<&'a [u8]> {
        match self {
            Self::Head(key) => Some(key),
            Self::Expiry(row) => redis::split_expiry_key(row).ok().map(|(_, key)| key),
            Self::Build(_) => None,
        }
    }

    /// The number, the home and the plain value in a stored value that names a collection with attached rows.
    pub(super) fn homed(self, value: &'a Value) -> Option<(u64, &'a [u8], Bytes)> {
        let (home, plain) = attached::split_home(&value.value)?;
        let kind = if matches!(self, Self::Head(_)) { homed_kind(value)? } else { value.meta as u8 };
        let number = self.number(kind, plain)?;
        let home = home.or_else(|| self.own_key()).filter(|home| home.len() <= HOME_BYTES_MAX)?;
        Some((number, home, value.value.slice_ref(plain)))
    }
}

/// Where the elements of a collection lie.
#[cfg_attr(not(feature = "cli"), expect(dead_code, reason = "only the command line overwrites collections"))]
pub(super) struct Elements<'a> {
    pub number: u64,
    /// `None` if they lie apart.
    pub home: Option<&'a [u8]>,
    /// The elements, and their scores.
    pub spans: [Span; 2],
}

/// The elements of the Redis key `name`, if its stored `value` is the head of a collection.
pub(super) fn elements_of<'a>(space: u8, name: &'a [u8], value: &'a Value) -> Result<Option<Elements<'a>>> {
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
    let is_collection = Kind::from_byte(value.meta as u8).is_some_and(|kind| !kind.is_single());
    Ok(Head::decode(&value.value).ok().filter(|_| is_collection).map(|head| {
        let prefix = redis::collection_prefix(space, head.collection);
        let spans = [front::ELEMENTS, front::SCORES].map(|table| table.span(&prefix, b"", None));
        Elements { number: head.collection, home: None, spans }
    }))
}

/// The two places in the cluster for a row in the order of expiry.
pub(super) struct Expiry {
    pub colocated: Bytes,
    pub separate: Bytes,
}

impl Expiry {
    pub(super) fn of(row: &[u8]) -> Result<Self> {
        let (time, key) = redis::split_expiry_key(row).map_err(|m| Error::malformed("an expiry", 0, m))?;
        let colocated = attached::key(&owner_of(row[0], key)?, attached::EXPIRY, &time.to_be_bytes()).into();
        Ok(Self { colocated, separate: front::EXPIRIES.key(row)? })
    }

    /// From the key of an attached expiry.
    pub(super) fn of_colocated(key: &[u8]) -> Option<Self> {
        let (time, (space, name)) = (attached::expiry(key)?, name_of(attached::owner(key))?);
        Self::of(&redis::expiry_key(space, time, name)).ok().filter(|_| name.len() <= redis::NAME_BYTES_MAX)
    }
}
