//! Tests of the database features that a cluster store needs: writes that skip the WAL, single-threaded
//! operation, Raft records of many groups, and copying key ranges.

mod ahead;
mod apply;
mod deleted;
mod one_thread;
mod pointers;
mod regions;
mod tree;
mod typed;
mod versions;

use std::sync::Arc;
use std::time::Duration;

use nokv_db::{ManualClock, Options};
use nokv_testkit::{TestDb, open_db};
use nokv_vfs_mem::MemFs;

/// Small memtables and files, so that little data triggers flushes and compactions, and no background
/// threads.
pub(crate) fn options() -> Options {
    Options {
        mem_table_bytes: 64 << 10,
        sealed_mem_tables_max: 1,
        wal_segment_bytes: 256 << 10,
        value_threshold_bytes: 2 << 10,
        value_log_segment_bytes: 64 << 10,
        table_bytes: 32 << 10,
        level_base_bytes: 64 << 10,
        clock: Some(Arc::new(ManualClock::new(1_000_000))),
        background_threads: false,
        seed: Some(1),
        ..Options::new("db")
    }
}

pub(crate) fn open(fs: &MemFs, options: Options) -> TestDb {
    open_db(fs.clone(), options).expect("a database")
}

/// A duration that no test should reach.
pub(crate) const LONG: Duration = Duration::from_secs(60);
