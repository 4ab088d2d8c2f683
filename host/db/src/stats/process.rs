//! The statistics of a server's process, and of its continuous backup.

use nokv_core::engine::statistic::Statistic;
use nokv_core::engine::statistic::Unit::{Bytes, Count, Identifier, Millis, Moment, Seconds};
#[cfg(feature = "serde")]
use serde::Serialize;

use super::declare::statistics;

statistics! {
    /// A process that serves metrics.
    #[doc(hidden)]
    #[derive(Debug, Clone, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize))]
    pub struct ProcessStatistics {
        /// Memory budget of the process, for the engine and all buffers.
        memory_budget_bytes: Option<u64> = Bytes.gauge("nokv_process_memory_budget_bytes"),
        /// Resident memory of the process that no file backs.
        heap_bytes: Option<u64> = Bytes.gauge("nokv_process_heap_bytes"),
        /// The process id.
        pid: u32 = Identifier.plain(),
        /// The version of NoKV.
        version: &'static str,
        /// The directory that the process serves.
        work_dir: String,
        /// Time since the process began to serve.
        served_ms: u64 = Millis.plain(),
    }

    /// A continuous backup. That of a cluster has only `status` and `age_seconds`.
    #[doc(hidden)]
    #[derive(Debug, Clone, Default, PartialEq)]
    #[cfg_attr(feature = "serde", derive(Serialize))]
    pub struct BackupStatistics {
        /// `ok`, `starting`, `standby` or `err`.
        status: &'static str = Statistic::GROUP.info("nokv_backup_status"),
        /// Age of the last moment that the backup can restore. Absent before the first.
        age_seconds: Option<u64> = Seconds.plain(),
        /// Age of the last moment that the backup can restore. Before the first, the time since the start.
        lag_ms: u64 = Millis.gauge("nokv_backup_age_seconds"),
        /// The same in whole seconds.
        #[serde(skip)]
        lag_seconds: Option<u64> = Seconds.info("nokv_backup_age_seconds"),
        /// Why the status is `err`. JSON has it among the conditions.
        #[serde(skip)]
        error: Option<String> = Statistic::GROUP.info("nokv_backup_error"),
        /// The oldest moment that the backup can restore.
        oldest_unix: Option<f64> = Moment.gauge("nokv_backup_oldest_timestamp_seconds"),
        /// 1 while bases fail, or the latest moment lacks a file.
        is_base_failing: bool = Count.gauge("nokv_backup_base_failing"),
        /// 1 if the last prune has failed.
        is_prune_failing: bool = Count.gauge("nokv_backup_prune_failing"),
        /// Bytes that the backup has stored.
        uploaded_bytes: u64 = Bytes.counter("nokv_backup_uploaded_bytes_total"),
    }
}
