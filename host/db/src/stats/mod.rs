//! Statistics and health of a database. Each field of [`StatsSnapshot`] and its parts is declared
//! once, with its definition, its unit and its metric.
//!
//! A snapshot is computed on request, from any thread. Counters are sharded by thread, so operations do not
//! contend on a shared cache line; see `nokv_core::engine::stats`.

use std::sync::Arc;

use nokv_core::manifest::ManifestState;
use nokv_core::{MemIndex, Vfs};
use nokv_vfs_std::StdFs;

use super::Db;
use crate::index::BuiltinIndex;
use crate::sync::{Mutex, RwLock};

mod collect;
mod declare;
mod forecast;
mod front;
mod health;
mod hot;
mod hot_key;
mod logs;
mod node;
mod process;
mod reads;
mod redis;
mod section;
mod snapshot;
mod tree;
mod writes;

pub use crate::hot::{HotReport, HotRingReport};
#[doc(hidden)]
pub use declare::{Scalar, Statistics, Visitor};
pub use front::{CommandTimes, LatencyHistogram, RedisCommands, RedisSnapshot, SlowCommand};
pub use health::Health;
pub use hot::{HotStatsSnapshot, RingSnapshot, ValueLogHotSnapshot};
pub use hot_key::HotKeyStat;
pub use logs::{
    RecordCounts, RecoverySnapshot, SegmentBytes, ValueLogGcSnapshot, ValueLogHead, ValueLogStatsSnapshot,
    WalStatsSnapshot,
};
pub use node::{RaftStatsSnapshot, RegionStatsSnapshot, TransportSnapshot};
pub use process::{BackupStatistics, ProcessStatistics};
pub use reads::{
    CacheDetail, CacheStatsSnapshot, LatencySnapshot, MemorySnapshot, MemoryUse, PinSnapshot, PinsSnapshot,
};
pub use redis::{
    KeyCounters, RedisActivity, RedisCounters, RedisKeyspace, RedisMaster, RedisReplication, RedisStatistics,
    RedisWaits,
};
pub use snapshot::{EngineSnapshot, StatsSnapshot};
pub use tree::{
    ColumnFamilySnapshot, CompactionStatsSnapshot, LevelBytes, LsmLevelStats, LsmStatsSnapshot, SpaceSnapshot,
};
pub use writes::{
    FlushStages, FlushStatsSnapshot, MemtableSnapshot, SeqSnapshot, StallSnapshot, WriteStatsSnapshot,
};

/// The source of the `region.*` statistics. The owner of the regions registers it with
/// [`StatsCollector::set_region_metrics`].
pub trait RegionMetrics: Send + Sync {
    /// The current number of regions in each state. Called for each statistics snapshot.
    fn counts(&self) -> RegionStatsSnapshot;

    /// The number of Raft group ids in the WAL under which the store logs its own records rather than a
    /// replica's. The `raft.group_count` statistic excludes them.
    fn own_log_groups(&self) -> u64 {
        0
    }
}

/// The source of the `redis.*` statistics. The Redis server registers it with
/// [`StatsCollector::set_redis_metrics`].
pub trait RedisMetrics: Send + Sync {
    /// The Redis server's current counters. Called for each statistics snapshot.
    fn counts(&self) -> RedisSnapshot;

    /// The most frequent commands and recent slow ones. Empty by default.
    fn commands(&self) -> RedisCommands {
        RedisCommands::default()
    }

    /// The latencies of each command that has been called. Empty by default.
    #[doc(hidden)]
    fn histograms(&self) -> Vec<LatencyHistogram> {
        Vec::new()
    }

    /// The server's other statistics; `None` by default, and until it has published them. A call makes a gateway
    /// fetch new key counts from its cluster.
    #[doc(hidden)]
    fn statistics(&self) -> Option<RedisStatistics> {
        None
    }
}

/// Statistics state outside the engine: the registered metric sources, and the samples for the write stall
/// forecast.
#[derive(Default)]
pub(super) struct HostStats {
    regions: RwLock<Option<Arc<dyn RegionMetrics>>>,
    redis: RwLock<Option<Arc<dyn RedisMetrics>>>,
    loads: Mutex<forecast::Loads>,
}

/// A handle for reading a database's statistics repeatedly. It keeps the database open.
///
/// There is no background collection: each snapshot is computed on request.
pub struct StatsCollector<V: Vfs = StdFs, I: MemIndex = BuiltinIndex> {
    db: Db<V, I>,
}

impl<V: Vfs, I: MemIndex> Clone for StatsCollector<V, I> {
    fn clone(&self) -> Self {
        Self { db: self.db.clone() }
    }
}

impl<V: Vfs, I: MemIndex> StatsCollector<V, I> {
    /// Computes a snapshot of the statistics, as [`Db::stats`] does.
    #[inline(never)]
    pub fn snapshot(&self) -> StatsSnapshot {
        self.db.stats()
    }

    /// Registers the source of the `region.*` statistics, replacing any previous one.
    pub fn set_region_metrics(&self, regions: Arc<dyn RegionMetrics>) {
        *self.db.inner.stats.regions.write() = Some(regions);
    }

    /// The Redis server's command statistics; `None` if no server is registered.
    pub fn redis_commands(&self) -> Option<RedisCommands> {
        let redis = self.db.inner.stats.redis.read().clone();
        redis.map(|redis| redis.commands())
    }

    /// The source of the `redis.*` statistics; `None` without a Redis server.
    #[doc(hidden)]
    pub fn redis_metrics(&self) -> Option<Arc<dyn RedisMetrics>> {
        self.db.inner.stats.redis.read().clone()
    }

    /// Registers the source of the `redis.*` statistics, replacing any previous one.
    pub fn set_redis_metrics(&self, redis: Arc<dyn RedisMetrics>) {
        *self.db.inner.stats.redis.write() = Some(redis);
    }
}

impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// Returns a handle for reading statistics and registering metric sources.
    pub fn info(&self) -> StatsCollector<V, I> {
        StatsCollector { db: self.clone() }
    }

    /// The current state of the manifest: column families, SSTables and the WAL replay point.
    pub fn manifest(&self) -> ManifestState {
        self.engine().manifest_state()
    }
}
