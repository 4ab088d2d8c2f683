//! A replica's part in splits, merges and moves, and the load statistics that cause them.

pub(crate) mod load;
pub(super) mod merge;
pub(super) mod operators;
pub(super) mod stats;
pub(super) mod transfer;
