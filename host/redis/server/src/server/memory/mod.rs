//! The memory limits: eviction for `maxmemory`, and the share of the caches.

pub mod eviction;
pub mod oom;
pub(super) mod over_limit;
