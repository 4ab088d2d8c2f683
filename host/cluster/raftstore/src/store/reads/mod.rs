//! The store's part in reads: shared ReadIndex rounds, polls, waiting feeds and the read pool.

pub(super) mod confirm;
pub(super) mod idle_reads;
pub(super) mod poll;
pub(super) mod read_pool;
pub(crate) mod read_watch;
pub(crate) mod terms;
pub(super) mod waiting_feeds;
