//! Runs the commands on records against a cluster.

pub(crate) mod partial;
pub(crate) mod past;
pub(crate) mod store;
pub(crate) mod waiting;
