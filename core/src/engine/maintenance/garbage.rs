//! Finds the garbage that the manifest's counts do not show, by looking into tables.

use alloc::vec::Vec;

use nokv_formats::{EntryRef, KeyRef, Kind, ValuePtr};

use crate::compact::{is_wasteful, stored_bytes};
use crate::cursor::Cursor;
use crate::engine::state::{Catalog, CurrentView};
use crate::error::Result;
use crate::index::MemIndex;
use crate::sync::Arc;
use crate::table::{CursorOptions, Table};
use crate::vfs::Vfs;

/// The number of a table's range deletes from which the bytes that all of them cover are estimated.
const RANGES_SAMPLED: usize = 16;
/// The keys of a table with at most this many are looked up in older tables.
const LOOKUPS_MAX: u64 = 256;
/// Expiry times are sampled at about this many places of a table, with as many keys at each.
const EXPIRY_SAMPLES: usize = 16;
/// In a database with more tables, that would make every close slow.
const TABLES_SAMPLED_MAX: usize = 32;

/// The length of an entry's value, if that is in the value log. Reads and compactions report a malformed pointer.
fn separated_bytes(entry: &EntryRef<'_>) -> u64 {
    if entry.kind == Kind::Pointer {
        ValuePtr::decode(entry.value).map_or(0, |ptr| ptr.value_len.into())
    } else {
        0
    }
}

/// Visits the newest entry, and its size, of up to `limit` keys of a range. Returns whether those were all.
fn sample<V: Vfs>(
    table: &Arc<Table<V>>,
    start: KeyRef<'_>,
    end: Option<KeyRef<'_>>,
    limit: u64,
    visit: &mut dyn FnMut(&EntryRef<'_>, u64),
) -> Result<bool> {
    let mut cursor = table.cursor(CursorOptions::default());
    cursor.seek(start)?;
    for _ in 0..limit {
        if !cursor.valid() || end.is_some_and(|end| cursor.key() >= end) {
            return Ok(true);
        }
        if let Some(entry) = cursor.entry() {
            visit(&entry, (cursor.key().user_key.len() + entry.value.len()) as u64 + separated_bytes(&entry));
        }
        cursor.next_key()?;
    }
    Ok(false)
}

/// Estimates garbage by sampling the tables of the current view.
pub(super) struct GarbageEstimator<'e, V: Vfs, I: MemIndex> {
    view: &'e CurrentView<V, I>,
    catalog: &'e Catalog,
}

impl<'e, V: Vfs, I: MemIndex> GarbageEstimator<'e, V, I> {
    pub(super) const fn new(view: &'e CurrentView<V, I>, catalog: &'e Catalog) -> Self {
        Self { view, catalog }
    }

    /// For each table in source order, an estimate of such garbage in bytes.
    pub(super) fn estimate(&self, now_ms: u64) -> Result<Vec<u64>> {
        let view = self.view.load_full();
        let total = view.tables.tables().map(stored_bytes).fold(0, u64::saturating_add);
        let values = view.tables.tables().map(|table| table.value_bytes()).fold(0, u64::saturating_add);
        let samples_expiry = view.tables.tables().count() <= TABLES_SAMPLED_MAX;
        let of = |table: &Arc<Table<V>>| {
            let looks_up = table.meta().props.entries() <= LOOKUPS_MAX && is_wasteful(values, total);
            Ok(self
                .bulk_deleted(table)?
                .saturating_add(if samples_expiry { self.expired(table, now_ms)? } else { 0 })
                .saturating_add(if looks_up { self.replaced_values(table)? } else { 0 }))
        };
        view.tables.sources().map(|source| of(source.table)).collect()
    }

    /// Estimates the expired bytes of a table whose last expiry is yet to come. A single key can delay that by years.
    fn expired(&self, table: &Arc<Table<V>>, now_ms: u64) -> Result<u64> {
        let props = &table.meta().props;
        if props.expiry_min == 0 || !(props.expiry_min..props.expiry_max).contains(&now_ms) {
            return Ok(0);
        }
        let (mut expired, mut all) = (0.0, 1.0);
        for (_, cf) in self.catalog.families_owned().iter() {
            let (first, mut sample_keys) = (KeyRef::new(cf, &[]), Vec::new());
            let stride = table.blocks_in(first, None)?.len() / EXPIRY_SAMPLES + 1;
            table.pieces(first, None, stride, &mut |key, _| sample_keys.push(key))?;
            for key in sample_keys {
                sample(table, KeyRef::new(cf, &key), None, EXPIRY_SAMPLES as u64, &mut |entry, size| {
                    let size = size as f64 * stride as f64;
                    all += size;
                    expired += if (1..=now_ms).contains(&entry.expires_at) { size } else { 0.0 };
                })?;
            }
        }
        Ok((stored_bytes(table) as f64 * expired / all) as u64)
    }

    /// The bytes of the large values that older tables hold for the keys of `table`.
    fn replaced_values(&self, table: &Arc<Table<V>>) -> Result<u64> {
        let (view, props, mut bytes) = (self.view.load_full(), &table.meta().props, 0);
        let mut own = table.cursor(CursorOptions::default());
        for older in view.tables.tables() {
            let theirs = &older.meta().props;
            if theirs.pointers == 0 || theirs.seq_min >= props.seq_min || theirs.largest < props.smallest {
                continue;
            }
            let mut other = older.cursor(CursorOptions::default());
            own.seek(theirs.smallest.as_ref())?;
            while own.valid() && own.key() <= theirs.largest.as_ref() {
                other.seek(own.key())?;
                if other.valid()
                    && other.key() == own.key()
                    && let Some(entry) = other.entry()
                {
                    bytes += separated_bytes(&entry);
                }
                own.next_key()?;
            }
        }
        Ok(bytes)
    }

    /// Estimates the bytes of dropped column families in `table`, and of older tables below its range deletes.
    fn bulk_deleted(&self, table: &Arc<Table<V>>) -> Result<u64> {
        let bytes_in = |table: &Arc<Table<V>>, start: KeyRef<'_>, end: Option<&[u8]>| {
            stored_bytes(table) as f64 * table.share_of(start, end)
        };
        let props = &table.meta().props;
        let families = self.catalog.families_owned();
        let dropped =
            families.dropped().range(props.smallest.cf..).take_while(|(cf, _)| **cf <= props.largest.cf);
        let mut bytes = 0.0;
        for (cf, _) in dropped {
            let mut cursor = table.cursor(CursorOptions::COMPACTION);
            cursor.seek(KeyRef::new(*cf, &[]))?;
            if cursor.valid() && cursor.key().cf == *cf {
                // A few blocks may reference most of the values. One compaction removes the family, so guess high.
                bytes += bytes_in(table, KeyRef::new(*cf, &[]), None) + table.value_bytes() as f64;
            }
        }
        if props.range_deletes > 0 {
            let (ranges, view) = (table.range_set()?, self.view.load_full());
            let stride = (props.range_deletes as usize).div_ceil(RANGES_SAMPLED).max(1);
            for range in ranges.fragments().iter().step_by(stride) {
                let is_older = |other: &&Arc<Table<V>>| other.meta().props.seq_min < props.seq_min;
                for older in view.tables.tables().filter(is_older) {
                    let (start, end) =
                        (KeyRef::new(range.cf, &range.start), KeyRef::new(range.cf, &range.end));
                    let share = older.share_of(start, Some(&range.end));
                    if share == 0.0 {
                        continue;
                    }
                    // Value sizes can be skewed within a table, so sample the entries in the deleted range.
                    let (mut keys, mut sampled) = (0.0, 0.0);
                    let is_whole = sample(older, start, Some(end), LOOKUPS_MAX, &mut |_, size| {
                        (keys, sampled) = (keys + 1.0, sampled + size as f64);
                    })?;
                    let scaled = sampled / keys * share * older.meta().props.entries() as f64;
                    let estimate = scaled.max(sampled).max(bytes_in(older, start, Some(&range.end)));
                    bytes += stride as f64 * if is_whole { sampled } else { estimate };
                }
            }
        }
        Ok(bytes as u64)
    }
}
