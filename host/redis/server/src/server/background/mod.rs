//! Work that no command drives: expiry, syncs, erasure and slow jobs.

pub(crate) mod erasure;
pub(super) mod expiry;
pub mod jobs;
pub mod syncer;
