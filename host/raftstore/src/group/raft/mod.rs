//! Raft for one member of one group: ticks and messages in; what to store, send and apply out.
//!
//! Who may call it: the group above it, from one thread at a time. It is the only code that names the crate `raft`, and
//! nothing of that crate shows outside.
//!
//! ```text
//! tick, step, propose, read_round ...    any number of times
//! work -> Work                           send its messages; store the rest in one atomic record, synced
//! stored -> After                        send its messages; apply what is committed; answer the reads
//! applied, cut                           when the driver gets to it
//! ```
//!
//! 1. Between `work` and `stored` nothing else may be called that changes the member: it panics.
//! 2. No message leaves before the term, the vote and the entries that it promises are durable.
//! 3. Bad input gives a typed error. The crate panics on many a bad message or log, so all are checked before it sees them.
//! 4. Equal calls with an equal seed give equal answers, on every machine.
//! 5. A log begins behind a place of term and index 1 or higher. So a new member always starts from a snapshot, and
//!    learns who the members are.

mod change;
mod check;
mod convert;
mod log;
mod member;
mod reads;
mod snapshots;
mod start;
mod work;

pub use change::{Change, MEMBERS_MAX};
pub use check::BadMessage;
pub use member::{Dropped, Raft, Role};
pub use start::{BadLog, RaftOptions, Start};
pub use work::{AfterPersist, Work};

pub use crate::deprecated::group_raft::*;

/// What a member must never forget.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HardState {
    /// The highest term that it has seen.
    pub term: u64,
    /// Whom it voted for in that term; 0 for nobody.
    pub vote: u64,
    /// Entries up to here are committed. It may be stored late: at the start, what is applied counts as committed.
    pub commit: u64,
}

/// Where an entry stands. Two entries with one place are equal, in all logs of a group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    /// Term of the leader that appended it.
    pub term: u64,
    /// Its number in the log.
    pub index: u64,
}

/// Terms and indexes above this are refused, so that sums of them cannot overflow.
const NUMBER_MAX: u64 = u64::MAX >> 2;
