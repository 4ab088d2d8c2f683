//! The metrics of a Redis server that are no part of the statistics snapshot.

use nokv_db::stats::{RedisKeyspace, RedisMetrics, RedisReplication, RedisWait};
use serde_json::{Value as Json, json};

use super::histogram;
use super::prometheus::{head, sample};

/// The value of `NoKV.Redis` in `/debug/vars`. Slow commands have their keys only with `shows_keys`.
pub fn redis_json(redis: &dyn RedisMetrics, shows_keys: bool) -> Json {
    let mut commands = redis.commands();
    for slow in commands.slow.iter_mut().filter(|_| !shows_keys) {
        slow.hidden += std::mem::take(&mut slow.keys).len() as u64;
    }
    let mut shown = json!(commands);
    if let Some(keyspace) = redis.keyspace() {
        shown["keyspace"] = json!(keyspace);
    }
    if let Some(replication) = redis.replication() {
        shown["replication"] = json!({
            "replicas": replication.replicas,
            "replica_lag_bytes": replication.lag_bytes,
            "replica_lag_seconds": replication.lag_seconds,
        });
    }
    shown
}

/// Appends the latencies of a Redis server's commands, its keys, its replication, and the waits of its
/// requests.
pub fn render_redis(text: &mut String, redis: Option<&dyn RedisMetrics>) {
    let Some(redis) = redis else { return };
    let help = "Execution time of Redis commands, as in INFO latencystats.";
    histogram::render(text, "nokv_redis_command_duration_seconds", help, "command", &redis.histograms());

    if let Some(keyspace) = redis.keyspace() {
        render_keyspace(text, keyspace);
    }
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
        head(text, name, kind, help);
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

fn render_keyspace(text: &mut String, of: RedisKeyspace) {
    for (name, kind, help, value) in [
        ("nokv_redis_keys", "gauge", "Redis keys in all databases.", of.keys),
        ("nokv_redis_keyspace_hits_total", "counter", "Reads that found their key.", Some(of.hits)),
        ("nokv_redis_keyspace_misses_total", "counter", "Reads of a missing key.", Some(of.misses)),
        ("nokv_redis_expired_keys_total", "counter", "Keys deleted at their expiry.", Some(of.expired)),
        ("nokv_redis_evicted_keys_total", "counter", "Keys evicted for maxmemory.", Some(of.evicted)),
        (
            "nokv_redis_maxmemory_bytes",
            "gauge",
            "The setting maxmemory; 0 without a limit.",
            Some(of.maxmemory_bytes),
        ),
        (
            "nokv_redis_maxmemory_used_bytes",
            "gauge",
            "Data size that counts against maxmemory.",
            of.maxmemory_used_bytes,
        ),
    ] {
        // An unknown figure is left out: 0 keys would look like data loss.
        if let Some(value) = value {
            head(text, name, kind, help);
            sample(text, name, "", &[], &value.to_string());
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
        head(text, name, kind, help);
        sample(text, name, "", &[], &value.to_string());
    }
}

#[cfg(test)]
mod tests {
    use nokv_db::stats::RedisSnapshot;

    use super::*;

    struct Unlimited;

    impl RedisMetrics for Unlimited {
        fn counts(&self) -> RedisSnapshot {
            RedisSnapshot::default()
        }

        fn keyspace(&self) -> Option<RedisKeyspace> {
            Some(RedisKeyspace { keys: Some(5), hits: 4, misses: 3, expired: 2, ..Default::default() })
        }
    }

    #[test]
    fn keyspace_figures_are_shown_unless_they_are_unknown() {
        let mut text = String::new();
        render_redis(&mut text, Some(&Unlimited));
        for line in ["keys 5", "keyspace_hits_total 4", "keyspace_misses_total 3", "expired_keys_total 2"] {
            assert!(text.contains(&format!("\nnokv_redis_{line}\n")), "{line}: {text}");
        }
        assert!(!text.contains("maxmemory_used_bytes"), "{text}");
        assert_eq!(redis_json(&Unlimited, false)["keyspace"]["keys"], 5);
    }

    struct Master;

    impl RedisMetrics for Master {
        fn counts(&self) -> RedisSnapshot {
            RedisSnapshot::default()
        }

        fn replication(&self) -> Option<RedisReplication> {
            Some(RedisReplication { replicas: 2, lag_bytes: 300, lag_seconds: 4, ..Default::default() })
        }
    }

    #[test]
    fn the_page_gets_the_lag_of_replicas() {
        let wanted = json!({"replicas": 2, "replica_lag_bytes": 300, "replica_lag_seconds": 4});
        assert_eq!(redis_json(&Master, false)["replication"], wanted);
        assert_eq!(redis_json(&Unlimited, false).get("replication"), None);
    }
}
