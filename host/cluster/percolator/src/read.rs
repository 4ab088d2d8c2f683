//! Decides whether a lock blocks a read.

use crate::two_phase::writes;
use crate::types::Lock;

/// The MVCC snapshot that a read request sees: its read timestamp and the transactions whose locks it
/// ignores.
#[derive(Debug, Clone, Copy)]
pub struct Reader<'a> {
    /// The read timestamp; `None` reads the latest value.
    pub at: Option<u64>,
    /// Start timestamps of transactions that can no longer commit at or below the read timestamp. The read
    /// ignores their locks.
    pub pushed: &'a [u64],
}

/// Returns whether the transaction that holds `lock` may commit, or may have committed, within the reader's
/// snapshot. If so, the reader must check the transaction's status at its primary key before it continues.
pub fn blocks_read(lock: &Lock, reader: &Reader<'_>) -> bool {
    // The commit timestamp is at least `commit_min`, so a snapshot below that cannot contain the write.
    let seen = reader.at.is_none_or(|at| lock.start <= at && lock.commit_min <= at);
    // A lock that only checks its key creates no version, so its outcome cannot change what is read.
    writes(lock.kind) && seen && !reader.pushed.contains(&lock.start)
}
