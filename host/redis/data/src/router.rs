//! The non-blocking interface of a cluster. Every method returns at once; only the future that it returns waits.

use std::borrow::{Borrow, Cow};
use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;

use nokv_core::{Error, Result};

use crate::cluster::Later;
use crate::commands::Wait;
use crate::fail::Fail;
use crate::store::backend::Backend;
use crate::store::effects::Listeners;
use crate::unit::{Caller, Calls, Unit};

/// A key with its key space.
pub type SpaceKey = (u8, Vec<u8>);

/// Runs units on a cluster.
///
/// Gateways cache some state, such as the mapping of databases, and a unit names the version of it that it depends on.
/// If that version is outdated, the unit's requests fail with [`Error::Conflict`] and have no effect.
pub trait Router: Send + Sync {
    /// Monotonic time in milliseconds, for deadlines.
    fn now_ms(&self) -> u64;

    /// The newest version of the shared state that a timestamp has come with.
    fn shared_version(&self) -> u64;

    /// Obtains a timestamp, so that [`Router::shared_version`] and the backend's clock are current.
    fn synchronize(&self, deadline_ms: u64) -> Later<Result<()>>;

    /// Makes a committed version of the shared state the current one. Returns false if the cluster's nodes are too old
    /// to keep it, or if the gateway's token does not cover all keys.
    fn announce(&self, version: u64, deadline_ms: u64) -> Later<Result<bool>>;

    /// Stores notes, as names and values, for `ttl_ms`. See [`crate::cluster::Cluster::note`].
    fn keep_notes(&self, notes: Vec<(Vec<u8>, Vec<u8>)>, ttl_ms: u64, deadline_ms: u64) -> Later<Result<()>>;

    /// How long a unit may wait for an unavailable region, in milliseconds.
    fn timeout_ms(&self) -> u64;

    /// Waits for `ms` milliseconds.
    fn sleep(&self, ms: u64) -> Later<()>;

    /// Has a region's leader run a batch, at most once. The batch is queued by this call, not by its future.
    fn evaluate(&self, target: Target<'_>, batch: UnitBatch<Cow<'_, Unit>>) -> Later<Result<UnitReport>>;

    /// Begins a transaction, and fetches `keys` in the same round trip. It does not block until `allow_blocking`
    /// is called. A key that cannot be fetched fails only the reads of that key.
    fn begin(
        &self,
        keys: Vec<SpaceKey>,
        version: Option<u64>,
        deadline_ms: u64,
    ) -> Later<Result<Arc<dyn Transaction>>>;

    /// The newest timestamp that [`Router::synchronize`] or a transaction has obtained.
    fn newest_timestamp(&self) -> u64;

    /// Opens a feed of the keys that change after a timestamp. If it `measures`, it reports [`KeyChanges::growth`].
    fn changes(&self, after: u64, measures: bool) -> Later<Result<Box<dyn KeyFeed>>>;

    /// Scans all keys. Returns a timestamp, and the size of the data at it: see [`crate::store::sizes`].
    fn measure(&self) -> Later<Result<(u64, u64)>>;

    /// Sends a message to the other gateways, without a guarantee of delivery. Earlier releases ignore it.
    fn signal(&self, message: &[u8]);

    /// The messages of other gateways that have arrived. Call it after each [`crate::cluster::Cluster::hear`].
    fn take_signals(&self) -> Vec<Vec<u8>>;
}

/// The changes of all keys of a cluster, in commit order.
pub trait KeyFeed {
    /// Returns the next changes without waiting for new ones. Fails with [`Error::Conflict`] if they were
    /// garbage-collected. After any error, or if the future is dropped, the feed must not be used again.
    fn next(&mut self) -> NextChanges<'_>;
}

/// The result of [`KeyFeed::next`].
pub type NextChanges<'f> = Pin<Box<dyn Future<Output = Result<KeyChanges>> + 'f>>;

/// The changes of whole transactions.
#[derive(Debug)]
pub struct KeyChanges {
    /// The commit timestamp and the key of each.
    pub keys: Vec<(u64, SpaceKey)>,
    /// The feed is complete up to this timestamp.
    pub until: u64,
    /// The next call polls the cluster again.
    pub is_caught_up: bool,
    /// By how many bytes the changes have made the data grow.
    pub growth: i64,
}

/// A backend that reads one snapshot of a cluster, and caches what it has read.
pub trait Transaction: Backend {
    /// From now on reads wait for the cluster. Before, a read of an uncached row fails with [`Error::WouldBlock`].
    fn allow_blocking(&self);

    /// Fetches all rows whose reads have failed with [`Error::WouldBlock`], concurrently. `None` if there are none.
    fn fetch_missing(self: Arc<Self>) -> Option<Later<()>>;

    /// The commit timestamp of a row of [`crate::store::backend::Table::System`]; 0 if there is none.
    ///
    /// # Errors
    /// As for any other read.
    fn version_of(&self, key: &[u8]) -> Result<u64>;

    /// After a conflict: if this transaction has scanned keys, keeps other writers out of those ranges for a moment, so
    /// that the next attempt does not starve. Pass the lease of the previous attempt, which keeps its age.
    fn lease_ranges(&self, previous: Option<Lease>) -> Later<Option<Lease>>;

    /// The names of the keys with an expiry that it has read, each with that time.
    fn expiries_read(&self) -> HashMap<Vec<u8>, u64>;

    /// Lets this transaction write into the ranges of a lease.
    fn use_lease(&self, lease: &Lease);
}

/// A lease on key ranges.
pub struct Lease {
    /// Its id in the cluster.
    pub id: u64,
    /// Releases the ranges when it is dropped.
    pub guard: Box<dyn Send>,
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
}

/// Units of one client, in order.
#[derive(Debug, Clone)]
pub struct UnitBatch<U = Unit> {
    /// The client.
    pub caller: Caller,
    /// The units.
    pub units: Vec<U>,
    /// The batch may write. Its report is then stored with its writes.
    pub writes: bool,
    /// Report the keys that transactions and scripts write, because clients may be blocked on them.
    pub reports_writes: bool,
}

impl<U: Borrow<Unit>> UnitBatch<U> {
    /// How many collections a leader lets these units create.
    pub fn numbers(&self) -> u64 {
        /// Beyond that, a script needs a transaction.
        const PER_SCRIPT: usize = 16;
        let commands: usize = self.units.iter().map(|unit| unit.borrow().commands().len().max(1)).sum();
        let calls_scripts = !self.caller.code.is_empty();
        (commands + if calls_scripts { PER_SCRIPT * self.units.len() } else { 0 }) as u64
            * u64::from(self.writes)
    }
}

/// Why the unit after the last reply has no reply.
#[derive(Debug, Default)]
pub enum Stop {
    /// The request was full, or the unit met a lock that is gone now. Send it again. Also used when every unit
    /// has a reply.
    #[default]
    Resend,
    /// It needs a row of another region, or more than a leader's budget.
    NeedsTransaction,
    /// It needs the state of the caller's server.
    NeedsServer,
    /// It is a blocking command that found nothing.
    Blocks(Wait),
}

/// A keyspace event or a published message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notification {
    /// The name of the event, the database and the key.
    Event(String, u8, Vec<u8>),
    /// The kind of channel, the channel and the message.
    Message(Listeners, Vec<u8>, Vec<u8>),
}

/// The results and effects of a prefix of a batch.
#[derive(Debug, Default)]
pub struct UnitReport {
    /// The replies, as the client reads them. The other units had no effect.
    pub replies: Vec<Vec<u8>>,
    /// What to do with the next unit.
    pub stop: Stop,
    /// The database that a transaction has selected.
    pub selected: Option<u8>,
    /// Events and messages, in order.
    pub notifications: Vec<Notification>,
    /// Database and name of keys that transactions and scripts wrote, if clients can be blocked on them.
    pub written: Vec<(u8, Vec<u8>)>,
    /// Expired keys that reads have found and that are still stored.
    pub met: Vec<SpaceKey>,
    /// The earliest expiry that was set in each key space.
    pub expiries: Vec<(u8, u64)>,
    /// Commands inside transactions and scripts, by their full names.
    pub calls: Vec<(String, Calls)>,
    /// The codes of their errors, each with its count.
    pub errors: Vec<(String, u64)>,
    /// Level and text of the lines of `redis.log`.
    pub logs: Vec<(u8, String)>,
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not.
    pub misses: u64,
    /// Keys that were deleted because they had expired.
    pub expired: u64,
}

impl UnitReport {
    /// Answers the next unit with an error of the store.
    pub fn fail_next(&mut self, error: Error) {
        self.replies.push(format!("-{}\r\n", Fail::from(error).line()).into_bytes());
        self.stop = Stop::Resend;
    }
}
