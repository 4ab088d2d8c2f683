//! How a store recovers, forms or joins a cluster, upgrades and stops.

pub(super) mod cluster_version;
pub(super) mod enlist;
pub(super) mod init;
pub(super) mod offline;
pub(super) mod open;
pub(super) mod shutdown;
