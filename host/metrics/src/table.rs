//! The table of Prometheus metrics: name, type, JSON path in the statistics, and HELP text. The HELP text is
//! the metric's reference documentation.
//!
//! 1. Every numeric statistic is listed here, or in [`NOT_METRICS`] with a reason. A test enforces this.
//! 2. Names start with `nokv_` and end in their unit; counters end in `_total`. A metric named `_seconds` is
//!    converted from the unit at the end of its path (`_ms`, `_ns`).
//! 3. In a path, `[]` matches each element of a list and `*` each key of a map. [`LABELS`] defines the
//!    resulting labels.
//! 4. Counters, means, maxima and ratios cover the time since the database was opened, and are 0 before the
//!    first event.

/// The Prometheus type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Only grows while the process runs.
    Counter,
    /// Goes up and down.
    Gauge,
    /// Quantiles with sum and count.
    Summary,
}

/// Where the samples of a metric come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct From {
    /// JSON path in the statistics.
    pub path: &'static str,
    /// Appended to the metric name: `_sum` or `_count` for a summary.
    pub suffix: &'static str,
    /// A constant label, in addition to those derived from the path.
    pub label: Option<(&'static str, &'static str)>,
}

/// One metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Metric {
    /// The metric name.
    pub name: &'static str,
    /// The metric type.
    pub kind: Kind,
    /// The HELP text, on one line.
    pub help: &'static str,
    /// The sources of the metric's samples.
    pub from: &'static [From],
}

/// The labels of a list's elements (fields of the element) or of a map's entries (the name for the key).
pub const LABELS: &[(&str, &[&str])] = &[
    ("lsm.levels[]", &["level"]),
    ("lsm.column_families.*", &["family"]),
    ("value_log.heads.*", &["bucket"]),
    ("engine.levels[]", &["level"]),
    ("engine.value_log_segments[]", &["bucket", "segment"]),
    ("engine.memory.consumers.*", &["consumer"]),
    ("engine.latency.*", &["operation"]),
    ("redis.commands_per_operation.*", &["operation"]),
];

/// Maps of counters with dynamic keys. Each entry is exported as `nokv_KEY_total`.
pub const COUNTER_MAPS: &[&str] = &["engine.counters"];

/// The HELP text of each counter in [`COUNTER_MAPS`], by its key.
pub(super) const COUNTER_HELP: &[(&str, &str)] = &[
    ("reads", "Point reads; each key of a multi_get counts."),
    ("writes", "Write operations."),
    ("batches", "Write batches committed."),
    (
        "written_bytes",
        "Encoded size of the committed write batches, with pointers in place of values in the value log.",
    ),
    ("log_records", "WAL records written for write batches; one record holds one group commit."),
    ("log_bytes", "WAL bytes written for write batches, including record headers."),
    ("syncs", "WAL syncs that a caller waited for."),
    ("separated_bytes", "Bytes of write batches that went to the value log instead of the WAL."),
    ("value_log_bytes", "Bytes that writers appended to the value log, including record headers."),
    ("flushes", "Completed memtable flushes."),
    ("flushed_bytes", "SSTable bytes written by flushes."),
    ("compactions", "Compactions, including trivial moves and failed ones."),
    ("compaction_read_bytes", "SSTable bytes read by compactions and value-log GC."),
    ("compaction_written_bytes", "SSTable bytes written by compactions and value-log GC."),
    ("dropped_entries", "Overwritten, deleted and expired entries dropped by compactions and value-log GC."),
    ("background_errors", "Failed background jobs, such as flushes and compactions."),
    ("iterators_reused", "Iterators that reused the buffers of an earlier iterator."),
    (
        "skipped_keys",
        "Keys that iterators skipped because they were deleted, expired or newer than the snapshot.",
    ),
    ("gc_runs", "Completed value-log GC runs."),
    ("gc_segments", "Segments freed by value-log GC."),
];

/// Statistics that are not exported, with the reason. A path also covers its children.
pub const NOT_METRICS: &[(&str, &str)] = &[
    ("value_log.heads.*.Len", "always 0"),
    ("lsm.levels[].level", "a label"),
    ("engine.levels[].level", "a label"),
    ("engine.value_log_segments[].bucket", "a label"),
    ("engine.value_log_segments[].segment", "a label"),
    ("wal.typed_record_reason", "text; the warning is a metric"),
    ("transport.WatchdogReason", "text; its state is a metric"),
    ("hot.read_keys", "keys are data, not labels: see nokv hot"),
    ("hot.write_keys", "keys are data, not labels: see nokv hot"),
    ("engine.value_log_hot.keys", "keys are data, not labels: see nokv hot"),
    ("engine.pins.list", "short-lived: see nokv pins; their counts are metrics"),
    ("engine.stall.state", "text; nokv_write_throttle_active is a metric"),
];

macro_rules! metrics {
    ($($kind:ident $name:literal $path:literal $help:literal)*) => {
        &[$(Metric {
            name: $name,
            kind: Kind::$kind,
            help: $help,
            from: &[From { path: $path, suffix: "", label: None }],
        }),*]
    };
}

macro_rules! rings {
    ($($kind:ident $name:literal $field:literal $help:literal)*) => {
        &[$(Metric {
            name: $name,
            kind: Kind::$kind,
            help: $help,
            from: &[
                From { path: concat!("hot.read_ring.", $field), suffix: "", label: Some(("ring", "read")) },
                From { path: concat!("hot.write_ring.", $field), suffix: "", label: Some(("ring", "write")) },
                From {
                    path: concat!("engine.value_log_hot.ring.", $field),
                    suffix: "",
                    label: Some(("ring", "value_log")),
                },
            ],
        }),*]
    };
}

const fn latency(path: &'static str, quantile: &'static str) -> From {
    From { path, suffix: "", label: Some(("quantile", quantile)) }
}

/// Metrics for the statistics that the Go original also has.
const ORIGINAL: &[Metric] = metrics! {
    Gauge "nokv_entries" "entries" "Entries in SSTables and memtables, including old versions, tombstones and expired entries; not a key count."

    Gauge "nokv_flush_pending_memtables" "flush.pending" "Immutable memtables that are not yet flushed."
    Gauge "nokv_flush_queue_memtables" "flush.queue_length" "Immutable memtables whose flush has not started."
    Gauge "nokv_flush_active_memtables" "flush.active" "Memtables being flushed: 0 or 1."
    Gauge "nokv_flush_wait_mean_seconds" "flush.wait_ms" "Mean time from sealing a memtable to the start of its flush."
    Gauge "nokv_flush_wait_last_seconds" "flush.last_wait_ms" "Most recent time from sealing a memtable to the start of its flush."
    Gauge "nokv_flush_wait_max_seconds" "flush.max_wait_ms" "Longest time from sealing a memtable to the start of its flush."
    Gauge "nokv_flush_build_mean_seconds" "flush.build_ms" "Mean time a flush took to write and sync its SSTable."
    Gauge "nokv_flush_build_last_seconds" "flush.last_build_ms" "Most recent time a flush took to write and sync its SSTable."
    Gauge "nokv_flush_build_max_seconds" "flush.max_build_ms" "Longest time a flush took to write and sync its SSTable."
    Gauge "nokv_flush_release_mean_seconds" "flush.release_ms" "Mean time a flush took to delete obsolete WAL segments; 0 if the WAL watchdog deletes them."
    Gauge "nokv_flush_release_last_seconds" "flush.last_release_ms" "Most recent time a flush took to delete obsolete WAL segments; 0 if the WAL watchdog deletes them."
    Gauge "nokv_flush_release_max_seconds" "flush.max_release_ms" "Longest time a flush took to delete obsolete WAL segments; 0 if the WAL watchdog deletes them."
    Counter "nokv_flushes_completed_total" "flush.completed" "Completed memtable flushes."

    Gauge "nokv_compaction_backlog" "compaction.backlog" "Levels and ingest sets with a compaction score of at least 1."
    Gauge "nokv_compaction_max_score" "compaction.max_score" "Highest compaction score, excluding the inputs of running compactions; at 1 or more a compaction is due."
    Gauge "nokv_compaction_last_duration_seconds" "compaction.last_duration_ms" "Duration of the last compaction."
    Gauge "nokv_compaction_max_duration_seconds" "compaction.max_duration_ms" "Duration of the longest compaction."
    Counter "nokv_compaction_runs_total" "compaction.runs" "Successful compactions, including trivial moves."
    Counter "nokv_compaction_ingest_runs_total" "compaction.ingest_runs" "Compactions that drained an ingest set (overlapping SSTables parked at a level) into its level."
    Counter "nokv_compaction_ingest_merge_runs_total" "compaction.ingest_merge_runs" "Compactions that merged SSTables within an ingest set that could not be drained."
    Counter "nokv_compaction_ingest_seconds_total" "compaction.ingest_ms" "Time spent draining ingest sets."
    Counter "nokv_compaction_ingest_merge_seconds_total" "compaction.ingest_merge_ms" "Time spent merging SSTables within ingest sets."
    Counter "nokv_compaction_ingest_tables_total" "compaction.ingest_tables" "SSTables drained from ingest sets."
    Counter "nokv_compaction_ingest_merge_tables_total" "compaction.ingest_merge_tables" "SSTables merged within ingest sets."
    Gauge "nokv_compaction_value_weight" "compaction.value_weight" "Weight of value-log bytes in compaction scores (option compaction_value_weight)."
    Gauge "nokv_compaction_value_weight_suggested" "compaction.value_weight_suggested" "Value weight that would compact the level with the highest value density sooner; absent while no density exceeds compaction_value_alert_threshold."

    Gauge "nokv_value_log_segments" "value_log.segments" "Value-log segment files, including the active ones."
    Gauge "nokv_value_log_pending_delete_segments" "value_log.pending_deletes" "Garbage-collected value-log segments that readers still pin."
    Gauge "nokv_value_log_discard_queue_segments" "value_log.discard_queue" "Value-log segments eligible for GC: their dead fraction is at least value_log_gc_discard_ratio."
    Gauge "nokv_value_log_head_segment" "value_log.heads.*.Fid" "Number of the newest value-log segment of the bucket."
    Gauge "nokv_value_log_head_offset_bytes" "value_log.heads.*.Offset" "Size of the newest value-log segment of the bucket."
    Counter "nokv_value_log_gc_runs_total" "value_log.gc.gc_runs" "Completed value-log GC runs."
    Counter "nokv_value_log_gc_segments_removed_total" "value_log.gc.segments_removed" "Segments freed by value-log GC."
    Counter "nokv_value_log_gc_head_updates_total" "value_log.gc.head_updates" "Times that a value-log bucket rotated to a new segment."
    Gauge "nokv_value_log_gc_active" "value_log.gc.gc_active" "Running value-log GC jobs."
    Gauge "nokv_value_log_gc_scheduled" "value_log.gc.gc_scheduled" "Value-log GC jobs waiting to start."
    Counter "nokv_value_log_gc_throttled_total" "value_log.gc.gc_throttled" "Automatic value-log GC passes that ran fewer jobs because of a compaction backlog."
    Counter "nokv_value_log_gc_skipped_total" "value_log.gc.gc_skipped" "Automatic value-log GC passes skipped because of a compaction backlog."
    Counter "nokv_value_log_gc_rejected_total" "value_log.gc.gc_rejected" "Manual value-log GC requests rejected because GC was already running."
    Gauge "nokv_value_log_gc_parallelism" "value_log.gc.gc_parallelism" "Automatic value-log GC jobs that may run concurrently, given the options and the current load."

    Gauge "nokv_wal_active_segment" "wal.active_segment" "Number of the active WAL segment."
    Gauge "nokv_wal_segments" "wal.segment_count" "WAL segment files, excluding preallocated ones."
    Gauge "nokv_wal_active_bytes" "wal.active_size" "Bytes written to the active WAL segment."
    Counter "nokv_wal_segments_removed_total" "wal.segments_removed" "WAL segments deleted by flushes and by the WAL watchdog."
    Gauge "nokv_wal_entry_records" "wal.record_counts.entries" "Write-batch records in the live WAL."
    Gauge "nokv_wal_raft_entry_records" "wal.record_counts.raft_entries" "Raft log entry records in the live WAL."
    Gauge "nokv_wal_raft_state_records" "wal.record_counts.raft_states" "Raft hard state records in the live WAL."
    Gauge "nokv_wal_raft_snapshot_records" "wal.record_counts.raft_snapshots" "Raft snapshot marker records in the live WAL."
    Gauge "nokv_wal_other_records" "wal.record_counts.other" "Records of any other type in the live WAL."
    Gauge "nokv_wal_raft_segments" "wal.segments_with_raft_records" "WAL segments that contain Raft records."
    Gauge "nokv_wal_removable_raft_segments" "wal.removable_raft_segments" "WAL segments with Raft records that no memtable or Raft group needs any more."
    Gauge "nokv_wal_typed_record_ratio" "wal.typed_record_ratio" "Fraction of the records in the live WAL that are Raft records, from 0 to 1."
    Gauge "nokv_wal_typed_record_warning" "wal.typed_record_warning" "1 if Raft records reach wal_typed_record_warn_ratio or exceed wal_typed_record_warn_segments; always 0 without the WAL watchdog."
    Counter "nokv_wal_auto_gc_runs_total" "wal.auto_gc_runs" "WAL watchdog passes that deleted segments."
    Counter "nokv_wal_auto_gc_segments_removed_total" "wal.auto_gc_removed" "WAL segments deleted by the WAL watchdog."
    Gauge "nokv_wal_auto_gc_last_timestamp_seconds" "wal.auto_gc_last_unix" "Unix time at which the WAL watchdog last deleted a segment; 0 if never."

    Gauge "nokv_raft_groups" "raft.group_count" "Raft groups with records or a retention pointer in the WAL."
    Gauge "nokv_raft_lagging_groups" "raft.lagging_groups" "Raft groups that retain WAL segments more than raft_lag_warn_segments behind the active one."
    Gauge "nokv_raft_min_log_segment" "raft.min_log_segment" "Oldest WAL segment that any Raft group needs; 0 without groups."
    Gauge "nokv_raft_max_log_segment" "raft.max_log_segment" "Newest WAL segment in which the retained log of a Raft group starts; 0 without groups."
    Gauge "nokv_raft_max_lag_segments" "raft.max_lag_segments" "Distance from the active WAL segment to the oldest one that a Raft group needs."
    Gauge "nokv_raft_lag_warn_threshold_segments" "raft.lag_warn_threshold" "Distance in WAL segments above which a Raft group counts as lagging (option raft_lag_warn_segments)."
    Gauge "nokv_raft_lag_warning" "raft.lag_warning" "1 if any Raft group retains WAL segments more than raft_lag_warn_segments behind the active one."

    Gauge "nokv_write_queue_batches" "write.queue_depth" "Write batches waiting in the commit queue."
    Gauge "nokv_write_queue_operations" "write.queue_entries" "Operations in the write batches waiting in the commit queue."
    Gauge "nokv_write_queue_bytes" "write.queue_bytes" "Encoded size of the write batches waiting in the commit queue."
    Gauge "nokv_write_group_mean_operations" "write.avg_batch_entries" "Mean number of operations per group commit."
    Gauge "nokv_write_group_mean_bytes" "write.avg_batch_bytes" "Mean encoded size of a group commit."
    Gauge "nokv_write_wait_mean_seconds" "write.avg_request_wait_ms" "Mean time a write batch waited for the commit queue, for write_batch_wait or for memtable space."
    Gauge "nokv_write_value_log_mean_seconds" "write.avg_vlog_ms" "Mean time to append large values to the value log, over the batches that have any."
    Gauge "nokv_write_apply_mean_seconds" "write.avg_apply_ms" "Mean time to insert a write batch into the memtable, sampled from about 1 in 64 batches."
    Counter "nokv_write_groups_total" "write.batches_total" "Group commits written to the WAL."
    Gauge "nokv_write_throttle_active" "write.throttle_active" "1 during a write stall: writes are delayed or stopped."
    Counter "nokv_write_hot_key_limited_total" "write.hot_key_limited" "Write batches rejected because a key exceeded write_hot_key_limit."

    Gauge "nokv_regions" "region.total" "Region replicas on this node, including the control region."
    Gauge "nokv_regions_new" "region.new" "Region replicas on this node that are waiting for their data."
    Gauge "nokv_regions_running" "region.running" "Running region replicas on this node."
    Gauge "nokv_regions_removing" "region.removing" "Region replicas on this node that are being removed."
    Gauge "nokv_regions_tombstone" "region.tombstone" "Tombstones of region replicas that were removed from this node."
    Gauge "nokv_regions_other" "region.other" "Region replicas on this node in any other state."

    Gauge "nokv_cache_block_l0_hit_ratio" "cache.block_l0_hit_rate" "Block cache hit ratio for level 0 since the database was opened, from 0 to 1."
    Gauge "nokv_cache_block_l1_hit_ratio" "cache.block_l1_hit_rate" "Block cache hit ratio for level 1 and deeper since the database was opened, from 0 to 1."
    Gauge "nokv_cache_bloom_hit_ratio" "cache.bloom_hit_rate" "Fraction of Bloom filter lookups that found the filter in memory; low if bloom_cache_bytes is too small."
    Gauge "nokv_cache_index_hit_ratio" "cache.index_hit_rate" "Fraction of SSTable index lookups that found the index in memory; the first read of each SSTable misses."
    Counter "nokv_cache_iterators_reused_total" "cache.iterator_reused" "Iterators that reused the buffers of an earlier iterator."

    Gauge "nokv_level_tables" "lsm.levels[].tables" "SSTables in the level, excluding its ingest set."
    Gauge "nokv_level_table_bytes" "lsm.levels[].size_bytes" "Size of the SSTables in the level, excluding its ingest set."
    Gauge "nokv_level_value_bytes" "lsm.levels[].value_bytes" "Value-log bytes referenced by the SSTables of the level, excluding its ingest set."
    Gauge "nokv_level_stale_bytes" "lsm.levels[].stale_bytes" "Estimated size of the tombstones and expired entries in the level and its ingest set."
    Gauge "nokv_level_ingest_tables" "lsm.levels[].ingest_tables" "SSTables in the ingest set of the level."
    Gauge "nokv_level_ingest_table_bytes" "lsm.levels[].ingest_size_bytes" "Size of the SSTables in the ingest set of the level."
    Gauge "nokv_level_ingest_value_bytes" "lsm.levels[].ingest_value_bytes" "Value-log bytes referenced by the ingest set of the level."
    Gauge "nokv_level_value_density_ratio" "lsm.levels[].value_density" "Value density of the level: referenced value-log bytes divided by the sum of those and the SSTable bytes."
    Gauge "nokv_level_ingest_value_density_ratio" "lsm.levels[].ingest_value_density" "Value density of the level's ingest set: referenced value-log bytes divided by the sum of those and the SSTable bytes."
    Counter "nokv_level_ingest_runs_total" "lsm.levels[].ingest_runs" "Compactions that drained the ingest set of the level."
    Counter "nokv_level_ingest_seconds_total" "lsm.levels[].ingest_ms" "Time spent draining the ingest set of the level."
    Counter "nokv_level_ingest_tables_compacted_total" "lsm.levels[].ingest_tables_compacted" "SSTables drained from the ingest set of the level."
    Counter "nokv_level_ingest_merge_runs_total" "lsm.levels[].ingest_merge_runs" "Compactions that merged SSTables within the ingest set of the level."
    Counter "nokv_level_ingest_merge_seconds_total" "lsm.levels[].ingest_merge_ms" "Time spent merging SSTables within the ingest set of the level."
    Counter "nokv_level_ingest_merge_tables_total" "lsm.levels[].ingest_merge_tables" "SSTables merged within the ingest set of the level."
    Gauge "nokv_lsm_value_bytes" "lsm.value_bytes_total" "Value-log bytes referenced by all SSTables."
    Gauge "nokv_lsm_value_density_max_ratio" "lsm.value_density_max" "Highest value density of any level or ingest set, from 0 to 1."
    Gauge "nokv_lsm_value_density_alert" "lsm.value_density_alert" "1 if the highest value density exceeds compaction_value_alert_threshold; always 0 if that option is 0."
    Counter "nokv_family_writes_total" "lsm.column_families.*.writes" "Write operations per column family."
    Counter "nokv_family_reads_total" "lsm.column_families.*.reads" "Point reads per column family."

    Counter "nokv_transport_dials_total" "transport.DialsTotal" "Connection attempts to other nodes."
    Counter "nokv_transport_dial_failures_total" "transport.DialFailures" "Failed connection attempts to other nodes."
    Counter "nokv_transport_sends_total" "transport.SendAttempts" "Raft message batches submitted for sending to other nodes."
    Counter "nokv_transport_send_successes_total" "transport.SendSuccesses" "Raft message batches accepted by a connection to another node."
    Counter "nokv_transport_send_failures_total" "transport.SendFailures" "Raft message batches dropped because of a full queue or a missing connection; Raft retransmits."
    Counter "nokv_transport_retries_total" "transport.Retries" "Connection attempts to other nodes that followed a failure."
    Counter "nokv_transport_retries_exhausted_total" "transport.RetryExhausted" "Raft message batches dropped because there was no connection."
    Gauge "nokv_transport_blocked_peers" "transport.BlockedPeers" "Nodes that are unreachable from this node, including decommissioned ones."
    Gauge "nokv_transport_last_failure_timestamp_seconds" "transport.LastFailureUnix" "Unix time of the last Raft transport failure; 0 if never."
    Gauge "nokv_transport_watchdog_active" "transport.WatchdogActive" "1 if any node is unreachable from this node."
    Gauge "nokv_transport_watchdog_consecutive_failures" "transport.WatchdogConsecutiveFails" "Highest current number of consecutive transport failures to one node."
    Gauge "nokv_transport_watchdog_threshold" "transport.WatchdogThreshold" "Consecutive transport failures after which a node counts as unreachable, until the next success."

    Counter "nokv_redis_commands_total" "redis.commands_total" "Commands received by the Redis server."
    Counter "nokv_redis_errors_total" "redis.errors_total" "Redis commands that returned an error."
    Gauge "nokv_redis_connections_active" "redis.connections_active" "Open Redis client connections."
    Counter "nokv_redis_connections_accepted_total" "redis.connections_accepted" "Accepted Redis client connections."
    Counter "nokv_redis_operation_commands_total" "redis.commands_per_operation.*" "Redis commands received, by command name."
};

/// Metrics of the hot-key trackers.
const RINGS: &[Metric] = rings! {
    Gauge "nokv_hot_ring_buckets" "buckets" "Hash buckets of the hot-key tracker (HotRing); present only with hot_ring_enabled."
    Gauge "nokv_hot_ring_keys" "nodes" "Keys in the hot-key tracker; with rotation, in its active generation."
    Gauge "nokv_hot_ring_load_factor_ratio" "load_factor" "Keys per hash bucket of the hot-key tracker."
    Gauge "nokv_hot_ring_window_slots" "window_slots" "Slots in the sliding window of the hot-key tracker; 0 without a window."
    Gauge "nokv_hot_ring_window_slot_seconds" "window_slot_duration" "Duration of one sliding-window slot of the hot-key tracker."
    Gauge "nokv_hot_ring_decay_interval_seconds" "decay_interval" "Interval between decays of the hot-key counts; 0 without decay."
    Gauge "nokv_hot_ring_decay_shift" "decay_shift" "Each decay divides the hot-key counts by 2 to the power of this value."
    Gauge "nokv_hot_ring_key_cap" "node_cap" "Maximum number of keys in the hot-key tracker; 0 if unlimited."
    Gauge "nokv_hot_ring_sample_mask" "sample_mask" "When the hot-key tracker is full, only keys whose hash has none of these bits set can be admitted."
    Counter "nokv_hot_ring_touches_total" "touches" "Key accesses seen by the hot-key tracker, including those of untracked keys."
    Counter "nokv_hot_ring_inserts_total" "inserts" "Keys admitted to the hot-key tracker."
    Counter "nokv_hot_ring_removes_total" "removes" "Keys removed from the hot-key tracker by a hotter key or by rotation."
    Counter "nokv_hot_ring_clamps_total" "clamps" "Key accesses rejected at write_hot_key_limit."
    Counter "nokv_hot_ring_sample_drops_total" "sample_drops" "Accesses to keys that the hot-key tracker did not admit."
    Counter "nokv_hot_ring_decays_total" "decay_runs" "Decays of the hot-key counts."
    Gauge "nokv_hot_ring_last_decay_timestamp_seconds" "last_decay_unix" "Unix time of the last decay of the hot-key counts; 0 if never."
};

/// Metrics for the statistics under `engine`, which the Go original does not have.
const ENGINE: &[Metric] = metrics! {
    Gauge "nokv_offline" "engine.offline" "1 if the statistics were computed from files only, so that counters and latencies are 0."
    Gauge "nokv_seq_published" "engine.seqs.published" "Highest sequence number visible to reads."
    Gauge "nokv_seq_durable" "engine.seqs.durable" "Sequence number up to which all writes in the WAL are synced."
    Gauge "nokv_seq_flushed" "engine.seqs.flushed" "Sequence number up to which all writes are flushed to SSTables."
    Gauge "nokv_memtables_sealed" "engine.memtables.sealed" "Immutable memtables that are not yet flushed."
    Gauge "nokv_memtable_bytes" "engine.memtables.bytes" "Memory used by all memtables, including flushed ones that readers still pin."
    Gauge "nokv_memtable_entries" "engine.memtables.entries" "Entries in unflushed memtables."
    Gauge "nokv_flush_value_sync_mean_seconds" "engine.flush.value_sync_ms" "Mean time a flush took to sync the value log."
    Gauge "nokv_flush_value_sync_last_seconds" "engine.flush.last_value_sync_ms" "Most recent time a flush took to sync the value log."
    Gauge "nokv_flush_value_sync_max_seconds" "engine.flush.max_value_sync_ms" "Longest time a flush took to sync the value log."
    Gauge "nokv_flush_install_mean_seconds" "engine.flush.install_ms" "Mean time a flush took to record its SSTable in the manifest."
    Gauge "nokv_flush_install_last_seconds" "engine.flush.last_install_ms" "Most recent time a flush took to record its SSTable in the manifest."
    Gauge "nokv_flush_install_max_seconds" "engine.flush.max_install_ms" "Longest time a flush took to record its SSTable in the manifest."
    Gauge "nokv_level_entries" "engine.levels[].entries" "Entries in the level and its ingest set."
    Gauge "nokv_level_live_bytes" "engine.levels[].live_bytes" "Size of the unexpired values and value pointers in the level; newer levels may shadow some of them."
    Gauge "nokv_level_dead_bytes" "engine.levels[].dead_bytes" "Estimated size of the tombstones in the level."
    Gauge "nokv_level_expired_bytes" "engine.levels[].expired_bytes" "Estimated size of the expired entries in the level."
    Gauge "nokv_level_pinned_bytes" "engine.levels[].pinned_bytes" "Size of the obsolete SSTables of the level that readers still pin; not part of the level's size."
    Gauge "nokv_value_log_segment_is_head" "engine.value_log_segments[].head" "1 if the value-log segment is active, that is, accepts appends."
    Gauge "nokv_value_log_segment_bytes" "engine.value_log_segments[].size_bytes" "File size of the value-log segment."
    Gauge "nokv_value_log_segment_live_bytes" "engine.value_log_segments[].live_bytes" "Unexpired bytes of the value-log segment that SSTables or memtables reference."
    Gauge "nokv_value_log_segment_dead_bytes" "engine.value_log_segments[].dead_bytes" "Unreferenced bytes of the value-log segment; an overwritten value counts once compaction drops its pointer."
    Gauge "nokv_value_log_segment_expired_bytes" "engine.value_log_segments[].expired_bytes" "Estimated size of the referenced but expired values in the value-log segment."
    Gauge "nokv_value_log_segment_pinned_bytes" "engine.value_log_segments[].pinned_bytes" "Bytes of the value-log segment that only open readers still need."
    Gauge "nokv_table_bytes" "engine.space.table_bytes" "Size of all SSTable files."
    Gauge "nokv_value_log_bytes" "engine.space.value_log_bytes" "Size of all value-log files."
    Gauge "nokv_value_log_live_bytes" "engine.space.value_log_live_bytes" "Value-log bytes that SSTables or memtables reference, including expired values."
    Gauge "nokv_wal_bytes" "engine.space.wal_bytes" "Size of the headers and records in all WAL segments."
    Gauge "nokv_live_bytes" "engine.space.live_bytes" "Estimated size of SSTables and value log without overwritten, deleted and expired data."
    Gauge "nokv_write_amplification_ratio" "engine.space.write_amplification" "Bytes written to the WAL, value log and SSTables per byte of user writes, excluding values moved by value-log GC."
    Gauge "nokv_space_amplification_ratio" "engine.space.space_amplification" "Size of the SSTable and value-log files per byte of live data; 0 without data."
    Gauge "nokv_stall_delay_seconds_per_kibibyte" "engine.stall.delay_ns_per_kib" "Delay imposed on writers per KiB written; 0 unless writes are being slowed down."
    Gauge "nokv_compaction_debt_bytes" "engine.stall.debt_bytes" "Estimated bytes that compaction must rewrite until no compaction score exceeds 1."
    Gauge "nokv_compaction_debt_bytes_per_second" "engine.stall.debt_bytes_per_second" "Growth rate of the compaction debt; negative while the debt shrinks."
    Gauge "nokv_level0_tables" "engine.stall.level0_tables" "SSTables in level 0."
    Gauge "nokv_level0_slowdown_tables" "engine.stall.level0_slowdown_tables" "Number of level-0 SSTables above which writes are slowed down."
    Gauge "nokv_level0_stop_tables" "engine.stall.level0_stop_tables" "Number of level-0 SSTables at which writes stop."
    Gauge "nokv_stall_slowdown_in_seconds" "engine.stall.seconds_to_slowdown" "Predicted time until writes are slowed down, at current rates; 0 if not expected or already the case."
    Gauge "nokv_stall_stop_in_seconds" "engine.stall.seconds_to_stop" "Predicted time until writes stop, at current rates; 0 if not expected or already the case."
    Gauge "nokv_memory_bytes" "engine.memory.used_bytes" "Memory used by the engine, summed over the components in nokv_memory_consumer_bytes."
    Gauge "nokv_memory_budget_bytes" "engine.memory.budget_bytes" "Sum of the configured memory limits of the engine's components."
    Gauge "nokv_memory_consumer_bytes" "engine.memory.consumers.*.used_bytes" "Memory used by one engine component: memtables, block_cache, filters, indexes, open_files, iterators, commit_queue or hot_rings."
    Gauge "nokv_memory_consumer_budget_bytes" "engine.memory.consumers.*.budget_bytes" "Configured memory limit of one engine component; 0 if it has none."
    Gauge "nokv_block_cache_blocks" "engine.cache.blocks" "Blocks in the block cache."
    Gauge "nokv_block_cache_bytes" "engine.cache.bytes" "Size of the blocks in the block cache."
    Counter "nokv_block_cache_l0_hits_total" "engine.cache.l0_hits" "Block cache hits for level 0; compactions bypass the cache."
    Counter "nokv_block_cache_l0_misses_total" "engine.cache.l0_misses" "Block cache misses for level 0."
    Counter "nokv_block_cache_l1_hits_total" "engine.cache.l1_hits" "Block cache hits for level 1 and deeper; compactions bypass the cache."
    Counter "nokv_block_cache_l1_misses_total" "engine.cache.l1_misses" "Block cache misses for level 1 and deeper."
    Counter "nokv_block_cache_evictions_total" "engine.cache.evictions" "Blocks evicted from the block cache."
    Gauge "nokv_open_table_files" "engine.cache.open_files" "Open SSTable files."
    Gauge "nokv_operation_latency_max_seconds" "engine.latency.*.max_ns" "Highest sampled latency of the operation."
    Gauge "nokv_operation_latency_sampled_one_in" "engine.latency.*.sampled_one_in" "Latency sampling interval: one in this many operations is timed."
    Gauge "nokv_pinned_snapshots" "engine.pins.snapshots" "Open snapshots, including those of transactions."
    Gauge "nokv_pinned_iterators" "engine.pins.iterators" "Open iterators, including internal ones."
    Gauge "nokv_pinned_retired_tables" "engine.pins.retired_tables" "Obsolete SSTables that readers still pin."
    Gauge "nokv_pinned_retired_table_bytes" "engine.pins.retired_table_bytes" "Size of the obsolete SSTables that readers still pin."
    Gauge "nokv_recovery_clean" "engine.recovery.clean" "1 if the database was shut down cleanly before the last open."
    Gauge "nokv_recovery_segments" "engine.recovery.segments" "WAL segments replayed by the last open."
    Gauge "nokv_recovery_records" "engine.recovery.records" "WAL records replayed by the last open."
    Gauge "nokv_recovery_operations" "engine.recovery.operations" "Operations that the last open replayed into memtables."
    Gauge "nokv_recovery_replayed_bytes" "engine.recovery.bytes_replayed" "Size of the records in the WAL segments that the last open replayed."
    Gauge "nokv_recovery_tails_cut" "engine.recovery.tails_cut" "Torn tails that the last open truncated from the WAL and the manifest."
    Gauge "nokv_recovery_cut_bytes" "engine.recovery.cut_bytes" "Bytes that the last open truncated from the WAL."
    Gauge "nokv_recovery_swept_files" "engine.recovery.swept_files" "Orphaned files that the last open deleted."
    Gauge "nokv_recovery_seconds" "engine.recovery.duration_ms" "Duration of the last open, including recovery."
};

const LATENCY: &[Metric] = &[Metric {
    name: "nokv_operation_latency_seconds",
    kind: Kind::Summary,
    help: "Latency of get, set (batch commit), scan_step, sync and flush since the database was opened; quantiles overestimate by at most 12.5%; sum and count cover only sampled operations.",
    from: &[
        latency("engine.latency.*.p50_ns", "0.5"),
        latency("engine.latency.*.p90_ns", "0.9"),
        latency("engine.latency.*.p99_ns", "0.99"),
        latency("engine.latency.*.p999_ns", "0.999"),
        From { path: "engine.latency.*.sum_ns", suffix: "_sum", label: None },
        From { path: "engine.latency.*.count", suffix: "_count", label: None },
    ],
}];

/// All metrics, in the order in which they are printed.
pub const METRICS: &[&[Metric]] = &[ORIGINAL, RINGS, ENGINE, LATENCY];
