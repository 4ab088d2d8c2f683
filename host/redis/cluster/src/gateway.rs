//! The Redis gateway: a storage backend that runs the Redis server on a cluster.
//!
//! The keys of Redis space 0 are the plain keys of the column family `default`, so Redis strings and the
//! values of other clients are interchangeable.
//!
//! 1. All reads of a transaction use one snapshot. A commit advances that snapshot to its commit timestamp.
//! 2. An acknowledged write is durable on a majority of replicas, so `sync` has nothing to do.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use nokv_client::{BlockingNet, Bytes, Client, ClusterError, Net, SnapshotPin, Span, Value, Wire};
use nokv_db::stats::RedisMetrics;
use nokv_db::{Error, Result};
use nokv_redis::internal::gateway::{Cancellation, Fence, LateRegions, Router};
use nokv_redis::store::backend::{
    Admin, Backend, BatchLimit, Clock, CommitError, Conditions, Cursor, KeyCount, Placement, Stored, Table,
    Unchanged, View,
};
use nokv_redis::store::changes::Changes;
use parking_lot::Mutex;

use crate::batcher::Batcher;
use crate::counts::Counts;
use crate::cursor::PageCursor;
use crate::events::EventBus;
use crate::expiry_index::ExpiryIndex;
use crate::layout::{self, Layout, key_of};
use crate::reader::Reader;
use crate::sample::{Draws, Weights};
use crate::snapshots::{Begun, Snapshots};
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

/// What all transactions of a gateway share.
pub(crate) struct Shared<N: Net> {
    pub(crate) client: Client<N>,
    /// Says whether new rows are co-located.
    pub(crate) layout: Arc<Layout>,
    pub(crate) snapshots: Arc<Snapshots<N>>,
    pub(crate) batcher: Arc<Batcher<N>>,
    pub(crate) expiry_index: ExpiryIndex<N>,
    pub(crate) late_regions: Mutex<LateRegions>,
    pub(crate) event_bus: EventBus<N>,
    /// Collections are not relocated before this monotonic time, because disks were full.
    pub(crate) full_until_ms: AtomicU64,
    pub(crate) weights: Mutex<Weights>,
    /// Reserved collection numbers.
    pub(crate) numbers: Mutex<Range<u64>>,
    /// The newest timestamp that was seen.
    pub(crate) newest: AtomicU64,
    /// Cluster time minus the monotonic time. The local wall clock is not used, because it may jump.
    ahead_ms: AtomicI64,
    metrics: Mutex<Option<Arc<dyn RedisMetrics>>>,
}

impl<N: BlockingNet> Shared<N> {
    pub(crate) const fn cluster(&self) -> &nokv_client::Cluster<N> {
        self.client.cluster()
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.cluster().net().now_ms()
    }

    /// Sets the estimate of cluster time from a timestamp that has just arrived.
    pub(crate) fn observe(&self, timestamp: u64) {
        if self.newest.fetch_max(timestamp, Ordering::Relaxed) < timestamp {
            self.ahead_ms
                .store(nokv_client::unix_ms(timestamp) as i64 - self.now_ms() as i64, Ordering::Relaxed);
        }
    }

    /// Estimates cluster time. It is for scheduling work, not for deciding expiry.
    fn estimate_ms(&self) -> u64 {
        self.now_ms().saturating_add_signed(self.ahead_ms.load(Ordering::Relaxed))
    }
}

/// Where a value of [`Gateway`] gets its snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// It takes a new snapshot in each [`Backend::begin`], which blocks.
    Standalone,
    /// It has no snapshot, and serves the commands of the connection thread that need no keys.
    Idle,
    /// It has one snapshot, for one attempt of some units. They fetch rows until this deadline.
    Transaction { deadline_ms: u64 },
}

/// The state of one transaction.
pub(crate) struct Snapshot<N: Net> {
    /// The read timestamp, or the reason why there is none.
    at: Result<u64>,
    /// The timestamp that commit conditions refer to: the start timestamp, or that of the last commit.
    seq: u64,
    /// The cluster time by which it judges expiry: that of its start, unless it [runs ahead](Self::is_ahead).
    pub(crate) unix_ms: u64,
    /// See [`Transaction::run_ahead`](nokv_redis::internal::gateway::Transaction::run_ahead).
    pub(crate) is_ahead: bool,
    /// The start timestamp, and the monotonic time before it was requested, until a commit has used them.
    pub(crate) unused: Option<(u64, u64)>,
    /// The range lease that it owns, or 0.
    pub(crate) lease: u64,
    pub(crate) skips_late_regions: bool,
    numbers: Range<u64>,
    /// Holds back garbage collection.
    pin: Option<SnapshotPin<N>>,
}

impl<N: BlockingNet> Snapshot<N> {
    const fn none(why: Error) -> Self {
        Self {
            at: Err(why),
            seq: 0,
            unix_ms: 0,
            is_ahead: false,
            unused: None,
            lease: 0,
            skips_late_regions: false,
            numbers: 0..0,
            pin: None,
        }
    }

    fn of(begun: &Begun) -> Self {
        Self {
            at: Ok(begun.at),
            seq: begun.start,
            unix_ms: nokv_client::unix_ms(begun.at),
            unused: Some((begun.start, begun.begun_ms)),
            numbers: begun.numbers.clone(),
            ..Self::none(Error::WouldBlock)
        }
    }
}

/// The storage backend of a Redis server that keeps its data in a cluster.
pub struct Gateway<N: Net = Wire> {
    pub(crate) shared: Arc<Shared<N>>,
    role: Role,
    pub(crate) layout: Arc<Layout>,
    pub(crate) reader: Arc<Reader<N>>,
    pub(crate) snapshot: Mutex<Snapshot<N>>,
    /// The numbers of the collections that were created since the last write.
    pub(crate) created: Mutex<BTreeSet<u64>>,
    pub(crate) counts: Mutex<Counts>,
    pub(crate) draws: Mutex<Draws>,
    /// See [`Placement::expect_scan`].
    expected_rows: Mutex<Option<u32>>,
    /// The clients that wait for the commit.
    pub(crate) clients: Mutex<Vec<Cancellation>>,
    /// Whether this backend moves data in, and so ignores expiry. See [`crate::loader`].
    pub(crate) is_loader: bool,
    pub(crate) fence: Option<Fence>,
}

impl Gateway {
    /// Creates a gateway, and returns it also as a backend. Not generic, so that it is compiled with this
    /// package's optimisation level.
    #[inline(never)]
    pub fn on_wire(client: Client) -> (Arc<Self>, Arc<dyn Backend>) {
        let gateway = Arc::new(Self::new(client));
        (gateway.clone(), gateway)
    }
}

impl<N: BlockingNet> Gateway<N> {
    /// Creates a gateway to the cluster that `client` is connected to.
    pub fn new(client: Client<N>) -> Self {
        // A gateway loads a master's data itself, and answers its clients with Redis's errors.
        let client = client.unfenced();
        let cluster = client.cluster().clone();
        let layout = Arc::<Layout>::default();
        let expiry_index = ExpiryIndex::new(cluster.clone());
        let shared = Shared {
            snapshots: Snapshots::new(cluster.clone()),
            batcher: Batcher::new(cluster.clone(), layout.clone(), expiry_index.clone()),
            event_bus: EventBus::new(cluster, layout.clone()),
            client,
            layout,
            expiry_index,
            late_regions: Mutex::default(),
            full_until_ms: AtomicU64::new(0),
            newest: AtomicU64::new(0),
            weights: Mutex::default(),
            numbers: Mutex::default(),
            ahead_ms: AtomicI64::new(0),
            metrics: Mutex::default(),
        };

        Self::with(
            Arc::new(shared),
            Role::Standalone,
            None,
            Snapshot { at: Ok(0), ..Snapshot::none(Error::WouldBlock) },
        )
    }

    fn with(
        shared: Arc<Shared<N>>,
        role: Role,
        cluster: Option<nokv_client::Cluster<N>>,
        snapshot: Snapshot<N>,
    ) -> Self {
        let layout = Arc::<Layout>::default();
        layout.set_colocates(shared.layout.colocates());
        let cluster = cluster.unwrap_or_else(|| shared.cluster().clone());
        let reader = Reader::new(shared.client.clone(), cluster, role == Role::Standalone);
        Self {
            shared,
            role,
            layout,
            reader,
            snapshot: Mutex::new(snapshot),
            created: Mutex::default(),
            counts: Mutex::default(),
            draws: Mutex::default(),
            expected_rows: Mutex::default(),
            clients: Mutex::default(),
            is_loader: false,
            fence: None,
        }
    }

    /// This gateway as the router of a Redis server. It is never inlined, so that this package compiles it.
    #[inline(never)]
    pub fn router(self: Arc<Self>) -> Arc<dyn Router> {
        self
    }

    /// Another blocking backend. It has no snapshot before [`Backend::begin`].
    pub(crate) fn standalone(&self) -> Self {
        Self::with(self.shared.clone(), Role::Standalone, None, Snapshot::none(Error::WouldBlock))
    }

    pub(crate) fn into_loader(self, fence: Option<Fence>) -> Self {
        Self { is_loader: true, fence, ..self }
    }

    /// The backend of a transaction that has just begun.
    pub(crate) fn of(shared: Arc<Shared<N>>, begun: Begun, version: Option<u64>, deadline_ms: u64) -> Self {
        shared.observe(begun.at);
        let cluster =
            version.map_or_else(|| shared.cluster().clone(), |version| shared.cluster().under(version));
        let cluster = Some(cluster.metered(begun.meter.clone()));
        let gateway = Self::with(shared, Role::Transaction { deadline_ms }, cluster, Snapshot::of(&begun));
        gateway.reader.remember(begun.at, begun.rows);
        gateway
    }

    /// A blocking backend at the same read timestamp that depends on no version of the shared state.
    pub(crate) fn unversioned(&self) -> Self {
        let gateway = Self { fence: self.fence.clone(), ..self.standalone() };
        gateway.snapshot.lock().at = self.at();
        gateway
    }

    /// The metrics of the Redis server that uses this gateway, or `None` before the server has started.
    pub fn metrics(&self) -> Option<Arc<dyn RedisMetrics>> {
        self.shared.metrics.lock().clone()
    }

    /// The read timestamp. Fails if there is no snapshot.
    pub(crate) fn at(&self) -> Result<u64> {
        self.snapshot.lock().at.clone()
    }

    /// Returns the deadline for fetching the rows that non-blocking reads have missed.
    pub(crate) fn fetch_deadline_ms(&self) -> u64 {
        let Role::Transaction { deadline_ms } = self.role else { return 0 };
        deadline_ms.saturating_add(self.counts.lock().spent_ms)
    }

    /// Keeps the snapshot readable for as long as the transaction takes.
    pub(crate) fn pin(&self) {
        let snapshot = &mut *self.snapshot.lock();
        snapshot.pin.get_or_insert_with(|| self.shared.cluster().pin_snapshot(snapshot.seq));
    }

    /// Lets the snapshot of the last transaction go.
    pub(crate) fn unpin(&self) {
        let mut snapshot = self.snapshot.lock();
        snapshot.pin = None;
        snapshot.unused = None;
        self.reader.clear();
    }

    /// Moves the snapshot to a commit of this transaction.
    pub(crate) fn advance(&self, commit: u64) {
        let mut snapshot = self.snapshot.lock();
        snapshot.seq = snapshot.seq.max(commit);
        snapshot.at = snapshot.at.clone().map(|at| at.max(commit));
    }

    /// Reads `keys`, including expired values.
    pub(crate) fn read(&self, keys: &[Bytes]) -> Result<Vec<Option<Value>>> {
        self.reader.live(self.at()?, keys)
    }

    /// Returns whether, as of `at`, each key is known not to have been written since the timestamp paired
    /// with it.
    pub(crate) fn are_unchanged(&self, at: u64, conditions: &[(Bytes, u64)]) -> Result<bool> {
        let keys: Vec<Bytes> = conditions.iter().map(|(key, _)| key.clone()).collect();
        let now = self.reader.stored(at, &keys)?;
        if now.iter().zip(conditions).any(|(value, (_, since))| value.version > *since) {
            return Ok(false);
        }
        // A key without any version may have had its tombstone garbage-collected, unless `since` is still
        // above the GC safe point.
        let absent = now.iter().zip(conditions).filter(|(value, _)| value.version == 0);
        let (keys, times): (Vec<Bytes>, Vec<u64>) = absent.map(|(_, condition)| condition.clone()).unzip();
        let Some(since) = times.into_iter().min() else { return Ok(true) };
        match self.reader.stored(since, &keys) {
            Err(Error::Conflict) => Ok(false),
            read => read.map(|_| true),
        }
    }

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
