//! The statistics of writes: the commit queue, memtables, flushes and stalls.

use nokv_core::engine::statistic::Statistic;
use nokv_core::engine::statistic::Unit::{Bytes, BytesPerSecond, Count, Millis, Nanos, Seconds};
#[cfg(feature = "serde")]
use serde::{Deserialize, Serialize};

use super::declare::statistics;

statistics! {
    /// Statistics of the group-commit queue. A commit group is a set of batches that are logged together.
    #[derive(Debug, Clone, Copy, Default, PartialEq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct WriteStatsSnapshot {
        /// Write batches waiting in the commit queue, excluding those that are being committed.
        queue_depth: i64 = Count.gauge("nokv_write_queue_batches"),
        /// Operations in the write batches waiting in the commit queue.
        queue_entries: i64 = Count.gauge("nokv_write_queue_operations"),
        /// Encoded size of the write batches waiting in the commit queue, with pointers in place of separated
        /// values.
        queue_bytes: i64 = Bytes.gauge("nokv_write_queue_bytes"),
        /// Mean number of operations per group commit.
        avg_batch_entries: f64 = Count.gauge("nokv_write_group_mean_operations"),
        /// Mean encoded size of a group commit.
        avg_batch_bytes: f64 = Bytes.gauge("nokv_write_group_mean_bytes"),
        /// Mean time a write batch waited for the commit queue, for `write_batch_wait` or for memtable space.
        avg_request_wait_ms: f64 = Millis.gauge("nokv_write_wait_mean_seconds"),
        /// Mean time to append large values to the value log, over the batches that have any.
        avg_value_log_ms as "avg_vlog_ms": f64 = Millis.gauge("nokv_write_value_log_mean_seconds"),
        /// Mean time to insert a write batch into the memtable, sampled from about 1 in 64 batches.
        avg_apply_ms: f64 = Millis.gauge("nokv_write_apply_mean_seconds"),
        /// Group commits written to the WAL.
        batches_total: i64 = Count.counter("nokv_write_groups_total"),
        /// Whether writes are currently delayed or stopped by a write stall.
        throttle_active: bool = Count.gauge("nokv_write_throttle_active"),
        /// Write batches rejected because a key exceeded `write_hot_key_limit`. A node counts each attempt of
        /// a delayed write.
        hot_key_limited: u64 = Count.counter("nokv_write_hot_key_limited_total"),
    }

    /// Sequence numbers that mark how far writes have progressed.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct SeqSnapshot {
        /// Highest sequence number visible to reads.
        published: u64 = Count.gauge("nokv_seq_published"),
        /// Sequence number up to which all writes in the WAL are synced.
        durable: u64 = Count.gauge("nokv_seq_durable"),
        /// Sequence number up to which all writes are flushed to SSTables.
        flushed: u64 = Count.gauge("nokv_seq_flushed"),
    }

    /// The current number and size of memtables.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct MemtableSnapshot {
        /// Immutable memtables that are not yet flushed.
        sealed: u64 = Count.gauge("nokv_memtables_sealed"),
        /// Memory used by all memtables, including flushed ones that readers still pin.
        bytes: u64 = Bytes.gauge("nokv_memtable_bytes"),
        /// Entries in unflushed memtables.
        entries: u64 = Count.gauge("nokv_memtable_entries"),
    }

    /// The memtable flush queue, and the timings of a flush's wait, SSTable build and WAL removal.
    /// [`super::FlushStages`] has the other stages.
    #[derive(Debug, Clone, Copy, Default, PartialEq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct FlushStatsSnapshot {
        /// Immutable memtables that are not yet flushed.
        pending: i64 = Count.gauge("nokv_flush_pending_memtables"),
        /// Immutable memtables whose flush has not started.
        queue_length: i64 = Count.gauge("nokv_flush_queue_memtables"),
        /// Memtables being flushed: 0 or 1.
        active: i64 = Count.gauge("nokv_flush_active_memtables"),
        /// Mean time from sealing a memtable to the start of its flush, which waits for earlier flushes and
        /// for batches that are still being inserted.
        wait_ms: f64 = Millis.gauge("nokv_flush_wait_mean_seconds"),
        /// Most recent time from sealing a memtable to the start of its flush.
        last_wait_ms: f64 = Millis.gauge("nokv_flush_wait_last_seconds"),
        /// Longest time from sealing a memtable to the start of its flush.
        max_wait_ms: f64 = Millis.gauge("nokv_flush_wait_max_seconds"),
        /// Mean time a flush took to write its SSTable, and to sync the file and its directory entry.
        build_ms: f64 = Millis.gauge("nokv_flush_build_mean_seconds"),
        /// Most recent time a flush took to write and sync its SSTable.
        last_build_ms: f64 = Millis.gauge("nokv_flush_build_last_seconds"),
        /// Longest time a flush took to write and sync its SSTable.
        max_build_ms: f64 = Millis.gauge("nokv_flush_build_max_seconds"),
        /// Mean time a flush took to delete obsolete WAL segments; 0 if the WAL watchdog deletes them.
        release_ms: f64 = Millis.gauge("nokv_flush_release_mean_seconds"),
        /// Most recent time a flush took to delete obsolete WAL segments; 0 if the WAL watchdog deletes them.
        last_release_ms: f64 = Millis.gauge("nokv_flush_release_last_seconds"),
        /// Longest time a flush took to delete obsolete WAL segments; 0 if the WAL watchdog deletes them.
        max_release_ms: f64 = Millis.gauge("nokv_flush_release_max_seconds"),
        /// Completed memtable flushes.
        completed: i64 = Count.counter("nokv_flushes_completed_total"),
    }

    /// Timings of a flush's value-log sync and manifest update. [`super::FlushStatsSnapshot`] has the other
    /// stages.
    #[derive(Debug, Clone, Copy, Default, PartialEq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct FlushStages {
        /// Mean time a flush took to sync the value log.
        value_sync_ms: f64 = Millis.gauge("nokv_flush_value_sync_mean_seconds"),
        /// Most recent time a flush took to sync the value log.
        last_value_sync_ms: f64 = Millis.gauge("nokv_flush_value_sync_last_seconds"),
        /// Longest time a flush took to sync the value log.
        max_value_sync_ms: f64 = Millis.gauge("nokv_flush_value_sync_max_seconds"),
        /// Mean time a flush took to record its SSTable in the manifest, including the wait for other edits.
        install_ms: f64 = Millis.gauge("nokv_flush_install_mean_seconds"),
        /// Most recent time a flush took to record its SSTable in the manifest.
        last_install_ms: f64 = Millis.gauge("nokv_flush_install_last_seconds"),
        /// Longest time a flush took to record its SSTable in the manifest.
        max_install_ms: f64 = Millis.gauge("nokv_flush_install_max_seconds"),
    }

    /// The write stall state. Growth rates compare the current statistics with the oldest of up to 16 earlier
    /// samples, taken at least a second apart. The rates are 0 the first time statistics are read.
    #[derive(Debug, Clone, Default, PartialEq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct StallSnapshot {
        /// `none`, `slow` (each write is delayed) or `stop` (writes wait for background work).
        state: String,
        /// Delay imposed on writers per KiB written; 0 unless writes are being slowed down.
        delay_ns_per_kib: u64 = Nanos.gauge("nokv_stall_delay_seconds_per_kibibyte"),
        /// Estimated bytes that compaction must rewrite until no compaction score exceeds 1.
        debt_bytes: u64 = Bytes.gauge("nokv_compaction_debt_bytes"),
        /// Growth rate of the compaction debt; negative while the debt shrinks.
        debt_bytes_per_second: f64 = BytesPerSecond.gauge("nokv_compaction_debt_bytes_per_second"),
        /// SSTables in level 0.
        level0_tables: u64 = Count.gauge("nokv_level0_tables"),
        /// Number of level-0 SSTables above which writes are slowed down.
        level0_slowdown_tables: u64 = Count.gauge("nokv_level0_slowdown_tables"),
        /// Number of level-0 SSTables at which writes stop.
        level0_stop_tables: u64 = Count.gauge("nokv_level0_stop_tables"),
        /// Predicted time until writes are slowed down, at current rates; 0 if not expected or already the
        /// case.
        seconds_to_slowdown: f64 = Seconds.gauge("nokv_stall_slowdown_in_seconds"),
        /// Predicted time until writes stop, at current rates; 0 if not expected or already the case.
        seconds_to_stop: f64 = Seconds.gauge("nokv_stall_stop_in_seconds"),
    }
}
