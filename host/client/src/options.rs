//! Options and limits of the client.

/// How a client behaves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterOptions {
    /// The cluster's id: stores of another one are refused. 0: that of the store which answers first.
    pub cluster: u64,
    /// How long an operation may take, all repetitions included.
    pub deadline_ms: u64,
    /// How long one store may take to answer before another one is tried. At most what is left of the operation's time.
    pub try_ms: u64,
    /// How long the locks of a transaction live after its commit began. If the client dies, others wait so long to write these
    /// keys; a commit that takes longer may be given up by them.
    pub lock_ms: u64,
    /// Which replicas are asked to read.
    pub read_from: ReadFrom,
}

/// Which replicas serve reads. The answers are the same: one that does not lead asks its leader first, which takes one round more.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ReadFrom {
    /// The leader.
    #[default]
    Leader,
    /// Any replica, by chance. Spreads the reads of a busy region.
    Any,
    /// Followers and learners. Keeps large scans away from leaders.
    Followers,
    /// Those in this zone, if there are any. Keeps the bytes of answers there.
    Zone(String),
}

impl Default for ClusterOptions {
    fn default() -> Self {
        Self { cluster: 0, deadline_ms: 10_000, try_ms: 2_000, lock_ms: 3_000, read_from: ReadFrom::Leader }
    }
}

/// Regions that a client remembers. When there are more it forgets all of them, and asks again.
pub(crate) const REGIONS_MAX: usize = 100_000;

/// Addresses of stores that a client remembers. When there are more it forgets all of them, and asks again.
pub(crate) const STORES_MAX: usize = 10_000;

/// Keys in one request.
pub(crate) const REQUEST_KEYS_MAX: usize = 1024;

/// Bytes of keys and values in one request of a larger operation. A single key with its value may be above it.
pub(crate) const REQUEST_BYTES: usize = 1 << 20;

/// Requests of one operation that are under way at the same time.
pub(crate) const CONCURRENT_REQUESTS_MAX: usize = 16;

/// A write to one region goes in one round up to this size; above it, in two phases with several requests. A store takes
/// commands of twice this size.
pub(crate) const ONE_PHASE_BYTES: usize = 4 << 20;

/// One key with its value. A store takes commands of 8 MiB, and the first key of a transaction goes along.
pub const PAIR_BYTES_MAX: usize = (8 << 20) - (256 << 10);

/// Keys and values of one transaction, in bytes.
pub(crate) const WRITE_BYTES_MAX: usize = 64 << 20;

/// Timestamps in one request.
pub(crate) const TSO_BATCH_MAX: u32 = 1 << 16;

/// Transactions that a reader remembers because their locks are not in its way. When there are more it forgets the oldest one,
/// and asks again if it meets it.
pub(crate) const BYPASSED_TXNS_MAX: usize = 1024;

/// Operations whose last step goes on in the background. When there are more, the next operation waits for its last step.
pub(crate) const BACKGROUND_MAX: usize = 256;

/// The first wait between two tries. Each next one is twice as long, up to [`BACKOFF_MS_MAX`].
pub(crate) const BACKOFF_MS_MIN: u64 = 2;

/// The longest wait between two tries, unless a store asks for more.
pub(crate) const BACKOFF_MS_MAX: u64 = 100;

/// Tries that follow at once, because the answer before said where to go.
pub(crate) const REDIRECTS_MAX: u32 = 3;

/// An operation ends when it was denied so often. That is once for each replica: a single store may have a bad certificate.
pub(crate) const DENIALS_MAX: u32 = 5;

/// When any store will do: how long the first one is waited for before the next is asked, too.
pub(crate) const HEDGE_MS: u64 = 200;

/// How long a transaction that holds locks waits for those of an older one, before it gives way.
pub(crate) const DEADLOCK_WAIT_MS: u64 = 100;

const _: () = assert!(REQUEST_BYTES <= ONE_PHASE_BYTES && ONE_PHASE_BYTES <= WRITE_BYTES_MAX);
