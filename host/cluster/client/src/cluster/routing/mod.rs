//! Finds a key's region and leader, sends a request there, and explains a failure.

pub(super) mod group;
pub(super) mod identify;
pub(super) mod locate;
pub(super) mod outages;
pub(crate) mod reach;
pub(super) mod region_cache;
pub(super) mod send;
