//! What a store reports about itself: heartbeats, status and statistics.

pub(crate) mod activity;
#[cfg(feature = "server")]
pub(crate) mod conditions;
pub(super) mod counts;
pub(super) mod heartbeat;
pub(super) mod reports;
pub(super) mod status;
pub(super) mod utilization;
