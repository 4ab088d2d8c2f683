//! Runs the commands on records against a cluster.

pub(crate) mod past;
pub(crate) mod store;
pub(crate) mod swapped;
pub(crate) mod waiting;
