//! Translates [`Options`] into the settings of the engine, the commit queue and the background threads.

use std::sync::Arc;
use std::time::Duration;

use nokv_core::compact::PickOptions;
use nokv_core::engine::{Cadence, EngineOptions, WatchdogOptions};
use nokv_core::table::TableOptions;
use nokv_core::{Clock, Error, Result};

use super::Options;
use crate::MemTableEngine;
use crate::commit::QueueOptions;

/// The value used when `num_level_zero_tables` is 0.
pub(super) const LEVEL0_SLOWDOWN_TABLES: usize = 12;

impl Options {
    /// `work_dir` as the UTF-8 path that is passed to the file system; an empty path becomes `.`.
    pub(crate) fn dir(&self) -> Result<String> {
        match self.work_dir.to_str() {
            Some("") => Ok(".".to_string()),
            Some(dir) => Ok(dir.to_string()),
            None => Err(Error::InvalidArgument("work_dir must be UTF-8".to_string())),
        }
    }

    pub(crate) fn builtin_index(&self) -> Result<MemTableEngine> {
        if self.mem_table_engine == MemTableEngine::None {
            let text = "mem_table_engine is none: no memtable index is compiled in";
            return Err(Error::InvalidArgument(text.to_string()));
        }
        Ok(self.mem_table_engine)
    }

    pub(crate) fn to_engine<C>(&self, index: C, database_id: u64) -> EngineOptions<C> {
        EngineOptions {
            index,
            read_only: self.read_only,
            create_if_missing: self.create_if_missing,
            database_id,
            memtable_bytes: self.mem_table_bytes,
            sealed_memtables_max: self.sealed_mem_tables_max,
            wal_segment_bytes: self.wal_segment_bytes,
            value_threshold_bytes: self.value_threshold_bytes,
            value_log_segment_bytes: self.value_log_segment_bytes,
            value_log_max_entries: self.value_log_max_entries,
            value_log_buckets: self.value_log_bucket_count.max(1),
            value_log_hot_buckets: if self.value_log_bucket_count > 1 {
                self.value_log_hot_bucket_count
            } else {
                0
            },
            gc: self.to_gc(),
            table: TableOptions {
                block_bytes: self.block_bytes,
                bloom_bits_per_key: self.bloom_bits_per_key,
                compression: self.compression,
                ..TableOptions::new(nokv_core::formats::vlog::record_len)
            },
            table_bytes: self.table_bytes,
            block_cache_bytes: self.block_cache_bytes,
            filter_cache_bytes: self.bloom_cache_bytes,
            open_files_max: self.open_files_max,
            pick: PickOptions {
                // Trigger level-0 compaction no later than the write slowdown, or writes would be delayed
                // with no compaction to help.
                l0_tables: self.level0_compaction_tables.min(self.level0_slowdown_tables()).max(1),
                base_bytes: self.level_base_bytes,
                multiplier: self.level_multiplier,
                ..self.to_ingest_pick()
            },
            level0_slowdown_tables: self.level0_slowdown_tables(),
            level0_stop_tables: self.level0_stop_tables,
            io_buffer_bytes: 256 << 10,
            manifest_rewrite_bytes: self.manifest_rewrite_threshold_bytes,
            manifest_sync: self.manifest_sync,
            watchdog: WatchdogOptions {
                enabled: self.enable_wal_watchdog,
                min_removable: self.wal_auto_gc_min_removable,
                max_batch: self.wal_auto_gc_max_batch,
                warn_ratio: self.wal_typed_record_warn_ratio,
                warn_segments: self.wal_typed_record_warn_segments,
                lag_warn_segments: self.raft_lag_warn_segments,
            },
        }
    }

    /// Returns the schedule of the engine's periodic work. `clock` is the database's clock. With background
    /// threads the system clock is used instead, because they sleep by the real time.
    pub(crate) fn to_cadence(&self, clock: &Arc<dyn Clock>) -> Cadence {
        let unless_zero = |interval: Duration| (!interval.is_zero()).then_some(interval);
        Cadence {
            clock: if self.background_threads { crate::system_clock() } else { clock.clone() },
            gc_interval: unless_zero(self.value_log_gc_interval),
            watchdog_interval: unless_zero(self.wal_auto_gc_interval),
            deletes_gradually: self.background_threads,
        }
    }

    pub(crate) fn to_queue(&self) -> QueueOptions {
        let or_none = |limit: u64| if limit == 0 { u64::MAX } else { limit };
        QueueOptions {
            batch_count_max: or_none(self.max_batch_count),
            batch_bytes_max: or_none(self.max_batch_bytes),
            record_batches_max: self.write_batch_max_count,
            record_bytes_max: self.write_batch_max_bytes,
            wait: self.write_batch_wait,
        }
    }

    /// The number of level-0 SSTables above which writes are delayed.
    pub(crate) const fn level0_slowdown_tables(&self) -> usize {
        if self.num_level_zero_tables == 0 { LEVEL0_SLOWDOWN_TABLES } else { self.num_level_zero_tables }
    }

    pub(crate) fn compactor_threads(&self) -> usize {
        match self.num_compactors {
            // Without background threads, behaviour must be deterministic and so cannot depend on the CPU
            // count.
            0 if !self.background_threads => 1,
            0 => std::thread::available_parallelism().map_or(1, |n| n.get() / 2).clamp(1, 4),
            n => n,
        }
    }
}
