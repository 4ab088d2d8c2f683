//! The statistics that a Redis server publishes twice a second, for Prometheus, `/debug/vars` and the status page.
//!
//! Its `INFO` has those with a name there. To count an event, add a field to [`RedisCounters`] and increment it.
//! A statistic that is too expensive to publish is declared at its section of `INFO` instead.

use std::collections::BTreeMap;

use nokv_core::engine::statistic::Statistic;
use nokv_core::engine::statistic::Unit::{Bytes, BytesPerSecond, Count, Identifier, Millis, Seconds};
#[cfg(feature = "serde")]
use serde::Serialize;

use super::declare::statistics;

statistics! {
    /// All that a Redis server publishes, besides the statistics of its commands.
    #[doc(hidden)]
    #[derive(Debug, Clone, Default, PartialEq)]
    #[cfg_attr(feature = "serde", derive(Serialize))]
    pub struct RedisStatistics {
        /// The keys.
        keyspace: RedisKeyspace,
        /// Absent on a gateway.
        #[serde(skip_serializing_if = "Option::is_none")]
        replication: Option<RedisReplication>,
        /// The counters of events.
        counters: RedisCounters,
        /// Rates, and what other parts of the server count.
        activity: RedisActivity,
        /// The requests that are held up.
        waits: RedisWaits,
    }

    /// The events of a Redis server since its start or `CONFIG RESETSTAT`.
    #[doc(hidden)]
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize))]
    pub struct RedisCounters {
        /// Bytes received from clients.
        bytes_in: u64 = Bytes.info("total_net_input_bytes"),
        /// Bytes sent to clients.
        bytes_out: u64 = Bytes.info("total_net_output_bytes"),
        /// Connections that were refused.
        refused: u64 = Count.info("rejected_connections"),
        /// Clients disconnected by `maxmemory-clients`.
        evicted_clients: u64 = Count.info("evicted_clients"),
        /// Redis requests that did not run because their clients had left.
        cancelled: u64 = Count.counter("nokv_redis_cancelled_requests_total").info("cancelled_requests"),
        /// Longest pause of the Redis connection thread since the start or `CONFIG RESETSTAT`.
        longest_pause_ms: u64 = Millis.gauge("nokv_redis_longest_pause_seconds").info("longest_pause_ms"),
        /// Full syncs that replicas have asked for.
        full_syncs: u64 = Count.info("sync_full"),
        /// Partial resyncs that this server has accepted.
        partial_syncs: u64 = Count.info("sync_partial_ok"),
        /// Partial resyncs that this server has refused.
        partial_syncs_refused: u64 = Count.info("sync_partial_err"),
        /// Reads that an I/O thread prepared, and whose result was used.
        prepared_reads_used: u64 = Count.info("prepared_reads_used"),
        /// Reads that an I/O thread prepared, and whose result was no longer valid.
        prepared_reads_dropped: u64 = Count.info("prepared_reads_dropped"),
        /// Failed logins.
        auth_denied: u64 = Count.info("acl_access_denied_auth"),
        /// Commands that the user's ACL rules do not allow.
        commands_denied: u64 = Count.info("acl_access_denied_cmd"),
        /// Commands with a key that the user's ACL rules do not allow.
        keys_denied: u64 = Count.info("acl_access_denied_key"),
        /// Commands with a channel that the user's ACL rules do not allow.
        channels_denied: u64 = Count.info("acl_access_denied_channel"),
    }

    /// The rates of a Redis server, and the counters that its parts keep themselves.
    #[doc(hidden)]
    #[derive(Debug, Clone, Default, PartialEq)]
    #[cfg_attr(feature = "serde", derive(Serialize))]
    pub struct RedisActivity {
        /// Commands per second, over the last 1.6 seconds.
        commands_per_second: u64 = Count.info("instantaneous_ops_per_sec"),
        /// Traffic from clients, over the last 1.6 seconds.
        bytes_in_per_second: f64 = BytesPerSecond.info("instantaneous_input_kbps"),
        /// Traffic to clients, over the last 1.6 seconds.
        bytes_out_per_second: f64 = BytesPerSecond.info("instantaneous_output_kbps"),
        /// Commands that a gateway has run at the leader of a region.
        at_leaders: Option<u64> = Count.info("commands_at_leaders"),
        /// Commands that a gateway has run itself, by reason.
        in_gateway: BTreeMap<&'static str, u64> = Count.info("commands_in_gateway_").by("reason"),
        /// Fields of hashes deleted at their expiry.
        expired_fields: u64 = Count.info("expired_fields"),
        /// Scripts evicted from the script cache.
        evicted_scripts: u64 = Count.info("evicted_scripts"),
        /// Time for which Redis requests were held up, by cause; sampled ten times a second.
        waited_ms: BTreeMap<&'static str, u64> =
            Millis.counter("nokv_redis_wait_seconds_total").info("total_wait_ms_").by("cause"),
    }

    /// The requests of a Redis server that are held up.
    #[doc(hidden)]
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize))]
    pub struct RedisWaits {
        /// Redis clients whose request is held up, by cause.
        clients: BTreeMap<&'static str, u64> =
            Count.gauge("nokv_redis_waiting_clients").info("waiting_clients_").by("cause"),
        /// Memory of large Redis requests and replies.
        pool_bytes: u64 = Bytes.gauge("nokv_redis_request_pool_bytes").info("request_pool_bytes"),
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
        counters: KeyCounters = Statistic::FLAT,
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
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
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
        /// `master` or `replica`.
        role: &'static str,
        /// Absent on a master.
        #[serde(skip_serializing_if = "Option::is_none")]
        master: Option<RedisMaster>,
    }

    /// What a replica knows of its master. Only the master knows how much has yet to arrive.
    #[doc(hidden)]
    #[derive(Debug, Clone, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize))]
    pub struct RedisMaster {
        /// The master's host.
        host: String,
        /// The master's port.
        port: u16 = Identifier.plain(),
        /// `up`, `syncing` or `down`.
        link: &'static str,
        /// Time since anything arrived from this master. Absent if nothing has.
        silent_seconds: Option<u64> = Seconds.plain(),
        /// Writes that have arrived from the master, and wait to be applied.
        unapplied_bytes: u64 = Bytes.plain(),
    }
}
