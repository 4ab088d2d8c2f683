//! What the server reports about itself: counters, latency, health, role and audit records.

pub(crate) mod audit;
pub(super) mod counters;
pub(super) mod health;
pub mod latency;
pub(super) mod metrics;
pub(super) mod pauses;
pub mod role_status;
pub(super) mod saturation;
