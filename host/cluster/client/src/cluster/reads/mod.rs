//! Point reads and scans, of the latest values or of a snapshot.

mod latest;
pub(super) mod point;
pub(super) mod poll;
pub(super) mod replica_read;
pub(super) mod scan;
pub(super) mod snapshot_pins;
