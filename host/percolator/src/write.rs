//! A transaction whose keys are all in one region, or a plain write: one round, no lock.

use crate::types::{Change, FinalStatus, Mutation, Refusal, Rows, is_expired};

/// What came of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Written {
    /// Its commit timestamp.
    pub commit: u64,
    /// It had committed before: this was a repetition, and nothing was written now.
    pub before: bool,
}

/// Commits `mutations` at once. `max_read_ts` is the highest timestamp that the region served to a reader; a `blind` write does not
/// mind what was written after `start`.
///
/// The commit timestamp is the lowest one above `start`, `max_read_ts` and all versions of the keys.
///
/// # Errors
/// [`Refusal`]: nothing was written.
pub fn write<R: Rows>(
    rows: &mut R,
    start: u64,
    mutations: &[Mutation<'_>],
    blind: bool,
    max_read_ts: u64,
) -> Result<Written, Refusal<R::Error>> {
    write_before(rows, start, mutations, blind, (max_read_ts, 0))?.ok_or(Refusal::RolledBack)
}

/// As [`write()`], for a transaction that relies on a value which expires at `deadline_ms` (0: on none). `None`: it cannot commit
/// before that time, and nothing was written. A reader may have seen the value expired.
///
/// # Errors
/// [`Refusal`]: nothing was written.
pub fn write_before<R: Rows>(
    rows: &mut R,
    start: u64,
    mutations: &[Mutation<'_>],
    blind: bool,
    (max_read_ts, deadline_ms): (u64, u64),
) -> Result<Option<Written>, Refusal<R::Error>> {
    let Some(first) = mutations.first() else { return Err(Refusal::Invalid("a write without keys")) };
    match rows.outcome(first.key, start)? {
        Some(FinalStatus::Committed(commit)) => return Ok(Some(Written { commit, before: true })),
        Some(FinalStatus::RolledBack) => return Err(Refusal::RolledBack),
        None => {}
    }
    let mut above = start.max(max_read_ts);
    for mutation in mutations {
        if let Some(lock) = rows.lock(mutation.key)? {
            return Err(Refusal::Locked { key: mutation.key.to_vec(), lock: Box::new(lock) });
        }
        let newest = rows.newest(mutation.key)?;
        if newest > start && !blind {
            return Err(Refusal::Conflict { key: mutation.key.to_vec(), version: newest });
        }
        above = above.max(newest);
    }
    let Some(commit) = above.checked_add(1) else { return Err(Refusal::Invalid("no timestamp is left")) };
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
