//! The metrics of a Redis server that are no part of the statistics snapshot.

use nokv_db::stats::{Figures, KeyCounters, RedisKeyspace, RedisMetrics, RedisReplication, RedisWaits};
use serde_json::{Value as Json, json};

use super::{figures, histogram};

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
        shown["replication"] = json!(replication);
    }
    shown
}

/// Appends the latencies of a Redis server's commands, its keys, its replication, and the waits of its
/// requests.
pub fn render_redis(text: &mut String, redis: Option<&dyn RedisMetrics>) {
    let Some(redis) = redis else { return };
    let help = "Execution time of Redis commands, as in INFO latencystats.";
    histogram::render(text, "nokv_redis_command_duration_seconds", help, "command", &redis.histograms());

    let keyspace = json!(redis.keyspace());
    figures::render(text, RedisKeyspace::FIGURES, &keyspace);
    figures::render(text, KeyCounters::FIGURES, &keyspace);
    figures::render(text, RedisReplication::FIGURES, &json!(redis.replication()));
    let waits = redis.waits();
    if !waits.by_cause.is_empty() {
        figures::render(text, RedisWaits::FIGURES, &json!(waits));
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
            let counters = KeyCounters { hits: 4, misses: 3, expired: 2, evicted: 0 };
            Some(RedisKeyspace { keys: Some(5), counters, ..Default::default() })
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
        let keyspace = &redis_json(&Unlimited, false)["keyspace"];
        assert_eq!((&keyspace["keys"], &keyspace["hits"]), (&json!(5), &json!(4)));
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
        let wanted = json!({
            "master_link_down": false, "replicas": 2, "replica_lag_bytes": 300, "replica_lag_seconds": 4,
            "full_syncs": 0, "backlog_disk_bytes": 0,
        });
        assert_eq!(redis_json(&Master, false)["replication"], wanted);
        assert_eq!(redis_json(&Unlimited, false).get("replication"), None);
    }
}
