//! One-phase commit (1PC), for writes and transactions whose keys lie in one region: one round trip and no
//! locks.

use crate::types::{Change, FinalStatus, Mutation, Refusal, Rows, is_expired};

/// The result of a one-phase commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Written {
    /// The commit timestamp.
    pub commit: u64,
    /// True if the request was a retry of a write that had already committed. Nothing was written this time.
    pub before: bool,
}

/// Commits `mutations` in one phase. `max_read_ts` is the highest timestamp at which the region has served a
/// read. A `blind` write skips the check for write conflicts.
///
/// The commit timestamp is the lowest one above `start`, `max_read_ts` and all existing versions of the keys.
///
/// # Errors
/// [`Refusal::Locked`] or [`Refusal::Conflict`] if another transaction has locked a key or written it after
/// `start`; [`Refusal::RolledBack`] if this one was rolled back. Nothing is written on error.
pub fn write<R: Rows>(
    rows: &mut R,
    start: u64,
    mutations: &[Mutation<'_>],
    blind: bool,
    max_read_ts: u64,
) -> Result<Written, Refusal<R::Error>> {
    write_before(rows, start, mutations, blind, (max_read_ts, 0))?.ok_or(Refusal::RolledBack)
}

/// Like [`write()`], for a transaction that depends on a value which expires at `deadline_ms` (0: no
/// deadline). Returns `None` and writes nothing if the commit would not precede the deadline, because a
/// reader may already have seen the value as expired.
///
/// # Errors
/// See [`write()`].
pub fn write_before<R: Rows>(
    rows: &mut R,
    start: u64,
    mutations: &[Mutation<'_>],
    blind: bool,
    (max_read_ts, deadline_ms): (u64, u64),
) -> Result<Option<Written>, Refusal<R::Error>> {
    let Some(first) = mutations.first() else {
        return Err(Refusal::Invalid("a write needs at least one key"));
    };

    // The first key acts as the primary. Its status record keeps a retry from writing twice.
    match rows.outcome(first.key, start)? {
        Some(FinalStatus::Committed(commit)) => return Ok(Some(Written { commit, before: true })),
        Some(FinalStatus::RolledBack) => return Err(Refusal::RolledBack),
        None => {}
    }

    // A commit at or below `max_read_ts` would change a snapshot that was already read (invariant 4).
    let mut above = start.max(max_read_ts);
    for mutation in mutations {
        if let Some(lock) = rows.lock(mutation.key)? {
            // This holds for a blind write too: the lock's owner has passed its conflict check, and relies on
            // it.
            return Err(Refusal::Locked { key: mutation.key.to_vec(), lock: Box::new(lock) });
        }

        let newest = rows.newest(mutation.key)?;
        if newest > start && !blind {
            return Err(Refusal::Conflict { key: mutation.key.to_vec(), version: newest });
        }
        // A blind write may find a version above `start`, and must still become the newest one.
        above = above.max(newest);
    }

    let Some(commit) = above.checked_add(1) else {
        return Err(Refusal::Invalid("the commit timestamp would overflow"));
    };
    debug_assert!(commit > start.max(max_read_ts), "the commit changes a snapshot (invariant 4)");
    if is_expired(deadline_ms, commit) {
        return Ok(None);
    }

    for mutation in mutations {
        if let Some(version) = mutation.version(commit) {
            rows.change(version);
        }
    }
    rows.change(Change::Outcome(first.key, start, FinalStatus::Committed(commit)));
    Ok(Some(Written { commit, before: false }))
}
