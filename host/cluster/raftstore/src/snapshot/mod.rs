//! Raft snapshots: exports a region's data from an engine snapshot, receives it into a file, and installs it
//! on a lagging replica.
//!
//! ```text
//! file         := frame(SnapshotHead) rows continuation*
//! continuation := frame(list of log operations)* frame(list of one newer head) rows
//! rows         := frame(list of rows)*             in the order of family and key
//! frame        := len u32, crc32c u32, bytes
//! list         := (len varint, SnapshotEntry)*
//! ```
//!
//! An engine snapshot ends with its process, so a transfer that outlives its sender continues from a later
//! state, which any leader can export. The *continuation* first has the operations that the Raft log has
//! applied since the earlier state, and then the rows from the key at which the earlier transfer stopped.
//! Operations are blind writes, and nothing else changes a replica's rows. So the whole file, written in
//! order, gives exactly the rows of its last head.
//!
//! | step at the receiver | state after a crash |
//! |---|---|
//! | a. write the file under a temporary name; now and then sync it, and then record its progress | a partial file: it is continued from its progress, or removed |
//! | b. sync the complete file, and rename it | an unreferenced file, removed at open |
//! | c. flush the row {region, generation + 1, installing = file} | a replica that serves nothing; open resumes at d |
//! | d. delete the old data, and write the new data in batches | as after c |
//! | e. flush the rows {installing = 0} and {applied} | the new replica; its old log has an earlier generation and is ignored |
//! | f. remove the file | as after e |
//!
//! The snapshot is acknowledged to the leader only after step e.

use nokv_db::CfId;

mod export;
mod files;
mod frames;
mod install;
mod receive;

pub use export::Export;
pub(crate) use files::received;
pub use files::{Partial, is_here, sweep, sweep_peer, sweep_unused};
pub use install::{Install, clear};
pub use receive::Receive;

/// The column families of a region's rows, by their numbers in a snapshot.
const FAMILIES: [CfId; 3] = [CfId::DEFAULT, CfId::LOCK, CfId::WRITE];
