//! The other stores: their addresses and liveness, and the Raft batches exchanged with them.

pub(super) mod addresses;
pub(super) mod connectivity;
pub(super) mod contacts;
pub(super) mod copies;
pub(super) mod directory;
pub(super) mod failover;
pub(crate) mod lanes;
pub(super) mod peers;
pub(super) mod raft_batch;
