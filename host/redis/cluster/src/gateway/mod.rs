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

use nokv_client::{BlockingNet, Bytes, Client, Net, SnapshotPin, Value, Wire};
use nokv_db::stats::RedisMetrics;
use nokv_db::{Error, Result};
use nokv_redis::internal::gateway::{Cancellation, Fence, LateRegions, Router};
use nokv_redis::store::backend::Backend;
use parking_lot::Mutex;

use crate::batcher::Batcher;
use crate::counts::Counts;
use crate::events::EventBus;
use crate::expiry_index::ExpiryIndex;
use crate::layout::Layout;
use crate::reader::Reader;
use crate::sample::{Draws, Weights};
use crate::snapshots::{Begun, Snapshots};
use crate::unindexed::Unindexed;

mod backend;

/// What all transactions of a gateway share.
pub(crate) struct Shared<N: Net> {
    pub(crate) client: Client<N>,
    /// Says whether new rows are co-located.
    pub(crate) layout: Arc<Layout>,
    pub(crate) snapshots: Arc<Snapshots<N>>,
    pub(crate) batcher: Arc<Batcher<N>>,
    pub(crate) expiry_index: ExpiryIndex<N>,
    pub(crate) unindexed: Arc<Unindexed<N>>,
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
            unindexed: Unindexed::new(cluster.clone(), expiry_index.clone()),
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
}
