//! The asynchronous client core: routes keys to regions, retries transient failures and runs transactions.
//!
//! It runs on any [`Net`]; [`crate::Client`] is the blocking wrapper. All keys are cluster keys: see
//! [`crate::space`].
//!
//! ```text
//! reads/             point reads, range scans, follower reads and snapshot pins
//! txn                optimistic transactions
//! commit/            one-phase commit within a region, two-phase commit otherwise; lock resolution
//! routing/           finds a key's region and leader, sends one attempt and classifies its result
//! tso                batches timestamp requests
//! feed/              the change feed
//! notices            what a client tells the control region about its own work
//! families           the names of column families
//! swapped            whether `SWAPDB` has replaced the family `default`
//! service/           the gRPC API for applications, without its transport
//! fence              what requests say about restores and masters; reads the rows that record those
//! gateway/           for Redis gateways: coprocessor requests, the message bus, flushes and counts
//! admin, bootstrap   administrative operations; cluster initialisation
//! ```
//! 1. A timestamp is requested after the operation that needs it has begun, and is never reused for another
//!    operation.
//! 2. A write keeps its start timestamp, which is its id, as long as an earlier attempt may have been
//!    applied.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;

use crate::backoff::Backoff;
use crate::error::Result;
use crate::net::Net;
use crate::options::ClusterOptions;

mod admin;
mod bootstrap;
mod commit;
mod families;
mod feed;
mod fence;
pub(crate) mod gateway;
mod notices;
mod reads;
pub(crate) mod routing;
pub(crate) mod service;
mod swapped;
mod tso;
mod txn;

pub use commit::primary::Decision;
pub use feed::Feed;
pub use feed::position::Position;
pub use reads::scan::{Page, Span};
pub use reads::snapshot_pins::SnapshotPin;
pub use tso::ClockOffset;
pub use txn::Txn;

use commit::background::Background;
use commit::finished::FinishedTxns;
use reads::snapshot_pins::SnapshotPins;
use routing::region_cache::RegionCache;
use tso::TsoClient;

struct Inner<N> {
    net: N,
    /// Seed addresses, used until the region cache knows the stores.
    addresses: Vec<Arc<str>>,
    options: ClusterOptions,
    /// The cluster's id; 0 while it is unknown.
    id: AtomicU64,
    region_cache: Mutex<RegionCache>,
    tso: TsoClient,
    stamps: commit::stamped::Stamps,
    /// What the last polls have reported about each store's replicas.
    polled: reads::poll::PolledStores,
    /// The cached key counters of regions.
    counted: gateway::spaces::Counted,
    /// The key ranges that this client has written, for the Redis command `WAIT`.
    written: Mutex<gateway::copies::Written>,
    /// The highest shared-state version that has come with a timestamp.
    shared_version: AtomicU64,
    /// The same for the version of the fence.
    fence_version: AtomicU64,
    numbering: Mutex<swapped::Numbering>,
    /// The time of [`Net::now_ms`] from which a plain get takes a timestamp, to learn of a `SWAPDB`.
    #[cfg(feature = "wire")]
    recheck_ms: AtomicU64,
    finished: FinishedTxns,
    pins: SnapshotPins,
    background: Background,
    crossings: Mutex<commit::crossings::Crossings>,
    outages: Mutex<routing::outages::Outages>,
    probes: routing::reach::Probes,
}

/// The client core, for administration and for programs that need the stored rows. Clones share the region
/// cache and the TSO client.
///
/// Its keys are [cluster keys](crate::space), which start with a byte for their column family. For plain keys,
/// use `AsyncClient` or `Client`.
pub struct Cluster<N: Net> {
    inner: Arc<Inner<N>>,
    /// The time that one operation may take, in milliseconds.
    operation_ms: u64,
    /// The time of [`Net::now_ms`] at which operations give up at the latest. See [`Cluster::until`].
    until_ms: u64,
    /// The shared-state version that operations depend on. See [`Cluster::under`].
    under: Option<u64>,
    /// See [`Cluster::on_reserve`].
    uses_reserve: bool,
    /// See [`Cluster::unfenced`].
    is_fenced: bool,
    /// See [`Cluster::on_behalf_of`].
    caller: Option<Arc<gateway::caller::Caller>>,
    /// See [`Cluster::metered`].
    meter: Option<gateway::caller::RowMeter>,
}

impl<N: Net> Clone for Cluster<N> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone(), caller: self.caller.clone(), meter: self.meter.clone(), ..*self }
    }
}

impl<N: Net> std::fmt::Debug for Cluster<N> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cluster").field("addresses", &self.inner.addresses).finish_non_exhaustive()
    }
}

impl<N: Net> Cluster<N> {
    /// Creates a client from the `addresses` of one or more stores. It connects on the first operation.
    pub fn new<A: AsRef<str>>(net: N, addresses: &[A], options: ClusterOptions) -> Self {
        let operation_ms = options.deadline_ms;
        let inner = Inner {
            net,
            addresses: addresses.iter().map(|address| Arc::from(address.as_ref())).collect(),
            id: AtomicU64::new(options.cluster),
            options,
            region_cache: Mutex::new(RegionCache::default()),
            tso: TsoClient::default(),
            stamps: commit::stamped::Stamps::default(),
            polled: Default::default(),
            counted: Default::default(),
            written: Mutex::default(),
            shared_version: AtomicU64::new(0),
            fence_version: AtomicU64::new(0),
            numbering: Mutex::default(),
            #[cfg(feature = "wire")]
            recheck_ms: AtomicU64::new(0),
            finished: FinishedTxns::default(),
            pins: SnapshotPins::default(),
            background: Background::default(),
            crossings: Mutex::default(),
            outages: Mutex::default(),
            probes: routing::reach::Probes::default(),
        };
        Self {
            inner: Arc::new(inner),
            operation_ms,
            is_fenced: true,
            until_ms: u64::MAX,
            under: None,
            uses_reserve: false,
            caller: None,
            meter: None,
        }
    }

    /// Returns a clone without the limits of [`Cluster::until`] and [`Cluster::under`], for background work.
    fn detached(&self) -> Self {
        Self {
            inner: self.inner.clone(),
            operation_ms: self.inner.options.deadline_ms,
            is_fenced: self.is_fenced,
            until_ms: u64::MAX,
            under: None,
            uses_reserve: false,
            caller: None,
            meter: None,
        }
    }

    /// Returns the [`Net`] that this client runs on.
    pub fn net(&self) -> &N {
        &self.inner.net
    }

    /// The id of the cluster; 0 until a store has answered.
    pub fn id(&self) -> u64 {
        self.inner.id.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Allocates `count` consecutive timestamps and returns the first. They are greater than all timestamps
    /// issued before this call.
    ///
    /// # Errors
    /// [`ClusterError::NoTime`](crate::ClusterError::NoTime) if the timestamp oracle is unavailable.
    pub async fn timestamps(&self, count: u32) -> Result<u64> {
        self.checked_timestamps(count, &self.backoff()).await
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(&self.inner.net, self.operation_ms).until(self.until_ms)
    }

    /// Returns a clone whose operations together may take `ms` milliseconds from now, also if that is longer
    /// than usual.
    fn for_call(&self, ms: u64) -> Self {
        Self { operation_ms: ms, ..self.until(self.inner.net.now_ms().saturating_add(ms)) }
    }
}

#[doc(hidden)]
impl<N: Net> Cluster<N> {
    /// Returns a clone whose operations give up at the time `deadline_ms` of [`Net::now_ms`], if that is
    /// before their usual deadline. Background work, such as committing secondary keys, keeps the usual one.
    #[must_use]
    pub fn until(&self, deadline_ms: u64) -> Self {
        Self { until_ms: self.until_ms.min(deadline_ms), ..self.clone() }
    }

    /// Returns a clone whose writes are accepted on full disks if `uses_reserve` is set. For writes that add
    /// no lasting data. On exhausted disks, they must also delete something and have small values.
    #[must_use]
    pub fn on_reserve(&self, uses_reserve: bool) -> Self {
        Self { uses_reserve, ..self.clone() }
    }

    /// Returns the usual deadline of an operation: [`ClusterOptions::deadline_ms`].
    pub fn deadline_ms(&self) -> u64 {
        self.inner.options.deadline_ms
    }
}
