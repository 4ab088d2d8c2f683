//! Suites of the logs: the engine's own, the general one, record log and journal.
#![allow(missing_docs)]

mod batch_log_crash;
mod batch_log_recycling;
mod foreign_files;
mod hostile_regressions;
mod journal;
mod journal_kill;
mod logs_foreign;
mod record_log;
mod wal_log;
mod wal_point_reader;
mod wal_tail;
mod walfs_close;
mod walfs_index;
mod walfs_options;
mod walfs_owner;
mod walfs_plain_names;
mod walfs_races;
mod walfs_retention;
mod walfs_segment;
mod walfs_truncate;
mod walfs_vectors;
