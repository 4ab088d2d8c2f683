//! A gateway as the Redis server's [`Backend`].

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use nokv_client::{BlockingNet, Bytes, ClusterError, Span};
use nokv_db::stats::RedisMetrics;
use nokv_db::{Error, Result};
use nokv_redis::store::backend::{
    Admin, Backend, BatchLimit, Clock, CommitError, Conditions, Cursor, KeyCount, Placement, Stored, Table,
    Unchanged, View,
};
use nokv_redis::store::changes::Changes;

use super::{Gateway, Role, Snapshot};
use crate::cursor::PageCursor;
use crate::layout::{self, key_of};
use crate::view::DumpView;

/// The number of pairs in the first page of a scan. It is small because most scans end early.
const FIRST_PAGE: u32 = 32;
/// The largest first page that a command can ask for.
const EXPECTED_ROWS_MAX: u64 = 4096;
/// The factor by which each page of a scan is larger than the previous one.
const PAGE_GROWTH: u32 = 8;
/// The number of rows that a scan of a collection takes from the cache at first. `LOADER_PAGE` is the number
/// that a loader reads ahead.
const FIRST_CACHED_PAGE: u32 = 2;
const LOADER_PAGE: u32 = 512;

impl<N: BlockingNet> Gateway<N> {
    fn cursor(&self, table: Table, span: Span, skip: usize, whole: Option<Span>) -> Result<Box<dyn Cursor>> {
        let reader = self.reader.clone();
        let shared = self.shared.clone();
        let is_cleanup =
            table == Table::Expiries && !span.keys_only && self.snapshot.lock().skips_late_regions;
        let at = self.at()?;

        let mut rest = Some(span);
        let expected = self.expected_rows.lock().take();
        let mut limit = expected.unwrap_or(if whole.is_some() { FIRST_CACHED_PAGE } else { FIRST_PAGE });
        let ahead = limit.max(if self.is_loader { LOADER_PAGE } else { FIRST_PAGE }) as usize;
        // A cursor may outlive the transaction of a standalone gateway.
        let pin = (self.role == Role::Standalone).then(|| self.shared.cluster().pin_snapshot(at));

        Ok(PageCursor::over(self.layout.clone(), table, skip, move || {
            let _pin = &pin;
            let Some(span) = &rest else { return Ok(None) };
            let mut page = match &whole {
                Some(whole) => reader.scan_collection(at, span, whole, limit, ahead)?,
                None if is_cleanup => shared.scan_due(&reader, at, span, limit)?,
                None => reader.scan(at, span, limit)?,
            };

            match table {
                Table::Keys(_) => reader.note_scanned(at, span, page.rest.as_ref()),
                Table::Expiries if !span.keys_only && !is_cleanup => {
                    shared.expiry_index.resolve(&mut page.pairs, &mut |keys| reader.live(at, keys))?
                }
                _ => {}
            }

            rest = page.rest;
            limit = limit.saturating_mul(PAGE_GROWTH);
            Ok(Some(page.pairs.into_iter().map(|pair| (pair.key, pair.value.unwrap_or_default())).collect()))
        }))
    }

    /// Takes a new snapshot, and blocks meanwhile.
    fn begin_standalone(&self) -> std::result::Result<Snapshot<N>, ClusterError> {
        let deadline_ms = self.shared.now_ms() + self.shared.cluster().deadline_ms();
        let begun = self
            .reader
            .wait(async { self.shared.snapshots.begin(Vec::new(), None, deadline_ms, None).await })?;
        self.shared.observe(begun.at);
        Ok(Snapshot { pin: Some(self.shared.cluster().pin_snapshot(begun.start)), ..Snapshot::of(&begun) })
    }
}

impl<N: BlockingNet> Backend for Gateway<N> {
    fn seq(&self) -> u64 {
        self.snapshot.lock().seq
    }

    fn begin(&self) -> u64 {
        if self.role == Role::Standalone {
            self.layout.begin();
            self.layout.set_colocates(self.shared.layout.colocates());
            self.reader.clear();
            let failed = |error: ClusterError| Snapshot {
                seq: self.seq(),
                unix_ms: self.shared.estimate_ms(),
                ..Snapshot::none(error.into())
            };
            let snapshot = self.begin_standalone().unwrap_or_else(failed);
            *self.snapshot.lock() = snapshot;
        }
        self.seq()
    }

    fn catch_up(&self) {
        if self.reader.may_wait() {
            let new = self.begin_standalone();
            let snapshot = &mut *self.snapshot.lock();
            match new {
                Ok(new) => {
                    snapshot.at = new.at;
                    snapshot.seq = new.seq;
                    snapshot.unused = new.unused;
                    snapshot.pin = new.pin;
                }
                Err(error) => snapshot.at = Err(error.into()),
            }
        }
    }

    fn nonblocking(&self) -> Option<Arc<dyn Backend>> {
        let idle = || Self::with(self.shared.clone(), Role::Idle, None, Snapshot::none(Error::WouldBlock));
        (self.role == Role::Standalone).then(|| Arc::new(idle()) as _)
    }

    fn prefetch(&self, table: Table, keys: &[&[u8]]) {
        let stored = keys.iter().filter(|key| !self.is_unwritten(table, key));
        let keys: Vec<Bytes> = stored.filter_map(|key| self.layout.key(table, key).ok()).collect();
        // The read that needs a row reports its error.
        let _ = self.at().and_then(|at| self.reader.stored(at, &keys));
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Stored>> {
        if self.is_unwritten(table, key) {
            return Ok(None);
        }
        self.layout.get(table, key, |key| Ok(self.read(&[key])?.pop().flatten()))
    }

    fn lacks(&self, table: Table, key: &[u8]) -> bool {
        // Other transactions can write an element only together with the head, which this one has read.
        let is_absent = |at| self.layout.key(table, key).is_ok_and(|key| self.reader.lacks(at, &key));
        self.is_unwritten(table, key)
            || (matches!(table, Table::Elements | Table::Scores) && self.at().is_ok_and(is_absent))
    }

    fn view(&self) -> Result<Option<Box<dyn View>>> {
        Ok(Some(Box::new(DumpView::new(self.standalone()))))
    }

    fn expiry_of(&self, table: Table, key: &[u8]) -> Result<Option<u64>> {
        Ok(self.get(table, key)?.map(|stored| stored.expires_at))
    }

    fn read_expiries_ahead(&self, table: Table, keys: &mut dyn Iterator<Item = &[u8]>) -> Result<()> {
        self.read(&keys.map(|key| key_of(table, key)).collect::<Result<Vec<_>>>()?).map(drop)
    }

    fn read_ahead(&self, count: usize, read: &dyn Fn(&dyn Backend, usize) -> Result<()>) -> Result<()> {
        if !self.reads_ahead() || self.reader.is_speculating() {
            return Ok(());
        }
        // Only the last trial has guessed nothing.
        let mut result = Ok(());
        self.reader.speculate(&mut || result = (0..count).try_for_each(|at| read(self, at)))?;
        result
    }

    fn scan(
        &self,
        table: Table,
        lower: &[u8],
        upper: Option<&[u8]>,
        reverse: bool,
    ) -> Result<Box<dyn Cursor>> {
        let (span, skip) = self.layout.span(table, lower, upper)?;
        let whole = self.whole_collection(table, lower, upper)?;
        if whole.is_some() && self.is_unwritten(table, lower) {
            return Ok(PageCursor::over(self.layout.clone(), table, skip, || Ok(None)));
        }
        let caches = self.reads_ahead() && span.start < span.end;
        let whole = if caches { whole } else { None };
        self.cursor(table, Span { reverse, ..span }, skip, whole)
    }

    fn scan_keys(&self, table: Table, lower: &[u8], upper: Option<&[u8]>) -> Result<Box<dyn Cursor>> {
        let (span, skip) = self.layout.span(table, lower, upper)?;
        self.cursor(table, Span { keys_only: true, ..span }, skip, None)
    }

    fn scan_keys_backward(&self, table: Table) -> Result<Box<dyn Cursor>> {
        let (span, skip) = self.layout.span(table, &[], None)?;
        self.cursor(table, Span { keys_only: true, reverse: true, ..span }, skip, None)
    }

    fn count_keys(&self, table: Table, now: u64) -> Result<Option<KeyCount>> {
        self.fetched_count(table, now)
    }

    fn sample_key(&self, table: Table, seed: u64) -> Result<Option<Vec<u8>>> {
        if let Table::Keys(space) = table { self.draw_key(space, seed) } else { Ok(None) }
    }

    fn commit(&self, changes: &Changes, unchanged: &Conditions) -> std::result::Result<u64, CommitError> {
        if !self.reader.may_wait() {
            return Err(CommitError::Store(Error::WouldBlock));
        }
        self.reader.stop_guessing();
        self.created.lock().clear();
        self.commit_changes(changes, unchanged)
    }

    fn is_unchanged(&self, condition: &Unchanged) -> Result<bool> {
        let at = self.at()?;
        Ok(condition.since <= at
            && self.are_unchanged(at, &[(key_of(condition.table, &condition.key)?, condition.since)])?)
    }
}

impl<N: BlockingNet> Placement for Gateway<N> {
    fn place_collection(&self, number: u64, key: &[u8]) -> u64 {
        let number = self.layout.assign_number(number, key);
        self.created.lock().insert(number);
        number
    }

    fn is_away(&self, number: u64, key: &[u8]) -> bool {
        self.layout.is_away(number, key)
            && self.shared.full_until_ms.load(Ordering::Relaxed) <= self.shared.now_ms()
    }

    fn fits(&self, row: &[u8]) -> bool {
        layout::fits(row)
    }

    fn is_shared(&self) -> bool {
        true
    }

    fn has_range_deletes(&self) -> bool {
        false
    }

    fn unused_numbers(&self) -> Result<Option<Range<u64>>> {
        let numbers = std::mem::take(&mut self.snapshot.lock().numbers);
        Ok(Some(if numbers.is_empty() { self.more_numbers()? } else { numbers }))
    }

    fn batch_limit(&self) -> BatchLimit {
        layout::BATCH_LIMIT
    }

    fn value_bytes_max(&self) -> Option<usize> {
        Some(nokv_client::PAIR_BYTES_MAX)
    }

    fn reads_ahead(&self) -> bool {
        // A dump reads each row once, and keeps none.
        self.reader.is_blocking() && self.role != Role::Standalone
    }

    fn expect_scan(&self, rows: u64) {
        *self.expected_rows.lock() = Some(rows.min(EXPECTED_ROWS_MAX) as u32);
    }
}

impl<N: BlockingNet> Clock for Gateway<N> {
    fn unix_ms(&self) -> Option<u64> {
        Some(self.shared.estimate_ms())
    }

    fn snapshot_ms(&self) -> Option<u64> {
        match self.role {
            _ if self.is_loader => None,
            Role::Idle => self.unix_ms(),
            _ => Some(self.snapshot.lock().unix_ms),
        }
    }

    fn clock_offset_ms(&self) -> i64 {
        self.shared.cluster().clock_offset().0
    }

    fn wall_us(&self) -> Option<u64> {
        let wall_ms = self.shared.cluster().clock_offset().to_wall(self.shared.estimate_ms());
        Some(layout::wall_us(wall_ms, self.shared.newest.load(Ordering::Relaxed)))
    }

    /// Does nothing: a cluster never removes expired Redis keys on its own.
    fn keep_expired_from(&self, _: u64) {}
}

impl<N: BlockingNet> Admin for Gateway<N> {
    fn sync(&self) -> Result<u64> {
        Ok(u64::MAX)
    }

    fn failure(&self) -> Option<String> {
        None
    }

    fn attach(&self, metrics: Arc<dyn RedisMetrics>) {
        *self.shared.metrics.lock() = Some(metrics);
    }
}
