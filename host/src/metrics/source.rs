//! What the server asks of a database or of a cluster, without its types.

use std::pin::Pin;
use std::time::Instant;

use nokv_core::{MemIndex, Vfs};
use serde_json::{Value as Json, json};

use crate::Db;

/// The key of the statistics in `/debug/vars`.
pub const STATS_KEY: &str = "NoKV.Stats";
/// The key of the health in `/debug/vars`.
pub const HEALTH_KEY: &str = "NoKV.Health";
/// The key of what is known of the process in `/debug/vars`.
pub const PROCESS_KEY: &str = "NoKV.Process";
/// The key of the Redis server's commands in `/debug/vars`: times, and slow ones. Left out without a server.
pub const REDIS_KEY: &str = "NoKV.Redis";
/// The key of a cluster's nodes and regions in `/debug/vars`; left out by processes of no cluster.
pub const CLUSTER_KEY: &str = "NoKV.Cluster";

/// The health as the server shows it.
pub(crate) struct Condition {
    /// Is it well? A database that was opened read-only is.
    pub(crate) is_healthy: bool,
    /// The whole of it.
    pub(crate) health: Json,
}

/// For what a source has to know how other processes are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    /// Its own health.
    Health,
    /// [`Source::add_metrics`].
    Metrics,
    /// [`Source::more`].
    More,
}

/// Where the answers come from.
pub(crate) trait Source: Send + Sync {
    /// Called before the others, for sources that have to ask other processes first.
    fn refresh(&self, _need: Need) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(std::future::ready(()))
    }

    /// The statistics; `None` once the database is closed.
    fn stats(&self) -> Option<Json>;
    /// The health.
    fn condition(&self) -> Condition;
    /// Process id, version, directory, time served.
    fn process(&self) -> Json;
    /// Adds to `/metrics` what is in no statistics.
    fn add_metrics(&self, _text: &mut String) {}
    /// Other keys of `/debug/vars`.
    fn more(&self) -> Vec<(&'static str, Json)>;
}

/// What is known of this process, which serves a directory since then.
pub(crate) fn process(dir: &str, since: Instant) -> Json {
    json!({
        "pid": std::process::id(),
        "version": env!("CARGO_PKG_VERSION"),
        "work_dir": dir,
        "served_ms": u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX),
    })
}

/// A database.
pub(crate) struct Handle<V: Vfs, I: MemIndex> {
    db: Db<V, I>,
    since: Instant,
}

impl<V: Vfs, I: MemIndex> Handle<V, I> {
    pub(crate) fn new(db: Db<V, I>) -> Self {
        Self { db, since: Instant::now() }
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
        Condition { is_healthy, health: shown }
    }

    fn process(&self) -> Json {
        process(self.db.engine().dir(), self.since)
    }

    fn more(&self) -> Vec<(&'static str, Json)> {
        let redis = self.db.info().redis_commands().and_then(|redis| serde_json::to_value(redis).ok());
        redis.map(|redis| (REDIS_KEY, redis)).into_iter().collect()
    }
}
