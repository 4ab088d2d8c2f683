//! The interface through which the metrics server reads a database or a cluster.

use std::pin::Pin;
use std::time::Instant;

use nokv_core::{MemIndex, Vfs};
use nokv_db::internal::conditions::Condition;
use nokv_db::stats::ProcessStatistics;
use nokv_db::{CfId, Db};
use serde_json::{Value as Json, json};

/// The key of the statistics in `/debug/vars`.
pub const STATS_KEY: &str = "NoKV.Stats";
/// The key of the health in `/debug/vars`.
pub const HEALTH_KEY: &str = "NoKV.Health";
/// The key of the process information in `/debug/vars`.
pub const PROCESS_KEY: &str = "NoKV.Process";
/// The key of the Redis command latencies and slow log in `/debug/vars`. Absent without a Redis server.
pub const REDIS_KEY: &str = "NoKV.Redis";
/// The key of a cluster's nodes and regions in `/debug/vars`. Absent outside a cluster.
pub const CLUSTER_KEY: &str = "NoKV.Cluster";
/// The key of the continuous backup's state in `/debug/vars`. Absent without one.
pub const BACKUP_KEY: &str = "NoKV.Backup";

/// The data that a request needs, so that a source polls other processes only when necessary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// `/health`.
    Health,
    /// `/ready`.
    Ready,
    /// [`Source::add_metrics`].
    Metrics,
    /// [`Source::more`].
    More,
}

/// A provider of statistics and health for the metrics server.
pub trait Source: Send + Sync {
    /// Called before the other methods, so that a source can poll other processes first. Many requests may
    /// call it at once, so the source must bound that work.
    fn refresh(&self, _need: Need) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(std::future::ready(()))
    }

    /// The statistics; `None` once the database is closed.
    fn stats(&self) -> Option<Json>;
    /// Returns the source's own conditions, without those of the process's reporters.
    fn conditions(&self) -> Vec<Condition>;
    /// The fields of `/health` that do not derive from the conditions.
    fn health(&self) -> Json;
    /// The summary of its cluster that a node adds to `/health`.
    fn cluster(&self) -> Option<Json> {
        None
    }
    /// Returns the process id, version, directory and uptime.
    fn process(&self) -> Json;
    /// Appends metrics that are not derived from the statistics.
    fn add_metrics(&self, _text: &mut String) {}
    /// Other keys of `/debug/vars`.
    fn more(&self) -> Vec<(&'static str, Json)>;
}

/// Returns the process information for `/debug/vars`. `since` is when the process began serving `dir`.
pub fn process(dir: &str, since: Instant) -> Json {
    let memory = nokv_db::internal::PROCESS_MEMORY.get();
    json!(ProcessStatistics {
        memory_budget_bytes: memory.map(|memory| memory.budget_bytes),
        heap_bytes: memory.and_then(|memory| (memory.heap_bytes)()),
        pid: std::process::id(),
        version: env!("CARGO_PKG_VERSION"),
        work_dir: dir.to_owned(),
        served_ms: u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX),
    })
}

/// The source for a local database.
pub struct Handle<V: Vfs, I: MemIndex> {
    db: Db<V, I>,
    since: Instant,
    /// Whether another part of the process logs the database's conditions.
    is_logged: bool,
}

impl<V: Vfs, I: MemIndex> Handle<V, I> {
    /// Reports on `db`. The uptime starts now.
    pub fn new(db: Db<V, I>) -> Self {
        Self { db, since: Instant::now(), is_logged: false }
    }

    /// Reports on `db` as [`Handle::new`] does, but leaves the logging of its conditions to the process's
    /// [`StorageLog`](super::storage::StorageLog).
    pub fn beside_log(db: Db<V, I>) -> Self {
        Self { is_logged: true, ..Self::new(db) }
    }

    /// The free space of the database's file system, if that is known.
    fn free_bytes(&self) -> Option<u64> {
        self.db.engine().free_bytes()
    }
}

impl<V: Vfs, I: MemIndex> Source for Handle<V, I> {
    fn stats(&self) -> Option<Json> {
        if self.db.is_closed() {
            return None;
        }
        let hot = self.db.hot_report();
        let families = self.db.cfs();
        let mut stats = serde_json::to_value(self.db.stats_with(hot.clone())).ok()?;
        for (list, ring) in [
            ("/hot/read_keys", hot.read),
            ("/hot/write_keys", hot.write),
            ("/engine/value_log_hot/keys", hot.value_log),
        ] {
            let entries = stats.pointer_mut(list).and_then(Json::as_array_mut).into_iter().flatten();
            for (entry, hot) in entries.zip(ring.unwrap_or_default().top) {
                if let Some((name, _)) =
                    families.iter().find(|(_, id)| *id == hot.key.cf && *id != CfId::DEFAULT)
                {
                    entry["cf"] = name.as_str().into();
                }
            }
        }
        Some(stats)
    }

    fn conditions(&self) -> Vec<Condition> {
        let all = super::storage::conditions(&self.db);
        if self.is_logged { all.into_iter().map(Condition::unlogged).collect() } else { all }
    }

    fn health(&self) -> Json {
        let mut shown = serde_json::to_value(self.db.health()).unwrap_or_else(|_| json!({}));
        shown["closed"] = self.db.is_closed().into();
        shown["read_only"] = self.db.options().read_only.into();
        shown
    }

    fn process(&self) -> Json {
        process(self.db.engine().dir(), self.since)
    }

    fn add_metrics(&self, text: &mut String) {
        if let Some(free) = self.free_bytes() {
            let help = "Free space on the file system of the database.";
            super::prometheus::gauge(text, "nokv_disk_free_bytes", help, "", &[(0, free as f64)]);
        }
        let pace = self.db.background_pace().unwrap_or(0) as f64;
        let help = "Bytes a second that the pace lets background work write; 0 while it sets no limit.";
        super::prometheus::gauge(text, "nokv_background_pace_bytes_per_second", help, "", &[(0, pace)]);
        let debt = self.db.engine().backlog().debt_bytes() as f64;
        let help = "Estimated bytes that flushes, compactions and value-log GC have yet to write.";
        super::prometheus::gauge(text, "nokv_background_debt_bytes", help, "", &[(0, debt)]);
        super::redis::render_redis(text, self.db.info().redis_metrics().as_deref());
    }

    fn more(&self) -> Vec<(&'static str, Json)> {
        let redis = self.db.info().redis_metrics();
        let shows_keys = self.db.options().hot_ring_enabled;
        redis.map(|redis| (REDIS_KEY, super::redis::redis_json(&*redis, shows_keys))).into_iter().collect()
    }
}
