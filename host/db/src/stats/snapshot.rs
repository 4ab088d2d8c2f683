//! The statistics snapshot that [`crate::Db::stats`] returns and that is served as JSON.
//!
//! 1. JSON field names are exactly those of the Go original. Additions are under `engine`.
//! 2. A field is omitted only where the original omits it when empty. No number is NaN or infinite.
//! 3. Deserialisation treats missing fields as 0 and ignores unknown ones, so a tool can read an older or
//!    newer process.

use std::collections::BTreeMap;

use nokv_core::engine::CounterValues;
use nokv_core::engine::statistic::Unit::{Count, Nanos};
use nokv_core::engine::statistic::{Export, Statistic};
#[cfg(feature = "serde")]
use serde::{Deserialize, Serialize};

use super::declare::statistics;
use super::{
    CacheDetail, CacheStatsSnapshot, CompactionStatsSnapshot, FlushStages, FlushStatsSnapshot,
    HotStatsSnapshot, LatencySnapshot, LevelBytes, LsmLevelStats, LsmStatsSnapshot, MemorySnapshot,
    MemtableSnapshot, PinsSnapshot, RaftStatsSnapshot, RecoverySnapshot, RedisSnapshot, RegionStatsSnapshot,
    SegmentBytes, SeqSnapshot, SpaceSnapshot, StallSnapshot, TransportSnapshot, ValueLogHotSnapshot,
    ValueLogStatsSnapshot, WalStatsSnapshot, WriteStatsSnapshot,
};

statistics! {
    /// A snapshot of a database's statistics.
    ///
    /// Counters, totals, means and maxima cover the time since the database was opened, and are 0 before the
    /// first event. Other fields describe the current state. Sources are read one after another, so under
    /// load two numbers may be a few operations apart.
    #[derive(Debug, Clone, Default, PartialEq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct StatsSnapshot {
        /// Entries in SSTables and memtables, including old versions, tombstones and expired entries; not a
        /// key count.
        entries: i64 = Count.gauge("nokv_entries"),
        /// The memtable flush queue and flush timings.
        flush: FlushStatsSnapshot,
        /// The compaction backlog and compaction counters.
        compaction: CompactionStatsSnapshot,
        /// Value-log segments and garbage collection.
        value_log: ValueLogStatsSnapshot,
        /// WAL segments and their contents.
        wal: WalStatsSnapshot,
        /// Raft groups that store records in the WAL.
        raft: RaftStatsSnapshot,
        /// The group-commit queue.
        write: WriteStatsSnapshot,
        /// Region counts from the registered [`super::RegionMetrics`]; 0 without one.
        region: RegionStatsSnapshot,
        /// The most frequently read and written keys.
        hot: HotStatsSnapshot,
        /// Cache hit rates.
        cache: CacheStatsSnapshot,
        /// The levels of the LSM tree.
        lsm: LsmStatsSnapshot,
        /// Raft traffic between stores. Filled in only at the metrics address of a cluster node; otherwise 0.
        transport: TransportSnapshot,
        /// The Redis server's counters; 0 if the database serves no Redis clients.
        redis: RedisSnapshot,
        /// Engine statistics that the Go original does not have.
        engine: EngineSnapshot,
    }

    /// Engine statistics that the Go original does not have.
    #[derive(Debug, Clone, Default, PartialEq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct EngineSnapshot {
        /// Whether these statistics were computed from the database files alone, in which case all counters
        /// are 0.
        offline: bool = Count.gauge("nokv_offline"),
        /// Event counters since the database was opened, by name. The `HELP` lines of the metrics
        /// `nokv_NAME_total` define them.
        counters: BTreeMap<String, u64> = Statistic::GROUP.of(CounterValues::STATISTICS),
        /// The visible, durable and flushed sequence numbers.
        seqs: SeqSnapshot,
        /// The number and size of memtables.
        memtables: MemtableSnapshot,
        /// Timings of the flush stages that the top-level `flush` object omits.
        flush: FlushStages,
        /// Live and reclaimable bytes of every level, starting at level 0.
        levels: Vec<LevelBytes>,
        /// Live and reclaimable bytes of every value-log segment.
        value_log_segments: Vec<SegmentBytes>,
        /// Disk usage, write amplification and space amplification.
        space: SpaceSnapshot,
        /// The current write stall and a forecast of the next one.
        stall: StallSnapshot,
        /// Memory usage and configured limits.
        memory: MemorySnapshot,
        /// Block cache usage and open SSTable files.
        cache: CacheDetail,
        /// Latency of each operation since the database was opened. Quantiles overestimate by at most 12.5%;
        /// sum and count cover only sampled operations.
        ///
        /// - `get`: a point read.
        /// - `set`: the commit of a batch, including its wait. Batches written with Raft records are not
        ///   timed.
        /// - `scan_step`: one step of an iterator.
        /// - `sync`: a sync of the WAL and the value log.
        /// - `flush`: a memtable flush, excluding its time in the queue.
        latency: BTreeMap<String, LatencySnapshot> =
            Nanos.exported(Export::Summary("nokv_operation_latency_seconds")).by("operation"),
        /// Open snapshots and iterators, and the data that they keep from being deleted.
        pins: PinsSnapshot,
        /// The recovery that ran when the database was opened.
        recovery: RecoverySnapshot,
        /// The hot-key tracker that routes large values to hot value-log buckets.
        value_log_hot: ValueLogHotSnapshot,
    }
}

impl StatsSnapshot {
    /// The total size of all SSTable files in bytes.
    pub fn table_bytes(&self) -> u64 {
        let bytes = |l: &LsmLevelStats| l.size_bytes.saturating_add(l.ingest_size_bytes);
        self.lsm.levels.iter().map(|l| u64::try_from(bytes(l)).unwrap_or(0)).sum()
    }

    /// The value of `name` in `engine.counters`; 0 if there is no such counter.
    pub fn counter(&self, name: &str) -> u64 {
        self.engine.counters.get(name).copied().unwrap_or(0)
    }
}
