//! The Raft log that all replicas of a store share.

pub(crate) mod history;
pub(crate) mod log;
pub(super) mod log_index;
pub(super) mod log_reads;
pub(super) mod retained_log;
pub(crate) mod sync_counters;
