//! Read access to a store's rows that never waits for the disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nokv_db::core::engine::ReadMode;
use nokv_db::core::formats::{KeyRef, Seq};
use nokv_db::core::read::ReadBudget;
use nokv_db::{CfId, Db, Entry, Error, IterOptions, MemIndex, Result, Version, Vfs};
use nokv_percolator::{FinalStatus, Lock};
use nokv_proto::Bytes;
use nokv_proto::v1::{OldLock, Value};

use super::fetched::Head;
use super::{Data, FetchedRows, Page, Row, decode_lock, value_head};
use crate::group::coprocessor::{Applied, outcome_of};
use crate::read::value_of_entry;

type Visitor<'a> = &'a mut dyn FnMut(&[u8], Entry) -> Result<bool>;

/// The engine's non-blocking reads. They fail with [`Error::WouldBlock`] instead of waiting or exceeding
/// `budget`.
pub(crate) trait NonBlocking: Applied {
    /// The highest seq that reads see.
    fn published(&self) -> Seq;

    /// Whether any version of `key` may have been written or removed after `since`.
    fn try_changed_since(&self, budget: &Arc<ReadBudget>, key: &[u8], since: Seq) -> Result<bool>;

    /// The newest entry of `key` at or below `version`.
    fn try_entry(
        &self,
        budget: &Arc<ReadBudget>,
        cf: CfId,
        key: &[u8],
        version: Version,
    ) -> Result<Option<Entry>>;

    /// Like [`Data::newest`].
    fn try_newest(&self, budget: &Arc<ReadBudget>, key: &[u8]) -> Result<u64>;

    /// Like [`Applied::value_head`].
    fn try_value_head(&self, budget: &Arc<ReadBudget>, key: &[u8]) -> Result<Option<(Value, u64)>>;

    /// Calls `visit` with the newest entry of each key in a range, until it returns false.
    fn try_scan(&self, budget: &Arc<ReadBudget>, range: IterOptions, visit: Visitor<'_>) -> Result<()>;
}

impl<V: Vfs, I: MemIndex> NonBlocking for Db<V, I> {
    fn published(&self) -> Seq {
        self.published_seq()
    }

    fn try_changed_since(&self, budget: &Arc<ReadBudget>, key: &[u8], since: Seq) -> Result<bool> {
        self.engine().changed_since_in(ReadMode::NonBlocking(budget), KeyRef::new(CfId::DEFAULT, key), since)
    }

    fn try_entry(
        &self,
        budget: &Arc<ReadBudget>,
        cf: CfId,
        key: &[u8],
        version: Version,
    ) -> Result<Option<Entry>> {
        let mode = ReadMode::NonBlocking(budget);
        Ok(self.engine().get_with_expired_in(mode, KeyRef::new(cf, key), version)?.map(Entry::from))
    }

    fn try_newest(&self, budget: &Arc<ReadBudget>, key: &[u8]) -> Result<u64> {
        let mode = ReadMode::NonBlocking(budget);
        let key = KeyRef::new(CfId::DEFAULT, key);
        Ok(self.engine().get_unread_in(mode, key, Version::MAX)?.map_or(0, |hit| hit.version.0))
    }

    fn try_value_head(&self, budget: &Arc<ReadBudget>, key: &[u8]) -> Result<Option<(Value, u64)>> {
        value_head(self, Some(budget), key)
    }

    fn try_scan(&self, budget: &Arc<ReadBudget>, range: IterOptions, visit: Visitor<'_>) -> Result<()> {
        let reverse = range.reverse;
        let mut iter = self.iter_stored_in(ReadMode::NonBlocking(budget), range)?;
        iter.rewind()?;
        while iter.valid() {
            if let (Some(key), Some(entry)) = (iter.key(), iter.entry()?)
                && !visit(key, entry)?
            {
                break;
            }
            if reverse { iter.prev_entry()? } else { iter.next_entry()? }
        }
        Ok(())
    }
}

/// The rows that are in memory, for one thread at a time. Reading any other row fails with
/// [`Error::WouldBlock`]. The scans of garbage collection, the counters and the rows of the control region
/// are exceptions: they wait.
#[derive(Clone)]
pub(crate) struct CachedRows {
    shared: Arc<Shared>,
    fetched: Option<Arc<FetchedRows>>,
}

struct Shared {
    db: Arc<dyn NonBlocking>,
    budget: Arc<ReadBudget>,
    has_missed: AtomicBool,
}

impl CachedRows {
    pub(crate) fn new(db: Arc<dyn NonBlocking>, budget: ReadBudget) -> Self {
        let shared = Shared { db, budget: Arc::new(budget), has_missed: AtomicBool::new(false) };
        Self { shared: Arc::new(shared), fetched: None }
    }

    /// The same rows, and those that were fetched for one command.
    pub(crate) fn with(self, fetched: Arc<FetchedRows>) -> Self {
        Self { fetched: Some(fetched), ..self }
    }

    /// The fetched row of `key`, if it is still the newest. After any doubt or error, the caller reads again.
    fn fetched(&self, key: &[u8]) -> Option<&Head> {
        let fetched = self.fetched.as_deref()?;
        let head = fetched.get(key)?;
        let changed = self.shared.db.try_changed_since(&self.shared.budget, key, fetched.since);
        matches!(changed, Ok(false)).then_some(head)
    }

    /// Starts the reads of one command.
    pub(crate) fn begin(&self) {
        self.shared.budget.refill();
        self.shared.has_missed.store(false, Ordering::Relaxed);
    }

    /// Whether a read has failed with [`Error::WouldBlock`] since the last call. A coprocessor hides that
    /// error.
    pub(crate) fn take_miss(&self) -> bool {
        self.shared.has_missed.swap(false, Ordering::Relaxed)
    }

    /// Whether a read has exceeded the budget since [`CachedRows::begin`].
    pub(crate) fn is_spent(&self) -> bool {
        self.shared.budget.is_spent()
    }

    /// Passes `result` through, and records a cache miss if it is `WouldBlock`.
    fn watch<T>(&self, result: Result<T>) -> Result<T> {
        if matches!(result, Err(Error::WouldBlock)) {
            self.shared.has_missed.store(true, Ordering::Relaxed);
        }
        result
    }

    /// The newest entry of `key` at or below `version`.
    pub(crate) fn entry(&self, cf: CfId, key: &[u8], version: Version) -> Result<Option<Entry>> {
        self.watch(self.shared.db.try_entry(&self.shared.budget, cf, key, version))
    }

    fn scan(
        &self,
        cf: CfId,
        (start, end): (&[u8], Option<&[u8]>),
        reverse: bool,
        visit: Visitor<'_>,
    ) -> Result<()> {
        let lower = Some(start.to_vec());
        let upper = end.map(<[u8]>::to_vec);
        let range = IterOptions { cf, lower, upper, reverse, ..Default::default() };
        self.watch(self.shared.db.try_scan(&self.shared.budget, range, visit))
    }
}

impl Data for CachedRows {
    fn applied(&self) -> Arc<dyn Applied> {
        Arc::new(self.clone())
    }

    fn lock(&self, key: &[u8]) -> Result<Option<Lock>> {
        self.entry(CfId::LOCK, key, Version::MAX)?.map(|entry| decode_lock(&entry.value)).transpose()
    }

    fn newest(&self, key: &[u8]) -> Result<u64> {
        match self.fetched(key) {
            Some(head) => Ok(head.as_ref().map_or(0, |(value, _)| value.version)),
            None => self.watch(self.shared.db.try_newest(&self.shared.budget, key)),
        }
    }

    fn outcome(&self, first_key: &[u8], start: u64) -> Result<Option<FinalStatus>> {
        Ok(self.outcome_with_reply(first_key, start)?.map(|(outcome, _)| outcome))
    }

    fn status_row(&self, key: &[u8], version: Version) -> Result<Option<Entry>> {
        self.entry(CfId::WRITE, key, version)
    }

    fn locks(&self, start: &[u8], end: Option<&[u8]>) -> Result<Page<OldLock>> {
        let mut page = Page { found: Vec::new(), work: 0, next: None };
        self.scan(CfId::LOCK, (start, end), false, &mut |key, entry| {
            if page.work >= super::PAGE_ROWS {
                page.next = Some(key.to_vec());
                return Ok(false);
            }
            page.work += 1 + (key.len() + entry.value.len()) / super::ROW_BYTES;
            let Lock { primary, start, .. } = decode_lock(&entry.value)?;
            page.found.push(OldLock { key: Bytes::copy_from_slice(key), primary: primary.into(), start });
            Ok(true)
        })?;
        Ok(page)
    }

    fn counters(&self, region: u64) -> Result<Option<Vec<u8>>> {
        self.shared.db.counters(region)
    }

    fn plain(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.shared.db.plain(key)
    }

    fn plain_rows(&self, prefix: &[u8]) -> Result<Vec<Row>> {
        self.shared.db.plain_rows(prefix)
    }

    fn plain_between(&self, start: &[u8], end: &[u8]) -> Result<Vec<Row>> {
        self.shared.db.plain_between(start, end)
    }

    fn last_plain(&self, start: &[u8], end: &[u8]) -> Result<Option<Row>> {
        self.shared.db.last_plain(start, end)
    }
}

impl Applied for CachedRows {
    fn prefetch(&self, keys: &[&[u8]]) {
        self.shared.db.prefetch(keys);
    }

    fn value_head(&self, key: &[u8]) -> Result<Option<(Value, u64)>> {
        match self.fetched(key) {
            Some(head) => Ok(head.clone()),
            None => self.watch(self.shared.db.try_value_head(&self.shared.budget, key)),
        }
    }

    fn value(&self, key: &[u8]) -> Result<Option<Value>> {
        match self.fetched(key) {
            Some(None) => Ok(None),
            Some(Some((value, 0))) => Ok(Some(value.clone())),
            _ => self.stored_value(key)?.map(value_of_entry).transpose(),
        }
    }

    fn stored_value(&self, key: &[u8]) -> Result<Option<Entry>> {
        self.entry(CfId::DEFAULT, key, Version::MAX)
    }

    fn values(
        &self,
        (start, end): (&[u8], &[u8]),
        reverse: bool,
        take: &mut dyn FnMut(Bytes, Value) -> bool,
    ) -> Result<()> {
        self.scan(CfId::DEFAULT, (start, Some(end)), reverse, &mut |key, entry| {
            Ok(take(Bytes::copy_from_slice(key), value_of_entry(entry)?))
        })
    }

    fn locked(&self, (start, end): (&[u8], &[u8]), most: usize) -> Result<Vec<Vec<u8>>> {
        let mut keys = Vec::new();
        self.scan(CfId::LOCK, (start, Some(end)), false, &mut |key, _| {
            if keys.len() < most {
                keys.push(key.to_vec());
            }
            Ok(keys.len() < most)
        })?;
        Ok(keys)
    }

    fn outcome_with_reply(&self, first_key: &[u8], start: u64) -> Result<Option<(FinalStatus, Bytes)>> {
        outcome_of(self.entry(CfId::WRITE, first_key, Version(start))?, start)
    }
}
