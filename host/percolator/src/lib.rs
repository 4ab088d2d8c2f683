//! The rules of transactions in a cluster: snapshot isolation after Percolator, as pure functions over reads and writes.
//!
//! Who may call it: the leader of a region, for one command after the other. Nothing here knows of clocks, threads, Raft or
//! files. What a store holds of a key:
//!
//! ```text
//! versions   (key, commit)  -> value, or "deleted"
//! lock       key            -> the transaction that is about to write it, with the value
//! outcomes   (key, start)   -> what became of the transaction that started then; `key` is its first one
//! ```
//! 1. The start of a transaction is its id, and the timestamp of its snapshot.
//! 2. The first key decides. Its outcome is written in the same step that makes its value visible, or that gives it up.
//! 3. An outcome never changes.
//! 4. A commit timestamp is above every timestamp that was served to a reader of the region before.
//! 5. A transaction that saw a value alive commits before that value expires, or not at all.
#![forbid(unsafe_code)]

mod check;
mod deprecated;
mod read;
mod two_phase;
mod types;
mod write;

pub use check::{Status, check, check_lock};
#[expect(deprecated, reason = "re-exports the aliases")]
pub use deprecated::{commit_first, is_in_the_way};
pub use read::{Reader, blocks_read};
pub use two_phase::{commit, commit_primary, commit_primary_before, prewrite, rollback};
#[doc(hidden)]
#[deprecated(note = "renamed to `FinalStatus`")]
pub use types::FinalStatus as Outcome;
pub use types::{Change, FinalStatus, Lock, Mutation, MutationKind, Refusal, Rows, expiry_of_lock, unix_ms};
pub use write::{Written, write, write_before};
