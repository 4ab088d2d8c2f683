//! What a gateway needs from its cluster. `nokv-redis-cluster` implements these traits, for real and for
//! simulated networks.

use std::borrow::Cow;
use std::collections::HashMap;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;

use nokv_core::formats::redis::counters::Totals;
use nokv_core::formats::redis::{Kind, SPACES};
use nokv_db::Result;
use nokv_redis_data::unit::{SpaceKey, Unit};
use nokv_redis_executor::batch::{UnitBatch, UnitReport};
use parking_lot::MutexGuard;

use super::late_regions::{DueKey, LateRegions};
use crate::rdb::Element;
use crate::server::remote::{ClusterVersion, Later, Peer};
use crate::server::request::Cancellation;
use crate::store::backend::Backend;
use crate::store::effects::Listeners;

/// The maximum number of units in one batch for a region's leader.
pub const BATCH_UNITS_MAX: usize = 1024;
/// A [`Transaction`] that blocks forgets its rows when they take this much memory.
pub const CACHE_BYTES_MAX: usize = 64 << 20;

/// A timestamp, and the totals of each key space at it.
pub type ClusterTotals = (u64, [Totals; SPACES]);
/// Takes the size of the rows in a response, and returns whether there is memory to keep them.
pub type RowMeter = Arc<dyn Fn(usize) -> bool + Send + Sync>;
/// A range of the cluster's keys. An empty end means the end of all keys.
pub type Span = Range<Vec<u8>>;

/// Runs units on a cluster.
///
/// Gateways cache some state, such as the mapping of databases, and a unit names the version of it that it
/// depends on. If that version is outdated, the unit's requests fail with [`nokv_db::Error::Conflict`] and
/// have no effect.
pub trait Router: Send + Sync {
    /// Monotonic time in milliseconds, for deadlines.
    fn now_ms(&self) -> u64;

    /// The newest version of the shared state that a timestamp has come with.
    fn shared_version(&self) -> u64;

    /// Obtains a timestamp, so that [`Router::shared_version`] and the backend's clock are current.
    fn synchronize(&self, deadline_ms: u64) -> Later<Result<()>>;

    /// Makes a committed version of the shared state the current one. Returns false if the cluster's nodes
    /// are too old to keep it, or if the gateway's token does not cover all keys.
    fn announce(&self, version: u64, deadline_ms: u64) -> Later<Result<bool>>;

    /// Stores notes, as names and values, for `ttl_ms`. See `Placement::read_note`.
    fn keep_notes(&self, notes: Vec<(Vec<u8>, Vec<u8>)>, ttl_ms: u64, deadline_ms: u64) -> Later<Result<()>>;

    /// How long a unit may wait for an unavailable region, in milliseconds.
    fn timeout_ms(&self) -> u64;

    /// Waits for `ms` milliseconds.
    fn sleep(&self, ms: u64) -> Later<()>;

    /// Has a region's leader run a batch, at most once. The batch is queued by this call, not by its future.
    fn evaluate(&self, target: Target<'_>, batch: UnitBatch<Cow<'_, Unit>>) -> Later<Result<UnitReport>>;

    /// Begins a transaction, and fetches `keys` in the same round trip. It does not block until
    /// `allow_blocking` is called. A key that cannot be fetched fails only the reads of that key. Rows that
    /// `meter` refuses fail with [`nokv_db::Error::Conflict`].
    fn begin(
        &self,
        keys: Vec<SpaceKey>,
        version: Option<u64>,
        deadline_ms: u64,
        meter: Option<RowMeter>,
    ) -> Later<Result<Arc<dyn Transaction>>>;

    /// Records that the requests of the clients that had left by `now_ms` are cancelled.
    fn note_watched(&self, now_ms: u64);

    /// The newest timestamp that [`Router::synchronize`] or a transaction has obtained.
    fn newest_timestamp(&self) -> u64;

    /// Opens a feed of the keys that change after a timestamp. If it `measures`, it reports their growth.
    fn changes(&self, after: u64, measures: bool) -> Later<Result<Box<dyn KeyFeed>>>;

    /// Reads the regions' counters. `None` if they are not available.
    fn totals(&self) -> Later<Result<Option<ClusterTotals>>>;

    /// Scans all keys. Returns a timestamp, and the size of the data at it: see [`crate::store::sizes`].
    fn measure(&self) -> Later<Result<(u64, u64)>>;

    /// The cached route of a key. `None` if commands on it are not forwarded at the moment.
    fn locate(&self, space: u8, key: &[u8]) -> Option<Location>;

    /// Keeps other writers away from `spans` and the first of `keys` for a moment, after older leases have
    /// ended. It extends `previous`, and keeps its age. A lease only avoids conflicts, so failures are
    /// ignored.
    fn lease(
        &self,
        previous: Option<Lease>,
        keys: &[SpaceKey],
        spans: Vec<Span>,
        deadline_ms: u64,
    ) -> Later<Option<Lease>>;

    /// Tells the scheduler that `units` have used the keys from `low` to `high` together.
    fn report_crossing(&self, low: (u8, &[u8]), high: (u8, &[u8]), units: usize);

    /// A backend for moving data in.
    fn loader(&self, fence: Option<Fence>) -> Arc<dyn Loader>;

    /// Keeps counting the followers that have this gateway's finished writes, while `report` returns true.
    /// Counts of at least `wanted` are not refreshed.
    fn count_copies(&self, wanted: u32, report: Box<dyn FnMut(u32) -> bool>) -> Later<()>;

    /// The message bus between gateways.
    fn bus(&self) -> &dyn Bus;

    /// Releases the snapshot of the last blocking transaction.
    fn release_snapshot(&self);

    /// What the gateway knows about the keys that expire.
    fn expiries(&self) -> &dyn Expiries;

    /// Blocks briefly until outstanding expiry index entries and messages are written.
    fn drain(&self);
}

/// Finds the keys that expire, with the cluster's expiry index or without it.
pub trait Expiries {
    /// Returns the spaces that gained expiry index entries since the last call, each with the earliest time.
    fn take_new_expiries(&self) -> Vec<(u8, u64)>;

    /// Returns whether a write waits for a leader's reply, which may name entries for the expiry index.
    fn awaits_entries(&self) -> bool;

    /// The regions that expire their keys apart from the others.
    fn late_regions(&self) -> MutexGuard<'_, LateRegions>;

    /// Starts to index the expiries of the last `ms` milliseconds, whose gateway may have died before it did.
    fn index_recent_expiries(&self, ms: u64);

    /// Starts to index the expiries that garbage collection has found overdue.
    fn index_overdue_expiries(&self);

    /// Returns whether the cluster answers, but not for the expiry index at one of these rows.
    fn is_index_unavailable(&self, positions: Vec<Vec<u8>>) -> Later<bool>;

    /// Reads one page of the available regions, without the index. Returns its due keys, and the `from` of
    /// the next page. The first page has an empty one.
    fn scan_for_due_keys(&self, from: Vec<u8>) -> Later<(Vec<DueKey>, Option<Vec<u8>>)>;
}

/// Where a key is stored.
#[derive(Debug, Clone, Copy)]
pub struct Location {
    /// The region of the key.
    pub region: u64,
    /// That region would also hold the elements of a new collection at the key.
    pub has_elements: bool,
}

/// The message bus between gateways. Delivery is not guaranteed.
pub trait Bus {
    /// Sets this gateway's member info. The first call joins the bus.
    fn register(&self, own: &Peer);

    /// Broadcasts an event. Events of one sender arrive in order.
    fn publish(&self, event: BusEvent);

    /// Waits for events. The first result lists the members.
    fn receive(&self) -> Later<BusUpdate>;

    /// Whether the bus has answered the last request.
    fn is_joined(&self) -> bool;

    /// The last known cluster version.
    fn cluster_version(&self) -> Option<ClusterVersion>;
}

/// An event on the message bus.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BusEvent {
    /// A published message: channel kind, channel and payload.
    Message(Listeners, Vec<u8>, Vec<u8>),
    /// A key of a database was written.
    Written(u8, Vec<u8>),
    /// The shared state has changed, for example the mapping of databases.
    StateChanged,
    /// An encoded signal of the frontend.
    Signal(Vec<u8>),
}

/// A response of the message bus.
#[derive(Debug, Default)]
pub struct BusUpdate {
    /// The other gateways; `None` while the bus is unavailable.
    pub peers: Option<Vec<Peer>>,
    /// The events since the last response.
    pub events: Vec<BusEvent>,
    /// The nodes with leaders that do not answer this gateway, but answer another.
    pub missed_nodes: Vec<u64>,
    /// Another gateway reaches more of the data.
    pub is_behind: bool,
}

/// The changes of all keys of a cluster, in commit order.
pub trait KeyFeed {
    /// Returns the next changes without waiting for new ones. Fails with [`nokv_db::Error::Conflict`] if they
    /// were garbage-collected. After any error, or if the future is dropped, the feed must not be used again.
    fn next(&mut self) -> NextChanges<'_>;

    /// Waits until there probably are changes, or for `ms_max` milliseconds.
    fn wait(&mut self, ms_max: u64) -> Pin<Box<dyn Future<Output = ()> + '_>>;
}

/// The result of [`KeyFeed::next`].
pub type NextChanges<'f> = Pin<Box<dyn Future<Output = Result<KeyChanges>> + 'f>>;

/// The changes of whole transactions.
#[derive(Debug)]
pub struct KeyChanges {
    /// The commit timestamp and the key of each change.
    pub keys: Vec<(u64, SpaceKey)>,
    /// The feed is complete up to this timestamp.
    pub until: u64,
    /// Whether no more changes are buffered, so that the next call polls the cluster again.
    pub is_caught_up: bool,
    /// By how many bytes the changes have made the data grow.
    pub growth: i64,
}

/// A backend that reads one snapshot of a cluster, and caches what it has read.
pub trait Transaction: Backend {
    /// From now on reads wait for the cluster. Before, a read of an uncached row fails with
    /// [`nokv_db::Error::WouldBlock`].
    fn allow_blocking(&self);

    /// Fetches all rows whose reads have failed with [`nokv_db::Error::WouldBlock`], concurrently. `None` if
    /// there are none.
    fn fetch_missing(self: Arc<Self>) -> Option<Later<()>>;

    /// Reads a note of [`Router::keep_notes`].
    fn read_note(&self, name: &[u8]) -> Result<Option<Vec<u8>>>;

    /// The commit timestamp of a row of [`crate::store::backend::Table::System`]; 0 if there is none.
    ///
    /// # Errors
    /// As for any other read.
    fn version_of(&self, key: &[u8]) -> Result<u64>;

    /// Calls `run` until it has read only real rows, and fetches what each call misses in one round. Only the
    /// last call counts, so each must start from nothing. Reads must be allowed to block.
    ///
    /// # Errors
    /// A fetch failed or was slow. The caller may still run without speculation.
    fn speculate(&self, run: &mut dyn FnMut()) -> Result<()>;

    /// Makes the current call of `run` in [`Transaction::speculate`] the last one: its reads wait for real
    /// rows.
    fn stop_guessing(&self);

    /// The ranges of keys that it has scanned.
    fn scanned(&self) -> Vec<Span>;

    /// The names of the keys with an expiry that it has read, each with that time.
    fn expiries_read(&self) -> HashMap<Vec<u8>, u64>;

    /// Returns the keys that it has read, each paired with the commit timestamp of its last write or delete.
    fn versions_read(&self) -> Vec<(u64, SpaceKey)>;

    /// From now on, a commit fails with a conflict if one of `clients` leaves first. Not for the connection
    /// thread.
    fn commit_for(&self, clients: Vec<Cancellation>);

    /// From now on, scans of the expiry index leave out the keys of [`Expiries::late_regions`], and give no
    /// values for entries that are not due.
    fn skip_late_regions(&self);

    /// Makes the transaction judge expiry by the time `ms` after its start, and commit at that time. Call it
    /// before the first command. A result without writes must be discarded, because no commit confirms it.
    fn run_ahead(&self, ms: u64);

    /// Lets this transaction write into the ranges of a lease.
    fn use_lease(&self, lease: &Lease);

    /// The spaces that have keys, expired ones included.
    fn nonempty_spaces(&self) -> Result<Vec<u8>>;
}

/// A lease on key ranges.
pub struct Lease {
    /// Its id in the cluster.
    pub id: u64,
    /// The ranges that it holds.
    pub spans: Vec<Span>,
    /// Gives them up.
    pub release: Release,
}

type Release = Box<dyn Fn(&[Span])>;

impl Drop for Lease {
    fn drop(&mut self) {
        (self.release)(&self.spans);
    }
}

/// Where a batch goes.
#[derive(Debug, Clone)]
pub struct Target<'k> {
    /// The region, as far as the gateway knows.
    pub region: u64,
    /// A key of the batch, with its key space.
    pub key: (u8, &'k [u8]),
    /// The batch may use the time for more than telling whether keys have expired.
    pub needs_time: bool,
    /// The version of the shared state that the batch depends on.
    pub version: u64,
    /// When to give up.
    pub deadline_ms: u64,
    /// The client that waits for a write.
    pub client: Option<Cancellation>,
}

/// A row of [`crate::store::backend::Table::System`], and the value that it must have for a commit to
/// succeed.
#[derive(Debug, Clone)]
pub struct Fence {
    /// The row.
    pub key: &'static [u8],
    /// Its value.
    pub value: Vec<u8>,
}

/// A blocking backend for one thread. The caller supplies the time, so it can read and write expired keys.
/// With a [`Fence`], every commit is conditional on it, including each step of a flush.
pub trait Loader: Backend {
    /// Begins a transaction with the same fence. It does not block until `allow_blocking` is called.
    ///
    /// # Errors
    /// No timestamp could be obtained.
    fn transaction(&self) -> Result<Arc<dyn Transaction>>;

    /// Makes a committed version of the shared state the current one, and notifies the other gateways.
    ///
    /// # Errors
    /// The control region is unavailable.
    fn announce(&self, version: u64) -> Result<()>;

    /// Checks that the cluster can store a key, and returns the length of its key there.
    ///
    /// # Errors
    /// The limit that it exceeds.
    fn check_key(&self, space: u8, name: &[u8]) -> std::result::Result<usize, String>;

    /// Checks an element of a dump. `key_bytes` is the result of [`Loader::check_key`].
    ///
    /// # Errors
    /// The limit that it exceeds.
    fn check_element(
        &self,
        key_bytes: usize,
        kind: Kind,
        element: &Element<'_>,
    ) -> std::result::Result<(), String>;

    /// Blocks until a future of this cluster is done.
    fn wait(&self, work: Later<()>);
}
