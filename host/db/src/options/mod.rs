//! Database options. One table of fields generates the struct, its defaults, its TOML form, the command
//! line's listing and the manual's configuration page.
//!
//! Any option may change between opens. The unit is in the type ([`Duration`]) or the name (`_bytes`). Where
//! the Go original uses a negative number for "off" or "default", 0 is used here.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

#[cfg(feature = "toml")]
use ::toml::de::DeValue;
use nokv_core::clock::Clock;
use nokv_core::table::Compression;

use super::events::EventListener;
use crate::index::MemTableEngine;

mod bounds;
mod collect;
mod engine;
pub(crate) mod hosts;
mod hot;
mod page;
#[cfg(feature = "period")]
pub(crate) mod period;
pub(crate) mod size;
#[cfg(feature = "toml")]
pub(crate) mod toml;
mod value;

use bounds::{DURATION_MAX, GIB, KIB, MIB, THREADS_MAX};
use value::Setting;

pub use page::page;
pub use value::OptionKind;

/// The metadata of one option: its name, type and documentation.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct OptionField {
    /// The option's name, in code and in TOML.
    pub name: &'static str,
    /// The heading under which the option is listed. Options of one group are adjacent.
    pub group: &'static str,
    /// The type of the option's value.
    pub kind: OptionKind,
    /// The option's name in the Go original; empty if it has no counterpart there.
    pub original: &'static str,
    /// The option's documentation, line by line.
    pub doc: &'static [&'static str],
    show: fn(&Options, OptionKind) -> String,
    copy: fn(&Options, &mut Options),
    #[cfg(feature = "toml")]
    parse: fn(&mut Options, &DeValue<'_>, OptionKind) -> Result<(), String>,
}

impl OptionField {
    /// Looks up an option by name.
    pub fn find(name: &str) -> Option<&'static Self> {
        OPTION_FIELDS.iter().find(|field| field.name == name)
    }

    /// The option's value in `options`, formatted as TOML.
    pub fn value(&self, options: &Options) -> String {
        (self.show)(options, self.kind)
    }

    /// Gives the option the value that it has in `from`.
    #[doc(hidden)]
    pub fn copy(&self, from: &Options, to: &mut Options) {
        (self.copy)(from, to);
    }

    /// The option's default value, formatted as TOML.
    pub fn default_value(&self) -> String {
        self.value(&Options::default())
    }

    /// Whether the option is obsolete: it is still accepted and validated, but has no effect.
    pub fn is_superseded(&self) -> bool {
        self.doc.first().is_some_and(|line| line.trim_start().starts_with("Superseded:"))
    }

    #[cfg(feature = "toml")]
    fn parse_into(&self, options: &mut Options, value: &DeValue<'_>) -> Result<(), String> {
        (self.parse)(options, value, self.kind)
    }
}

/// Declares the options. Each has its type, its default, its name in the Go original, and optionally a
/// check of `bounds`. An option without a check accepts every value of its type.
macro_rules! options {
    ($( [$group:literal] $(
        $(#[doc = $doc:literal])+ $name:ident: $ty:ty = $default:expr, $original:literal
        $(, $check:ident($($bound:expr),*))?;
    )+ )+) => {
        /// Options of a [`crate::Db`]. Sizes are in bytes.
        ///
        /// ```
        /// # use nokv_db as nokv;
        /// let options = nokv::Options { mem_table_bytes: 8 << 20, sync_writes: true, ..nokv::Options::new("data") };
        /// assert!(options.validate().is_ok());
        /// ```
        #[derive(Clone)]
        pub struct Options {
            $($( $(#[doc = $doc])+ pub $name: $ty, )+)+
            /// Source of the time; `None` = the system clock.
            pub clock: Option<Arc<dyn Clock>>,
            /// Receives notifications of background events.
            pub listener: Option<Arc<dyn EventListener>>,
            /// Whether to start background threads. If false, a call that would wait for background work runs
            /// that work itself, and [`crate::Db::run_background_work`] runs all pending work.
            ///
            /// With a single thread, a manual `clock` and a `seed`, the same calls then produce
            /// byte-identical files. This is for simulations and for hosts with their own scheduler. Nothing
            /// sleeps in this mode, so `background_bytes_per_second`, `write_batch_wait` and write deadlines
            /// have no effect.
            pub background_threads: bool,
            /// The seed for generated ids, such as that of a new database; `None` uses system entropy.
            /// Databases whose files may be mixed, as copies or in one cluster, need different seeds.
            pub seed: Option<u64>,
            /// Keeps compactions from dropping expired entries until [`crate::Db::keep_expired_from`] allows
            /// it. For hosts that implement expiry themselves.
            #[doc(hidden)]
            pub keep_expired: bool,
        }

        impl Default for Options {
            fn default() -> Self {
                Self {
                    $($( $name: $default, )+)+
                    clock: None,
                    listener: None,
                    background_threads: true,
                    seed: None,
                    keep_expired: false,
                }
            }
        }

        impl Options {
            /// Checks each option by itself.
            fn check_ranges(&self) -> nokv_core::Result<()> {
                $($($( bounds::$check(stringify!($name), self.$name $(, $bound)*)?; )?)+)+
                Ok(())
            }
        }

        impl std::fmt::Debug for Options {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_struct("Options")
                    $($( .field(stringify!($name), &self.$name) )+)+
                    .field("background_threads", &self.background_threads)
                    .field("seed", &self.seed)
                    .finish_non_exhaustive()
            }
        }

        /// Every option that has a value in TOML, in the order of the struct.
        pub static OPTION_FIELDS: &[OptionField] = &[
            $($( OptionField {
                name: stringify!($name),
                group: $group,
                kind: <$ty as Setting>::KIND.named(stringify!($name)),
                original: $original,
                doc: &[$($doc),+],
                show: |options, kind| options.$name.show(kind),
                copy: |from, to| to.$name.clone_from(&from.$name),
                #[cfg(feature = "toml")]
                parse: |options, value, kind| {
                    options.$name = Setting::parse(value, kind)?;
                    Ok(())
                },
            }, )+)+
        ];
    };
}

options! {
    ["Directory"]
    /// Directory of the database.
    work_dir: PathBuf = PathBuf::from("nokv-data"), "WorkDir";
    /// Open read-only: write nothing, take no lock, start no threads.
    read_only: bool = false, "";
    /// Create the database if it does not exist.
    create_if_missing: bool = true, "";

    ["Memtables and log"]
    /// Size in bytes at which a memtable becomes immutable. Also the maximum batch size.
    mem_table_bytes: usize = 64 << 20, "MemTableSize", whole(64 * KIB, 64 * GIB);
    /// Memtable index: `art` (adaptive radix tree) or `skiplist`.
    mem_table_engine: MemTableEngine = MemTableEngine::default(), "MemTableEngine";
    /// Number of unflushed immutable memtables at which writes stop. At least 1.
    sealed_mem_tables_max: usize = 3, "", whole(1, 1024);
    /// Maximum WAL segment size in bytes: at least 256 KiB, below 4 GiB.
    wal_segment_bytes: u64 = 64 << 20, "", whole(256 * KIB, 4 * GIB - 1);
    /// Sync the WAL before each write returns, so that it survives a power failure. `WriteOptions::sync`
    /// overrides this.
    sync_writes: bool = false, "SyncWrites";
    /// Sync every manifest edit. If off, an edit is synced at the latest before a file deletion that depends
    /// on it.
    manifest_sync: bool = true, "ManifestSync";
    /// Manifest size in bytes that triggers a rewrite; 0 = never.
    manifest_rewrite_threshold_bytes: u64 = 4 << 20, "ManifestRewriteThreshold";

    ["Writes"]
    /// Maximum operations per batch; more fail with `BatchTooLarge`. 0 = no limit.
    max_batch_count: u64 = 0, "MaxBatchCount";
    /// Maximum encoded batch size in bytes; larger batches fail with `BatchTooLarge`. 0 = the memtable size,
    /// which only transactions may exceed.
    max_batch_bytes: u64 = 0, "MaxBatchSize";
    /// Maximum batches that group commit combines into one WAL record. At least 1.
    write_batch_max_count: usize = 64, "WriteBatchMaxCount", whole(1, 1 << 20);
    /// Size in bytes at which group commit adds no more batches to a WAL record.
    write_batch_max_bytes: usize = 1 << 20, "WriteBatchMaxSize";
    /// How long a lone writer waits for others to join its group commit.
    write_batch_wait: Duration = Duration::ZERO, "WriteBatchWait", time(Duration::from_secs(60));
    /// Allow transactions and batches with preconditions. If off, they fail with `InvalidArgument`.
    detect_conflicts: bool = true, "DetectConflicts";

    ["Value log"]
    /// Values of at least this many bytes go to the value log. Values above an eighth of a WAL segment always
    /// do; 0 = only those.
    value_threshold_bytes: usize = 4 << 10, "ValueThreshold";
    /// Maximum value-log segment size in bytes; segments grow with the data. More than 8 GiB has no effect.
    value_log_segment_bytes: u64 = 256 << 20, "ValueLogFileSize", whole(64 * KIB, 1024 * GIB);
    /// Maximum values per value-log segment; 0 = no limit.
    value_log_max_entries: u32 = 0, "ValueLogMaxEntries";
    /// Number of value-log buckets (partitions by key hash); 0 = 1.
    value_log_bucket_count: u16 = 4, "ValueLogBucketCount", whole(0, 1000);
    /// How many of those buckets are reserved for hot keys.
    value_log_hot_bucket_count: u16 = 1, "ValueLogHotBucketCount";
    /// Write count at which a key's values go to a hot bucket; 0 = never.
    value_log_hot_key_threshold: u32 = 8, "ValueLogHotKeyThreshold";
    /// Interval of automatic value-log garbage collection (GC); zero = off.
    value_log_gc_interval: Duration = Duration::from_secs(30), "ValueLogGCInterval", time(DURATION_MAX);
    /// Share of dead bytes at which automatic GC collects a segment: above 0, below 1.
    value_log_gc_discard_ratio: f64 = 0.5, "ValueLogGCDiscardRatio", proper_fraction();
    /// Concurrent GC jobs, one per bucket; 0 = half the compaction threads, at least 1.
    value_log_gc_parallelism: usize = 0, "ValueLogGCParallelism", whole(0, THREADS_MAX);
    /// Compaction score at which GC runs half as many jobs; 0 = default.
    value_log_gc_reduce_score: f64 = 2.0, "ValueLogGCReduceScore", ratio(1e6);
    /// Compaction score at which automatic GC pauses; 0 = default.
    value_log_gc_skip_score: f64 = 4.0, "ValueLogGCSkipScore", ratio(1e6);
    /// Pending flushes and compactions at which GC runs half as many jobs; 0 = default.
    value_log_gc_reduce_backlog: usize = 4, "ValueLogGCReduceBacklog";
    /// Pending flushes and compactions at which automatic GC pauses; 0 = default.
    value_log_gc_skip_backlog: usize = 8, "ValueLogGCSkipBacklog";
    /// Share of a segment that GC samples to verify its dead-byte count: at most 1; 0 = default.
    value_log_gc_sample_size_ratio: f64 = 0.01, "ValueLogGCSampleSizeRatio", ratio(1.0);
    /// Limits that sample to this share of `value_log_max_entries`: at most 1; 0 = default.
    value_log_gc_sample_count_ratio: f64 = 0.01, "ValueLogGCSampleCountRatio", ratio(1.0);
    /// Sample from the segment's start instead of a varying offset.
    value_log_gc_sample_from_head: bool = false, "ValueLogGCSampleFromHead";
    /// Log value-log activity at level `info`.
    value_log_verbose: bool = false, "ValueLogVerbose";
    /// Superseded: has no effect, because every manifest edit records dead bytes exactly.
    discard_stats_flush_threshold: u32 = 100, "DiscardStatsFlushThreshold";

    ["Tables and caches"]
    /// Target SSTable size of compactions, in bytes.
    table_bytes: u64 = 64 << 20, "SSTableMaxSz", whole(4 * KIB, 64 * GIB);
    /// Uncompressed data block size in bytes.
    block_bytes: usize = 4 << 10, "", whole(128, 16 * MIB);
    /// Bloom filter bits per user key; 0 = no filter.
    bloom_bits_per_key: u32 = 10, "", whole(0, 64);
    /// Compression of blocks and of the value log: `none`, `lz4` or `zstd`, if compiled in.
    compression: Compression = if cfg!(feature = "lz4") { Compression::Lz4 } else { Compression::None }, "",
        compiled_in();
    /// Block cache capacity in bytes.
    block_cache_bytes: usize = 256 << 20, "BlockCacheSize";
    /// Memory limit for Bloom filters in bytes. Evicted filters are reloaded on demand. 0 = no limit.
    bloom_cache_bytes: usize = 64 << 20, "BloomCacheSize";
    /// Maximum number of open SSTable files.
    open_files_max: usize = 512, "", whole(1, 1 << 20);

    ["Levels and compaction"]
    /// Concurrent compactions; 0 = one per two CPUs, from 1 to 4.
    num_compactors: usize = 0, "NumCompactors", whole(0, THREADS_MAX);
    /// Number of level-0 SSTables above which writes are delayed; 0 = default.
    num_level_zero_tables: usize = engine::LEVEL0_SLOWDOWN_TABLES, "NumLevelZeroTables", whole(0, 1 << 20);
    /// Number of level-0 SSTables that triggers a compaction.
    level0_compaction_tables: usize = 4, "", whole(1, 1 << 20);
    /// Number of level-0 SSTables at which writes stop. At least `num_level_zero_tables` and
    /// `level0_compaction_tables`.
    level0_stop_tables: usize = 24, "", whole(1, 1 << 20);
    /// Minimum target size of the first sorted level, in bytes.
    level_base_bytes: u64 = 128 << 20, "", whole(KIB, 1024 * GIB);
    /// Ratio between the target sizes of adjacent levels.
    level_multiplier: u64 = 10, "", whole(2, 1000);
    /// Maximum level-0 SSTables moved at once into an ingest set, a level's buffer of overlapping, unmerged
    /// SSTables; 0 = default.
    ingest_compact_batch_size: usize = 4, "IngestCompactBatchSize";
    /// Compaction score at which an ingest set that cannot be drained is compacted in place; 0 = default.
    ingest_backlog_merge_score: f64 = 2.0, "IngestBacklogMergeScore", ratio(1e6);
    /// Concurrent compactions of a level's unmerged SSTables (its ingest set); 0 = 1.
    ingest_shard_parallelism: usize = 2, "IngestShardParallelism", whole(0, THREADS_MAX);
    /// Weight of a level's referenced value-log bytes in its compaction score.
    compaction_value_weight: f64 = 0.5, "CompactionValueWeight", ratio(1000.0);
    /// Share of value-log bytes in a level above which statistics show an alert; 0 = never.
    compaction_value_alert_threshold: f64 = 0.6, "CompactionValueAlertThreshold", ratio(1.0);
    /// Rate limit for background writes in bytes per second; 0 = no limit.
    // A rate below 64 KiB/s would delay a flush for an unreasonably long time.
    background_bytes_per_second: u64 = 0, "", zero_or_at_least(64 * KIB);

    ["Hot keys"]
    /// Count reads and writes per key in hot-key trackers (hot rings). Costs a clock read and a shared
    /// counter update per operation. The metrics endpoint then shows keys, without credentials.
    hot_ring_enabled: bool = false, "HotRingEnabled";
    /// Each tracker has 2^bits hash buckets: at most 24; 0 = default.
    hot_ring_bits: u8 = 12, "HotRingBits", whole(0, 24);
    /// Number of hottest keys to report and keep cached; 0 = default.
    hot_ring_top_k: usize = 16, "HotRingTopK", whole(0, 1 << 20);
    /// How often a tracker starts a new generation, keeping the previous one; zero = never.
    hot_ring_rotation_interval: Duration = Duration::from_secs(1800), "HotRingRotationInterval",
        time(DURATION_MAX);
    /// Maximum keys per tracker; 0 = no limit.
    hot_ring_node_cap: u64 = 1 << 16, "HotRingNodeCap";
    /// A full tracker still admits one in 2^bits new keys, chosen by hash; 0 = only keys hotter than its
    /// coldest.
    hot_ring_node_sample_bits: u8 = 0, "HotRingNodeSampleBits", whole(0, 63);
    /// How often all counts decay; zero = never.
    hot_ring_decay_interval: Duration = Duration::ZERO, "HotRingDecayInterval", time(DURATION_MAX);
    /// Each decay divides counts by 2^shift; 0 = 1.
    hot_ring_decay_shift: u32 = 1, "HotRingDecayShift", whole(0, 31);
    /// Slots in the sliding window over which accesses are counted; 0 = no window.
    hot_ring_window_slots: usize = 8, "HotRingWindowSlots", whole(0, 256);
    /// Duration of one window slot; zero = default.
    hot_ring_window_slot_duration: Duration = Duration::from_millis(250), "HotRingWindowSlotDuration",
        time(DURATION_MAX);
    /// Maximum writes to one key within the window; more fail with `HotKeyWriteThrottle`. Needs
    /// `hot_ring_enabled`. 0 = no limit.
    write_hot_key_limit: u32 = 0, "WriteHotKeyLimit";
    /// Writes to one key within the window above which its writers get larger group commits; 0 = never.
    hot_write_burst_threshold: u32 = 8, "HotWriteBurstThreshold";
    /// Multiplier of `write_batch_max_count` and `write_batch_max_bytes` for those writers; 0 = 1.
    hot_write_batch_multiplier: u32 = 2, "HotWriteBatchMultiplier", whole(0, 1 << 20);
    /// Configure the value log's tracker with the `value_log_hot_ring_*` options.
    value_log_hot_ring_override: bool = false, "ValueLogHotRingOverride";
    /// Overrides `hot_ring_bits`; 0 = inherit.
    value_log_hot_ring_bits: u8 = 0, "ValueLogHotRingBits", whole(0, 24);
    /// Overrides `hot_ring_rotation_interval`.
    value_log_hot_ring_rotation_interval: Duration = Duration::ZERO, "ValueLogHotRingRotationInterval",
        time(DURATION_MAX);
    /// Overrides `hot_ring_node_cap`.
    value_log_hot_ring_node_cap: u64 = 1 << 16, "ValueLogHotRingNodeCap";
    /// Overrides `hot_ring_node_sample_bits`.
    value_log_hot_ring_node_sample_bits: u8 = 0, "ValueLogHotRingNodeSampleBits", whole(0, 63);
    /// Overrides `hot_ring_decay_interval`.
    value_log_hot_ring_decay_interval: Duration = Duration::ZERO, "ValueLogHotRingDecayInterval",
        time(DURATION_MAX);
    /// Overrides `hot_ring_decay_shift`.
    value_log_hot_ring_decay_shift: u32 = 1, "ValueLogHotRingDecayShift", whole(0, 31);
    /// Overrides `hot_ring_window_slots`.
    value_log_hot_ring_window_slots: usize = 8, "ValueLogHotRingWindowSlots", whole(0, 256);
    /// Overrides `hot_ring_window_slot_duration`.
    value_log_hot_ring_window_slot_duration: Duration = Duration::from_millis(250),
        "ValueLogHotRingWindowSlotDuration", time(DURATION_MAX);

    ["Log watchdog"]
    /// Run the WAL watchdog, which removes obsolete segments and warns when Raft records pile up.
    enable_wal_watchdog: bool = true, "EnableWALWatchdog";
    /// Interval between watchdog passes; zero = no automatic passes.
    wal_auto_gc_interval: Duration = Duration::from_secs(15), "WALAutoGCInterval", time(DURATION_MAX);
    /// Minimum number of obsolete segments before a pass removes any; 0 = 1.
    wal_auto_gc_min_removable: usize = 1, "WALAutoGCMinRemovable";
    /// Maximum segments removed per pass; 0 = default.
    wal_auto_gc_max_batch: usize = 4, "WALAutoGCMaxBatch";
    /// Share of Raft records in the WAL at which statistics warn; 0 = never.
    wal_typed_record_warn_ratio: f64 = 0.35, "WALTypedRecordWarnRatio", ratio(1.0);
    /// Number of segments with Raft records above which statistics warn; 0 = never.
    wal_typed_record_warn_segments: u64 = 6, "WALTypedRecordWarnSegments";
    /// Lag of a Raft group, in WAL segments, above which statistics warn; 0 = never.
    raft_lag_warn_segments: u64 = 8, "RaftLagWarnSegments";
}

impl Options {
    /// The default options for a database in `work_dir`.
    pub fn new(work_dir: impl Into<PathBuf>) -> Self {
        Self { work_dir: work_dir.into(), ..Self::default() }
    }
}
