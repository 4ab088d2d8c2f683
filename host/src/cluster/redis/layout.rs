//! Where the tables of the Redis server lie in a cluster. The command code does not see which rows are attached.
//!
//! 1. A transaction reads a value that names a collection before its rows, and so learns their home.
//! 2. An expiry has exactly one row, written with its key. If that row is attached, the order of expiry has only a hint: see
//!    [`super::expiry_index`].
//! 3. A collection that lies apart has its expiry apart. Servers of earlier releases can change it, and must find that row.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};

use nokv_client::space::{Space, front};
use nokv_client::{Bytes, Mutation, Span, Value, delete};
use nokv_db::core::formats::key::KEY_BYTES_MAX;
use nokv_db::core::formats::redis;
use nokv_db::{Error, Result};
use nokv_proto::attached::{self, HOME_BYTES_MAX, MARK};
use nokv_redis::store::backend::{Stored, Table};
use nokv_redis::store::changes::{Changes, Put};
use parking_lot::Mutex;

use crate::cluster::redis_rows::{COLOCATED, CollectionRef, Expiry, HOMED_KIND, homed_kind, number_of_row};

/// The longest key of an element or a score that fits behind any home.
const ROW_BYTES_MAX: usize = 65_000;
// Two bytes of spaces, the tag, and one more byte for a bound.
const _: () = assert!(HOME_BYTES_MAX + MARK.len() + ROW_BYTES_MAX + 4 <= KEY_BYTES_MAX);

/// Reads keys of the cluster, expired ones included.
pub(super) type Read<'a> = &'a mut dyn FnMut(&[Bytes]) -> Result<Vec<Option<Value>>>;

/// The space of a table, and the byte before its keys if it shares that space.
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

/// The cluster's key for a row that is not attached.
pub(super) fn key_of(table: Table, key: &[u8]) -> Result<Bytes> {
    let (space, shared) = space_of(table)?;
    Ok(match shared {
        Some(byte) => space.key(&[&[byte], key].concat())?,
        None => space.key(key)?,
    })
}

/// Can this key of an element or a score be stored?
pub(super) fn fits(row: &[u8]) -> bool {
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

/// What a backend knows of the places of rows.
#[derive(Default)]
pub(super) struct Layout {
    /// New collections and expiries get attached rows.
    colocates: AtomicBool,
    /// The homes of the collections that this transaction has met.
    homes: Mutex<HashMap<u64, Vec<u8>>>,
}

impl Layout {
    pub(super) fn colocates(&self) -> bool {
        self.colocates.load(Ordering::Relaxed)
    }

    pub(super) fn set_colocates(&self, colocates: bool) {
        self.colocates.store(colocates, Ordering::Relaxed);
    }

    /// A transaction begins.
    pub(super) fn begin(&self) {
        *self.homes.lock() = HashMap::new();
    }

    fn colocates_with(&self, key: &[u8]) -> bool {
        self.colocates() && key.len() <= HOME_BYTES_MAX
    }

    /// The number of a new collection of `key`.
    pub(super) fn assign_number(&self, number: u64, key: &[u8]) -> u64 {
        if !self.colocates_with(key) {
            return number;
        }
        self.homes.lock().insert(number | COLOCATED, key.to_vec());
        number | COLOCATED
    }

    /// Could the rows of a collection lie behind `key`, though they do not?
    pub(super) fn is_away(&self, number: u64, key: &[u8]) -> bool {
        self.colocates_with(key) && self.homes.lock().get(&number).is_none_or(|home| home != key)
    }

    fn home(&self, number: u64) -> Result<Vec<u8>> {
        let unknown = || Error::corrupt("a Redis collection", 0, "the key behind which its elements lie");
        self.homes.lock().get(&number).cloned().ok_or_else(unknown)
    }

    /// What stands before the key of an element or a score that is attached.
    fn prefix(&self, table: Table, row: &[u8]) -> Result<Option<Vec<u8>>> {
        let (tag, number) = match (table, number_of_row(row)) {
            (Table::Elements, Some(number)) => (attached::ELEMENT, number),
            (Table::Scores, Some(number)) => (attached::SCORE, number),
            _ => return Ok(None),
        };
        Ok(Some(attached::key(&key_of(Table::Keys(row[0]), &self.home(number)?)?, tag, &[])))
    }

    /// The cluster's key for any row but an expiry.
    pub(super) fn key(&self, table: Table, key: &[u8]) -> Result<Bytes> {
        self.prefix(table, key)?.map_or_else(|| key_of(table, key), |prefix| Ok(join(&prefix, key)))
    }

    /// A range of a table, and how many bytes stand before the table's keys there. One that begins in a collection with attached
    /// rows ends with that collection.
    pub(super) fn span(&self, table: Table, lower: &[u8], upper: Option<&[u8]>) -> Result<(Span, usize)> {
        let span =
            Span { with_expired: true, with_attached: !matches!(table, Table::Keys(_)), ..Span::default() };
        if let Some(upper) = upper.filter(|upper| lower < *upper)
            && let Some(prefix) = self.prefix(table, lower)?
        {
            return Ok((
                Span { start: join(&prefix, lower), end: join(&prefix, upper), ..span },
                prefix.len(),
            ));
        }
        let (space, shared) = space_of(table)?;
        let shared = shared.as_slice();
        let within = |key: &[u8]| [shared, key].concat();
        let Span { start, end, .. } = space.span(shared, &within(lower), upper.map(within).as_deref());
        Ok((Span { start, end, ..span }, 1 + shared.len()))
    }

    /// An entry as the command code sees it. With `learns`, the rows of its collection can be used afterwards.
    pub(super) fn open(&self, table: Table, key: &[u8], value: Value, learns: bool) -> Stored {
        let plain = collection_ref(table, key).and_then(|reference| reference.homed(&value)).map(
            |(number, home, plain)| {
                if learns {
                    self.homes.lock().insert(number, home.to_vec());
                }
                plain
            },
        );
        // A scan of keys brings no values.
        let kind = homed_kind(&value)
            .filter(|_| plain.is_some() || value.value.is_empty())
            .unwrap_or(value.meta as u8);
        let Value { value, expires_at, .. } = value;
        Stored { value: nokv_db::Value::owned(plain.unwrap_or(value).into()), kind, expires_at }
    }

    pub(super) fn get(&self, table: Table, key: &[u8], read: Read<'_>) -> Result<Option<Stored>> {
        let mut one = |key| read(&[key]).map(|mut found| found.pop().flatten());
        let mut found = if table == Table::Expiries { one(Expiry::of(key)?.colocated)? } else { None };
        if found.is_none() {
            found = one(self.key(table, key)?)?;
        }
        Ok(found.map(|value| self.open(table, key, value, true)))
    }

    /// Sets `key` of a table, which is `at` in the cluster.
    fn put(&self, table: Table, key: &[u8], put: &Put, at: Bytes) -> Result<Mutation> {
        if matches!(table, Table::Elements | Table::Scores) && !fits(key) {
            return Err(Error::KeyTooLarge(key.len()));
        }
        let (kind, value) = if let Some(reference) = collection_ref(table, key)
            && let Some(number) = reference.number(put.kind, &put.value)
        {
            let home = Some(self.home(number)?).filter(|home| reference.own_key() != Some(home));
            let kind =
                if matches!(reference, CollectionRef::Head(_)) { put.kind | HOMED_KIND } else { put.kind };
            (kind, attached::with_home(home.as_deref(), &put.value))
        } else {
            (put.kind, put.value.clone())
        };
        Ok(Mutation { meta: kind.into(), expires_at: put.expires_at, ..nokv_client::put(at, value) })
    }

    /// The puts and deletes of single rows, with those of hints.
    pub(super) fn writes(&self, changes: &Changes, read: Read<'_>) -> Result<Vec<Mutation>> {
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
        let locations = rows.iter().map(|(row, _)| Expiry::of(row)).collect::<Result<Vec<_>>>()?;
        let stored = read(&locations.iter().map(|at| at.colocated.clone()).collect::<Vec<_>>())?;
        let (mut mutations, mut added) = (Vec::new(), Vec::new());
        for (((row, put), at), old) in rows.into_iter().zip(locations).zip(stored) {
            if let Some(put) = put.as_ref().filter(|put| self.colocates_expiry(&put.value)) {
                let new = self.put(Table::Expiries, row, put, at.colocated.clone())?;
                if old.as_ref().is_none_or(|old| old.value != new.value)
                    || changes.hides(Table::Expiries, row)
                {
                    mutations.extend([new, nokv_client::put(attached::hint(&at.separate), "")]);
                }
                added.extend(old.is_none().then_some(at));
                continue;
            }
            if old.is_some() {
                mutations.extend([delete(attached::hint(&at.separate)), delete(at.colocated)]);
            }
            match put {
                Some(put) => mutations.push(self.put(Table::Expiries, row, put, at.separate)?),
                None if old.is_none() => mutations.push(delete(at.separate)),
                None => {}
            }
        }
        // A key that already had this expiry had its row apart.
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
        redis::split_expiry_value(value).is_ok_and(|(kind, number)| {
            if kind.is_single() { self.colocates() } else { number & COLOCATED != 0 }
        })
    }
}

/// A row that is too long is cut to one byte more than fits. No such row is stored, and as a bound it means the same.
fn join(prefix: &[u8], row: &[u8]) -> Bytes {
    [prefix, &row[..row.len().min(ROW_BYTES_MAX + 1)]].concat().into()
}
