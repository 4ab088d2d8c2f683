//! The checker's view of a store, and its implementation for embedded databases.

use nokv_core::formats::redis::counters::Totals;
use nokv_core::formats::redis::value::{OwnedRows, has_head};
use nokv_core::formats::redis::{COLLECTION_PREFIX_BYTES, SPACES};
use nokv_core::{Error, Result};

use crate::store::backend::{Backend, Cursor, Table, View};

/// A row of a table.
#[derive(Debug, Clone, Default)]
pub struct Row {
    /// Its key in the table.
    pub key: Vec<u8>,
    /// Its type byte.
    pub kind: u8,
    /// Its expiry, in Unix milliseconds; 0 = never.
    pub expires_at: u64,
    /// The length of its value, if that was asked for.
    pub len: u64,
    /// Its value, if that was asked for. For a Redis key, the value is read only if it is a head.
    pub value: Vec<u8>,
    /// For a head on a cluster: the key that its rows are co-located with.
    pub home: Option<Vec<u8>>,
}

/// The stored totals of each space.
#[derive(Debug, Clone, Copy)]
pub struct Counters {
    /// The totals of each space. Their key counts are those of the snapshot.
    pub totals: [Totals; SPACES],
    /// Whether the other totals also match the snapshot exactly.
    pub are_all_exact: bool,
}

/// The result of a scan.
pub type Rows<'s> = Box<dyn Iterator<Item = Result<Row>> + 's>;

/// One snapshot of the Redis tables, including expired keys. All methods return the store's read errors.
pub trait Source {
    /// Returns whether the store is a cluster. A cluster deletes rows after their keys, counts every stored
    /// key, and numbers collections by timestamps.
    fn is_cluster(&self) -> bool;

    /// The current time in milliseconds. The engine may have dropped keys that expired up to this time.
    fn now_ms(&self) -> u64;

    /// All rows of a table, in any order that keeps those of a collection together. Elements and scores come
    /// without values.
    fn scan(&self, table: Table) -> Result<Rows<'_>>;

    /// The rows that `head` owns in a table, in order. Their keys are the parts.
    fn parts(&self, table: Table, space: u8, head: (&Row, OwnedRows), with_values: bool) -> Result<Rows<'_>>;

    /// Reads a Redis key, an expiry row or a system row.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Row>>;

    /// The stored counters, if they are valid for this snapshot.
    fn counters(&self) -> Option<Counters>;

    /// Returns whether expired keys that the counters of `space` include may have vanished from the snapshot
    /// since.
    fn may_have_lost_expired(&self, _space: u8) -> Result<bool> {
        Ok(false)
    }
}

/// The tables of an embedded database.
pub(in crate::store) struct Tables<'t> {
    view: Box<dyn View>,
    counters: Option<[Totals; SPACES]>,
    now_ms: u64,
    /// A table whose column family is missing counts as empty.
    exists: &'t dyn Fn(Table) -> bool,
}

impl<'t> Tables<'t> {
    /// Takes a snapshot. The counters are kept only if no write came between loading them and the snapshot.
    pub(in crate::store) fn of(
        backend: &dyn Backend,
        now_ms: u64,
        exists: &'t dyn Fn(Table) -> bool,
    ) -> Result<Self> {
        let seq = backend.seq();
        let store = if exists(Table::System) { backend.counter_store() } else { None };
        let counters = store.map(|store| store.load()).transpose()?.flatten();
        let view =
            backend.view()?.ok_or_else(|| Error::InvalidArgument("the store has no snapshots".to_owned()))?;
        let counters = if counters.is_some() && backend.seq() == seq { counters } else { None };
        Ok(Self { view, counters, now_ms, exists })
    }

    /// Scans a range, and strips `skip` bytes from each key.
    fn range(
        &self,
        table: Table,
        (lower, upper): (&[u8], Option<&[u8]>),
        skip: usize,
        with_values: bool,
    ) -> Result<Rows<'_>> {
        if !(self.exists)(table) {
            return Ok(Box::new(std::iter::empty()));
        }

        let mut cursor = self.view.scan(table, lower, upper)?;
        let read = move |cursor: &dyn Cursor| {
            let measure = cursor.measure()?;
            let is_wanted = if let Table::Keys(_) = table { has_head(measure.kind) } else { with_values };
            Ok(Row {
                key: cursor.key().get(skip..).unwrap_or_default().to_vec(),
                kind: measure.kind,
                expires_at: measure.expires_at,
                len: measure.len,
                value: if is_wanted { cursor.entry()?.value.into_vec() } else { Vec::new() },
                home: None,
            })
        };

        Ok(Box::new(std::iter::from_fn(move || {
            cursor.advance().and_then(|is_valid| is_valid.then(|| read(&*cursor)).transpose()).transpose()
        })))
    }
}

impl Source for Tables<'_> {
    fn is_cluster(&self) -> bool {
        false
    }

    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn scan(&self, table: Table) -> Result<Rows<'_>> {
        self.range(table, (&[], None), 0, matches!(table, Table::Expiries | Table::System))
    }

    fn parts(
        &self,
        table: Table,
        space: u8,
        (_, rows): (&Row, OwnedRows),
        with_values: bool,
    ) -> Result<Rows<'_>> {
        let (lower, upper) = rows.bounds(space);
        self.range(table, (&lower, Some(&upper)), COLLECTION_PREFIX_BYTES, with_values)
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Row>> {
        self.range(table, (key, Some(&[key, &[0]].concat())), 0, true)?.next().transpose()
    }

    fn counters(&self) -> Option<Counters> {
        self.counters.map(|totals| Counters { totals, are_all_exact: true })
    }
}
