//! The storage backend of the Redis coprocessor: the rows of one region, during one request.
//!
//! 1. Each [`Backend::begin`] starts a unit. After one failed access, every later access of that unit fails
//!    too, including its commit, so a script that catches the error still leaves nothing.
//! 2. The table `System` is not accessible. Commands that need it schedule deferred work, which only a
//!    gateway can do. That includes writing a collection ahead of its head, whose first piece has a record in
//!    `System`.
//! 3. No clock is read: the time comes with the request.

use std::sync::Arc;

use nokv_client::{Bytes, Mutation, MutationKind, Value};
use nokv_db::core::formats::redis::{COLLECTION_PREFIX_BYTES, collection_prefix};
use nokv_db::core::prefetch::KEYS_MAX;
use nokv_db::{Error, Result};
use nokv_proto::v1::RedisIndexEntry;
use nokv_proto::{attached, spaces};
use nokv_raftstore::group::coprocessor::{CoprocessorRows, NeedsTransaction, Obstacle};
use nokv_redis::store::backend::{Admin, Clock, Placement};
use nokv_redis::store::backend::{
    Backend, BatchLimit, CommitError, Conditions, Cursor, Measure, READ_BYTES_MAX, Stored, Table, Unchanged,
};
use nokv_redis::store::changes::Changes;
use nokv_redis::store::ranks::RankIndex;
use nokv_redis_executor::executor::borrowed;
use parking_lot::Mutex;

use crate::cursor::PageCursor;
use crate::field_expiry;
use crate::layout::{self, Layout, key_of};

/// The number of rows in the first page of a scan. Each further page is twice as large.
const FIRST_PAGE: usize = 4;
/// A collection gets a range index when a page of at least this many rows is half tombstones.
const SPARSE_PAGE: usize = 16;

/// The result of an access to the region's rows.
type Access<T> = std::result::Result<T, NeedsTransaction>;

struct ProgramState {
    rows: Option<CoprocessorRows>,
    /// An access of the current unit has failed.
    has_missed: bool,
    /// The request has read a hash whose fields expire.
    depends_on_time: bool,
    /// Changes to expiry index entries in other regions. They are returned to the gateway, which writes them.
    index_entries: Vec<RedisIndexEntry>,
}

/// A Redis storage backend over one region's rows. There are no concurrent writes during a coprocessor
/// request, so a unit never conflicts on what it has read here.
#[derive(Clone)]
pub(crate) struct Region {
    state: Arc<Mutex<ProgramState>>,
    layout: Arc<Layout>,
    /// The request's time, as a timestamp. `clock_offset_ms` is wall time minus cluster time.
    timestamp: u64,
    clock_offset_ms: i64,
}

impl Region {
    /// Creates the backend of one request. `colocates` says whether new rows are stored next to their Redis
    /// key.
    pub(crate) fn new(rows: CoprocessorRows, colocates: bool) -> Self {
        let timestamp = rows.timestamp();
        let clock_offset_ms = rows.clock_offset_ms();
        let state = ProgramState {
            rows: Some(rows),
            has_missed: false,
            depends_on_time: false,
            index_entries: Vec::new(),
        };
        let layout = Arc::<Layout>::default();
        layout.set_colocates(colocates);
        Self { state: Arc::new(Mutex::new(state)), layout, timestamp, clock_offset_ms }
    }

    /// Returns whether a reply depends on the time in a way that the store cannot see.
    pub(crate) fn depends_on_time(&self) -> bool {
        self.state.lock().depends_on_time
    }

    /// Returns whether the request may start another unit. If not, the remaining units must be sent again.
    pub(crate) fn has_budget(&self) -> bool {
        self.state.lock().rows.as_ref().is_some_and(CoprocessorRows::has_budget)
    }

    /// Returns whether the current unit failed only because the leader is still building an index for it.
    /// Such a unit must be sent again at once, like one that did not run: every request advances the index.
    pub(crate) fn is_postponed(&self) -> bool {
        self.state.lock().rows.as_ref().is_some_and(CoprocessorRows::is_postponed)
    }

    /// Returns and clears the reason why an access failed, if it is one that a transaction would meet too.
    pub(crate) fn take_obstacle(&self) -> Option<Obstacle> {
        self.state.lock().rows.as_mut()?.take_obstacle()
    }

    /// Ends the request. Returns its rows and the expiry index entries that the gateway must write, or `None`
    /// if it has ended before.
    pub(crate) fn finish(&self) -> Option<(CoprocessorRows, Vec<RedisIndexEntry>)> {
        let mut state = self.state.lock();
        Some((state.rows.take()?, std::mem::take(&mut state.index_entries)))
    }

    /// Prefetches Redis keys, each given with its space.
    pub(crate) fn prefetch_keys<'k>(&self, keys: impl Iterator<Item = (u8, &'k [u8])>) {
        let mut bytes = Vec::with_capacity(KEYS_MAX * 32);
        let mut lengths = Vec::with_capacity(KEYS_MAX);
        for (space, key) in keys {
            let before = bytes.len();
            spaces::push_key(&mut bytes, space, key);
            lengths.push(bytes.len() - before);
        }
        let mut rest = &bytes[..];
        self.prefetch_rows(&Vec::from_iter(lengths.into_iter().filter_map(|len| rest.split_off(..len))));
    }

    fn prefetch_rows(&self, keys: &[&[u8]]) {
        if keys.len() > 1
            && let Some(rows) = &self.state.lock().rows
        {
            rows.prefetch(keys);
        }
    }

    fn with<T>(&self, work: impl FnOnce(&mut CoprocessorRows) -> Access<T>) -> Result<T> {
        let state = &mut *self.state.lock();
        let result = match state.rows.as_mut() {
            Some(rows) if !state.has_missed => work(rows),
            _ => Err(NeedsTransaction),
        };
        state.has_missed = result.is_err();
        result.map_err(|NeedsTransaction| Error::Conflict)
    }

    fn note_read(&self, table: Table, stored: &Stored) {
        if field_expiry::depends_on_time(table, stored) {
            self.state.lock().depends_on_time = true;
        }
    }

    /// The mutations of a commit.
    fn mutations(&self, changes: &Changes, rows: &mut CoprocessorRows) -> Access<Vec<Mutation>> {
        if changes.concern(Table::System) {
            return Err(NeedsTransaction);
        }
        let mut mutations = Vec::new();
        for range in changes.ranges() {
            let mut scan =
                Scan::new(&self.layout, range.table, (&range.lower, range.upper.as_deref()), false)?;
            scan.limit = SPARSE_PAGE;
            while let Some(page) = scan.next_page(&self.layout, rows)? {
                mutations.extend(page.into_iter().map(|(key, _)| nokv_client::delete(key)));
            }
        }
        let mut writes = self.layout.writes(changes, &mut |keys| read(rows, keys))?;
        if mutations.is_empty() {
            return Ok(writes);
        }
        mutations.append(&mut writes);
        Ok(mutations)
    }
}

/// Reads rows for [`Layout::writes`]: expiry rows, and Redis keys, of which it needs only the expiry.
fn read(rows: &mut CoprocessorRows, keys: &[Bytes]) -> Result<Vec<Option<Value>>> {
    let mut read = |key: &Bytes| match spaces::key_of(key) {
        Some(_) => Ok(rows.head(key.clone())?.map(|(head, _)| head)),
        None => rows.get(key),
    };
    keys.iter().map(|key| read(key).map_err(|NeedsTransaction| Error::Conflict)).collect()
}

/// Returns `table`, or fails if a coprocessor request may not access it (rule 2).
const fn reach(table: Table) -> Access<Table> {
    if matches!(table, Table::System) { Err(NeedsTransaction) } else { Ok(table) }
}

/// Returns the range of cluster keys of the collection that `row` belongs to, and the length of their prefix
/// before the table's own keys.
fn collection_range(layout: &Layout, table: Table, row: &[u8]) -> Access<(Bytes, Bytes, usize)> {
    let prefix = row.first_chunk::<COLLECTION_PREFIX_BYTES>().ok_or(NeedsTransaction)?;
    let [space, number @ ..] = *prefix;
    let end = collection_prefix(space, u64::from_be_bytes(number).saturating_add(1));
    let (span, skip) = layout.span(table, prefix, Some(&end))?;
    Ok((span.start, span.end, skip))
}

/// A scan of elements or scores. Ranges of the other tables are not accessible: they are interleaved with
/// co-located rows or expiry index entries.
struct Scan {
    table: Table,
    rest: Option<(Bytes, Bytes)>,
    /// The length of the prefix of a cluster key before the table's own key.
    skip: usize,
    reverse: bool,
    limit: usize,
    /// The last page was mostly tombstones.
    is_sparse: bool,
}

impl Scan {
    fn new(
        layout: &Layout,
        table: Table,
        (lower, upper): (&[u8], Option<&[u8]>),
        reverse: bool,
    ) -> Access<Self> {
        if !matches!(table, Table::Elements | Table::Scores) {
            return Err(NeedsTransaction);
        }
        let (span, skip) = layout.span(table, lower, upper)?;
        Ok(Self {
            table,
            rest: Some((span.start, span.end)),
            skip,
            reverse,
            limit: FIRST_PAGE,
            is_sparse: false,
        })
    }

    fn next_page(
        &mut self,
        layout: &Layout,
        rows: &mut CoprocessorRows,
    ) -> Access<Option<Vec<(Bytes, Value)>>> {
        let Some(range) = self.rest.clone() else { return Ok(None) };
        // Queues and leaderboards delete far more rows within the GC lifetime than a scan may step over.
        if self.is_sparse {
            let (start, end, _) = collection_range(layout, self.table, &range.0[self.skip..])?;
            rows.index((&start, &end))?;
        }
        let page = rows.scan(range, self.reverse, self.limit)?;
        self.is_sparse = self.limit >= SPARSE_PAGE && page.rows.len() <= self.limit / 2;
        self.rest = page.rest;
        self.limit = self.limit.saturating_mul(2);
        Ok(Some(page.rows))
    }
}

impl RankIndex for Region {
    fn rank(&self, table: Table, prefix: &[u8], key: &[u8]) -> Result<Option<u64>> {
        self.with(|rows| {
            let (start, end, skip) = collection_range(&self.layout, table, prefix)?;
            rows.rank((&start, &end), &[&start[..skip], key].concat())
        })
    }

    fn key_at(&self, table: Table, prefix: &[u8], rank: u64) -> Result<Option<Vec<u8>>> {
        self.with(|rows| {
            let (start, end, skip) = collection_range(&self.layout, table, prefix)?;
            Ok(rows.key_at((&start, &end), rank)?.map(|key| key[skip..].to_vec()))
        })
    }
}

impl Backend for Region {
    /// Always 0, which marks the conditions that come from reads in this request.
    fn seq(&self) -> u64 {
        0
    }

    fn begin(&self) -> u64 {
        let mut state = self.state.lock();
        state.has_missed = false;
        if let Some(rows) = &mut state.rows {
            rows.begin_unit();
        }
        self.seq()
    }

    /// Does nothing: reads always see the newest rows, and the unit continues.
    fn catch_up(&self) {}

    fn prefetch(&self, table: Table, keys: &[&[u8]]) {
        // A key that has no cluster key fails when it is read.
        let keys: Vec<Bytes> = match table {
            Table::Keys(space) => return self.prefetch_keys(keys.iter().map(|key| (space, *key))),
            _ => keys.iter().filter_map(|key| self.layout.key(table, key).ok()).collect(),
        };
        self.prefetch_rows(&borrowed(&keys));
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Stored>> {
        let stored = self.with(|rows| {
            let one = |key: Bytes| rows.get_owned(key).map_err(|NeedsTransaction| Error::Conflict);
            Ok(self.layout.get(reach(table)?, key, one)?)
        })?;
        if let Some(stored) = &stored {
            self.note_read(table, stored);
        }
        Ok(stored)
    }

    fn get_for_part(&self, table: Table, key: &[u8]) -> Result<Option<Stored>> {
        let found = self.with(|rows| rows.get_for_part(key_of(reach(table)?, key)?))?;
        let Some((value, shared)) = found else { return Ok(None) };
        let mut stored = self.layout.open(table, key, value, true);
        self.note_read(table, &stored);
        if let Some(bytes) = shared {
            stored.value = bytes;
        }
        Ok(Some(stored))
    }

    fn get_metadata(&self, table: Table, key: &[u8]) -> Result<Option<(Stored, u64)>> {
        if !matches!(table, Table::Keys(_)) {
            return Ok(self.get(table, key)?.map(Stored::with_len));
        }
        let Some((head, unread)) = self.with(|rows| rows.head(key_of(table, key)?))? else { return Ok(None) };
        if unread == 0 {
            let stored = self.layout.open(table, key, head, true);
            self.note_read(table, &stored);
            return Ok(Some(stored.with_len()));
        }

        // Only a large string may come back empty, however small the values in the value log are.
        let len = head.value.len() as u64 + unread;
        if len <= READ_BYTES_MAX {
            return Ok(self.get(table, key)?.map(Stored::with_len));
        }
        Ok(Some((self.layout.open(table, key, Value { value: Bytes::new(), ..head }, true), len)))
    }

    fn measure(&self, table: Table, key: &[u8]) -> Result<Option<Measure>> {
        Ok(self.get_metadata(table, key)?.map(|(stored, len)| Measure { len, ..stored.measure() }))
    }

    fn expiry_of(&self, table: Table, key: &[u8]) -> Result<Option<u64>> {
        Ok(self.measure(table, key)?.map(|measure| measure.expires_at))
    }

    fn scan(
        &self,
        table: Table,
        lower: &[u8],
        upper: Option<&[u8]>,
        reverse: bool,
    ) -> Result<Box<dyn Cursor>> {
        let mut scan = self.with(|_| Scan::new(&self.layout, table, (lower, upper), reverse))?;
        let region = self.clone();
        Ok(PageCursor::over(self.layout.clone(), table, scan.skip, move || {
            region.with(|rows| scan.next_page(&region.layout, rows))
        }))
    }

    fn commit(&self, changes: &Changes, unchanged: &Conditions) -> std::result::Result<u64, CommitError> {
        let written = self.with(|rows| {
            for (table, key, since) in unchanged.iter().filter(|(.., since)| *since != self.seq()) {
                if !rows.is_unchanged(&key_of(reach(table)?, key)?, since)? {
                    return Ok(None);
                }
            }
            let mut mutations = self.mutations(changes, rows)?;
            let is_elsewhere = |m: &mut Mutation| attached::is_index_entry(&m.key) && !rows.covers(&m.key);
            let index_entries: Vec<_> = mutations.extract_if(.., is_elsewhere).collect();
            let written =
                if changes.uses_reserve() { rows.write_on_reserve(mutations) } else { rows.write(mutations) };
            written.map(|()| Some(index_entries))
        });
        let index_entries = written.map_err(CommitError::Store)?.ok_or(CommitError::Conflict)?.into_iter();
        self.state.lock().index_entries.extend(
            index_entries.map(|m| RedisIndexEntry { exists: m.kind() == MutationKind::Put, key: m.key }),
        );
        Ok(self.seq())
    }

    fn is_unchanged(&self, condition: &Unchanged) -> Result<bool> {
        self.with(|rows| {
            rows.is_unchanged(&key_of(reach(condition.table)?, &condition.key)?, condition.since)
        })
    }
}

impl Placement for Region {
    fn place_collection(&self, number: u64, key: &[u8]) -> u64 {
        self.layout.assign_number(number, key)
    }

    fn fits(&self, row: &[u8]) -> bool {
        layout::fits(row)
    }

    fn is_shared(&self) -> bool {
        true
    }

    /// True, so that a collection is deleted within its unit. If that exceeds the budget, the unit fails, and
    /// the gateway deletes the collection in steps.
    fn has_range_deletes(&self) -> bool {
        true
    }

    fn rank_index(&self) -> Option<&dyn RankIndex> {
        Some(self)
    }

    fn batch_limit(&self) -> BatchLimit {
        layout::BATCH_LIMIT
    }

    fn value_bytes_max(&self) -> Option<usize> {
        Some(nokv_client::PAIR_BYTES_MAX)
    }
}

impl Clock for Region {
    fn unix_ms(&self) -> Option<u64> {
        Some(nokv_client::unix_ms(self.timestamp))
    }

    fn clock_offset_ms(&self) -> i64 {
        self.clock_offset_ms
    }

    fn wall_us(&self) -> Option<u64> {
        let wall_ms = self.unix_ms()?.saturating_add_signed(self.clock_offset_ms);
        Some(layout::wall_us(wall_ms, self.timestamp))
    }

    fn keep_expired_from(&self, _: u64) {}
}

impl Admin for Region {
    fn sync(&self) -> Result<u64> {
        Ok(u64::MAX)
    }

    fn failure(&self) -> Option<String> {
        self.state.lock().has_missed.then(|| "the command needs a transaction".to_owned())
    }
}

#[cfg(test)]
mod tests;
