//! What a region does for Redis gateways: key counters, flushes, shared state and the message bus.

pub(super) mod counting;
pub(super) mod flush;
pub(super) mod message_bus;
pub(super) mod purge;
pub(super) mod shared_version;
pub(super) mod tally;
