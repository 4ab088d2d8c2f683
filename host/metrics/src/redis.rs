//! The metrics of a Redis server that are no part of the statistics snapshot.

use nokv_db::stats::{RedisMetrics, RedisStatistics, Statistics};
use serde_json::{Value as Json, json};

use super::{histogram, statistics};

/// The value of `NoKV.Redis` in `/debug/vars`. Slow commands have their keys only with `shows_keys`.
pub fn redis_json(redis: &dyn RedisMetrics, shows_keys: bool) -> Json {
    let mut commands = redis.commands();
    for slow in commands.slow.iter_mut().filter(|_| !shows_keys) {
        slow.hidden += std::mem::take(&mut slow.keys).len() as u64;
    }
    let mut shown = json!(commands);
    if let (Json::Object(shown), Json::Object(statistics)) = (&mut shown, json!(redis.statistics())) {
        shown.extend(statistics);
    }
    shown
}

/// Appends the latencies of a Redis server's commands, and its other statistics.
pub fn render_redis(text: &mut String, redis: Option<&dyn RedisMetrics>) {
    let Some(redis) = redis else { return };
    let help = "Execution time of Redis commands, as in INFO latencystats.";
    histogram::render(text, "nokv_redis_command_duration_seconds", help, "command", &redis.histograms());
    statistics::render(text, RedisStatistics::STATISTICS, &json!(redis.statistics()));
}

#[cfg(test)]
mod tests {
    use nokv_db::stats::{KeyCounters, RedisKeyspace, RedisReplication, RedisSnapshot};

    use super::*;

    struct Published(RedisStatistics);

    impl RedisMetrics for Published {
        fn counts(&self) -> RedisSnapshot {
            RedisSnapshot::default()
        }

        fn statistics(&self) -> Option<RedisStatistics> {
            Some(self.0.clone())
        }
    }

    #[test]
    fn keyspace_statistics_are_shown_unless_they_are_unknown() {
        let counters = KeyCounters { hits: 4, misses: 3, expired: 2, evicted: 0 };
        let keyspace = RedisKeyspace { keys: Some(5), counters, ..Default::default() };
        let redis = Published(RedisStatistics { keyspace, ..Default::default() });
        let mut text = String::new();
        render_redis(&mut text, Some(&redis));
        for line in ["keys 5", "keyspace_hits_total 4", "keyspace_misses_total 3", "expired_keys_total 2"] {
            assert!(text.contains(&format!("\nnokv_redis_{line}\n")), "{line}: {text}");
        }
        assert!(!text.contains("maxmemory_used_bytes"), "{text}");
        let shown = redis_json(&redis, false);
        assert_eq!((&shown["keyspace"]["keys"], &shown["keyspace"]["hits"]), (&json!(5), &json!(4)));
        assert_eq!(shown.get("replication"), None);
    }

    #[test]
    fn the_page_gets_the_lag_of_replicas() {
        let replication = Some(RedisReplication {
            replicas: 2,
            lag_bytes: 300,
            lag_seconds: 4,
            role: "master",
            ..Default::default()
        });
        let redis = Published(RedisStatistics { replication, ..Default::default() });
        let wanted = json!({
            "master_link_down": false, "replicas": 2, "replica_lag_bytes": 300, "replica_lag_seconds": 4,
            "full_syncs": 0, "backlog_disk_bytes": 0, "role": "master",
        });
        assert_eq!(redis_json(&redis, false)["replication"], wanted);
    }
}
