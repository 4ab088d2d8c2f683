//! The statistics snapshot that [`crate::Db::stats`] returns and that is served as JSON. The doc comment of
//! each field is its definition.
//!
//! 1. JSON field names are exactly those of the Go original. Additions are under
//!    `engine`.
//! 2. A field is omitted only where the original omits it when empty. No number is NaN or infinite.
//! 3. Deserialisation treats missing fields as 0 and ignores unknown ones, so a tool can read an older or
//!    newer process.

use std::collections::BTreeMap;

#[cfg(feature = "serde")]
use serde::{Deserialize, Serialize};

use super::extra::EngineSnapshot;
use super::hot_key::HotKeyStat;

#[cfg(feature = "serde")]
fn is_zero(number: &f64) -> bool {
    *number == 0.0
}

/// A snapshot of a database's statistics.
///
/// Counters, totals, means and maxima cover the time since the database was opened, and are 0 before the
/// first event. Other fields describe the current state. Sources are read one after another, so under load
/// two numbers may be a few operations apart.
#[derive(Debug, Clone, Default, PartialEq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct StatsSnapshot {
    /// Entries in SSTables and memtables, including all versions, tombstones, and overwritten and expired
    /// entries. This is not a key count.
    pub entries: i64,
    /// The memtable flush queue and flush timings.
    pub flush: FlushStatsSnapshot,
    /// The compaction backlog and compaction counters.
    pub compaction: CompactionStatsSnapshot,
    /// Value-log segments and garbage collection.
    pub value_log: ValueLogStatsSnapshot,
    /// WAL segments and their contents.
    pub wal: WalStatsSnapshot,
    /// Raft groups that store records in the WAL.
    pub raft: RaftStatsSnapshot,
    /// The group-commit queue.
    pub write: WriteStatsSnapshot,
    /// Region counts from the registered [`super::RegionMetrics`]; 0 without one.
    pub region: RegionStatsSnapshot,
    /// The most frequently read and written keys.
    pub hot: HotStatsSnapshot,
    /// Cache hit rates.
    pub cache: CacheStatsSnapshot,
    /// The levels of the LSM tree.
    pub lsm: LsmStatsSnapshot,
    /// Raft traffic between stores. Filled in only at the metrics address of a cluster node; otherwise 0.
    pub transport: TransportSnapshot,
    /// The Redis server's counters; 0 if the database serves no Redis clients.
    pub redis: RedisSnapshot,
    /// Engine statistics that the Go original does not have.
    pub engine: EngineSnapshot,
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

/// The memtable flush queue, and the timings of a flush's wait (stage 1), SSTable build (stage 3) and WAL
/// removal (stage 5). [`super::FlushStages`] has the other stages.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct FlushStatsSnapshot {
    /// Immutable (sealed) memtables that are not yet flushed.
    pub pending: i64,
    /// Immutable memtables whose flush has not started.
    pub queue_length: i64,
    /// Memtables being flushed: 0 or 1.
    pub active: i64,
    /// Mean time in milliseconds from sealing a memtable to the start of its flush, spent waiting for earlier
    /// flushes or for a batch that is still being inserted (flush stage 1).
    pub wait_ms: f64,
    /// How long the last flush waited to start, in milliseconds.
    pub last_wait_ms: f64,
    /// The longest that any flush waited to start, in milliseconds.
    pub max_wait_ms: f64,
    /// Mean time in milliseconds that a flush takes to write its SSTable and to sync the file and its
    /// directory entry (flush stage 3).
    pub build_ms: f64,
    /// SSTable build time of the last flush, in milliseconds.
    pub last_build_ms: f64,
    /// Longest SSTable build time of any flush, in milliseconds.
    pub max_build_ms: f64,
    /// Mean time in milliseconds to remove obsolete WAL segments after a flush (flush stage 5); 0 if the WAL
    /// watchdog removes them instead.
    pub release_ms: f64,
    /// Time spent removing obsolete WAL segments after the last flush, in milliseconds.
    pub last_release_ms: f64,
    /// Longest time spent removing obsolete WAL segments after any flush, in milliseconds.
    pub max_release_ms: f64,
    /// Completed flushes; equal to `engine.counters.flushes`.
    pub completed: i64,
}

/// Compaction statistics for all levels. A level's *ingest set* holds overlapping SSTables that were moved to
/// the level but are not yet merged into its sorted run.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct CompactionStatsSnapshot {
    /// Levels and ingest sets with a compaction score of at least 1.
    pub backlog: i64,
    /// The highest compaction score; a compaction is due at 1 or more. Inputs of running compactions are
    /// excluded, except while the manifest is being updated.
    pub max_score: f64,
    /// Duration of the last compaction, in milliseconds.
    pub last_duration_ms: f64,
    /// Duration of the longest compaction, in milliseconds.
    pub max_duration_ms: f64,
    /// Successful compactions of any kind, including trivial moves.
    pub runs: u64,
    /// Compactions that merged SSTables of an ingest set into its level.
    pub ingest_runs: i64,
    /// Compactions that merged SSTables within an ingest set that could not be drained into its level.
    #[cfg_attr(feature = "serde", serde(rename = "ingest_merge_runs"))]
    pub merge_runs: i64,
    /// Total duration of the compactions counted in `ingest_runs`, in milliseconds.
    pub ingest_ms: f64,
    /// Total duration of the compactions within ingest sets, in milliseconds.
    #[cfg_attr(feature = "serde", serde(rename = "ingest_merge_ms"))]
    pub merge_ms: f64,
    /// Ingest-set SSTables consumed by the `ingest_runs` compactions.
    pub ingest_tables: i64,
    /// SSTables consumed by compactions within ingest sets (the levels' buffers of overlapping, unmerged
    /// SSTables).
    #[cfg_attr(feature = "serde", serde(rename = "ingest_merge_tables"))]
    pub merge_tables: i64,
    /// The configured `Options::compaction_value_weight`.
    pub value_weight: f64,
    /// A suggested `compaction_value_weight` that would compact the level with the highest value density
    /// (share of value-log bytes) sooner. The last level and inputs of running compactions are ignored. 0,
    /// and omitted from JSON, unless a density exceeds `compaction_value_alert_threshold`.
    #[cfg_attr(feature = "serde", serde(skip_serializing_if = "is_zero"))]
    pub value_weight_suggested: f64,
}

/// Statistics of the value log, which stores large values outside the LSM tree.
#[derive(Debug, Clone, Default, PartialEq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct ValueLogStatsSnapshot {
    /// Value-log segment files, including the active ones.
    pub segments: i64,
    /// Segments that GC has collected but that readers, such as an open iterator, still hold.
    pub pending_deletes: i64,
    /// Value-log segments, including active ones, whose share of garbage is at least
    /// `value_log_gc_discard_ratio`. Segments that GC sampled and decided not to collect are excluded.
    pub discard_queue: i64,
    /// The newest segment of each non-empty bucket, by bucket number.
    #[cfg_attr(feature = "serde", serde(skip_serializing_if = "BTreeMap::is_empty"))]
    pub heads: BTreeMap<u32, ValueLogHead>,
    /// Counters of value-log garbage collection.
    pub gc: ValueLogGcSnapshot,
}

/// The newest segment of a value-log bucket. Values are appended to it, but after the database is reopened
/// they go to a new segment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct ValueLogHead {
    /// Always 0. The field exists for compatibility with the Go original.
    #[cfg_attr(feature = "serde", serde(rename = "Len"))]
    pub len: u32,
    /// The segment's length in bytes.
    #[cfg_attr(feature = "serde", serde(rename = "Offset"))]
    pub offset: u64,
    /// The segment's number within its bucket.
    #[cfg_attr(feature = "serde", serde(rename = "Fid"))]
    pub fid: u32,
}

/// Counters of value-log garbage collection (GC).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct ValueLogGcSnapshot {
    /// Completed GC runs; equal to `engine.counters.gc_runs`.
    pub gc_runs: u64,
    /// Segments freed by GC; equal to `engine.counters.gc_segments`.
    pub segments_removed: u64,
    /// How often a bucket rotated to a new segment.
    pub head_updates: u64,
    /// GC jobs that are currently running.
    pub gc_active: i64,
    /// GC jobs that are waiting to start.
    pub gc_scheduled: u64,
    /// Automatic GC passes that ran fewer jobs because compaction was behind (the `value_log_gc_reduce_*`
    /// options).
    pub gc_throttled: u64,
    /// Automatic GC passes that were skipped because compaction was behind (the `value_log_gc_skip_*`
    /// options).
    pub gc_skipped: u64,
    /// Calls of `run_value_log_gc` that were rejected because GC was already running.
    pub gc_rejected: u64,
    /// The number of automatic GC jobs that may run at once, given the options and the current load.
    pub gc_parallelism: i64,
}

/// Statistics of the write-ahead log (WAL).
#[derive(Debug, Clone, Default, PartialEq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct WalStatsSnapshot {
    /// The number of the WAL segment being appended to.
    pub active_segment: i64,
    /// WAL segment files, excluding preallocated ones.
    pub segment_count: i64,
    /// Bytes of header and records in the active segment.
    pub active_size: i64,
    /// WAL segments removed by flushes and by the watchdog.
    pub segments_removed: u64,
    /// The contents of the live WAL, counted by kind.
    pub record_counts: RecordCounts,
    /// WAL segments that hold Raft records.
    pub segments_with_raft_records: i64,
    /// Segments with Raft records that neither memtables nor Raft groups still need.
    pub removable_raft_segments: i64,
    /// The share of Raft records among all records of the live WAL, from 0 to 1.
    pub typed_record_ratio: f64,
    /// Whether `typed_record_ratio` is at least `wal_typed_record_warn_ratio`, or more than
    /// `wal_typed_record_warn_segments` segments hold Raft records. Always false if the watchdog is disabled.
    pub typed_record_warning: bool,
    /// The reason for `typed_record_warning`; omitted if there is no warning.
    #[cfg_attr(feature = "serde", serde(skip_serializing_if = "String::is_empty"))]
    pub typed_record_reason: String,
    /// WAL watchdog passes that removed segments.
    pub auto_gc_runs: u64,
    /// WAL segments removed by the watchdog.
    pub auto_gc_removed: u64,
    /// When the watchdog last removed segments, in seconds since the Unix epoch; 0 if it never has.
    pub auto_gc_last_unix: i64,
}

/// The contents of the live WAL by kind. One WAL record can hold several sections, and each is counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct RecordCounts {
    /// Sections with a commit group of write batches.
    pub entries: u64,
    /// Sections with Raft log entries.
    pub raft_entries: u64,
    /// Sections with a Raft hard state.
    pub raft_states: u64,
    /// Sections with a Raft snapshot marker.
    pub raft_snapshots: u64,
    /// Sections of any other kind.
    pub other: u64,
}

/// How far the Raft groups that store records in the WAL lag behind its end.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct RaftStatsSnapshot {
    /// Raft groups that have records in the WAL, or have registered a WAL position from which records must be
    /// kept.
    pub group_count: i64,
    /// Groups that lag by more than `lag_warn_threshold` segments.
    pub lagging_groups: i64,
    /// The oldest WAL segment that any group still needs; 0 without groups.
    pub min_log_segment: u32,
    /// The maximum, over all Raft groups, of the oldest WAL segment that the group still needs; 0 without
    /// groups.
    pub max_log_segment: u32,
    /// The largest lag of any group behind the active WAL segment, in segments.
    pub max_lag_segments: i64,
    /// The configured `Options::raft_lag_warn_segments`.
    pub lag_warn_threshold: i64,
    /// Whether any group lags by more than `lag_warn_threshold` segments.
    pub lag_warning: bool,
}

/// Statistics of the group-commit queue. A commit group is a set of batches that are logged together.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct WriteStatsSnapshot {
    /// Batches waiting in the commit queue, excluding those that the group leader is committing.
    pub queue_depth: i64,
    /// Operations in the queued batches.
    pub queue_entries: i64,
    /// Encoded size of the queued batches, with pointers in place of separated values.
    pub queue_bytes: i64,
    /// Mean number of operations per commit group.
    pub avg_batch_entries: f64,
    /// Mean encoded size of a commit group in bytes.
    pub avg_batch_bytes: f64,
    /// Mean time in milliseconds, over all batches, that a batch waits: in the commit queue, for
    /// `write_batch_wait`, or for full memtables to be flushed.
    pub avg_request_wait_ms: f64,
    /// Mean time in milliseconds to append large values to the value log, over the batches that have any.
    #[cfg_attr(feature = "serde", serde(rename = "avg_vlog_ms"))]
    pub avg_value_log_ms: f64,
    /// Mean time in milliseconds to insert a batch into its memtable, sampled for about one batch in 64.
    pub avg_apply_ms: f64,
    /// Commit groups that were logged.
    pub batches_total: i64,
    /// Whether writes are currently delayed or stopped by a write stall.
    pub throttle_active: bool,
    /// Batches rejected because of `write_hot_key_limit`. A node counts each attempt of a delayed write.
    pub hot_key_limited: u64,
}

/// Regions by state. A cluster node counts its replicas once a second, including that of the control region.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct RegionStatsSnapshot {
    /// Regions in any state.
    pub total: i64,
    /// Regions that are waiting for their data.
    pub new: i64,
    /// Regions that are running normally.
    pub running: i64,
    /// Regions that are being removed.
    pub removing: i64,
    /// Removed regions of which a tombstone remains.
    pub tombstone: i64,
    /// Regions that are not new, running, being removed or tombstones.
    pub other: i64,
}

/// The most frequently accessed keys. All fields are omitted unless `hot_ring_enabled` is set.
#[derive(Debug, Clone, Default, PartialEq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct HotStatsSnapshot {
    /// The most frequently read keys, hottest first.
    #[cfg_attr(feature = "serde", serde(skip_serializing_if = "Vec::is_empty"))]
    pub read_keys: Vec<HotKeyStat>,
    /// The configuration and counters of the read tracker.
    #[cfg_attr(feature = "serde", serde(skip_serializing_if = "Option::is_none"))]
    pub read_ring: Option<RingSnapshot>,
    /// The most frequently written keys, hottest first.
    #[cfg_attr(feature = "serde", serde(skip_serializing_if = "Vec::is_empty"))]
    pub write_keys: Vec<HotKeyStat>,
    /// The configuration and counters of the write tracker.
    #[cfg_attr(feature = "serde", serde(skip_serializing_if = "Option::is_none"))]
    pub write_ring: Option<RingSnapshot>,
}

/// The configuration and counters of one hot-key tracker (hot ring). With rotation, the tracker has two
/// tables and periodically replaces the older one. The configuration and key count then describe the active
/// table, and the counters from `touches` to `sample_drops` cover both.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct RingSnapshot {
    /// The number of hash buckets.
    pub buckets: u64,
    /// The number of keys currently tracked.
    pub nodes: u64,
    /// Tracked keys per hash bucket.
    pub load_factor: f64,
    /// The number of time slots in the sliding window over which key accesses are counted; 0 if there is no
    /// window.
    pub window_slots: u64,
    /// The duration of one slot of the hot-key tracker's sliding time window, in nanoseconds.
    pub window_slot_duration: u64,
    /// How often the hot-key tracker decays its access counts, in nanoseconds; 0 if it never does.
    pub decay_interval: u64,
    /// Each periodic decay divides the hot-key tracker's access counts by `2^decay_shift`.
    pub decay_shift: u32,
    /// The maximum number of tracked keys; 0 means unlimited.
    pub node_cap: u64,
    /// A sampling mask. When the hot-key tracker is full, a new key may replace a tracked one only if `hash &
    /// sample_mask` is 0.
    pub sample_mask: u64,
    /// Key accesses, including those of untracked keys.
    pub touches: u64,
    /// Keys added to the tracker.
    pub inserts: u64,
    /// Keys removed from the hot-key tracker, because a hotter key replaced them or the tracker's table was
    /// rotated out.
    pub removes: u64,
    /// Accesses rejected at `write_hot_key_limit`.
    pub clamps: u64,
    /// Accesses that the hot-key tracker dropped because it does not track the key.
    pub sample_drops: u64,
    /// How many times the hot-key tracker has decayed its access counts.
    pub decay_runs: u64,
    /// When the hot-key tracker last decayed its access counts, in seconds since the Unix epoch; 0 if it
    /// never has.
    pub last_decay_unix: i64,
}

/// Cache hit rates since the database was opened, from 0 to 1; 0 before the first lookup. Compactions bypass
/// the block cache and are not counted.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct CacheStatsSnapshot {
    /// The block cache hit rate for level 0.
    pub block_l0_hit_rate: f64,
    /// The block cache hit rate for level 1 and all deeper levels.
    pub block_l1_hit_rate: f64,
    /// The share of Bloom filter lookups that found the filter in memory. It is low if `bloom_cache_bytes` is
    /// too small.
    pub bloom_hit_rate: f64,
    /// The share of SSTable index lookups that found the index in memory. The first read of each SSTable
    /// misses.
    pub index_hit_rate: f64,
    /// Iterators that reused the buffers of an earlier one; equal to `engine.counters.iterators_reused`.
    pub iterator_reused: u64,
}

/// Statistics of the LSM tree.
#[derive(Debug, Clone, Default, PartialEq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct LsmStatsSnapshot {
    /// Every level, starting at level 0.
    #[cfg_attr(feature = "serde", serde(skip_serializing_if = "Vec::is_empty"))]
    pub levels: Vec<LsmLevelStats>,
    /// Bytes of value-log records that any SSTable points to.
    pub value_bytes_total: i64,
    /// The highest value density (share of bytes that are in the value log) of any level or ingest set, from
    /// 0 to 1.
    pub value_density_max: f64,
    /// Whether `value_density_max` exceeds `Options::compaction_value_alert_threshold`. Always false if that
    /// option is 0.
    pub value_density_alert: bool,
    /// Read and write counts of every existing column family, by name.
    #[cfg_attr(feature = "serde", serde(skip_serializing_if = "BTreeMap::is_empty"))]
    pub column_families: BTreeMap<String, ColumnFamilySnapshot>,
}

/// Statistics of one level, with sizes in bytes. A level consists of a sorted run and an *ingest set* of
/// overlapping SSTables that are not yet merged into the run.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct LsmLevelStats {
    /// The level number, starting at 0.
    pub level: i64,
    /// SSTables in the sorted run; for level 0, all SSTables.
    #[cfg_attr(feature = "serde", serde(rename = "tables"))]
    pub table_count: i64,
    /// The total file size of the sorted run.
    pub size_bytes: i64,
    /// Bytes of value-log records that the sorted run points to.
    pub value_bytes: i64,
    /// Estimated bytes of tombstones and expired entries in the sorted run and the ingest set.
    pub stale_bytes: i64,
    /// SSTables in the ingest set.
    pub ingest_tables: i64,
    /// The total file size of the ingest set.
    pub ingest_size_bytes: i64,
    /// Bytes of value-log records that the ingest set points to.
    pub ingest_value_bytes: i64,
    /// The value density of the sorted run: `value_bytes / (value_bytes + size_bytes)`.
    pub value_density: f64,
    /// The value density of the ingest set: `ingest_value_bytes / (ingest_value_bytes + ingest_size_bytes)`.
    pub ingest_value_density: f64,
    /// Compactions that merged SSTables of the ingest set into the sorted run.
    pub ingest_runs: i64,
    /// Total duration of the compactions counted in `ingest_runs`, in milliseconds.
    pub ingest_ms: f64,
    /// Ingest-set SSTables consumed by the `ingest_runs` compactions.
    pub ingest_tables_compacted: i64,
    /// Compactions that merged SSTables within the ingest set because it could not be drained.
    #[cfg_attr(feature = "serde", serde(rename = "ingest_merge_runs"))]
    pub merge_runs: i64,
    /// Total duration of the compactions within the ingest set, in milliseconds.
    #[cfg_attr(feature = "serde", serde(rename = "ingest_merge_ms"))]
    pub merge_ms: f64,
    /// SSTables consumed by the compactions within the ingest set.
    #[cfg_attr(feature = "serde", serde(rename = "ingest_merge_tables"))]
    pub merge_tables: i64,
}

/// Read and write counts of one column family.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct ColumnFamilySnapshot {
    /// Operations written to the column family.
    pub writes: u64,
    /// Point reads of the column family.
    pub reads: u64,
}

/// Raft traffic from this node to other stores. A message is one batch of Raft traffic for one store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default, rename_all = "PascalCase"))]
pub struct TransportSnapshot {
    /// Connection attempts to other stores.
    pub dials_total: u64,
    /// Connection attempts that failed.
    pub dial_failures: u64,
    /// Messages submitted for sending.
    pub send_attempts: u64,
    /// Messages accepted by a connection. This does not imply delivery.
    pub send_successes: u64,
    /// Messages that were dropped; Raft retransmits as needed.
    pub send_failures: u64,
    /// Connection attempts made after a failure.
    pub retries: u64,
    /// Messages dropped because there was no connection to the store. All other dropped messages found the
    /// send queue full.
    pub retry_exhausted: u64,
    /// Stores that are currently unreachable, including permanently stopped ones.
    pub blocked_peers: u64,
    /// When Raft traffic to another store last failed, in seconds since the Unix epoch; 0 if it never has.
    pub last_failure_unix: i64,
    /// Whether any store is currently unreachable.
    pub watchdog_active: bool,
    /// The highest current count of consecutive failures to reach any one store.
    pub watchdog_consecutive_fails: u64,
    /// The number of consecutive failures (3) after which a store counts as unreachable, until the next
    /// success.
    pub watchdog_threshold: u64,
    /// A warning message that names the unreachable stores.
    pub watchdog_reason: String,
}

/// Counters of the Redis server.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct RedisSnapshot {
    /// Commands received from clients.
    pub commands_total: u64,
    /// Commands answered with an error.
    pub errors_total: u64,
    /// Client connections that are currently open.
    pub connections_active: i64,
    /// Client connections accepted so far.
    pub connections_accepted: u64,
    /// Commands received, by command name.
    pub commands_per_operation: BTreeMap<String, u64>,
}
