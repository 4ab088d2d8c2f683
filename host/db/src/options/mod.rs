//! Options of the database: one table of fields, from which the struct, its defaults, its TOML form and the
//! listing of the command line are made.
//!
//! Who may call it: anyone. Every option may differ at the next open. Types say the unit ([`Duration`]) or names do
//! (`_bytes`); where the original took negative numbers for "off" or "default", 0 does that here.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ::toml::de::DeValue;
use nokv_core::clock::Clock;
use nokv_core::table::Compression;

use super::events::EventListener;
use crate::index::MemTableEngine;

mod bounds;
mod collect;
mod engine;
mod hot;
mod page;
mod toml;
mod value;

use value::Setting;

pub use page::page;
pub use value::OptionKind;

/// What is known of an option beside its value.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct OptionField {
    /// Its name, in code and in TOML.
    pub name: &'static str,
    /// What it is about: the options of a group stand together.
    pub group: &'static str,
    /// What sort of value it has.
    pub kind: OptionKind,
    /// The original's name of it; empty for one that the original does not have.
    pub original: &'static str,
    /// Its documentation, line by line.
    pub doc: &'static [&'static str],
    show: fn(&Options, OptionKind) -> String,
    parse: fn(&mut Options, &DeValue<'_>, OptionKind) -> Result<(), String>,
}

impl OptionField {
    /// The field of this name.
    pub fn find(name: &str) -> Option<&'static Self> {
        OPTION_FIELDS.iter().find(|field| field.name == name)
    }

    /// Its value in `options`, as it stands in TOML.
    pub fn value(&self, options: &Options) -> String {
        (self.show)(options, self.kind)
    }

    /// Its default, as it stands in TOML.
    pub fn default_value(&self) -> String {
        self.value(&Options::default())
    }

    /// It is checked, and otherwise without effect: something better took its place.
    pub fn is_superseded(&self) -> bool {
        self.doc.first().is_some_and(|line| line.trim_start().starts_with("Superseded:"))
    }

    fn parse_into(&self, options: &mut Options, value: &DeValue<'_>) -> Result<(), String> {
        (self.parse)(options, value, self.kind)
    }
}

macro_rules! options {
    ($( [$group:literal] $(
        $(#[doc = $doc:literal])+ $name:ident: $ty:ty = $default:expr, $original:literal;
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
            /// Is told about background events.
            pub listener: Option<Arc<dyn EventListener>>,
            /// Start threads for background work. Without them whoever would wait for such work does it, and
            /// [`crate::Db::run_background_work`] does all that is due. One thread with a clock and a seed of its own then
            /// gets the same files from the same calls, byte by byte: for simulations, and for hosts that schedule work
            /// themselves. Nobody sleeps then: `background_bytes_per_second`, `write_batch_wait` and deadlines of writes
            /// have no effect.
            pub background_threads: bool,
            /// Where numbers come from that must only differ, as that of a new database; `None`: from chance. Databases
            /// that may meet, as copies or in one cluster, need different seeds.
            pub seed: Option<u64>,
            /// No merge removes expired entries until [`crate::Db::keep_expired_from`] says which ones may go: for hosts that
            /// decide by themselves when an entry is gone.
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
    /// Open for reading only: writes nothing, takes no lock and starts no thread.
    read_only: bool = false, "";
    /// Create a new database if there is none.
    create_if_missing: bool = true, "";

    ["Memtables and log"]
    /// Size at which a memtable is sealed, in bytes. Also the largest size of a batch.
    mem_table_bytes: usize = 64 << 20, "MemTableSize";
    /// Index of new memtables: `art` or `skiplist`, if compiled in.
    mem_table_engine: MemTableEngine = MemTableEngine::default(), "MemTableEngine";
    /// Number of sealed memtables at which writers wait. At least 1.
    sealed_mem_tables_max: usize = 3, "";
    /// Size of a log segment, in bytes: at least 256 KiB, below 4 GiB.
    wal_segment_bytes: u64 = 64 << 20, "";
    /// Default of `WriteOptions::sync`: whether a write survives power loss once it has returned.
    sync_writes: bool = false, "SyncWrites";
    /// Sync every manifest edit. If off, the sync is delayed, at most until the first deletion or log release that
    /// needs the edit.
    manifest_sync: bool = true, "ManifestSync";
    /// Size above which the manifest is rewritten, in bytes; 0 = never.
    manifest_rewrite_threshold_bytes: u64 = 4 << 20, "ManifestRewriteThreshold";

    ["Writes"]
    /// Largest number of operations in a batch. A larger batch fails with `BatchTooLarge` and writes nothing. 0 = no
    /// limit except the size of the memtable.
    max_batch_count: u64 = 0, "MaxBatchCount";
    /// Largest encoded size of a batch, in bytes. A larger batch fails with `BatchTooLarge` and writes nothing. 0 = the
    /// size of the memtable, which always applies.
    max_batch_bytes: u64 = 0, "MaxBatchSize";
    /// Largest number of batches that one log record combines. It never refuses a batch. At least 1.
    write_batch_max_count: usize = 64, "WriteBatchMaxCount";
    /// Encoded size from which a log record takes no more batches, in bytes. It never refuses a batch.
    write_batch_max_bytes: usize = 1 << 20, "WriteBatchMaxSize";
    /// How long a writer waits for others to share its log record, if that would hold only one batch; zero = not at
    /// all.
    write_batch_wait: Duration = Duration::ZERO, "WriteBatchWait";
    /// Accept batches with preconditions, which transactions need. If off, such a batch fails with `InvalidArgument`.
    detect_conflicts: bool = true, "DetectConflicts";

    ["Value log"]
    /// Values of at least this size go to the value log, in bytes. Those above an eighth of a log segment always do; 0
    /// = only those.
    value_threshold_bytes: usize = 4 << 10, "ValueThreshold";
    /// Size at which a new value-log segment is started, in bytes.
    value_log_segment_bytes: u64 = 256 << 20, "ValueLogFileSize";
    /// Number of values at which a new value-log segment is started; 0 = no limit.
    value_log_max_entries: u32 = 0, "ValueLogMaxEntries";
    /// Number of value-log buckets; a hash of the key selects one. 0 and 1 = one bucket.
    value_log_bucket_count: u16 = 4, "ValueLogBucketCount";
    /// Number of buckets, counted from the first, for the values of hot keys; 0 = hot keys are not separated.
    value_log_hot_bucket_count: u16 = 1, "ValueLogHotBucketCount";
    /// Count in the hot ring from which the value log treats a key as hot; 0 = never.
    value_log_hot_key_threshold: u32 = 8, "ValueLogHotKeyThreshold";
    /// How often to look for value-log segments that are worth collecting; zero = never automatically.
    value_log_gc_interval: Duration = Duration::from_secs(30), "ValueLogGCInterval";
    /// Share of dead bytes from which automatic garbage collection takes a segment, above 0 and below 1.
    value_log_gc_discard_ratio: f64 = 0.5, "ValueLogGCDiscardRatio";
    /// Number of garbage collections at a time, each in its own bucket; 0 = half the compaction threads, at least 1.
    value_log_gc_parallelism: usize = 0, "ValueLogGCParallelism";
    /// Compaction score from which only half as many garbage collections run; 0 = the default.
    value_log_gc_reduce_score: f64 = 2.0, "ValueLogGCReduceScore";
    /// Compaction score from which automatic garbage collection pauses; 0 = the default.
    value_log_gc_skip_score: f64 = 4.0, "ValueLogGCSkipScore";
    /// Number of waiting flushes and compactions from which only half as many garbage collections run; 0 = the default.
    value_log_gc_reduce_backlog: usize = 4, "ValueLogGCReduceBacklog";
    /// Number of waiting flushes and compactions from which automatic garbage collection pauses; 0 = the default.
    value_log_gc_skip_backlog: usize = 8, "ValueLogGCSkipBacklog";
    /// Share of a segment that is read to verify its count of dead bytes before it is collected; 0 = the default. At
    /// most 1.
    value_log_gc_sample_size_ratio: f64 = 0.01, "ValueLogGCSampleSizeRatio";
    /// The sample also ends at this share of the values that `value_log_max_entries` allows; 0 = the default. At most
    /// 1.
    value_log_gc_sample_count_ratio: f64 = 0.01, "ValueLogGCSampleCountRatio";
    /// Sample from the start of the segment instead of a place that varies from collection to collection.
    value_log_gc_sample_from_head: bool = false, "ValueLogGCSampleFromHead";
    /// Log every step of the value log at level `info`.
    value_log_verbose: bool = false, "ValueLogVerbose";
    /// Superseded: dead bytes are part of every manifest edit and always exact. The value is checked but has no effect.
    discard_stats_flush_threshold: u32 = 100, "DiscardStatsFlushThreshold";

    ["Tables and caches"]
    /// Size at which a compaction starts a new output table, in bytes.
    table_bytes: u64 = 64 << 20, "SSTableMaxSz";
    /// Size of a data block before compression, in bytes.
    block_bytes: usize = 4 << 10, "";
    /// Bloom filter bits per user key; 0 = no filter.
    bloom_bits_per_key: u32 = 10, "";
    /// Compression of data blocks: `none`, `lz4` or `zstd`, if compiled in.
    compression: Compression = if cfg!(feature = "lz4") { Compression::Lz4 } else { Compression::None }, "";
    /// Size limit of the block cache, in bytes.
    block_cache_bytes: usize = 256 << 20, "BlockCacheSize";
    /// Memory limit for the filters of open tables, in bytes. Filters of tables that were not read for a while are
    /// dropped and read again on demand. 0 = no limit.
    bloom_cache_bytes: usize = 64 << 20, "BloomCacheSize";
    /// Largest number of table files that are open at the same time.
    open_files_max: usize = 512, "";

    ["Levels and compaction"]
    /// Number of compaction threads, in addition to those for flushes and the log; 0 = one for every two processors, at most 4.
    num_compactors: usize = 0, "NumCompactors";
    /// Number of level-0 tables above which writers are slowed down; 0 = the default.
    num_level_zero_tables: usize = engine::LEVEL0_SLOWDOWN_TABLES, "NumLevelZeroTables";
    /// Number of level-0 tables from which a compaction is due.
    level0_compaction_tables: usize = 4, "";
    /// Number of level-0 tables at which writers wait. Not below `num_level_zero_tables`.
    level0_stop_tables: usize = 24, "";
    /// Smallest target size of the first sorted level, in bytes.
    level_base_bytes: u64 = 128 << 20, "";
    /// Each level's target size is this many times that of the level above.
    level_multiplier: u64 = 10, "";
    /// Largest number of level-0 tables that move into an ingest set in one step; 0 = the default.
    ingest_compact_batch_size: usize = 4, "IngestCompactBatchSize";
    /// Score from which the tables of an ingest set are merged with each other when they cannot move down; 0 = the
    /// default.
    ingest_backlog_merge_score: f64 = 2.0, "IngestBacklogMergeScore";
    /// Number of shards of one ingest set that can be compacted at the same time; 0 = 1.
    ingest_shard_parallelism: usize = 2, "IngestShardParallelism";
    /// How much the value-log bytes that a level refers to add to its compaction score; 0 = nothing.
    compaction_value_weight: f64 = 0.5, "CompactionValueWeight";
    /// Share of value-log bytes in a level's bytes above which statistics show an alert; 0 = never.
    compaction_value_alert_threshold: f64 = 0.6, "CompactionValueAlertThreshold";
    /// Largest number of bytes per second that background work writes; 0 = no limit.
    background_bytes_per_second: u64 = 0, "";

    ["Hot keys"]
    /// Count how often keys are read and written. Every read and write then also reads the clock and updates a counter
    /// that threads share.
    hot_ring_enabled: bool = false, "HotRingEnabled";
    /// The rings have 2^bits hash buckets; 0 = the default. At most 24.
    hot_ring_bits: u8 = 12, "HotRingBits";
    /// Number of hottest keys that statistics list and whose blocks stay cached; 0 = the default.
    hot_ring_top_k: usize = 16, "HotRingTopK";
    /// How often a ring starts a new generation; it keeps the previous one as well. Zero = never.
    hot_ring_rotation_interval: Duration = Duration::from_secs(1800), "HotRingRotationInterval";
    /// Largest number of keys that a ring tracks; 0 = no limit.
    hot_ring_node_cap: u64 = 1 << 16, "HotRingNodeCap";
    /// Once a ring tracks `hot_ring_node_cap` keys, one in 2^bits new keys is still accepted, always the same ones; 0 = only keys
    /// that turn out hotter than the coldest one.
    hot_ring_node_sample_bits: u8 = 0, "HotRingNodeSampleBits";
    /// How often all counts of a ring are reduced; zero = never.
    hot_ring_decay_interval: Duration = Duration::ZERO, "HotRingDecayInterval";
    /// Each time, counts are divided by 2^shift. 0 counts as 1 if there is an interval.
    hot_ring_decay_shift: u32 = 1, "HotRingDecayShift";
    /// Number of slots in the sliding window in which accesses count; 0 = they count forever.
    hot_ring_window_slots: usize = 8, "HotRingWindowSlots";
    /// Length of a slot; zero = the default.
    hot_ring_window_slot_duration: Duration = Duration::from_millis(250), "HotRingWindowSlotDuration";
    /// Number of writes to one key within the window after which the next one fails with `HotKeyWriteThrottle`; 0 =
    /// never.
    write_hot_key_limit: u32 = 0, "WriteHotKeyLimit";
    /// Number of writes to one key within the window above which its writers get larger log records; 0 = never.
    hot_write_burst_threshold: u32 = 8, "HotWriteBurstThreshold";
    /// Factor for `write_batch_max_count` and `write_batch_max_bytes` in that case; 0 and 1 = no change.
    hot_write_batch_multiplier: u32 = 2, "HotWriteBatchMultiplier";
    /// Give the ring of the value log its own options, which follow.
    value_log_hot_ring_override: bool = false, "ValueLogHotRingOverride";
    /// Like `hot_ring_bits`; 0 = the same value.
    value_log_hot_ring_bits: u8 = 0, "ValueLogHotRingBits";
    /// Like `hot_ring_rotation_interval`; zero = never.
    value_log_hot_ring_rotation_interval: Duration = Duration::ZERO, "ValueLogHotRingRotationInterval";
    /// Like `hot_ring_node_cap`.
    value_log_hot_ring_node_cap: u64 = 1 << 16, "ValueLogHotRingNodeCap";
    /// Like `hot_ring_node_sample_bits`.
    value_log_hot_ring_node_sample_bits: u8 = 0, "ValueLogHotRingNodeSampleBits";
    /// Like `hot_ring_decay_interval`; zero = never.
    value_log_hot_ring_decay_interval: Duration = Duration::ZERO, "ValueLogHotRingDecayInterval";
    /// Like `hot_ring_decay_shift`.
    value_log_hot_ring_decay_shift: u32 = 1, "ValueLogHotRingDecayShift";
    /// Like `hot_ring_window_slots`.
    value_log_hot_ring_window_slots: usize = 8, "ValueLogHotRingWindowSlots";
    /// Like `hot_ring_window_slot_duration`.
    value_log_hot_ring_window_slot_duration: Duration = Duration::from_millis(250), "ValueLogHotRingWindowSlotDuration";

    ["Log watchdog"]
    /// Watch the log: warn about typed records and remove segments that nothing needs any more.
    enable_wal_watchdog: bool = true, "EnableWALWatchdog";
    /// How often the watchdog runs; zero = never automatically.
    wal_auto_gc_interval: Duration = Duration::from_secs(15), "WALAutoGCInterval";
    /// Number of removable segments from which the watchdog removes any; 0 = 1.
    wal_auto_gc_min_removable: usize = 1, "WALAutoGCMinRemovable";
    /// Largest number of segments that it removes at a time; 0 = the default.
    wal_auto_gc_max_batch: usize = 4, "WALAutoGCMaxBatch";
    /// Share of Raft records in the log from which statistics warn; 0 = never.
    wal_typed_record_warn_ratio: f64 = 0.35, "WALTypedRecordWarnRatio";
    /// Number of segments with Raft records above which statistics warn; 0 = never.
    wal_typed_record_warn_segments: u64 = 6, "WALTypedRecordWarnSegments";
    /// Number of segments that a Raft group can lag behind the active one before statistics warn; 0 = never.
    raft_lag_warn_segments: u64 = 8, "RaftLagWarnSegments";
}

impl Options {
    /// The defaults, in `work_dir`.
    pub fn new(work_dir: impl Into<PathBuf>) -> Self {
        Self { work_dir: work_dir.into(), ..Self::default() }
    }
}
