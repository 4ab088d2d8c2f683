//! Transaction status checks, like TiKV's `CheckTxnStatus`. A client that finds a lock runs one on the lock's
//! primary key.

use crate::two_phase::roll_back_key;
use crate::types::{Change, FinalStatus, Lock, Refusal, Rows, expiry_of_lock, unix_ms};

/// The status of a transaction, as recorded at its primary key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// Committed at this timestamp. The caller should commit the secondary keys.
    Committed(u64),
    /// Rolled back. The caller should roll back the secondary keys.
    RolledBack,
    /// In progress: the primary lock has not expired.
    Alive {
        /// Remaining TTL of the primary lock, in milliseconds.
        left_ms: u64,
    },
}

/// Returns the status of a transaction, and rolls it back if its primary lock has expired or is missing.
///
/// `now` is a timestamp obtained after the caller found the lock. If the transaction is alive, its minimum
/// commit timestamp is raised above `push` (0: unchanged), so that a reader at `push` need not wait for it.
///
/// # Errors
/// [`Refusal::Store`] if a storage read fails.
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
        // The prewrite may still be in flight. The rollback record makes it fail when it arrives.
        roll_back_key(rows, start, primary)?;
        return Ok(Status::RolledBack);
    };

    let left_ms = expiry_of_lock(&lock).saturating_sub(unix_ms(now));
    if left_ms == 0 {
        // The client is presumed dead. If it is only slow, its commit finds the rollback record and fails.
        roll_back_key(rows, start, primary)?;
        return Ok(Status::RolledBack);
    }

    if push >= lock.commit_min {
        // The reader will ignore this transaction's locks, so the commit must land above its snapshot.
        let pushed = Lock { commit_min: push.saturating_add(1), ..lock };
        debug_assert!(pushed.commit_min >= lock.commit_min, "a push undoes an earlier reader's push");
        rows.change(Change::Lock(primary, &pushed));
    }
    Ok(Status::Alive { left_ms })
}

/// Like [`check`], for a caller that found a secondary lock with a TTL of `ttl_ms`, counted from the start
/// timestamp.
///
/// All keys are prewritten in parallel, so the primary may be locked last. Until the secondary lock expires,
/// a missing primary lock therefore causes no rollback: the function returns `None`, and the caller should
/// retry shortly.
///
/// # Errors
/// [`Refusal::Store`] if a storage read fails.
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
