//! Which locks hide what a reader asks for.

use crate::two_phase::writes;
use crate::types::Lock;

/// Who reads.
#[derive(Debug, Clone, Copy)]
pub struct Reader<'a> {
    /// The timestamp; `None` for the newest value.
    pub at: Option<u64>,
    /// Starts of transactions that cannot commit at or below it any more.
    pub pushed: &'a [u64],
}

/// May the transaction of `lock` have committed, or still commit, at a timestamp that the reader sees? Then it has to ask at the
/// lock's first key before it reads on.
pub fn blocks_read(lock: &Lock, reader: &Reader<'_>) -> bool {
    let seen = reader.at.is_none_or(|at| lock.start <= at && lock.commit_min <= at);
    writes(lock.kind) && seen && !reader.pushed.contains(&lock.start)
}
