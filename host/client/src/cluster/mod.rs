//! The asynchronous client core: routes keys to regions, retries transient failures and runs transactions.
//!
//! It runs on any [`Net`]; [`crate::Client`] is the blocking wrapper. All keys are cluster keys: see
//! [`crate::space`].
//!
//! ```text
//! read, scan, txn    point reads, range scans and transactions
//! feed, position     the change feed
//! write, two_phase   one-phase commit within a region, two-phase commit otherwise
//! range_check        validates the key ranges that a transaction has read
//! leases             advisory leases that keep such a transaction from starving
//! lock_resolver      resolves other transactions' locks
//! finished           cached statuses of finished transactions
//! shared_version     the version of the state that gateways cache
//! primary            primary-key operations for callers that run two-phase commit themselves
//! gateway            coprocessor requests and the message bus
//! admin, bootstrap   administrative operations; cluster initialisation
//! tso                batches timestamp requests
//! snapshot_pins      holds back garbage collection for open snapshots
//! background         bounded background tasks
//! identify           learns the cluster id from the seed addresses
//! locate, group      region lookup; grouping keys into requests
//! send               sends one attempt and classifies its result
//! caller             ends writes whose caller has left, and bounds the delay of their attempts
//! crossings          reports boundaries that contended units cross
//! poll               finds the regions that counts and feeds need not read again
//! stamped            lets a leader take the timestamps of a request
//! copies             counts the followers that have the writes
//! outages            evidence of lost majorities, for errors
//! reach              whether other gateways reach more leaders
//! replica_read       follower reads
//! region_cache       cached regions, leaders and store addresses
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
mod background;
mod bootstrap;
pub(crate) mod caller;
mod copies;
mod crossings;
mod feed;
mod finished;
mod flush;
mod gateway;
mod group;
mod identify;
mod leases;
mod locate;
mod lock_resolver;
mod outages;
mod poll;
mod position;
mod primary;
mod range_check;
pub(crate) mod reach;
mod read;
mod region_cache;
mod replica_read;
mod scan;
mod send;
mod shared_version;
mod snapshot_pins;
pub(crate) mod spaces;
mod stamped;
mod tso;
mod two_phase;
mod txn;
mod write;

pub use feed::Feed;
pub use position::Position;
pub use primary::Decision;
pub use scan::{Page, Span};
pub use snapshot_pins::SnapshotPin;
pub use tso::ClockOffset;
pub use txn::Txn;

use background::Background;
use finished::FinishedTxns;
use region_cache::RegionCache;
use snapshot_pins::SnapshotPins;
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
    stamps: stamped::Stamps,
    polled: poll::PolledStores,
    counted: spaces::Counted,
    written: Mutex<copies::Written>,
    /// The highest shared-state version that has come with a timestamp.
    shared_version: AtomicU64,
    finished: FinishedTxns,
    pins: SnapshotPins,
    background: Background,
    crossings: Mutex<crossings::Crossings>,
    outages: Mutex<outages::Outages>,
    probes: reach::Probes,
}

/// An asynchronous cluster client. Clones share the region cache and the TSO client.
pub struct Cluster<N: Net> {
    inner: Arc<Inner<N>>,
    /// The time of [`Net::now_ms`] at which operations give up at the latest. See [`Cluster::until`].
    until_ms: u64,
    /// The shared-state version that operations depend on. See [`Cluster::under`].
    under: Option<u64>,
    /// See [`Cluster::on_reserve`].
    uses_reserve: bool,
    /// See [`Cluster::on_behalf_of`].
    caller: Option<Arc<caller::Caller>>,
    /// See [`Cluster::metered`].
    meter: Option<caller::RowMeter>,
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
        let inner = Inner {
            net,
            addresses: addresses.iter().map(|address| Arc::from(address.as_ref())).collect(),
            id: AtomicU64::new(options.cluster),
            options,
            region_cache: Mutex::new(RegionCache::default()),
            tso: TsoClient::default(),
            stamps: stamped::Stamps::default(),
            polled: Default::default(),
            counted: Default::default(),
            written: Mutex::default(),
            shared_version: AtomicU64::new(0),
            finished: FinishedTxns::default(),
            pins: SnapshotPins::default(),
            background: Background::default(),
            crossings: Mutex::default(),
            outages: Mutex::default(),
            probes: reach::Probes::default(),
        };
        Self {
            inner: Arc::new(inner),
            until_ms: u64::MAX,
            under: None,
            uses_reserve: false,
            caller: None,
            meter: None,
        }
    }

    /// Returns a clone whose operations give up at the time `deadline_ms` of [`Net::now_ms`], if that is
    /// before their usual deadline. Background work, such as committing secondary keys, keeps the usual one.
    #[doc(hidden)]
    #[must_use]
    pub fn until(&self, deadline_ms: u64) -> Self {
        Self { until_ms: self.until_ms.min(deadline_ms), ..self.clone() }
    }

    /// Returns a clone whose writes are accepted on full disks if `uses_reserve` is set. For writes that add
    /// no lasting data. On exhausted disks, they must also delete something and have small values. Stores of
    /// earlier releases ignore it.
    #[doc(hidden)]
    #[must_use]
    pub fn on_reserve(&self, uses_reserve: bool) -> Self {
        Self { uses_reserve, ..self.clone() }
    }

    /// Returns the usual deadline of an operation: [`ClusterOptions::deadline_ms`].
    #[doc(hidden)]
    pub fn deadline_ms(&self) -> u64 {
        self.inner.options.deadline_ms
    }

    /// Returns a clone without the limits of [`Cluster::until`] and [`Cluster::under`], for background work.
    fn detached(&self) -> Self {
        Self {
            inner: self.inner.clone(),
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

    /// Returns the number of regions in the region cache.
    pub fn known_regions(&self) -> usize {
        self.inner.region_cache.lock().regions()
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
        Backoff::new(&self.inner.net, self.inner.options.deadline_ms).until(self.until_ms)
    }
}
