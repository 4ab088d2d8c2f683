//! The metrics of a Redis server that are no part of the statistics snapshot.

use std::fmt::Write;

use nokv_db::stats::{RedisMetrics, RedisReplication, RedisWait};

use super::histogram;
use super::prometheus::sample;

/// Appends the latencies of a Redis server's commands, its replication, and the waits of its requests.
pub fn render_redis(text: &mut String, redis: Option<&dyn RedisMetrics>) {
    let Some(redis) = redis else { return };
    let help = "Execution time of Redis commands, as in INFO latencystats.";
    histogram::render(text, "nokv_redis_command_duration_seconds", help, "command", &redis.histograms());
    if let Some(replication) = redis.replication() {
        render_replication(text, replication);
    }
    let waits = redis.waits();
    if waits.by_cause.is_empty() {
        return;
    }
    let by_cause = |value: fn(&RedisWait) -> f64| {
        Vec::from_iter(waits.by_cause.iter().map(|wait| (Some(wait.cause), value(wait))))
    };
    for (name, kind, help, samples) in [
        (
            "nokv_redis_waiting_clients",
            "gauge",
            "Redis clients whose request is held up, by cause.",
            by_cause(|wait| wait.clients as f64),
        ),
        (
            "nokv_redis_wait_seconds_total",
            "counter",
            "Time for which Redis requests were held up, by cause; sampled ten times a second.",
            by_cause(|wait| wait.total_ms as f64 / 1e3),
        ),
        (
            "nokv_redis_cancelled_requests_total",
            "counter",
            "Redis requests that did not run because their clients had left.",
            vec![(None, waits.cancelled as f64)],
        ),
        (
            "nokv_redis_request_pool_bytes",
            "gauge",
            "Memory of large Redis requests and replies.",
            vec![(None, waits.pool_bytes as f64)],
        ),
        (
            "nokv_redis_longest_pause_seconds",
            "gauge",
            "Longest pause of the Redis connection thread since the start or CONFIG RESETSTAT.",
            vec![(None, waits.longest_pause_ms as f64 / 1e3)],
        ),
    ] {
        // Writing to a string does not fail.
        let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        for (cause, value) in samples {
            sample(
                text,
                name,
                "",
                cause.map(|cause| ("cause", cause.to_owned())).as_slice(),
                &value.to_string(),
            );
        }
    }
}

fn render_replication(text: &mut String, of: RedisReplication) {
    for (name, kind, help, value) in [
        (
            "nokv_redis_master_link_down",
            "gauge",
            "1 on a replica that does not follow its master.",
            of.is_link_down.into(),
        ),
        ("nokv_redis_replicas", "gauge", "Replicas that follow this server.", of.replicas),
        (
            "nokv_redis_replica_lag_bytes",
            "gauge",
            "Writes that the slowest replica has not acknowledged.",
            of.lag_bytes,
        ),
        (
            "nokv_redis_replica_lag_seconds",
            "gauge",
            "Age of the oldest write that a replica has not acknowledged.",
            of.lag_seconds,
        ),
        (
            "nokv_redis_full_syncs_total",
            "counter",
            "Full syncs begun, as a master or as a replica.",
            of.full_syncs,
        ),
        (
            "nokv_redis_backlog_disk_bytes",
            "gauge",
            "The part of the replication backlog that is on disk.",
            of.backlog_disk_bytes,
        ),
    ] {
        // Writing to a string does not fail.
        let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}");
    }
}
