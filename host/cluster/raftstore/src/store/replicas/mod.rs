//! The store's replicas: splits, merges, snapshots, hibernation and removal.

pub(super) mod absent;
pub(super) mod groups;
pub(super) mod idle;
pub(super) mod merges;
pub(super) mod removal;
pub(super) mod snapshot_table;
pub(super) mod snapshots;
pub(super) mod split_key;
pub(crate) mod split_policy;
