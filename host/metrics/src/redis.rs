//! The metrics of a Redis server that are no part of the statistics snapshot.

use std::fmt::Write;

use nokv_db::stats::{RedisMetrics, RedisWait};

use super::histogram;
use super::prometheus::sample;

/// Appends the latencies of a Redis server's commands, and the waits of its requests.
pub fn render_redis(text: &mut String, redis: Option<&dyn RedisMetrics>) {
    let Some(redis) = redis else { return };
    let help = "Execution time of Redis commands, as in INFO latencystats.";
    histogram::render(text, "nokv_redis_command_duration_seconds", help, "command", &redis.histograms());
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
