//! Options and limits of the client.

/// Client configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterOptions {
    /// The expected cluster id; stores of other clusters are rejected. 0 adopts the id of the first store
    /// that responds.
    pub cluster: u64,
    /// Deadline of an operation in milliseconds, including all retries.
    pub deadline_ms: u64,
    /// Timeout of one attempt in milliseconds, after which another store is tried. Capped by the operation's
    /// deadline.
    pub try_ms: u64,
    /// Lock TTL in milliseconds, counted from the start of the commit. If the client crashes, other writers
    /// of the keys wait this long. They may also roll back a commit that takes longer.
    pub lock_ms: u64,
    /// Which replicas serve reads.
    pub read_from: ReadFrom,
}

/// Which replicas serve reads. Consistency is the same for all: a follower first gets a ReadIndex from its
/// leader, which costs one more round trip.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ReadFrom {
    /// The leader.
    #[default]
    Leader,
    /// A random replica. Spreads the read load of a hot region.
    Any,
    /// Followers and learners. Keeps large scans away from leaders.
    Followers,
    /// Replicas in this zone, if there are any. Avoids cross-zone traffic for responses.
    Zone(String),
}

impl Default for ClusterOptions {
    fn default() -> Self {
        Self { cluster: 0, deadline_ms: 10_000, try_ms: 2_000, lock_ms: 3_000, read_from: ReadFrom::Leader }
    }
}

/// Capacity of the region cache. When full, the cache is cleared and refilled on demand.
pub(crate) const REGIONS_MAX: usize = 100_000;

/// Capacity of the store address cache. When full, the cache is cleared and refilled on demand.
pub(crate) const STORES_MAX: usize = 10_000;

/// Maximum number of keys in one request.
pub(crate) const REQUEST_KEYS_MAX: usize = 1024;

/// Maximum key and value bytes per request when an operation is split into several. A single pair may exceed
/// it.
pub(crate) const REQUEST_BYTES: usize = 1 << 20;

/// Maximum number of requests that one operation has in flight.
pub(crate) const CONCURRENT_REQUESTS_MAX: usize = 16;

/// Maximum number of requests that a transaction of at most [`REQUEST_BYTES`] has in flight.
pub(crate) const SMALL_REQUESTS_MAX: usize = 256;

/// Size limit for one-phase commit, in bytes. A larger write to one region uses two-phase commit with several
/// requests. A store accepts commands of twice this size.
pub(crate) const ONE_PHASE_BYTES: usize = 4 << 20;

/// Maximum size of one key plus its value, in bytes. It leaves room for the primary key within a store's 8
/// MiB command limit.
pub const PAIR_BYTES_MAX: usize = (8 << 20) - (256 << 10);

/// Maximum total size of a transaction's keys and values, in bytes.
pub(crate) const WRITE_BYTES_MAX: usize = 64 << 20;

/// Maximum number of timestamps in one TSO request.
pub(crate) const TSO_BATCH_MAX: u32 = 1 << 16;

/// Maximum number of transactions whose locks a reader remembers it may ignore. When the list is full, the
/// oldest entry is dropped; meeting that lock again costs another status check.
pub(crate) const BYPASSED_TXNS_MAX: usize = 1024;

/// Maximum number of background lock resolutions. Beyond it, a commit resolves its secondary locks before it
/// returns.
pub(crate) const BACKGROUND_MAX: usize = 256;

/// Initial retry backoff in milliseconds. It doubles with each retry, up to [`BACKOFF_MS_MAX`].
pub(crate) const BACKOFF_MS_MIN: u64 = 2;

/// Maximum retry backoff in milliseconds, unless a store asks for a longer delay.
pub(crate) const BACKOFF_MS_MAX: u64 = 100;

/// Number of redirects that an operation follows without backoff.
pub(crate) const REDIRECTS_MAX: u32 = 3;

/// An operation fails after this many access denials: one per replica, since a single store may have a bad
/// certificate.
pub(crate) const DENIALS_MAX: u32 = 5;

/// Hedging delay in milliseconds for requests that any store can serve: after this long without a response,
/// the next store is asked too.
pub(crate) const HEDGE_MS: u64 = 200;

/// Deadlock avoidance: how many milliseconds a transaction that holds locks waits for an older transaction's
/// lock before it aborts.
pub(crate) const DEADLOCK_WAIT_MS: u64 = 100;

/// Number of finished transactions whose status the client remembers. When the cache is full, the oldest
/// entry goes.
pub(crate) const FINISHED_TXNS_MAX: usize = 1024;

/// After meeting this many locks of a finished transaction, the client resolves its locks by region, not by
/// key. Listing a region's locks costs a round trip and a scan, which a small transaction does not repay.
pub(crate) const LOCKS_RESOLVED_BY_KEY: usize = 3;

const _: () = assert!(REQUEST_BYTES <= ONE_PHASE_BYTES && ONE_PHASE_BYTES <= WRITE_BYTES_MAX);
