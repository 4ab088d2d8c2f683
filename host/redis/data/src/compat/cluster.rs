//! The former interface of a cluster backend, and the messages between its gateways.

use std::pin::Pin;

use nokv_core::{Error, Result};

use crate::fail::Fail;
use crate::resp::reply::Protocol;
use crate::store::effects::{Class, Listeners};

/// A boxed future.
pub type Later<T> = Pin<Box<dyn Future<Output = T>>>;

/// Cluster services: routing, expiry tracking, the gateway message bus and shared notes.
pub trait Cluster: Send + Sync {
    /// See [`crate::store::backend::Backend::connector`]. It serves backends that wrap a gateway.
    #[doc(hidden)]
    fn as_connector(self: std::sync::Arc<Self>) -> Option<Box<dyn std::any::Any>> {
        None
    }

    /// Monotonic time in milliseconds.
    fn steady_ms(&self) -> u64;

    /// The cached route of a key. `None` means that commands on it are not forwarded at the moment.
    fn place(&self, space: u8, key: &[u8]) -> Option<KeyRoute>;

    /// Sends a batch to the leader of `region`, which runs it once. `key` is a key in that region.
    fn forward(&self, region: u64, key: &[u8], writes: bool, batch: Batch) -> Later<Result<Report>>;

    /// Releases the last command's snapshot. Call it when no command is running.
    fn rest(&self);

    /// Called at shutdown. Waits briefly for outstanding writes.
    fn leave(&self);

    /// Returns the spaces that gained expiry index entries since the last call, each with the earliest time.
    /// Expiries set by a region leader are indexed asynchronously.
    fn new_expiries(&self) -> Vec<(u8, u64)>;

    /// Starts a search for expiries that were never indexed because their server crashed.
    fn find_lost_expiries(&self);

    /// The spaces that have keys, expired ones included.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    fn used_spaces(&self) -> Result<Vec<u8>>;

    /// Registers this gateway with the others, or updates its member info.
    fn introduce(&self, card: &Card);

    /// Broadcasts an event to the other gateways. Events from one sender arrive in order.
    fn tell(&self, news: News);

    /// Waits for events from other gateways. The first result after [`Cluster::introduce`] lists the members.
    fn hear(&self) -> Later<Heard>;

    /// Stores a non-transactional record (a note) that all gateways can read until `expires_at`, in Unix
    /// milliseconds.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    fn keep_note(&self, name: &[u8], note: &[u8], expires_at: u64) -> Result<()>;

    /// Reads a note stored by `keep_note`.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    fn note(&self, name: &[u8]) -> Result<Option<Vec<u8>>>;
}

/// Routing information for a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyRoute {
    /// Its region.
    pub region: u64,
    /// Whether the elements of a new collection at the key would be in the same region.
    pub has_elements: bool,
}

/// Former name of [`KeyRoute`].
#[deprecated(note = "renamed to `KeyRoute`")]
pub type Place = KeyRoute;

/// Commands of one client, and the settings that they depend on.
#[derive(Debug, Clone)]
pub struct Batch {
    /// Each command with its arguments.
    pub commands: Vec<Vec<Vec<u8>>>,
    /// The client's database.
    pub db: u8,
    /// The space of that database.
    pub space: u8,
    /// How replies are written.
    pub protocol: Protocol,
    /// The classes of keyspace events to report.
    pub events: Class,
    /// `hll-sparse-max-bytes`.
    pub hll_sparse_bytes_max: usize,
    /// `stream-node-max-entries`.
    pub stream_node_entries: u64,
}

/// The results of a batch.
#[derive(Debug, Default)]
pub struct Report {
    /// The encoded replies of the commands that ran, which are a prefix of the batch.
    pub replies: Vec<Vec<u8>>,
    /// Whether the leader declined the next command, which needs a transaction.
    pub is_declined: bool,
    /// Name and key of each keyspace event.
    pub events: Vec<(String, Vec<u8>)>,
    /// The earliest expiry that was set, in Unix milliseconds.
    pub first_expiry: Option<u64>,
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not find their key.
    pub misses: u64,
    /// Keys that expired.
    pub expired: u64,
}

impl Report {
    /// Appends a storage error as the reply to the next command.
    pub fn fail_next(&mut self, error: Error) {
        self.replies.push(format!("-{}\r\n", Fail::from(error).line()).into_bytes());
        self.is_declined = false;
    }
}

/// A gateway's member info.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Card {
    /// The random id of this process run.
    pub run_id: String,
    /// The host that clients connect to; empty if unknown.
    pub host: String,
    /// The plaintext port, or 0.
    pub port: u16,
    /// The TLS port, or 0.
    pub tls_port: u16,
    /// Its `notify-keyspace-events`.
    pub events: Class,
    /// Whether the gateway's clients use blocking commands.
    pub blocks: bool,
}

/// An event broadcast between gateways.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum News {
    /// A published message: channel kind, channel and payload.
    Message(Listeners, Vec<u8>, Vec<u8>),
    /// A key of a database was written.
    Written(u8, Vec<u8>),
    /// Databases were swapped or flushed.
    Swapped,
}

/// An update from the message bus.
#[derive(Debug, Default)]
pub struct Heard {
    /// The other gateways; `None` while the message bus is unavailable.
    pub cards: Option<Vec<Card>>,
    /// The events that the other gateways have broadcast.
    pub news: Vec<News>,
}
