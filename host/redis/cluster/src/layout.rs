//! Maps the Redis server's tables to cluster keys, and hides from the command code which rows are co-located.
//!
//! A collection's *home* is the Redis key that its co-located rows are stored next to.
//!
//! 1. A transaction reads a value that refers to a collection before it accesses the collection's rows, and
//!    so learns the home.
//! 2. An expiry has exactly one row, written together with its key. If that row is co-located, the
//!    time-ordered expiry table holds only an index entry: see [`crate::expiry_index`].
//! 3. A collection whose rows are not co-located has no co-located expiry. That is also the layout
//!    of all data below cluster version 3.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use nokv_client::space::{Space, front};
use nokv_client::{Bytes, Mutation, Span, Value, delete};
use nokv_db::core::formats::key::KEY_BYTES_MAX;
use nokv_db::core::formats::redis;
use nokv_db::{Error, Result};
use nokv_proto::attached::{self, HOME_BYTES_MAX, MARK};
use nokv_proto::internal::Arena;
use nokv_redis::store::backend::{BatchLimit, Stored, Table};
use nokv_redis::store::changes::{Changes, Put};
use nokv_redis::store::field_expiry::INDEX_VALUE;
use parking_lot::Mutex;

use crate::rows::{COLOCATED, CollectionRef, Expiry, HOMED_KIND, homed_kind, number_of_row};

/// The longest element or score key that still fits the engine's key limit when prefixed with the longest
/// home key.
const ROW_BYTES_MAX: usize = 65_000;
// The 4 extra bytes are two key space prefixes, the row tag, and one byte for a range bound.
const _: () = assert!(HOME_BYTES_MAX + MARK.len() + ROW_BYTES_MAX + 4 <= KEY_BYTES_MAX);

/// The batch size that commands plan for when they build a collection in pieces. A transaction may be twice
/// as large.
pub(crate) const BATCH_LIMIT: BatchLimit = BatchLimit { bytes: 32 << 20, writes: u64::MAX };
/// The logical counter of a timestamp: the bits below its milliseconds.
const COUNTER_MASK: u64 = (1 << 18) - 1;

/// Converts wall time to microseconds. Cluster time has millisecond resolution, so the logical counter of
/// `timestamp` orders the calls within a millisecond.
pub(crate) fn wall_us(wall_ms: u64, timestamp: u64) -> u64 {
    wall_ms.saturating_mul(1000).saturating_add((timestamp & COUNTER_MASK).min(999))
}

/// A callback that reads cluster keys, including expired values.
pub(crate) type Read<'a> = &'a mut dyn FnMut(&[Bytes]) -> Result<Vec<Option<Value>>>;

/// Returns a table's key space, and the prefix byte of its keys if it shares that space with other tables.
fn space_of(table: Table) -> Result<(Space, Option<u8>)> {
    Ok(match table {
        Table::Keys(0) => (Space::of_family(nokv_db::CfId::DEFAULT)?, None),
        Table::Keys(space) => (front::KEYS, Some(space)),
        Table::Elements => (front::ELEMENTS, None),
        Table::Scores => (front::SCORES, None),
        Table::Expiries => (front::EXPIRIES, None),
        Table::System => (front::SYSTEM, None),
    })
}

/// Returns the cluster key of a row that is not co-located.
pub(crate) fn key_of(table: Table, key: &[u8]) -> Result<Bytes> {
    let (space, shared) = space_of(table)?;
    Ok(match shared {
        Some(byte) => space.key(&[&[byte], key].concat())?,
        None => space.key(key)?,
    })
}

/// Returns whether an element or score key is short enough to be stored. The limit applies only to co-located
/// rows.
pub(crate) fn fits(row: &[u8]) -> bool {
    row.len() <= ROW_BYTES_MAX || number_of_row(row).is_none()
}

const fn collection_ref(table: Table, key: &[u8]) -> Option<CollectionRef<'_>> {
    match table {
        Table::Keys(_) => Some(CollectionRef::Head(key)),
        Table::Expiries => Some(CollectionRef::Expiry(key)),
        Table::System => Some(CollectionRef::Build(key)),
        Table::Elements | Table::Scores => None,
    }
}

/// A backend's state for translating Redis rows to cluster keys.
#[derive(Default)]
pub(crate) struct Layout {
    /// Whether new collections and expiries are co-located with their keys.
    colocates: AtomicBool,
    /// The home key of each co-located collection that this transaction has accessed, by collection number.
    homes: Mutex<BTreeMap<u64, Vec<u8>>>,
    /// Whether a scan of Redis keys caches the home of its current key.
    follows_scans: AtomicBool,
    /// Holds the short values of mutations.
    arena: Mutex<Arena>,
}

impl Layout {
    pub(crate) fn colocates(&self) -> bool {
        self.colocates.load(Ordering::Relaxed)
    }

    pub(crate) fn set_colocates(&self, colocates: bool) {
        self.colocates.store(colocates, Ordering::Relaxed);
    }

    /// Makes key scans cache the home of their current key, for a caller that reads the rows of each scanned
    /// key before it moves on.
    pub(crate) fn follow_scans(&self) {
        self.follows_scans.store(true, Ordering::Relaxed);
    }

    /// Clears the cached home keys at the start of a transaction.
    pub(crate) fn begin(&self) {
        self.homes.lock().clear();
    }

    fn colocates_with(&self, key: &[u8]) -> bool {
        self.colocates() && key.len() <= HOME_BYTES_MAX
    }

    /// Returns the number for a new collection at `key`, with the `COLOCATED` bit set if its rows will be
    /// co-located.
    pub(crate) fn assign_number(&self, number: u64, key: &[u8]) -> u64 {
        if !self.colocates_with(key) {
            return number;
        }
        self.homes.lock().insert(number | COLOCATED, key.to_vec());
        number | COLOCATED
    }

    /// Returns whether a collection's rows could be co-located with `key` but are stored elsewhere.
    pub(crate) fn is_away(&self, number: u64, key: &[u8]) -> bool {
        self.colocates_with(key) && self.homes.lock().get(&number).is_none_or(|home| home != key)
    }

    fn with_home<T>(&self, number: u64, look: impl FnOnce(&[u8]) -> Result<T>) -> Result<T> {
        let unknown = || Error::corrupt("a Redis collection", 0, "the home key of its co-located elements");
        look(self.homes.lock().get(&number).ok_or_else(unknown)?)
    }

    /// Returns the cluster key of the home of a co-located element or score, and the row's tag. Returns
    /// `None` for any other row.
    fn owner(&self, table: Table, row: &[u8]) -> Result<Option<(Bytes, u8)>> {
        let (tag, number) = match (table, number_of_row(row)) {
            (Table::Elements, Some(number)) => (attached::ELEMENT, number),
            (Table::Scores, Some(number)) => (attached::SCORE, number),
            _ => return Ok(None),
        };
        Ok(Some((self.with_home(number, |home| key_of(Table::Keys(row[0]), home))?, tag)))
    }

    /// Returns the cluster key of a row. Not for expiry rows, which have two possible locations.
    pub(crate) fn key(&self, table: Table, key: &[u8]) -> Result<Bytes> {
        self.owner(table, key)?.map_or_else(|| key_of(table, key), |owner| Ok(join(&owner, key)))
    }

    /// Translates a range of a table to a cluster key range. Also returns the length of the prefix before the
    /// table's own keys. A range that starts in a co-located collection ends with that collection.
    pub(crate) fn span(&self, table: Table, lower: &[u8], upper: Option<&[u8]>) -> Result<(Span, usize)> {
        let span =
            Span { with_expired: true, with_attached: !matches!(table, Table::Keys(_)), ..Span::default() };
        if let Some(upper) = upper.filter(|upper| lower < *upper)
            && let Some(owner) = self.owner(table, lower)?
        {
            let skip = owner.0.len() + MARK.len() + 1;
            return Ok((Span { start: join(&owner, lower), end: join(&owner, upper), ..span }, skip));
        }
        let (space, shared) = space_of(table)?;
        let shared = shared.as_slice();
        let within = |key: &[u8]| [shared, key].concat();
        let Span { start, end, .. } = space.span(shared, &within(lower), upper.map(within).as_deref());
        Ok((Span { start, end, ..span }, 1 + shared.len()))
    }

    /// Decodes a stored value for the command code. With `learns`, caches the collection's home key, so that
    /// its rows can be accessed afterwards.
    pub(crate) fn open(&self, table: Table, key: &[u8], value: Value, learns: bool) -> Stored {
        let plain = collection_ref(table, key).and_then(|reference| reference.homed(&value)).map(
            |(number, home, plain)| {
                if learns {
                    home.clone_into(self.homes.lock().entry(number).or_default());
                } else if self.follows_scans.load(Ordering::Relaxed) {
                    *self.homes.lock() = BTreeMap::from([(number, home.to_vec())]);
                }
                plain
            },
        );
        // A keys-only scan returns empty values, so only the kind byte can be decoded.
        let kind = match homed_kind(&value) {
            Some(kind) if plain.is_some() || value.value.is_empty() => kind,
            _ => value.meta as u8,
        };
        let Value { value, expires_at, .. } = value;
        Stored { value: nokv_db::Value::owned(plain.unwrap_or(value).into()), kind, expires_at }
    }

    /// Reads a row. `one` reads a cluster key, including an expired value.
    pub(crate) fn get(
        &self,
        table: Table,
        key: &[u8],
        mut one: impl FnMut(Bytes) -> Result<Option<Value>>,
    ) -> Result<Option<Stored>> {
        let mut found = if table == Table::Expiries { one(Expiry::of(key)?.colocated)? } else { None };
        if found.is_none() {
            found = one(self.key(table, key)?)?;
        }
        Ok(found.map(|value| self.open(table, key, value, true)))
    }

    /// Builds the mutation that writes `key` of a table. `at` is the row's cluster key.
    fn put(&self, table: Table, key: &[u8], put: &Put, at: Bytes) -> Result<Mutation> {
        if matches!(table, Table::Elements | Table::Scores) && !fits(key) {
            return Err(Error::KeyTooLarge(key.len()));
        }
        let (kind, value) = if let Some(reference) = collection_ref(table, key)
            && let Some(number) = reference.number(put.kind, &put.value)
        {
            let value = self.with_home(number, |home| {
                Ok(attached::with_home(
                    Some(home).filter(|home| reference.own_key() != Some(home)),
                    &put.value,
                ))
            })?;
            let kind =
                if matches!(reference, CollectionRef::Head(_)) { put.kind | HOMED_KIND } else { put.kind };
            (kind, Bytes::from(value))
        } else {
            (put.kind, self.arena.lock().copy(&put.value))
        };
        Ok(Mutation { meta: kind.into(), expires_at: put.expires_at, ..nokv_client::put(at, value) })
    }

    /// Builds the mutations for all single-row puts and deletes in `changes`, including expiry index entries.
    pub(crate) fn writes(&self, changes: &Changes, read: Read<'_>) -> Result<Vec<Mutation>> {
        let mut mutations = self.expiry_writes(changes, read)?;
        for (table, writes) in changes.tables().filter(|(table, _)| *table != Table::Expiries) {
            for (key, put) in writes.iter() {
                let at = self.key(table, key)?;
                mutations.push(match put {
                    Some(put) => self.put(table, key, put, at)?,
                    None => delete(at),
                });
            }
        }
        Ok(mutations)
    }

    fn expiry_writes(&self, changes: &Changes, read: Read<'_>) -> Result<Vec<Mutation>> {
        let rows: Vec<_> = changes.range(Table::Expiries, &[], None).collect();
        if rows.is_empty() {
            return Ok(Vec::new());
        }

        let locations = rows.iter().map(|(row, _)| Expiry::of(row)).collect::<Result<Vec<_>>>()?;
        let stored = read(&locations.iter().map(|at| at.colocated.clone()).collect::<Vec<_>>())?;

        let mut mutations = Vec::new();
        let mut added = Vec::new();
        for (((row, put), at), old) in rows.into_iter().zip(locations).zip(stored) {
            if let Some(put) = put.as_ref().filter(|put| self.colocates_expiry(&put.value)) {
                let new = self.put(Table::Expiries, row, put, at.colocated.clone())?;
                if old.as_ref().is_none_or(|old| old.value != new.value)
                    || changes.hides(Table::Expiries, row)
                {
                    mutations.extend([new, nokv_client::put(attached::index_entry(&at.separate), "")]);
                }
                if old.is_none() {
                    added.push(at);
                }
                continue;
            }

            if old.is_some() {
                mutations.extend([delete(attached::index_entry(&at.separate)), delete(at.colocated)]);
            }
            match put {
                Some(put) => mutations.push(self.put(Table::Expiries, row, put, at.separate)?),
                None if old.is_none() => mutations.push(delete(at.separate)),
                None => {}
            }
        }

        // If a key already had the same expiry, that expiry has a separate row, which the co-located row now
        // replaces.
        let owners = read(
            &added
                .iter()
                .map(|at| at.colocated.slice_ref(attached::owner(&at.colocated)))
                .collect::<Vec<_>>(),
        )?;
        for (at, owner) in added.into_iter().zip(owners) {
            mutations.extend(
                owner
                    .filter(|owner| Some(owner.expires_at) == attached::expiry(&at.colocated))
                    .map(|_| delete(at.separate)),
            );
        }
        Ok(mutations)
    }

    fn colocates_expiry(&self, value: &[u8]) -> bool {
        if value == INDEX_VALUE {
            return self.colocates();
        }
        redis::split_expiry_value(value).is_ok_and(|(kind, number)| {
            if kind.is_single() || number == redis::packed::NUMBER {
                self.colocates()
            } else {
                number & COLOCATED != 0
            }
        })
    }
}

/// Builds the key of a co-located row. An oversized row key is truncated to one byte above the limit: no such
/// row exists, so it is equivalent as a range bound.
fn join((owner, tag): &(Bytes, u8), row: &[u8]) -> Bytes {
    attached::key(owner, *tag, &row[..row.len().min(ROW_BYTES_MAX + 1)]).into()
}
