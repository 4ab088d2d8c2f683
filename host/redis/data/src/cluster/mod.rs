//! What a store that is a cluster offers beside its tables, and the messages that it carries.

use std::pin::Pin;

use nokv_core::{Error, Result};

use crate::fail::Fail;
use crate::loader::{Fence, Loader, Releases};
use crate::resp::reply::Protocol;
use crate::store::effects::{Class, Listeners};

mod cursors;

/// A result that comes later.
pub type Later<T> = Pin<Box<dyn Future<Output = T>>>;

/// What a cluster offers beside its tables.
pub trait Cluster: Send + Sync {
    /// Its non-blocking interface. Without one, every unit runs on the connection thread and blocks it.
    fn router(self: std::sync::Arc<Self>) -> Option<std::sync::Arc<dyn crate::router::Router>> {
        None
    }

    /// A backend for moving data in, if it has one.
    fn loader(&self, _fence: Option<Fence>) -> Option<std::sync::Arc<dyn Loader>> {
        None
    }

    /// What this server last heard of the releases of the others. It listens from [`Cluster::introduce`] on.
    fn releases(&self) -> Releases {
        Releases::Unknown
    }

    /// Milliseconds since some moment. They never jump.
    fn steady_ms(&self) -> u64;

    /// Where a key of a space is, as far as that is known without asking; `None`: commands on it are not forwarded now.
    fn place(&self, space: u8, key: &[u8]) -> Option<KeyRoute>;

    /// Has the leader of a region run a batch, once. `key` is one of its keys.
    fn forward(&self, region: u64, key: &[u8], writes: bool, batch: Batch) -> Later<Result<Report>>;

    /// No command is under way: the snapshot of the last one need not be kept.
    fn rest(&self);

    /// The server stops. Waits briefly for what it still has to write.
    fn leave(&self);

    /// An expiry that a leader sets enters the order of expiry a little later. Gives the spaces where some have since the last
    /// call, each with the earliest time.
    fn new_expiries(&self) -> Vec<(u8, u64)>;

    /// Starts a search for expiries that never entered that order, because their server died.
    fn find_lost_expiries(&self);

    /// The spaces that have keys, expired ones included.
    ///
    /// # Errors
    /// What the store met.
    fn used_spaces(&self) -> Result<Vec<u8>>;

    /// Makes this server known to the others, or changes what they know of it.
    fn introduce(&self, card: &Card);

    /// Tells all other servers. They hear the news of one server in order.
    fn tell(&self, news: News);

    /// Waits for news of the others. The first answer, after [`Cluster::introduce`], says who is there.
    fn hear(&self) -> Later<Heard>;

    /// Stores a note that all servers can read until `expires_at`, in Unix milliseconds. It is no part of a transaction.
    ///
    /// # Errors
    /// What the store met.
    fn keep_note(&self, name: &[u8], note: &[u8], expires_at: u64) -> Result<()>;

    /// Reads such a note.
    ///
    /// # Errors
    /// What the store met.
    fn note(&self, name: &[u8]) -> Result<Option<Vec<u8>>>;
}

/// Where a key is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyRoute {
    /// Its region.
    pub region: u64,
    /// The region holds the elements of a new collection of that key, too.
    pub has_elements: bool,
}

/// Former name of [`KeyRoute`].
#[deprecated(note = "renamed to `KeyRoute`")]
pub type Place = KeyRoute;

/// Commands of one client, and the settings that they depend on.
#[derive(Debug, Clone)]
pub struct Batch {
    /// The arguments of each.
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

/// What came of a batch.
#[derive(Debug, Default)]
pub struct Report {
    /// Replies of its first commands, as the client reads them. The other commands did not run.
    pub replies: Vec<Vec<u8>>,
    /// The next command needs a transaction.
    pub is_declined: bool,
    /// Name and key of each keyspace event.
    pub events: Vec<(String, Vec<u8>)>,
    /// The earliest expiry that was set, in Unix milliseconds.
    pub first_expiry: Option<u64>,
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not.
    pub misses: u64,
    /// Keys that expired.
    pub expired: u64,
}

impl Report {
    /// Answers the next command with an error of the store.
    pub fn fail_next(&mut self, error: Error) {
        self.replies.push(format!("-{}\r\n", Fail::from(error).line()).into_bytes());
        self.is_declined = false;
    }
}

/// What a server says about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Card {
    /// The random name of its run.
    pub run_id: String,
    /// Where clients reach it; empty if it does not know.
    pub host: String,
    /// Its port without encryption, or 0.
    pub port: u16,
    /// Its port with encryption, or 0.
    pub tls_port: u16,
    /// Its `notify-keyspace-events`.
    pub events: Class,
    /// Its clients use blocking commands.
    pub blocks: bool,
}

/// What one server tells the others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum News {
    /// A message was published: to whom, the channel, the message.
    Message(Listeners, Vec<u8>, Vec<u8>),
    /// A key of a database was written.
    Written(u8, Vec<u8>),
    /// Databases were swapped or flushed.
    Swapped,
}

/// What a server hears of the others.
#[derive(Debug, Default)]
pub struct Heard {
    /// All of them; `None` while the cluster carries no news.
    pub cards: Option<Vec<Card>>,
    /// Their news.
    pub news: Vec<News>,
}
