//! The Redis server's statistics.
//!
//! They contain no values. The metrics endpoint also leaves out the keys, unless `hot_ring_enabled` is set.

use std::collections::BTreeMap;

use nokv_core::engine::figure::Unit::{Bytes, Count, Millis, Seconds};
use nokv_core::engine::figure::{Export, Figure};
#[cfg(feature = "serde")]
use serde::{Deserialize, Serialize};

use super::declare::figures;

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

figures! {
    /// Counters of the Redis server.
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct RedisSnapshot {
        /// Commands received by the Redis server.
        commands_total: u64 = Count.counter("nokv_redis_commands_total"),
        /// Redis commands that returned an error.
        errors_total: u64 = Count.counter("nokv_redis_errors_total"),
        /// Open Redis client connections.
        connections_active: i64 = Count.gauge("nokv_redis_connections_active"),
        /// Accepted Redis client connections.
        connections_accepted: u64 = Count.counter("nokv_redis_connections_accepted_total"),
        /// Redis commands received, by command name.
        commands_per_operation: BTreeMap<String, u64> =
            Count.counter("nokv_redis_operation_commands_total").by("operation"),
    }

    /// The requests of a Redis server that are held up.
    #[doc(hidden)]
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize))]
    pub struct RedisWaits {
        /// The waits for each cause.
        by_cause: Vec<RedisWait>,
        /// Redis requests that did not run because their clients had left.
        cancelled: u64 = Count.counter("nokv_redis_cancelled_requests_total").info("cancelled_requests"),
        /// Memory of large Redis requests and replies.
        pool_bytes: u64 = Bytes.gauge("nokv_redis_request_pool_bytes"),
        /// Longest pause of the Redis connection thread since the start or `CONFIG RESETSTAT`.
        longest_pause_ms: u64 = Millis.gauge("nokv_redis_longest_pause_seconds").info("longest_pause_ms"),
    }

    /// The clients that wait for one cause, and the time that all have waited for it.
    #[doc(hidden)]
    #[derive(Debug, Clone, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize))]
    pub struct RedisWait {
        /// What the requests wait for.
        cause: &'static str = Count.exported(Export::Label),
        /// Redis clients whose request is held up, by cause.
        clients: u64 = Count.gauge("nokv_redis_waiting_clients"),
        /// Time for which Redis requests were held up, by cause; sampled ten times a second.
        total_ms: u64 = Millis.counter("nokv_redis_wait_seconds_total"),
    }

    /// The keys of a Redis server, and their use. A gateway has its cluster's keys and size.
    #[doc(hidden)]
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize))]
    pub struct RedisKeyspace {
        /// Redis keys in all databases. Absent until they are counted: 0 would look like data loss.
        keys: Option<u64> = Count.gauge("nokv_redis_keys"),
        /// What has happened to the keys.
        #[serde(flatten)]
        counters: KeyCounters,
        /// The setting `maxmemory`; 0 without a limit.
        maxmemory_bytes: u64 = Bytes.gauge("nokv_redis_maxmemory_bytes"),
        /// Data size that counts against `maxmemory`. Absent without a limit, and until it is measured.
        maxmemory_used_bytes: Option<u64> = Bytes.gauge("nokv_redis_maxmemory_used_bytes"),
        /// For each database, the byte that its stored keys begin with. `SWAPDB` exchanges them.
        spaces: [u8; 16],
    }

    /// The events of a Redis server's keys since its start or `CONFIG RESETSTAT`.
    #[doc(hidden)]
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize))]
    pub struct KeyCounters {
        /// Keys deleted at their expiry.
        expired: u64 = Count.counter("nokv_redis_expired_keys_total").info("expired_keys"),
        /// Keys evicted for `maxmemory`.
        evicted: u64 = Count.counter("nokv_redis_evicted_keys_total").info("evicted_keys"),
        /// Reads that found their key.
        hits: u64 = Count.counter("nokv_redis_keyspace_hits_total").info("keyspace_hits"),
        /// Reads of a missing key.
        misses: u64 = Count.counter("nokv_redis_keyspace_misses_total").info("keyspace_misses"),
    }

    /// The replication links of a single Redis server.
    #[doc(hidden)]
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize))]
    pub struct RedisReplication {
        /// Whether the server is a replica that does not follow its master.
        is_link_down as "master_link_down": bool = Count.gauge("nokv_redis_master_link_down"),
        /// Replicas that follow this server.
        replicas: u64 = Count.gauge("nokv_redis_replicas"),
        /// Writes that the slowest replica has not acknowledged.
        lag_bytes as "replica_lag_bytes": u64 = Bytes.gauge("nokv_redis_replica_lag_bytes"),
        /// Age of the oldest write that a replica has not acknowledged.
        lag_seconds as "replica_lag_seconds": u64 = Seconds.gauge("nokv_redis_replica_lag_seconds"),
        /// Full syncs begun, as a master or as a replica.
        full_syncs: u64 = Count.counter("nokv_redis_full_syncs_total"),
        /// The part of the replication backlog that is on disk.
        backlog_disk_bytes: u64 = Bytes.gauge("nokv_redis_backlog_disk_bytes"),
    }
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
