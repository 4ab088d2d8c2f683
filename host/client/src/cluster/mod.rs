//! The core of the client: finds the regions of keys, repeats what fails in passing, and runs transactions.
//!
//! Who may call it: any program or simulator with a [`Net`]; [`crate::Client`] for programs that want to block. Keys are those
//! of the cluster: see [`crate::space`].
//!
//! ```text
//! read, scan, txn    what programs call
//! feed, position     the changes of a range, in commit order
//! write              a write or commit: in one round if one region has all its keys, else by `two_phase`
//! locks              what others left behind, or are busy with
//! primary            single steps at the first key, for callers that run the two phases themselves
//! gateway            programs that run at a leader; the board
//! admin              one store's state, and changes of the cluster's shape
//! form               a new cluster
//! times              timestamps, one request for all who wait
//! holds              open snapshots, of which the control region is told
//! background         what goes on after the answer
//! locate, group      which region has a key; which cluster this is; keys cut into requests
//! send               one command, one try: what the answer means
//! replicas           reads that go to another replica than the leader
//! routes             what is known of regions and stores
//! ```
//! 1. A timestamp is asked for after the operation that needs it began, and is never kept for another one.
//! 2. A write keeps its start, which is its id, as long as it may have been carried out under it.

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
mod feed;
mod gateway;
mod group;
mod locate;
mod lock_resolver;
mod position;
mod primary;
mod read;
mod region_cache;
mod replica_read;
mod scan;
mod send;
mod snapshot_pins;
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
use region_cache::RegionCache;
use snapshot_pins::SnapshotPins;
use tso::TsoClient;

struct Inner<N> {
    net: N,
    /// Where to begin.
    addresses: Vec<Arc<str>>,
    options: ClusterOptions,
    /// The cluster's id; 0 while it is unknown.
    id: AtomicU64,
    region_cache: Mutex<RegionCache>,
    tso: TsoClient,
    pins: SnapshotPins,
    background: Background,
}

/// A cluster. Clones share what they know of it.
pub struct Cluster<N: Net> {
    inner: Arc<Inner<N>>,
}

impl<N: Net> Clone for Cluster<N> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone() }
    }
}

impl<N: Net> std::fmt::Debug for Cluster<N> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cluster").field("addresses", &self.inner.addresses).finish_non_exhaustive()
    }
}

impl<N: Net> Cluster<N> {
    /// The cluster of which some stores are at `addresses`. Nothing is sent before the first operation.
    pub fn new<A: AsRef<str>>(net: N, addresses: &[A], options: ClusterOptions) -> Self {
        let inner = Inner {
            net,
            addresses: addresses.iter().map(|address| Arc::from(address.as_ref())).collect(),
            id: AtomicU64::new(options.cluster),
            options,
            region_cache: Mutex::new(RegionCache::default()),
            tso: TsoClient::default(),
            pins: SnapshotPins::default(),
            background: Background::default(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// The world that it was made with.
    pub fn net(&self) -> &N {
        &self.inner.net
    }

    /// The id of the cluster; 0 until a store has answered.
    pub fn id(&self) -> u64 {
        self.inner.id.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Regions that this client knows at the moment.
    pub fn known_regions(&self) -> usize {
        self.inner.region_cache.lock().regions()
    }

    /// `count` timestamps in a row, above all that were handed out before this call: the first of them.
    ///
    /// # Errors
    /// [`ClusterError::NoTime`](crate::ClusterError::NoTime).
    pub async fn timestamps(&self, count: u32) -> Result<u64> {
        self.get_timestamps(count, 0, &self.backoff()).await
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(&self.inner.net, self.inner.options.deadline_ms)
    }
}
