//! A wrapper around raft-rs for one member of one group. It takes ticks and messages, and returns what to
//! persist, send and apply.
//!
//! Who may call it: the replica, from one thread at a time. This is the only module that uses the crate
//! `raft`, and none of that crate's types are exposed.
//!
//! ```text
//! tick, step, propose, read_index ...    any number of times
//! work -> Work (raft-rs's Ready)         send its messages; persist the rest in one atomic, synced record
//! stored -> AfterPersist                 send its messages; apply committed entries; answer the reads
//! applied, compact                       at any later time
//! ```
//!
//! 1. Inputs are accepted between `work` and `stored`. An entry is applied only once it is durable in this
//!    member's log.
//! 2. No message is sent before the term, vote and entries that it promises are durable.
//! 3. Bad input returns a typed error. raft-rs panics on many invalid messages and logs, so all are validated
//!    first.
//! 4. The same calls with the same seed give the same results on every machine.
//! 5. A log starts after a position with term and index of at least 1. So a new member always starts from a
//!    snapshot, which tells it the membership.

mod catch_up;
mod change;
mod check;
mod convert;
mod liveness;
mod log;
mod member;
mod reads;
mod resend;
mod snapshots;
mod start;
mod terms;
mod work;

pub(crate) use catch_up::Fetch;
pub use change::{Change, MEMBERS_MAX};
pub use check::BadMessage;
pub(crate) use liveness::HeartbeatFilter;
pub use member::{Dropped, Raft, Role};
pub use start::{BadLog, RaftOptions, Start};
pub(crate) use terms::Terms;
pub(crate) use work::LogProgress;
pub use work::{AfterPersist, Work};

/// The Raft state that a member must persist.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HardState {
    /// The current Raft term.
    pub term: u64,
    /// The id of the Raft member that this member voted for in the current term; 0 if none.
    pub vote: u64,
    /// The commit index. It may be persisted lazily: at startup, applied entries count as committed.
    pub commit: u64,
}

/// The term and index of a log entry. Entries at the same position are identical in all logs of a group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    /// The term of the leader that appended the entry.
    pub term: u64,
    /// The entry's log index.
    pub index: u64,
}

/// The maximum Raft term and log index. Higher values are rejected, so that arithmetic on them cannot
/// overflow.
const NUMBER_MAX: u64 = u64::MAX >> 2;
