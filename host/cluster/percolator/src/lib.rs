//! The Percolator transaction protocol (snapshot isolation), as pure functions over a region's rows.
//!
//! A region's leader calls these functions for one command at a time. They use no clocks, threads, Raft or
//! files. A store keeps three kinds of rows:
//!
//! ```text
//! version   (key, commit timestamp)         -> value or tombstone
//! lock      key                             -> the transaction that prewrote the key, and the new value
//! status    (primary key, start timestamp)  -> committed or rolled back
//! ```
//! 1. A transaction's start timestamp is both its id and its snapshot timestamp.
//! 2. The primary key is the commit point. The status record is written atomically with the primary's commit
//!    or rollback.
//! 3. A status record never changes.
//! 4. A commit timestamp is greater than the region's `max_read_ts`, the highest timestamp of any earlier
//!    read.
//! 5. A transaction that depends on a value with a TTL commits before that value expires, or not at all.
#![forbid(unsafe_code)]

mod check;
mod read;
mod two_phase;
mod types;
mod write;

pub use check::{Status, check, check_lock};
pub use read::{Reader, blocks_read};
pub use two_phase::{commit, commit_primary, commit_primary_before, prewrite, rollback};
pub use types::{
    Change, FinalStatus, Lock, Mutation, MutationKind, Refusal, Rows, expiry_of_lock, first_timestamp_of,
    unix_ms,
};
pub use write::{Written, write, write_before};
