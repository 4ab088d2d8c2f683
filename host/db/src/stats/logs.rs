//! The statistics of the WAL, of its recovery and of the value log.

use std::collections::BTreeMap;

use nokv_core::engine::statistic::Unit::{Bytes, Count, Identifier, Millis, Moment, Share};
use nokv_core::engine::statistic::{Export, Statistic};
#[cfg(feature = "serde")]
use serde::{Deserialize, Serialize};

use super::declare::statistics;

statistics! {
    /// Statistics of the write-ahead log (WAL).
    #[derive(Debug, Clone, Default, PartialEq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct WalStatsSnapshot {
        /// Number of the active WAL segment.
        active_segment: i64 = Count.gauge("nokv_wal_active_segment"),
        /// WAL segment files, excluding preallocated ones.
        segment_count: i64 = Count.gauge("nokv_wal_segments"),
        /// Bytes written to the active WAL segment.
        active_size: i64 = Bytes.gauge("nokv_wal_active_bytes"),
        /// WAL segments deleted by flushes and by the WAL watchdog.
        segments_removed: u64 = Count.counter("nokv_wal_segments_removed_total"),
        /// The contents of the live WAL, counted by kind.
        record_counts: RecordCounts,
        /// WAL segments that contain Raft records.
        segments_with_raft_records: i64 = Count.gauge("nokv_wal_raft_segments"),
        /// WAL segments with Raft records that no memtable or Raft group needs any more.
        removable_raft_segments: i64 = Count.gauge("nokv_wal_removable_raft_segments"),
        /// Fraction of the records in the live WAL that are Raft records.
        typed_record_ratio: f64 = Share.gauge("nokv_wal_typed_record_ratio"),
        /// Whether `typed_record_ratio` is at least `wal_typed_record_warn_ratio`, or more than
        /// `wal_typed_record_warn_segments` segments hold Raft records. Always false if the watchdog is
        /// disabled.
        typed_record_warning: bool = Count.gauge("nokv_wal_typed_record_warning"),
        /// The reason for `typed_record_warning`; omitted if there is no warning.
        #[serde(skip_serializing_if = "String::is_empty")]
        typed_record_reason: String,
        /// WAL watchdog passes that deleted segments.
        auto_gc_runs: u64 = Count.counter("nokv_wal_auto_gc_runs_total"),
        /// WAL segments deleted by the WAL watchdog.
        auto_gc_removed: u64 = Count.counter("nokv_wal_auto_gc_segments_removed_total"),
        /// When the WAL watchdog last deleted a segment.
        ///
        /// In seconds since the Unix epoch; 0 if never.
        auto_gc_last_unix: i64 = Moment.gauge("nokv_wal_auto_gc_last_timestamp_seconds"),
    }

    /// The contents of the live WAL by kind. One WAL record can hold several sections, and each is counted.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct RecordCounts {
        /// Write-batch records in the live WAL.
        entries: u64 = Count.gauge("nokv_wal_entry_records"),
        /// Raft log entry records in the live WAL.
        raft_entries: u64 = Count.gauge("nokv_wal_raft_entry_records"),
        /// Raft hard state records in the live WAL.
        raft_states: u64 = Count.gauge("nokv_wal_raft_state_records"),
        /// Raft snapshot marker records in the live WAL.
        raft_snapshots: u64 = Count.gauge("nokv_wal_raft_snapshot_records"),
        /// Records of any other type in the live WAL.
        other: u64 = Count.gauge("nokv_wal_other_records"),
    }

    /// The recovery that ran when the database was opened.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct RecoverySnapshot {
        /// Whether the database had been closed cleanly.
        clean: bool = Count.gauge("nokv_recovery_clean"),
        /// WAL segments replayed by the last open.
        segments: u64 = Count.gauge("nokv_recovery_segments"),
        /// WAL records replayed by the last open.
        records: u64 = Count.gauge("nokv_recovery_records"),
        /// Operations that the last open replayed into memtables.
        operations: u64 = Count.gauge("nokv_recovery_operations"),
        /// Size of the records in the WAL segments that the last open replayed.
        bytes_replayed: u64 = Bytes.gauge("nokv_recovery_replayed_bytes"),
        /// Torn tails that the last open truncated from the WAL and the manifest.
        tails_cut: u64 = Count.gauge("nokv_recovery_tails_cut"),
        /// Bytes that the last open truncated from the WAL.
        cut_bytes: u64 = Bytes.gauge("nokv_recovery_cut_bytes"),
        /// Orphaned files that the last open deleted.
        swept_files: u64 = Count.gauge("nokv_recovery_swept_files"),
        /// Duration of the last open, including recovery.
        duration_ms: u64 = Millis.gauge("nokv_recovery_seconds"),
    }

    /// Statistics of the value log, which stores large values outside the LSM tree.
    #[derive(Debug, Clone, Default, PartialEq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct ValueLogStatsSnapshot {
        /// Value-log segment files, including the active ones.
        segments: i64 = Count.gauge("nokv_value_log_segments"),
        /// Garbage-collected value-log segments that readers still pin.
        pending_deletes: i64 = Count.gauge("nokv_value_log_pending_delete_segments"),
        /// Value-log segments, including active ones, whose dead fraction is at least
        /// `value_log_gc_discard_ratio`. Those that GC has sampled and decided not to collect are excluded.
        discard_queue: i64 = Count.gauge("nokv_value_log_discard_queue_segments"),
        /// The newest segment of each non-empty bucket, by bucket number.
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        heads: BTreeMap<u32, ValueLogHead> = Statistic::GROUP.by("bucket"),
        /// Counters of value-log garbage collection.
        gc: ValueLogGcSnapshot,
    }

    /// The newest segment of a value-log bucket. Values are appended to it, but after the database is
    /// reopened they go to a new segment.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct ValueLogHead {
        /// Always 0. The field exists for compatibility with the Go original.
        len as "Len": u32,
        /// Size of the newest value-log segment of the bucket.
        offset as "Offset": u64 = Bytes.gauge("nokv_value_log_head_offset_bytes").essential(),
        /// Number of the newest value-log segment of the bucket.
        fid as "Fid": u32 = Identifier.gauge("nokv_value_log_head_segment"),
    }

    /// Counters of value-log garbage collection (GC).
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct ValueLogGcSnapshot {
        /// Completed value-log GC runs.
        gc_runs: u64 = Count.counter("nokv_value_log_gc_runs_total"),
        /// Segments freed by value-log GC.
        segments_removed: u64 = Count.counter("nokv_value_log_gc_segments_removed_total"),
        /// Times that a value-log bucket rotated to a new segment.
        head_updates: u64 = Count.counter("nokv_value_log_gc_head_updates_total"),
        /// Running value-log GC jobs.
        gc_active: i64 = Count.gauge("nokv_value_log_gc_active"),
        /// Value-log GC jobs waiting to start.
        gc_scheduled: u64 = Count.gauge("nokv_value_log_gc_scheduled"),
        /// Automatic value-log GC passes that ran fewer jobs because of a compaction backlog (the options
        /// `value_log_gc_reduce_*`).
        gc_throttled: u64 = Count.counter("nokv_value_log_gc_throttled_total"),
        /// Automatic value-log GC passes skipped because of a compaction backlog (the options
        /// `value_log_gc_skip_*`).
        gc_skipped: u64 = Count.counter("nokv_value_log_gc_skipped_total"),
        /// Manual value-log GC requests rejected because GC was already running.
        gc_rejected: u64 = Count.counter("nokv_value_log_gc_rejected_total"),
        /// Automatic value-log GC jobs that may run concurrently, given the options and the current load.
        gc_parallelism: i64 = Count.gauge("nokv_value_log_gc_parallelism"),
    }

    /// A breakdown of one value-log segment. Live, dead, expired and pinned bytes add up to the file size
    /// without its header. Only the split between live and expired bytes is an estimate.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct SegmentBytes {
        /// The value-log bucket that the segment belongs to.
        bucket: u32 = Identifier.exported(Export::Label),
        /// The segment's number within its bucket.
        segment: u32 = Identifier.exported(Export::Label),
        /// Whether the segment accepts appends.
        head: bool = Count.gauge("nokv_value_log_segment_is_head"),
        /// File size of the value-log segment.
        size_bytes: u64 = Bytes.gauge("nokv_value_log_segment_bytes"),
        /// Unexpired bytes of the value-log segment that SSTables or memtables reference.
        live_bytes: u64 = Bytes.gauge("nokv_value_log_segment_live_bytes"),
        /// Unreferenced bytes of the value-log segment; an overwritten value counts once compaction drops its
        /// pointer.
        dead_bytes: u64 = Bytes.gauge("nokv_value_log_segment_dead_bytes"),
        /// Estimated size of the referenced but expired values in the value-log segment.
        expired_bytes: u64 = Bytes.gauge("nokv_value_log_segment_expired_bytes"),
        /// Bytes of the value-log segment that only open readers still need.
        pinned_bytes: u64 = Bytes.gauge("nokv_value_log_segment_pinned_bytes"),
    }
}
