//! The `engine` object of a [`super::StatsSnapshot`]: statistics that the Go original does not have.
//!
//! The doc comment of each field is its definition. Sizes are in bytes, and times are in the unit that the
//! name ends in.

use std::collections::BTreeMap;

#[cfg(feature = "serde")]
use serde::{Deserialize, Serialize};

use super::hot_key::HotKeyStat;
use super::snapshot::RingSnapshot;

/// Engine statistics that the Go original does not have.
#[derive(Debug, Clone, Default, PartialEq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct EngineSnapshot {
    /// Whether these statistics were computed from the database files alone, in which case all counters
    /// are 0.
    pub offline: bool,
    /// Event counters since the database was opened, by name:
    ///
    /// - `reads`: point reads; each key of a multi-get counts as one.
    /// - `writes`: operations written.
    /// - `batches`: batches written.
    /// - `written_bytes`: encoded size of those batches, with pointers in place of separated values.
    /// - `separated_bytes`: batch bytes that went to the value log instead.
    /// - `value_log_bytes`: bytes that writers appended to the value log, including record headers.
    /// - `log_records`: WAL records with batches; one record holds a commit group.
    /// - `log_bytes`: size of those records in the WAL, including framing.
    /// - `syncs`: WAL syncs that a caller waited for.
    /// - `background_errors`: background steps that failed.
    /// - `flushes`: completed memtable flushes.
    /// - `flushed_bytes`: SSTable bytes written by flushes.
    /// - `compactions`: compactions, including failed ones.
    /// - `compaction_read_bytes`: SSTable bytes read by compactions and value-log GC.
    /// - `compaction_written_bytes`: SSTable bytes written by compactions and value-log GC.
    /// - `dropped_entries`: overwritten, expired and deleted entries that compactions and value-log GC
    ///   dropped.
    /// - `skipped_keys`: keys that iterators skipped because they were deleted, expired or newer than the
    ///   snapshot.
    /// - `gc_runs`: completed value-log GC runs.
    /// - `gc_segments`: value-log segments freed by GC.
    /// - `iterators_reused`: iterators that reused the buffers of an earlier one.
    pub counters: BTreeMap<String, u64>,
    /// The visible, durable and flushed sequence numbers.
    pub seqs: SeqSnapshot,
    /// The number and size of memtables.
    pub memtables: MemtableSnapshot,
    /// Timings of the flush stages that the top-level `flush` object omits.
    pub flush: FlushStages,
    /// Live and reclaimable bytes of every level, starting at level 0.
    pub levels: Vec<LevelBytes>,
    /// Live and reclaimable bytes of every value-log segment.
    pub value_log_segments: Vec<SegmentBytes>,
    /// Disk usage, write amplification and space amplification.
    pub space: SpaceSnapshot,
    /// The current write stall and a forecast of the next one.
    pub stall: StallSnapshot,
    /// Memory usage and configured limits.
    pub memory: MemorySnapshot,
    /// Block cache usage and open SSTable files.
    pub cache: CacheDetail,
    /// Latency distributions since the database was opened, by operation:
    ///
    /// - `get`: a point read.
    /// - `set`: the commit of a batch, including its wait. Batches written with Raft records are not timed.
    /// - `scan_step`: one step of an iterator.
    /// - `sync`: a sync of the WAL and the value log.
    /// - `flush`: a memtable flush, excluding its time in the queue.
    pub latency: BTreeMap<String, LatencySnapshot>,
    /// Open snapshots and iterators, and the data that they keep from being deleted.
    pub pins: PinsSnapshot,
    /// The recovery that ran when the database was opened.
    pub recovery: RecoverySnapshot,
    /// The hot-key tracker that routes large values to hot value-log buckets.
    pub value_log_hot: ValueLogHotSnapshot,
}

/// Sequence numbers that mark how far writes have progressed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct SeqSnapshot {
    /// The sequence number of the last write visible to reads.
    pub published: u64,
    /// Every logged write up to this sequence number survives a power failure.
    pub durable: u64,
    /// Every write up to this sequence number has been flushed to SSTables.
    pub flushed: u64,
}

/// The current number and size of memtables.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct MemtableSnapshot {
    /// Immutable memtables that are not yet flushed; equal to `flush.pending`.
    pub sealed: u64,
    /// Memory of all memtables, including flushed ones that readers still hold.
    pub bytes: u64,
    /// Entries in the memtables that are not yet flushed.
    pub entries: u64,
}

/// Timings of a flush's value-log sync (stage 2) and manifest update (stage 4) since the database was opened.
/// [`super::FlushStatsSnapshot`] has the other stages.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct FlushStages {
    /// Mean time in milliseconds that a flush takes to sync the value log, before its SSTable may point into
    /// it (flush stage 2).
    pub value_sync_ms: f64,
    /// Value-log sync time of the last flush, in milliseconds.
    pub last_value_sync_ms: f64,
    /// Longest value-log sync time of any flush, in milliseconds.
    pub max_value_sync_ms: f64,
    /// Mean time in milliseconds that a flush takes to record its SSTable in the manifest, including the wait
    /// for other manifest edits (flush stage 4).
    pub install_ms: f64,
    /// Manifest update time of the last flush, in milliseconds.
    pub last_install_ms: f64,
    /// Longest manifest update time of any flush, in milliseconds.
    pub max_install_ms: f64,
}

/// A breakdown of one level's SSTable bytes. Live, dead and expired bytes add up to the size of the level
/// including its ingest set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct LevelBytes {
    /// The level number, starting at 0.
    pub level: u64,
    /// Entries in the level's SSTables, including its ingest set.
    pub entries: u64,
    /// Bytes of unexpired puts and value pointers. Newer levels may have overwritten some of them.
    pub live_bytes: u64,
    /// Bytes of tombstones (deletes and purges), estimated from their share of the entries.
    pub dead_bytes: u64,
    /// Estimated bytes of expired entries. If an SSTable has any expiry time, the estimate assumes that all
    /// its entries have one, spread evenly between the earliest and the latest.
    pub expired_bytes: u64,
    /// Bytes of SSTables that have left this level but are still held by readers. Not part of the level's
    /// size.
    pub pinned_bytes: u64,
}

/// A breakdown of one value-log segment. Live, dead, expired and pinned bytes add up to the file size without
/// its header. Only the split between live and expired bytes is an estimate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct SegmentBytes {
    /// The value-log bucket that the segment belongs to.
    pub bucket: u32,
    /// The segment's number within its bucket.
    pub segment: u32,
    /// Whether the segment accepts appends.
    pub head: bool,
    /// The size of the segment file.
    pub size_bytes: u64,
    /// Bytes of unexpired records that SSTables or memtables point to.
    pub live_bytes: u64,
    /// Bytes of records that nothing points to. An overwritten value becomes dead when a compaction drops its
    /// pointer.
    pub dead_bytes: u64,
    /// Estimated bytes of records that are still referenced but have expired.
    pub expired_bytes: u64,
    /// Bytes of records referenced only by obsolete SSTables and memtables that readers still hold.
    pub pinned_bytes: u64,
}

/// Disk usage and amplification.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct SpaceSnapshot {
    /// Total size of all SSTable files.
    pub table_bytes: u64,
    /// Total size of all value-log files.
    pub value_log_bytes: u64,
    /// Bytes of value-log records that SSTables or memtables point to, including expired ones.
    pub value_log_live_bytes: u64,
    /// Bytes of headers and records in all WAL segments; whole file sizes if the database is read-only.
    pub wal_bytes: u64,
    /// Estimated size of the SSTables and value log after a full compaction: the SSTables that overlap no
    /// deeper one, without tombstones and expired entries, plus the values that they point to.
    pub live_bytes: u64,
    /// Bytes written to the WAL, value log and SSTables per byte of user batches, since the database was
    /// opened. Values moved by value-log GC are not counted. 0 before the first write.
    pub write_amplification: f64,
    /// Size of the SSTable and value-log files divided by `live_bytes`; 0 for an empty database.
    pub space_amplification: f64,
}

/// The write stall state. Growth rates compare the current statistics with the oldest of up to 16 earlier
/// samples, taken at least a second apart. The rates are 0 the first time statistics are read.
#[derive(Debug, Clone, Default, PartialEq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct StallSnapshot {
    /// `none`, `slow` (each write is delayed) or `stop` (writes wait for background work).
    pub state: String,
    /// The delay per KiB written, in nanoseconds; 0 unless the state is `slow`.
    pub delay_ns_per_kib: u64,
    /// Estimated bytes that compactions must move until no level's score is above 1.
    pub debt_bytes: u64,
    /// The growth rate of `debt_bytes`; negative while the debt shrinks.
    pub debt_bytes_per_second: f64,
    /// The current number of SSTables in level 0.
    pub level0_tables: u64,
    /// Writes are delayed when level 0 has more SSTables than this.
    pub level0_slowdown_tables: u64,
    /// Writes stop when level 0 has this many SSTables.
    pub level0_stop_tables: u64,
    /// Seconds until level 0 or unflushed memtables delay writes, at the current growth rate. 0 if neither is
    /// growing or the threshold has already been reached.
    pub seconds_to_slowdown: f64,
    /// Seconds until writes stop, estimated like `seconds_to_slowdown`.
    pub seconds_to_stop: f64,
}

/// Memory usage and configured limits.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct MemorySnapshot {
    /// Memory used by all consumers together.
    pub used_bytes: u64,
    /// The sum of the consumers' configured limits.
    pub budget_bytes: u64,
    /// Usage and limit of each consumer:
    ///
    /// - `memtables`: active and immutable memtables, and flushed ones that readers hold. The limit is
    ///   `mem_table_bytes
    ///   * (sealed_mem_tables_max + 1)`.
    /// - `block_cache`: cached blocks, limited by `block_cache_bytes`.
    /// - `filters`: Bloom filters of open SSTables, limited by `bloom_cache_bytes`.
    /// - `indexes`: indexes and range tombstones of open SSTables. They share the limit of `block_cache`.
    /// - `open_files`: SSTable file handles at about 1 KiB each, limited by `open_files_max`.
    /// - `iterators`: about one block per source of each open iterator.
    /// - `commit_queue`: batches waiting in the commit queue.
    /// - `hot_rings`: keys in the hot-key trackers.
    pub consumers: BTreeMap<String, MemoryUse>,
}

/// The memory usage of one consumer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct MemoryUse {
    /// The memory currently in use.
    pub used_bytes: u64,
    /// The configured limit; 0 if the consumer has none.
    pub budget_bytes: u64,
}

/// Block cache usage and open SSTable files. Lookups are counted since the database was opened; compactions
/// bypass the cache and are not counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct CacheDetail {
    /// Blocks currently in the block cache.
    pub blocks: u64,
    /// The total size of the cached blocks.
    pub bytes: u64,
    /// Lookups of level-0 blocks that hit the cache.
    pub l0_hits: u64,
    /// Lookups of level-0 blocks that had to read a file.
    pub l0_misses: u64,
    /// Lookups of blocks in level 1 and deeper that hit the cache.
    pub l1_hits: u64,
    /// Lookups of blocks in level 1 and deeper that had to read a file.
    pub l1_misses: u64,
    /// Blocks evicted from the cache.
    pub evictions: u64,
    /// SSTable files that are currently open.
    pub open_files: u64,
}

/// The latency distribution of one operation since the database was opened. A percentile is the upper bound
/// of a histogram bucket: never too low, and at most 12.5% too high.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct LatencySnapshot {
    /// One operation in this many is timed; 1 means all.
    pub sampled_one_in: u64,
    /// The number of timed operations.
    pub count: u64,
    /// The total duration of the timed operations, in nanoseconds.
    pub sum_ns: u64,
    /// The median latency, in nanoseconds.
    pub p50_ns: u64,
    /// The 90th percentile latency, in nanoseconds.
    pub p90_ns: u64,
    /// The 99th percentile latency, in nanoseconds.
    pub p99_ns: u64,
    /// The 99.9th percentile latency, in nanoseconds.
    pub p999_ns: u64,
    /// The exact maximum latency of the timed operations, in nanoseconds.
    pub max_ns: u64,
}

/// Open snapshots and iterators, which keep obsolete files and entries from being deleted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct PinsSnapshot {
    /// Open snapshots, including those of transactions.
    pub snapshots: u64,
    /// Open iterators, including internal ones.
    pub iterators: u64,
    /// SSTables that have left the LSM tree but are still held by readers.
    pub retired_tables: u64,
    /// The total size of the `retired_tables`.
    pub retired_table_bytes: u64,
    /// Every open snapshot and iterator, oldest first.
    pub list: Vec<PinSnapshot>,
}

/// One open snapshot or iterator.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct PinSnapshot {
    /// The kind of reader: `snapshot`, `iterator` or `internal_iterator`.
    pub owner: String,
    /// The sequence number of the last write visible to the reader.
    pub seq: u64,
    /// How long the snapshot or iterator has been open, in milliseconds.
    pub age_ms: u64,
    /// Bytes that the reader retains. For an iterator: the obsolete SSTables, memtables and value-log
    /// segments that it holds, possibly shared with other readers. For a snapshot: an upper bound on the
    /// overwritten entries kept for it.
    pub bytes: u64,
}

/// The recovery that ran when the database was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct RecoverySnapshot {
    /// Whether the database had been closed cleanly.
    pub clean: bool,
    /// WAL segments that had records to replay.
    pub segments: u64,
    /// WAL records that were replayed.
    pub records: u64,
    /// Operations that the replay inserted into memtables.
    pub operations: u64,
    /// The size of the records in the replayed segments, including framing.
    pub bytes_replayed: u64,
    /// Torn tails that were truncated, counting the WAL and the manifest.
    pub tails_cut: u64,
    /// Bytes truncated from the end of the WAL.
    pub cut_bytes: u64,
    /// Unreferenced files that were deleted.
    pub swept_files: u64,
    /// How long opening the database took, in milliseconds.
    pub duration_ms: u64,
}

/// The hot-key tracker that routes large values to hot value-log buckets. Its fields are omitted when it is
/// disabled.
#[derive(Debug, Clone, Default, PartialEq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
pub struct ValueLogHotSnapshot {
    /// The keys whose values are most often written to the value log, hottest first.
    #[cfg_attr(feature = "serde", serde(skip_serializing_if = "Vec::is_empty"))]
    pub keys: Vec<HotKeyStat>,
    /// The tracker's configuration and counters.
    #[cfg_attr(feature = "serde", serde(skip_serializing_if = "Option::is_none"))]
    pub ring: Option<RingSnapshot>,
}
