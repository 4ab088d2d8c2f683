//! The storage backend of the Redis coprocessor: the rows of one region, during one request.
//!
//! The table `System` is not accessible here. Commands that need it schedule deferred work, which only a gateway can
//! do.

use std::sync::Arc;

use nokv_client::{Bytes, MutationKind, Value};
use nokv_db::{Error, Result};
use nokv_proto::attached;
use nokv_proto::v1::RedisHint;
use nokv_raftstore::group::coprocessor::{CoprocessorRows, NeedsTransaction, Obstacle};
use nokv_redis::store::backend::{Backend, CommitError, Conditions, Cursor, Stored, Table, Unchanged};
use nokv_redis::store::changes::Changes;
use parking_lot::Mutex;

use crate::cursor::PageCursor;
use crate::layout::Layout;

/// The number of rows in the first page of a scan. Each further page is twice as large.
const FIRST_PAGE: usize = 4;

struct ProgramState {
    rows: Option<CoprocessorRows>,
    /// The current command needed data that is not available here, so it must be rerun as a transaction.
    has_missed: bool,
    /// Changes to expiry index entries in other regions. They are returned to the gateway, which writes them.
    hints: Vec<RedisHint>,
}

/// A Redis storage backend over one region's rows. There are no concurrent writes during a coprocessor request, so
/// conflict checks always pass.
#[derive(Clone)]
pub(crate) struct Region {
    state: Arc<Mutex<ProgramState>>,
    layout: Arc<Layout>,
}

impl Region {
    /// Creates the backend of one request. `colocates` says whether new rows are stored next to their Redis key.
    pub(crate) fn new(rows: CoprocessorRows, colocates: bool) -> Self {
        let state = ProgramState { rows: Some(rows), has_missed: false, hints: Vec::new() };
        let layout = Arc::<Layout>::default();
        layout.set_colocates(colocates);
        Self { state: Arc::new(Mutex::new(state)), layout }
    }

    /// Returns whether the request may start another unit. If not, the remaining units must be sent again.
    pub(crate) fn has_budget(&self) -> bool {
        self.state.lock().rows.as_ref().is_some_and(CoprocessorRows::has_budget)
    }

    /// Returns and clears the reason why an access failed, if it is one that a transaction would meet too.
    pub(crate) fn take_obstacle(&self) -> Option<Obstacle> {
        self.state.lock().rows.as_mut()?.take_obstacle()
    }

    /// Ends the request. Returns its rows and the expiry index entries that the gateway must write, or `None` if it has
    /// ended before.
    pub(crate) fn finish(&self) -> Option<(CoprocessorRows, Vec<RedisHint>)> {
        let mut state = self.state.lock();
        Some((state.rows.take()?, std::mem::take(&mut state.hints)))
    }

    fn with<T>(
        &self,
        work: impl FnOnce(&mut CoprocessorRows) -> std::result::Result<T, NeedsTransaction>,
    ) -> Result<T> {
        let mut state = self.state.lock();
        let result = state.rows.as_mut().ok_or(NeedsTransaction).and_then(work);
        state.has_missed |= result.is_err();
        result.map_err(|NeedsTransaction| Error::Conflict)
    }
}

fn read(rows: &mut CoprocessorRows, keys: &[Bytes]) -> Result<Vec<Option<Value>>> {
    keys.iter().map(|key| rows.get(key).map_err(|NeedsTransaction| Error::Conflict)).collect()
}

const fn reach(table: Table) -> std::result::Result<Table, NeedsTransaction> {
    if matches!(table, Table::System) { Err(NeedsTransaction) } else { Ok(table) }
}

/// Allows range access only to elements and scores. Ranges of the other tables are interleaved with co-located rows or
/// expiry index entries.
const fn reach_range(table: Table) -> std::result::Result<Table, NeedsTransaction> {
    if matches!(table, Table::Elements | Table::Scores) { Ok(table) } else { Err(NeedsTransaction) }
}

impl Backend for Region {
    fn seq(&self) -> u64 {
        0
    }

    fn begin(&self) -> u64 {
        self.state.lock().has_missed = false;
        self.seq()
    }

    fn place_collection(&self, number: u64, key: &[u8]) -> u64 {
        self.layout.assign_number(number, key)
    }

    fn is_shared(&self) -> bool {
        true
    }

    fn clock_offset_ms(&self) -> i64 {
        self.state.lock().rows.as_ref().map_or(0, CoprocessorRows::clock_offset_ms)
    }

    fn has_range_deletes(&self) -> bool {
        false
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Stored>> {
        self.with(|rows| Ok(self.layout.get(reach(table)?, key, &mut |keys| read(rows, keys))?))
    }

    fn expiry_of(&self, table: Table, key: &[u8]) -> Result<Option<u64>> {
        Ok(self.get(table, key)?.map(|stored| stored.expires_at))
    }

    fn scan(
        &self,
        table: Table,
        lower: &[u8],
        upper: Option<&[u8]>,
        reverse: bool,
    ) -> Result<Box<dyn Cursor>> {
        let (span, skip) = self.with(|_| Ok(self.layout.span(reach_range(table)?, lower, upper)?))?;
        let (region, mut rest, mut limit) = (self.clone(), Some((span.start, span.end)), FIRST_PAGE);
        Ok(PageCursor::over(self.layout.clone(), table, skip, move || {
            let Some(range) = rest.clone() else { return Ok(None) };
            let page = region.with(|rows| rows.scan(range, reverse, limit))?;
            (rest, limit) = (page.rest, limit.saturating_mul(2));
            Ok(Some(page.rows))
        }))
    }

    fn commit(&self, changes: &Changes, _: &Conditions) -> std::result::Result<u64, CommitError> {
        let written = self.with(|rows| {
            let mut mutations = Vec::new();
            for range in changes.ranges() {
                let (span, _) =
                    self.layout.span(reach_range(range.table)?, &range.lower, range.upper.as_deref())?;
                // Without a row limit, a partial page means that the range exceeds the request's budget.
                let page = rows.scan((span.start, span.end), false, usize::MAX)?;
                if page.rest.is_some() {
                    return Err(NeedsTransaction);
                }
                mutations.extend(page.rows.into_iter().map(|(key, _)| nokv_client::delete(key)));
            }
            if changes.concern(Table::System) {
                return Err(NeedsTransaction);
            }
            mutations.extend(self.layout.writes(changes, &mut |keys| read(rows, keys))?);
            let (hints, here): (Vec<_>, _) =
                mutations.into_iter().partition(|m| attached::is_hint(&m.key) && !rows.covers(&m.key));
            rows.write(here).map(|()| hints)
        });
        let hints = written.map_err(CommitError::Store)?.into_iter();
        self.state
            .lock()
            .hints
            .extend(hints.map(|m| RedisHint { exists: m.kind() == MutationKind::Put, key: m.key }));
        Ok(self.seq())
    }

    fn is_unchanged(&self, _: &Unchanged) -> Result<bool> {
        Ok(true)
    }

    fn sync(&self) -> Result<u64> {
        Ok(u64::MAX)
    }

    fn keep_expired_from(&self, _: u64) {}

    fn failure(&self) -> Option<String> {
        self.state.lock().has_missed.then(|| "the command needs a transaction".to_owned())
    }
}
