//! The routing, Raft and apply stages of the store's loop, and how replicas are scheduled on them.

pub(super) mod apply;
pub(super) mod ready;
pub(super) mod routing;
pub(super) mod run_queue;
pub(crate) mod workers;
