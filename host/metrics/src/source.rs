//! The interface through which the metrics server reads a database or a cluster.

use std::pin::Pin;
use std::time::Instant;

use nokv_core::{MemIndex, Vfs};
use nokv_db::Db;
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

/// Below this much free disk space, `/health` has a warning.
const LOW_SPACE_BYTES: u64 = 1 << 30;

/// The health as the server shows it.
pub struct Condition {
    /// False if `/health` should return 503. A database that was opened read-only is healthy.
    pub is_healthy: bool,
    /// The body of `/health`.
    pub health: Json,
}

/// The data that a request needs, so that a source polls other processes only when necessary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// [`Source::condition`].
    Health,
    /// [`Source::why_unready`].
    Ready,
    /// [`Source::add_metrics`].
    Metrics,
    /// [`Source::more`].
    More,
}

/// A provider of statistics and health for the metrics server.
pub trait Source: Send + Sync {
    /// Called before the other methods, so that a source can poll other processes first. Many requests may call it at
    /// once, so the source must bound that work.
    fn refresh(&self, _need: Need) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(std::future::ready(()))
    }

    /// The statistics; `None` once the database is closed.
    fn stats(&self) -> Option<Json>;
    /// The health.
    fn condition(&self) -> Condition;
    /// The summary of its cluster that a node adds to `/health`.
    fn cluster(&self) -> Option<Json> {
        None
    }
    /// Why the process needs a restart, if it does. Never depends on another process.
    fn why_dead(&self) -> Option<String> {
        let Condition { is_healthy, health } = self.condition();
        (!is_healthy).then(|| health["cause"].as_str().unwrap_or("the database is closed").to_owned())
    }
    /// Why the process should get no requests now, if it should not.
    fn why_unready(&self) -> Option<String> {
        self.why_dead()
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
    json!({
        "pid": std::process::id(),
        "version": env!("CARGO_PKG_VERSION"),
        "work_dir": dir,
        "served_ms": u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX),
    })
}

/// The source for a local database.
pub struct Handle<V: Vfs, I: MemIndex> {
    db: Db<V, I>,
    since: Instant,
}

impl<V: Vfs, I: MemIndex> Handle<V, I> {
    /// Reports on `db`. The uptime starts now.
    pub fn new(db: Db<V, I>) -> Self {
        Self { db, since: Instant::now() }
    }

    /// The free space of the database's file system, if that is known.
    fn free_bytes(&self) -> Option<u64> {
        let engine = self.db.engine();
        engine.fs().free_space(engine.dir()).ok().filter(|free| *free != u64::MAX)
    }
}

impl<V: Vfs, I: MemIndex> Source for Handle<V, I> {
    fn stats(&self) -> Option<Json> {
        if self.db.is_closed() {
            return None;
        }
        serde_json::to_value(self.db.stats()).ok()
    }

    fn condition(&self) -> Condition {
        let health = self.db.health();
        let is_healthy = health.cause.is_none() && !self.db.is_closed();
        let mut shown = serde_json::to_value(health).unwrap_or_else(|_| json!({}));
        shown["closed"] = self.db.is_closed().into();
        shown["read_only"] = self.db.options().read_only.into();
        let low = self.free_bytes().filter(|free| *free < LOW_SPACE_BYTES);
        shown["warnings"] =
            low.iter().map(|free| format!("only {} MiB of disk space are free", free >> 20)).collect();
        Condition { is_healthy, health: shown }
    }

    fn process(&self) -> Json {
        process(self.db.engine().dir(), self.since)
    }

    fn add_metrics(&self, text: &mut String) {
        if let Some(free) = self.free_bytes() {
            let help = "Free space on the file system of the database.";
            super::prometheus::gauge(text, "nokv_disk_free_bytes", help, "", &[(0, free as f64)]);
        }
        super::redis::render_redis(text, self.db.info().redis_metrics().as_deref());
    }

    fn more(&self) -> Vec<(&'static str, Json)> {
        let redis = self.db.info().redis_commands().and_then(|redis| serde_json::to_value(redis).ok());
        redis.map(|redis| (REDIS_KEY, redis)).into_iter().collect()
    }
}
