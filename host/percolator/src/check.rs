//! What became of a transaction: asked at its first key by whoever meets one of its locks.

use crate::two_phase::roll_back_key;
use crate::types::{Change, FinalStatus, Lock, Refusal, Rows, expiry_of_lock, unix_ms};

/// The state of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// Committed at this timestamp: commit its other keys, too.
    Committed(u64),
    /// Given up: roll its other keys back, too.
    RolledBack,
    /// Under way for so many milliseconds more, if its client does not prolong it.
    Alive {
        /// Milliseconds that its lock has left.
        left_ms: u64,
    },
}

/// Looks a transaction up. `now` is a timestamp that was asked for after the lock was met. One that expired is given up. One
/// that lives may not commit at or below `push` any more (0: leave it), so that a reader at `push` need not wait for it.
///
/// # Errors
/// [`Refusal::Store`].
pub fn check<R: Rows>(
    rows: &mut R,
    primary: &[u8],
    start: u64,
    now: u64,
    push: u64,
) -> Result<Status, Refusal<R::Error>> {
    match rows.outcome(primary, start)? {
        Some(FinalStatus::Committed(commit)) => return Ok(Status::Committed(commit)),
        Some(FinalStatus::RolledBack) => return Ok(Status::RolledBack),
        None => {}
    }
    let Some(lock) = rows.lock(primary)?.filter(|lock| lock.start == start) else {
        // Its prewrite may still be on the way: it will find this row.
        roll_back_key(rows, start, primary)?;
        return Ok(Status::RolledBack);
    };
    let left_ms = expiry_of_lock(&lock).saturating_sub(unix_ms(now));
    if left_ms == 0 {
        roll_back_key(rows, start, primary)?;
        return Ok(Status::RolledBack);
    }
    if push >= lock.commit_min {
        let pushed = Lock { commit_min: push.saturating_add(1), ..lock };
        rows.change(Change::Lock(primary, &pushed));
    }
    Ok(Status::Alive { left_ms })
}

/// As [`check`], for someone who met a lock of the transaction at another key. `ttl_ms` is how long that lock lives, counted
/// from its start.
///
/// All keys are locked at the same time, so the first key may get its lock last. While the lock that was met lives, a first key
/// without a lock is not given up: `None` says to ask again soon.
///
/// # Errors
/// [`Refusal::Store`].
pub fn check_lock<R: Rows>(
    rows: &mut R,
    primary: &[u8],
    (start, ttl_ms): (u64, u64),
    now: u64,
    push: u64,
) -> Result<Option<Status>, Refusal<R::Error>> {
    let is_alive = unix_ms(start).saturating_add(ttl_ms) > unix_ms(now);
    let is_unknown =
        rows.outcome(primary, start)?.is_none() && rows.lock(primary)?.is_none_or(|lock| lock.start != start);
    if is_alive && is_unknown {
        return Ok(None);
    }
    check(rows, primary, start, now, push).map(Some)
}
