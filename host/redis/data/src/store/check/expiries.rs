//! Checks that the keys and the expiry index agree.
//!
//! These cases are legal:
//! 1. A string of space 0 has no row, or a row there has no key: other programs write such keys.
//! 2. A row has no key because the engine has dropped the expired key, or because a cluster is still
//!    flushing.

use nokv_core::Result;
use nokv_core::formats::redis::counters::Totals;
use nokv_core::formats::redis::{self, Kind, SPACES};

use super::buckets::Buckets;
use super::{Findings, Key, Remedy, Row, Severity, Source, for_each_key};
use crate::store::backend::Table;
use crate::store::field_expiry::{INDEX_VALUE, index_time};

/// The rows that a key must have in the expiry index.
fn rows_of(key: &Key<'_>) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
    let expires_at = key.row.expires_at;
    let own = if expires_at != 0 { Kind::from_byte(key.row.kind) } else { None };
    let own = own.map(|kind| (expires_at, redis::expiry_value(kind, key.number().unwrap_or(0)).to_vec()));
    let first = key.head.and_then(|head| head.field_expiries()).map(|expiries| expiries.first_ms);
    let of_fields = index_time(first, expires_at).map(|time| (time, INDEX_VALUE.to_vec()));
    own.into_iter()
        .chain(of_fields)
        .map(|(time, value)| (redis::expiry_key(key.space, time, &key.row.key), value))
}

/// Adds the expiry index rows that `key` must have to `buckets`.
pub(super) fn expect(key: &Key<'_>, buckets: &mut Buckets) {
    for (row, value) in rows_of(key) {
        buckets.add(&row, value);
    }
}

/// The space, time and key of a row.
fn split(row: &[u8]) -> Option<(u8, u64, &[u8])> {
    let (time, key) = redis::split_expiry_key(row).ok()?;
    Some((*row.first().filter(|space| usize::from(**space) < SPACES)?, time, key))
}

/// What the check has learned about the index.
pub(super) struct Index {
    buckets: Buckets,
    /// For each space, the totals of the rows that stand for keys.
    totals: [Totals; SPACES],
    /// For each space, whether a row has no key.
    has_leftovers: [bool; SPACES],
}

impl Index {
    /// Visits the rows that no key expects.
    pub(super) fn for_each_leftover(
        &self,
        source: &dyn Source,
        visit: &mut dyn FnMut(&Row) -> Result<()>,
    ) -> Result<()> {
        if self.buckets.is_balanced() {
            return Ok(());
        }

        for row in source.scan(Table::Expiries)? {
            let row = row?;
            if !self.buckets.differs_at(&row.key) {
                continue;
            }
            let is_expected = match split(&row.key) {
                Some((space, _, name)) => source
                    .get(Table::Keys(space), name)?
                    .is_some_and(|key| rows_of(&Key::new(space, &key)).any(|(at, _)| at == row.key)),
                None => false,
            };
            if !is_expected {
                visit(&row)?;
            }
        }
        Ok(())
    }

    /// Converts the totals of a space's keys to those of an embedded database, which counts an expiring key
    /// by its row.
    pub(super) fn as_counted(&self, space: u8, keys: Totals, counters: &Totals) -> Totals {
        let rows = self.totals[usize::from(space)];
        // The size of a dropped key is lost.
        let sizes = if self.has_leftovers[usize::from(space)] { counters } else { &keys };
        Totals {
            keys: keys.keys - keys.expiring + rows.expiring,
            bytes: sizes.bytes,
            volatile_hashes: sizes.volatile_hashes,
            ..rows
        }
    }
}

/// Compares the expiry index with the keys. `buckets` has the rows that the keys [`expect`].
pub(super) fn check(source: &dyn Source, mut buckets: Buckets, findings: &mut Findings<'_>) -> Result<Index> {
    let mut totals = [Totals::ZERO; SPACES];
    for row in source.scan(Table::Expiries)? {
        let row = row?;
        buckets.remove(&row.key, &row.value);
        if let Some((space, time, _)) = split(&row.key)
            && row.value != INDEX_VALUE
        {
            totals[usize::from(space)] += Totals::of_expiry(time);
        }
    }

    let mut index = Index { buckets, totals, has_leftovers: [false; SPACES] };
    if index.buckets.is_balanced() {
        return Ok(index);
    }

    for_each_key(source, &mut |key| {
        for (row, value) in rows_of(key).filter(|(row, _)| index.buckets.differs_at(row)) {
            let what = match source.get(Table::Expiries, &row)? {
                Some(found) if found.value == value => continue,
                None if key.space == 0 && key.head.is_none() => continue,
                Some(_) => "its row in the expiry index is that of another value",
                None => "its expiry has no row in the expiry index",
            };
            let remedy = Remedy::PutRow(Table::Expiries, row, value);
            findings.add(Severity::Fault, Some(key.space), Some(&key.row.key), what.to_owned(), remedy)?;
        }
        Ok(())
    })?;

    let mut has_leftovers = [false; SPACES];
    index.for_each_leftover(source, &mut |row| {
        let remedy = Remedy::DeleteRow(Table::Expiries, row.key.clone());
        let is_valid = row.value == INDEX_VALUE || redis::split_expiry_value(&row.value).is_ok();
        let parts = if is_valid { split(&row.key) } else { None };
        let Some((space, time, key)) = parts else {
            return findings
                .of_data(format!("the expiry row \"{}\" is invalid", row.key.escape_ascii()), remedy);
        };
        has_leftovers[usize::from(space)] = true;
        let is_legal = source.is_cluster() || space == 0 || time <= source.now_ms();
        let severity = if is_legal { Severity::Garbage } else { Severity::Fault };
        let what = "the expiry index has a row for it, but it is missing or has another expiry";
        findings.add(severity, Some(space), Some(key), what.to_owned(), remedy)
    })?;
    index.has_leftovers = has_leftovers;
    Ok(index)
}
