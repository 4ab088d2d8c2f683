//! The engine's uses of the WAL beyond commits: typed records, Raft retention, reading changes, and trimming.

pub(super) mod changes;
pub(super) mod raft;
pub(super) mod trim;
pub(super) mod typed;
