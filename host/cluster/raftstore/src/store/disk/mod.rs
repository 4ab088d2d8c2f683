//! The store's disk: its health, and freeing or erasing deleted data.

pub(super) mod erase;
pub(super) mod health;
pub(super) mod reclaim;
pub(super) mod watchdog;
