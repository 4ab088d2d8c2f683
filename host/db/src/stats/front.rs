//! The Redis server's command statistics: the most frequent commands and recent slow ones.
//!
//! They contain no values. The metrics endpoint also leaves out the keys, unless `hot_ring_enabled` is set.

#[cfg(feature = "serde")]
use serde::{Deserialize, Serialize};

/// Call counts, latencies and the slow log of the Redis server.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct RedisCommands {
    /// Commands executed since the server started.
    pub calls: u64,
    /// Total execution time of all commands, in nanoseconds.
    pub busy_ns: u64,
    /// The most frequently called commands, in descending order of calls.
    pub top: Vec<CommandTimes>,
    /// The slow log threshold in microseconds; `None` if the slow log is disabled.
    pub slow_from_micros: Option<u64>,
    /// The latest slow commands, newest first.
    pub slow: Vec<SlowCommand>,
}

/// The call count and latency of one Redis command. Percentiles are at most 3% too high.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct CommandTimes {
    /// The command name, such as `get` or `config|set`.
    pub command: String,
    /// Calls since the server started.
    pub calls: u64,
    /// The median latency in nanoseconds.
    pub p50_ns: u64,
    /// The 99th percentile latency in nanoseconds.
    pub p99_ns: u64,
}

/// A slow log entry without the command's values.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct SlowCommand {
    /// When the command finished, in seconds since the Unix epoch.
    pub at_unix: u64,
    /// The command's execution time in microseconds.
    pub micros: u64,
    /// The command name, such as `get` or `config|set`.
    pub command: String,
    /// The command's first few keys, truncated if long. Bytes that are not text are escaped, as in `\xff`.
    /// Outside database 0, each begins like `db 3: `.
    pub keys: Vec<String>,
    /// The number of arguments that were omitted.
    pub hidden: u64,
}

/// The requests of a Redis server that are held up.
#[doc(hidden)]
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RedisWaits {
    pub by_cause: Vec<RedisWait>,
    /// The requests that were cancelled because their clients had left.
    pub cancelled: u64,
    /// The memory of large requests and replies.
    pub pool_bytes: u64,
    /// The longest time for which the connection thread did not get to new work.
    pub longest_pause_ms: u64,
}

/// The keys of a Redis server, and their use. A gateway has its cluster's keys and size.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize))]
pub struct RedisKeyspace {
    /// The number of keys in all databases; `None` until they are counted.
    pub keys: Option<u64>,
    pub hits: u64,
    pub misses: u64,
    pub expired: u64,
    pub evicted: u64,
    /// The `maxmemory` limit; 0 without a limit.
    pub maxmemory_bytes: u64,
    /// The data size that counts against the limit; `None` without one, and until it is measured.
    pub maxmemory_used_bytes: Option<u64>,
    /// For each database, the byte that its stored keys begin with. `SWAPDB` exchanges them.
    pub spaces: [u8; 16],
}

/// The replication links of a single Redis server.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RedisReplication {
    /// Whether the server is a replica that does not follow its master's stream.
    pub is_link_down: bool,
    /// The number of this server's replicas that follow its stream. The next two fields give their greatest
    /// lag.
    pub replicas: u64,
    pub lag_bytes: u64,
    pub lag_seconds: u64,
    /// The number of full syncs, sent or received.
    pub full_syncs: u64,
    pub backlog_disk_bytes: u64,
}

/// The clients that wait for one cause, and the time that all have waited for it.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RedisWait {
    pub cause: &'static str,
    pub clients: u64,
    pub total_ms: u64,
}

/// The durations of one kind of operation since the start of a server.
#[doc(hidden)]
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LatencyHistogram {
    /// The kind of operation.
    pub name: String,
    /// For each non-empty bucket in ascending order: its upper bound in nanoseconds, and the count up to that
    /// bound.
    pub cumulative: Vec<(u64, u64)>,
    /// The sum of the durations, in nanoseconds.
    pub sum_ns: u64,
}
