//! The Redis gateway: a storage backend that runs the Redis server on a cluster.
//!
//! A command runs either as a coprocessor request at the leader of its keys (`batcher`, `evaluator`) or as a
//! client-side transaction (this file). `layout` maps Redis rows to cluster keys, and `events` carries messages between
//! gateways.
//!
//! The keys of Redis space 0 are the plain keys of the column family `default`, so Redis strings and the values of
//! other clients are interchangeable.
//!
//! 1. All reads between two calls of `begin` use one snapshot. A commit advances that snapshot to its commit timestamp.
//! 2. An acknowledged write is durable on a majority of replicas, so `sync` has nothing to do.
//! 3. `FLUSHDB` and `FLUSHALL` delete the first `PIECE_BYTES` of keys atomically with the rest of the command. The
//!    remaining keys are deleted afterwards, then their elements and expiries. If the gateway dies in between, the next
//!    flush deletes what is left.
//! 4. A transaction must commit before the earliest expiry among the live keys that it read. Otherwise it is retried.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use nokv_client::space::front::{self, NOTES};
use nokv_client::space::user_key;
use nokv_client::{BlockingNet, Bytes, Client, ClusterError, Mutation, Net, Span, Txn, Value, Wire};
use nokv_db::core::formats::redis::{SYSTEM_BUILDING, collection_prefix, split_building};
use nokv_db::stats::RedisMetrics;
use nokv_db::{Error, Result};
use nokv_proto::attached;
use nokv_redis::cluster::{Batch, Card, Cluster, Heard, KeyRoute, Later, News, Report};
use nokv_redis::store::backend::{
    Backend, BatchLimit, CommitError, Conditions, Cursor, Stored, Table, Unchanged,
};
use nokv_redis::store::changes::{Changes, DeletedRange};
use parking_lot::Mutex;

use crate::batcher::Batcher;
use crate::cursor::PageCursor;
use crate::events::EventBus;
use crate::expiry_index::ExpiryIndex;
use crate::layout::{self, Layout, key_of};
use crate::outage::Outage;

/// `FLUSHDB` and `FLUSHALL` delete about this many bytes of keys in their first, atomic commit.
const PIECE_BYTES: usize = 4 << 20;
/// The number of pairs in the first page of a scan. It is small because most scans end early.
const FIRST_PAGE: u32 = 32;
/// The factor by which each page of a scan is larger than the previous one.
const PAGE_GROWTH: u32 = 8;
/// After a commit fails because disks are full, collections are not relocated next to their keys for this long.
const FULL_MS: u64 = 60_000;

/// The storage backend of a Redis server that keeps its data in a cluster.
pub struct Gateway<N: Net = Wire> {
    client: Client<N>,
    /// The open transaction, which the next commit uses. It holds back garbage collection until it is committed or the
    /// server goes idle.
    txn: Mutex<Option<Txn<N>>>,
    /// The error that prevented taking a snapshot. While it is set, all reads fail with it.
    snapshot_error: Mutex<Option<ClusterError>>,
    /// The current read timestamp: that of the snapshot, or of the last commit since.
    at: AtomicU64,
    /// Prefetched expiries, by read timestamp and key.
    expiries: Mutex<HashMap<(u64, Bytes), Option<u64>>>,
    /// Cluster time minus the monotonic [`Net::now_ms`]. The local wall clock is not used, because it may jump.
    ahead_ms: AtomicI64,
    /// Cluster time at the last `begin`.
    snapshot_ms: AtomicU64,
    /// The earliest expiry among the live values read since the last `begin`, or `u64::MAX` if none expires.
    deadline_ms: AtomicU64,
    outage: Outage,
    layout: Arc<Layout>,
    /// Collections are not relocated before this monotonic time, because disks were full.
    full_until_ms: AtomicU64,
    expiry_index: ExpiryIndex<N>,
    batcher: Arc<Batcher<N>>,
    event_bus: EventBus<N>,
    /// The metrics of the Redis server that uses this gateway.
    metrics: Mutex<Option<Arc<dyn RedisMetrics>>>,
}

/// Reads `keys` at timestamp `at`, including expired values.
fn read(
    client: &Client<impl BlockingNet>,
    outage: &Outage,
    at: u64,
    keys: &[Bytes],
) -> Result<Vec<Option<Value>>> {
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    let values = outage.wait(client, client.cluster().stored(at, keys))?;
    Ok(values.into_iter().map(|value| (value.version != 0 && !value.deleted).then_some(value)).collect())
}

/// A key range that `FLUSHDB` or `FLUSHALL` deletes after its first commit.
struct DeferredRange {
    span: Span,
    /// Delete only co-located rows. The Redis keys in the range are already deleted, and other clients may have
    /// recreated them.
    colocated_only: bool,
}

/// Returns whether the rows of a table are reachable only through a Redis key in another table.
const fn is_hidden(table: Table) -> bool {
    matches!(table, Table::Elements | Table::Scores | Table::Expiries)
}

/// Returns whether a range covers a whole table or a whole Redis database. Such a range need not be deleted atomically.
fn is_flush(range: &DeletedRange) -> bool {
    range.lower.len() <= 1 && range.upper.as_ref().is_none_or(|upper| upper.len() <= 1)
}

impl<N: BlockingNet> Gateway<N> {
    /// Creates a gateway to the cluster that `client` is connected to.
    pub fn new(client: Client<N>) -> Self {
        let outage = Outage::default();
        let (layout, expiry_index) = (Arc::<Layout>::default(), ExpiryIndex::new(client.cluster().clone()));
        Self {
            batcher: Batcher::new(client.clone(), outage.clone(), layout.clone(), expiry_index.clone()),
            event_bus: EventBus::new(client.cluster().clone(), layout.clone()),
            layout,
            full_until_ms: AtomicU64::new(0),
            expiry_index,
            client,
            txn: Mutex::default(),
            snapshot_error: Mutex::default(),
            at: AtomicU64::new(0),
            expiries: Mutex::default(),
            ahead_ms: AtomicI64::new(0),
            snapshot_ms: AtomicU64::new(0),
            deadline_ms: AtomicU64::new(u64::MAX),
            outage,
            metrics: Mutex::default(),
        }
    }

    /// The metrics of the Redis server that uses this gateway, or `None` before the server has started.
    pub fn metrics(&self) -> Option<Arc<dyn RedisMetrics>> {
        self.metrics.lock().clone()
    }

    /// Blocks on a cluster operation. Fails at once during a known outage.
    fn wait<T>(
        &self,
        operation: impl Future<Output = std::result::Result<T, ClusterError>>,
    ) -> std::result::Result<T, ClusterError> {
        self.outage.wait(&self.client, operation)
    }

    /// The current read timestamp. Fails if no snapshot could be taken.
    fn at(&self) -> Result<u64> {
        match &*self.snapshot_error.lock() {
            Some(cause) => Err(cause.clone().into()),
            None => Ok(self.at.load(Ordering::Relaxed)),
        }
    }

    fn begin_txn(&self) -> std::result::Result<Txn<N>, ClusterError> {
        let txn = self.wait(self.client.cluster().begin())?;
        self.ahead_ms
            .store(nokv_client::unix_ms(txn.start()) as i64 - self.steady_ms() as i64, Ordering::Relaxed);
        Ok(txn)
    }

    /// Estimates cluster time from the last timestamp and the local monotonic clock. It is for scheduling work, not for
    /// deciding expiry.
    fn estimate_ms(&self) -> u64 {
        self.steady_ms().saturating_add_signed(self.ahead_ms.load(Ordering::Relaxed))
    }

    fn read(&self, keys: &[Bytes]) -> Result<Vec<Option<Value>>> {
        let values = read(&self.client, &self.outage, self.at()?, keys)?;
        let now = self.snapshot_ms.load(Ordering::Relaxed);
        for alive in values.iter().flatten().filter(|value| value.expires_at > now) {
            self.deadline_ms.fetch_min(alive.expires_at, Ordering::Relaxed);
        }
        Ok(values)
    }

    /// Returns whether, as of `at`, each key is known not to have been written since the timestamp paired with it.
    fn are_unchanged(&self, at: u64, conditions: &[(Bytes, u64)]) -> std::result::Result<bool, ClusterError> {
        let keys: Vec<Bytes> = conditions.iter().map(|(key, _)| key.clone()).collect();
        let cluster = self.client.cluster();
        let now = self.wait(cluster.stored(at, &keys))?;
        if now.iter().zip(conditions).any(|(value, (_, since))| value.version > *since) {
            return Ok(false);
        }
        // A key without any version may have had its tombstone garbage-collected, unless `since` is still above the GC
        // safe point.
        let absent = now.iter().zip(conditions).filter(|(value, _)| value.version == 0);
        let (keys, times): (Vec<Bytes>, Vec<u64>) = absent.map(|(_, condition)| condition.clone()).unzip();
        let Some(since) = times.into_iter().min() else { return Ok(true) };
        match self.wait(cluster.stored(since, &keys)) {
            Err(ClusterError::RolledBack) => Ok(false),
            read => read.map(|_| true),
        }
    }

    /// Converts a commit error. Full disks may have rejected only the relocation of a collection, so the first such
    /// error is reported as a conflict, and the command is retried without relocation.
    fn refused(&self, error: ClusterError) -> CommitError {
        let now_ms = self.steady_ms();
        let is_first = matches!(error, ClusterError::DisksFull(_))
            && self.full_until_ms.swap(now_ms + FULL_MS, Ordering::Relaxed) <= now_ms;
        if is_first { CommitError::Conflict } else { failed(error) }
    }

    /// Adds a delete to `mutations` for each key in `range` at timestamp `at`. For a flush, returns the part of the
    /// range that is deferred until after the commit.
    fn delete_range(
        &self,
        range: &DeletedRange,
        at: u64,
        mutations: &mut Vec<Mutation>,
    ) -> Result<Option<Span>> {
        let (span, _) = self.layout.span(range.table, &range.lower, range.upper.as_deref())?;
        let (mut rest, mut bytes) = (Some(Span { keys_only: true, ..span }), 0);
        while let Some(span) = rest {
            if is_flush(range) && (bytes >= PIECE_BYTES || is_hidden(range.table)) {
                return Ok(Some(span));
            }
            let page = self.wait(self.client.cluster().scan(at, &span, 0))?;
            for pair in page.pairs {
                bytes += pair.key.len();
                mutations.push(nokv_client::delete(pair.key));
            }
            rest = page.rest;
        }
        Ok(None)
    }

    /// Deletes the rows that a flush deferred, as of `at`. Skips rows that the same command wrote (`own`), and rows of
    /// collections that other clients are still building.
    fn finish_flush(&self, at: u64, left: Vec<DeferredRange>, own: &HashSet<Bytes>) -> Result<()> {
        let mut ahead = Vec::new();
        let mut records = self.scan(Table::System, SYSTEM_BUILDING, None, false)?;
        while records.advance()? && records.key().starts_with(SYSTEM_BUILDING) {
            let malformed = |m| Error::malformed("the record of a collection under construction", 0, m);
            let (space, number) =
                split_building(records.key(), &records.entry()?.value).map_err(malformed)?;
            for table in [Table::Elements, Table::Scores] {
                ahead.push(self.layout.key(table, &collection_prefix(space, number))?);
            }
        }
        for DeferredRange { span, colocated_only } in left {
            let mut rest = Some(span);
            while let Some(span) = rest {
                let page = self.wait(self.client.cluster().scan(at, &span, 0))?;
                let keys = page.pairs.into_iter().map(|pair| pair.key);
                let keys = keys.filter(|key| !colocated_only || attached::split(key).is_some());
                let keys = keys.filter(|key| !own.contains(key) && !ahead.iter().any(|a| key.starts_with(a)));
                let deletes: Vec<Mutation> = keys.map(nokv_client::delete).collect();
                if !deletes.is_empty() {
                    self.wait(self.client.cluster().write(deletes))?;
                }
                rest = page.rest;
            }
        }
        Ok(())
    }

    /// Returns the mutations of a commit, and the ranges that a flush defers until after it. Ranges of Redis keys come
    /// first.
    fn mutations(&self, changes: &Changes, at: u64) -> Result<(Vec<Mutation>, Vec<DeferredRange>)> {
        let (mut mutations, mut keys, mut hidden) = (Vec::new(), Vec::new(), Vec::new());
        for range in changes.ranges() {
            let left = self
                .delete_range(range, at, &mut mutations)?
                .map(|span| DeferredRange { span, colocated_only: false });
            if is_hidden(range.table) { &mut hidden } else { &mut keys }.extend(left);
            if matches!(range.table, Table::Keys(_)) {
                let (span, _) = self.layout.span(range.table, &range.lower, range.upper.as_deref())?;
                hidden.push(DeferredRange {
                    span: Span { keys_only: true, with_attached: true, ..span },
                    colocated_only: true,
                });
            }
        }
        keys.append(&mut hidden);
        mutations.extend(self.layout.writes(changes, &mut |keys| self.read(keys))?);
        Ok((mutations, keys))
    }

    fn commit_after(
        &self,
        mutations: Vec<Mutation>,
        unchanged: &Conditions,
    ) -> std::result::Result<u64, CommitError> {
        let newest = unchanged.iter().map(|(.., since)| since).max().unwrap_or_default();
        let begun = self.txn.lock().take().filter(|txn| txn.start() >= newest);
        let mut txn = begun.map_or_else(|| self.begin_txn(), Ok).map_err(failed)?;
        let mut earlier = Vec::new();
        for (table, key, since) in unchanged.iter() {
            let key = key_of(table, key).map_err(CommitError::Store)?;
            if since < txn.start() {
                earlier.push((key.clone(), since));
            }
            txn.check(key);
        }
        if !earlier.is_empty() && !self.are_unchanged(txn.start(), &earlier).map_err(failed)? {
            return Err(CommitError::Conflict);
        }
        mutations.into_iter().for_each(|mutation| txn.write(mutation));
        txn.commit_before(self.deadline_ms.load(Ordering::Relaxed));
        self.wait(txn.commit()).map_err(|error| self.refused(error))
    }
}

fn failed(error: ClusterError) -> CommitError {
    match error {
        // A lock error means that this transaction was the deadlock victim. Like a write conflict, it can be retried.
        ClusterError::Conflict { .. } | ClusterError::RolledBack | ClusterError::Locked { .. } => {
            CommitError::Conflict
        }
        error => CommitError::Store(error.into()),
    }
}

impl<N: BlockingNet> Backend for Gateway<N> {
    fn seq(&self) -> u64 {
        self.at.load(Ordering::Relaxed)
    }

    fn begin(&self) -> u64 {
        self.layout.begin();
        self.catch_up();
        let now = self.at().map_or_else(|_| self.estimate_ms(), nokv_client::unix_ms);
        self.snapshot_ms.store(now, Ordering::Relaxed);
        self.deadline_ms.store(u64::MAX, Ordering::Relaxed);
        self.seq()
    }

    fn catch_up(&self) {
        let (txn, snapshot_error) = match self.begin_txn() {
            Ok(txn) => (Some(txn), None),
            Err(error) => (None, Some(error)),
        };
        if let Some(txn) = &txn {
            self.at.store(txn.start(), Ordering::Relaxed);
        }
        (*self.txn.lock(), *self.snapshot_error.lock()) = (txn, snapshot_error);
    }

    fn place_collection(&self, number: u64, key: &[u8]) -> u64 {
        self.layout.assign_number(number, key)
    }

    fn is_away(&self, number: u64, key: &[u8]) -> bool {
        self.layout.is_away(number, key) && self.full_until_ms.load(Ordering::Relaxed) <= self.steady_ms()
    }

    fn fits(&self, row: &[u8]) -> bool {
        layout::fits(row)
    }

    fn is_shared(&self) -> bool {
        true
    }

    fn cluster(self: Arc<Self>) -> Option<Arc<dyn Cluster>> {
        Some(self)
    }

    fn attach(&self, metrics: Arc<dyn RedisMetrics>) {
        *self.metrics.lock() = Some(metrics);
    }

    fn has_range_deletes(&self) -> bool {
        false
    }

    fn unix_ms(&self) -> Option<u64> {
        Some(self.estimate_ms())
    }

    fn snapshot_ms(&self) -> Option<u64> {
        Some(self.snapshot_ms.load(Ordering::Relaxed))
    }

    fn clock_offset_ms(&self) -> i64 {
        self.client.cluster().clock_offset().0
    }

    fn wall_us(&self) -> Option<u64> {
        let wall_ms = self.client.cluster().clock_offset().to_wall(self.estimate_ms());
        Some(layout::wall_us(wall_ms, self.at().ok()?))
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Stored>> {
        self.layout.get(table, key, &mut |keys| self.read(keys))
    }

    fn expiry_of(&self, table: Table, key: &[u8]) -> Result<Option<u64>> {
        if let Some(known) = self.expiries.lock().remove(&(self.at()?, key_of(table, key)?)) {
            return Ok(known);
        }
        Ok(self.get(table, key)?.map(|stored| stored.expires_at))
    }

    fn read_expiries_ahead(&self, table: Table, keys: &mut dyn Iterator<Item = &[u8]>) -> Result<()> {
        let (at, keys) = (self.at()?, keys.map(|key| key_of(table, key)).collect::<Result<Vec<_>>>()?);
        let expiries = self.read(&keys)?.into_iter().map(|value| value.map(|value| value.expires_at));
        *self.expiries.lock() = keys.into_iter().map(|key| (at, key)).zip(expiries).collect();
        Ok(())
    }

    fn scan(
        &self,
        table: Table,
        lower: &[u8],
        upper: Option<&[u8]>,
        reverse: bool,
    ) -> Result<Box<dyn Cursor>> {
        let (span, skip) = self.layout.span(table, lower, upper)?;
        self.cursor(table, Span { reverse, ..span }, skip)
    }

    fn scan_keys(&self, table: Table, lower: &[u8], upper: Option<&[u8]>) -> Result<Box<dyn Cursor>> {
        let (span, skip) = self.layout.span(table, lower, upper)?;
        self.cursor(table, Span { keys_only: true, ..span }, skip)
    }

    fn commit(&self, changes: &Changes, unchanged: &Conditions) -> std::result::Result<u64, CommitError> {
        let at = self.at().map_err(CommitError::Store)?;
        let (mutations, left) = self.mutations(changes, at).map_err(CommitError::Store)?;
        let own: HashSet<Bytes> = if left.is_empty() {
            HashSet::new()
        } else {
            mutations.iter().map(|mutation| mutation.key.clone()).collect()
        };
        let entries = self.expiry_index.waiting(&mutations);
        let commit = match unchanged.iter().next() {
            Some(_) => self.commit_after(mutations, unchanged)?,
            None => self.wait(self.client.cluster().write(mutations)).map_err(failed)?,
        };
        entries.iter().for_each(|(key, exists)| self.expiry_index.want(key, *exists));
        if !left.is_empty() {
            // The command has committed, so the error must not invite a retry by claiming that it had no effect.
            let unfinished = |error: Error| {
                Error::OutcomeUnknown(format!(
                    "the flush committed, but deleting the remaining keys failed: {error}"
                ))
            };
            self.finish_flush(at, left, &own).map_err(|error| CommitError::Store(unfinished(error)))?;
        }
        self.at.fetch_max(commit, Ordering::Relaxed);
        Ok(commit)
    }

    fn is_unchanged(&self, condition: &Unchanged) -> Result<bool> {
        let key = key_of(condition.table, &condition.key)?;
        Ok(self.are_unchanged(0, &[(key, condition.since)])?)
    }

    fn sync(&self) -> Result<u64> {
        Ok(u64::MAX)
    }

    /// Does nothing: a cluster never removes expired Redis keys on its own.
    fn keep_expired_from(&self, _: u64) {}

    fn failure(&self) -> Option<String> {
        None
    }

    fn value_bytes_max(&self) -> Option<usize> {
        Some(nokv_client::PAIR_BYTES_MAX)
    }

    fn batch_limit(&self) -> BatchLimit {
        layout::BATCH_LIMIT
    }
}

impl<N: BlockingNet> Gateway<N> {
    fn cursor(&self, table: Table, span: Span, skip: usize) -> Result<Box<dyn Cursor>> {
        let (client, outage, at) = (self.client.clone(), self.outage.clone(), self.at()?);
        let (mut rest, mut limit) = (Some(span), FIRST_PAGE);
        let hold = client.cluster().pin_snapshot(at);
        let expiry_index = self.expiry_index.clone();
        Ok(PageCursor::over(self.layout.clone(), table, skip, move || {
            // Keep the snapshot pinned, because a cursor may outlive its transaction.
            let _held = &hold;
            let Some(span) = &rest else { return Ok(None) };
            let mut page = outage.wait(&client, client.cluster().scan(at, span, limit))?;
            if table == Table::Expiries && !span.keys_only {
                expiry_index.resolve(&mut page.pairs, &mut |keys| read(&client, &outage, at, keys))?;
            }
            (rest, limit) = (page.rest, limit.saturating_mul(PAGE_GROWTH));
            Ok(Some(page.pairs.into_iter().map(|pair| (pair.key, pair.value.unwrap_or_default())).collect()))
        }))
    }
}

impl<N: BlockingNet> Cluster for Gateway<N> {
    fn steady_ms(&self) -> u64 {
        self.client.cluster().net().now_ms()
    }

    fn place(&self, space: u8, key: &[u8]) -> Option<KeyRoute> {
        let key = key_of(Table::Keys(space), key).ok().filter(|_| self.batcher.is_enabled())?;
        let region = self.client.cluster().known_region(&key)?;
        // Elements that are not co-located sort after all Redis keys, with those of new collections last.
        let has_elements = self.layout.colocates()
            || region.end.is_empty()
            || region.end >= key_of(Table::Elements, &[space + 1]).ok()?;
        Some(KeyRoute { region: region.id, has_elements })
    }

    fn forward(&self, region: u64, key: &[u8], writes: bool, batch: Batch) -> Later<Result<Report>> {
        match key_of(Table::Keys(batch.space), key) {
            Ok(key) => self.batcher.send((region, writes), key, batch),
            Err(error) => Box::pin(std::future::ready(Err(error))),
        }
    }

    fn rest(&self) {
        *self.txn.lock() = None;
    }

    fn leave(&self) {
        if self.outage.check().is_ok() {
            self.client.cluster().net().block_on(self.expiry_index.drain());
        }
    }

    fn new_expiries(&self) -> Vec<(u8, u64)> {
        self.expiry_index.take_written()
    }

    fn find_lost_expiries(&self) {
        self.expiry_index.find_lost();
    }

    fn used_spaces(&self) -> Result<Vec<u8>> {
        let mut used = Vec::new();
        if self.scan_keys(Table::Keys(0), &[], None)?.advance()? {
            used.push(0);
        }
        // Redis spaces 1 and up are contiguous, so one scan skips all the empty ones.
        let from =
            |space: u8| Span { keys_only: true, with_expired: true, ..front::KEYS.span(b"", &[space], None) };
        let mut rest = Some(from(1));
        while let Some(span) = rest {
            let page = self.wait(self.client.cluster().scan(self.at()?, &span, 1))?;
            let found = page.pairs.first().and_then(|pair| user_key(&pair.key).first().copied());
            used.extend(found);
            rest = found.map_or(page.rest, |space| space.checked_add(1).map(from));
        }
        Ok(used)
    }

    fn introduce(&self, card: &Card) {
        self.event_bus.register(card);
    }

    fn tell(&self, news: News) {
        self.event_bus.publish(news);
    }

    fn hear(&self) -> Later<Heard> {
        self.event_bus.receive()
    }

    fn keep_note(&self, name: &[u8], note: &[u8], expires_at: u64) -> Result<()> {
        let put = Mutation { expires_at, ..nokv_client::put(NOTES.key(name)?, note.to_vec()) };
        Ok(self.wait(self.client.cluster().write(vec![put])).map(drop)?)
    }

    fn note(&self, name: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(self.wait(self.client.cluster().get(NOTES.key(name)?))?.map(|note| note.value.into()))
    }
}
