//! The section `Persistence`. The write-ahead log stands for Redis's AOF, and an erasure for its rewrite.

use std::sync::atomic::Ordering;

use nokv_core::engine::statistic::Statistic;
use nokv_core::engine::statistic::Unit::{Bytes, Count, Moment, Seconds};

use super::text::{Info, or_unknown};
use crate::commands::{Answer, Call};

nokv_db::statistics! {
    struct Persistence {
        /// Whether a dump is being loaded.
        is_loading: bool = Count.info("loading"),
        /// How much of that dump has been read.
        loaded_bytes: Option<u64> = Bytes.info("loading_loaded_bytes"),
        /// The keys loaded from it.
        loaded_keys: Option<u64> = Count.info("nokv_loading_loaded_keys"),
        /// Changes since the last dump.
        changes: u64 = Count.info("rdb_changes_since_last_save"),
        /// Whether a dump is being written.
        is_saving: bool = Count.info("rdb_bgsave_in_progress"),
        /// Time of the last dump.
        saved_unix: u64 = Moment.info("rdb_last_save_time"),
        /// Duration of the last dump; -1 before the first.
        last_save_seconds: i64 = Seconds.info("rdb_last_bgsave_time_sec"),
        /// Duration of the running dump so far; -1 without one.
        saving_seconds: i64 = Seconds.info("rdb_current_bgsave_time_sec"),
        /// Dumps written.
        saves: u64 = Count.info("rdb_saves"),
        /// Keys that the last dump has left out. Always 0, because every type has an RDB encoding.
        left_out: u64 = Count.info("nokv_rdb_last_save_left_out"),
        /// Whether an erasure is running.
        is_erasing: bool = Count.info("aof_rewrite_in_progress"),
        /// Whether an erasure waits to start.
        is_erasure_scheduled: bool = Count.info("aof_rewrite_scheduled"),
        /// Completed erasures.
        erasures: u64 = Count.info("aof_rewrites"),
        /// Size of the database on disk.
        disk_bytes: Option<u64> = Bytes.info("nokv_disk_bytes"),
    }
}

pub(super) fn section(call: &mut Call<'_>, out: &mut Info) -> Answer<()> {
    let of = &call.state.persistence;
    let disk_bytes = call.keys.txn().backend().space().disk;
    out.statistics(&Persistence {
        is_loading: of.loading.is_some(),
        loaded_bytes: of.loading.as_ref().map(|loading| loading.bytes.load(Ordering::Relaxed)),
        loaded_keys: of.loading.as_ref().map(|loading| loading.keys.load(Ordering::Relaxed)),
        // Include the earlier commands of this transaction or pipeline.
        changes: of.saver.changes + call.keys.effects().stream.changes,
        is_saving: of.saver.is_busy(),
        saved_unix: of.saver.at_unix,
        last_save_seconds: or_unknown(of.saver.seconds),
        saving_seconds: or_unknown(of.saver.running_since().map(|since| since.elapsed().as_secs())),
        saves: of.saver.saves,
        left_out: of.saver.left_out,
        is_erasing: of.eraser.is_busy(),
        is_erasure_scheduled: of.eraser.is_scheduled(),
        erasures: of.eraser.completed,
        disk_bytes,
    });
    if let Some(bytes) = disk_bytes {
        out.field("aof_current_size", bytes);
    }

    let durable = of.sync.as_ref().map(|sync| sync.durable()).unwrap_or_default();
    let failure = durable.failure.or_else(|| call.keys.txn().backend().failure());
    let status = |is_good: bool| if is_good { "ok" } else { "err" };
    out.field("rdb_last_bgsave_status", status(of.saver.failure.is_none() && of.saver.stale.is_none()));
    out.field("aof_last_bgrewrite_status", status(!of.eraser.has_failed));
    out.field("aof_last_write_status", status(failure.is_none()));
    if let Some(failure) = failure {
        out.field("nokv_storage_error", failure.replace(['\r', '\n'], " "));
    }
    out.statistics(&call.state.backup_statistics());

    out.field("async_loading", 0);
    out.field("aof_enabled", 1);
    // The time of an erasure is not measured.
    out.field("aof_last_rewrite_time_sec", -1);
    out.field("aof_current_rewrite_time_sec", -1);
    out.field("module_fork_in_progress", 0);
    Ok(())
}
