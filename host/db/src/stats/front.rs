//! The Redis server's statistics.
//!
//! They contain no values. The metrics endpoint also leaves out the keys, unless `hot_ring_enabled` is set.

use std::collections::BTreeMap;

use nokv_core::engine::statistic::Statistic;
use nokv_core::engine::statistic::Unit::{Count, Micros, Moment, Nanos};
#[cfg(feature = "serde")]
use serde::{Deserialize, Serialize};

use super::declare::statistics;

statistics! {
    /// Call counts, latencies and the slow log of the Redis server.
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct RedisCommands {
        /// Commands executed since the server started.
        calls: u64 = Count.plain(),
        /// Total execution time of all commands.
        busy_ns: u64 = Nanos.plain(),
        /// The most frequently called commands, in descending order of calls.
        top: Vec<CommandTimes>,
        /// The slow log threshold. Absent if the slow log is disabled.
        slow_from_micros: Option<u64> = Micros.plain(),
        /// The latest slow commands, newest first.
        slow: Vec<SlowCommand>,
    }

    /// The call count and latency of one Redis command. Percentiles are at most 3% too high.
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct CommandTimes {
        /// The command name, such as `get` or `config|set`.
        command: String,
        /// Calls since the server started.
        calls: u64 = Count.plain(),
        /// The median latency.
        p50_ns: u64 = Nanos.plain(),
        /// The 99th percentile latency.
        p99_ns: u64 = Nanos.plain(),
    }

    /// A slow log entry without the command's values.
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct SlowCommand {
        /// When the command finished.
        at_unix: u64 = Moment.plain(),
        /// The command's execution time.
        micros: u64 = Micros.plain(),
        /// The command name, such as `get` or `config|set`.
        command: String,
        /// The command's first few keys, truncated if long. Bytes that are not text are escaped, as in
        /// `\xff`. Outside database 0, each begins like `db 3: `.
        keys: Vec<String>,
        /// The number of arguments that were omitted.
        hidden: u64 = Count.plain(),
    }

    /// Counters of the Redis server.
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct RedisSnapshot {
        /// Commands received by the Redis server.
        commands_total: u64 = Count.counter("nokv_redis_commands_total").info("total_commands_processed"),
        /// Redis commands that returned an error.
        errors_total: u64 = Count.counter("nokv_redis_errors_total").info("total_error_replies"),
        /// Open Redis client connections: `connected_clients` in `INFO`.
        connections_active: i64 = Count.gauge("nokv_redis_connections_active"),
        /// Accepted Redis client connections.
        connections_accepted: u64 =
            Count.counter("nokv_redis_connections_accepted_total").info("total_connections_received"),
        /// Redis commands received, by command name.
        commands_per_operation: BTreeMap<String, u64> =
            Count.counter("nokv_redis_operation_commands_total").by("operation"),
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
