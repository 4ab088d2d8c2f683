//! Two-phase commit, for transactions that span regions: prewrite all keys, commit the primary, then commit
//! the secondaries.
//!
//! | step | state if the client crashes after the step |
//! |---|---|
//! | a. prewrite: lock each key; the lock holds the value | locks remain; a status check rolls the transaction back after the TTL |
//! | b. commit the primary: version and status record, atomically | committed; other clients resolve the secondary locks |
//! | c. commit the secondaries | nothing is left to clean up |

use crate::types::{
    Change, FinalStatus, Lock, Mutation, MutationKind, Refusal, Rows, is_expired, version_of,
};

/// Locks the keys of `mutations` for the transaction with start timestamp `start` and primary key `primary`.
///
/// The client requests the commit timestamp after the last prewrite has succeeded, so it exceeds the
/// timestamp of every read served before the locks existed.
///
/// # Errors
/// [`Refusal::Locked`] or [`Refusal::Conflict`] if another transaction has locked a key or written it after
/// `start`; [`Refusal::RolledBack`] or [`Refusal::Committed`] if this transaction has already finished.
/// Nothing is written on error.
pub fn prewrite<R: Rows>(
    rows: &mut R,
    start: u64,
    primary: &[u8],
    mutations: &[Mutation<'_>],
    ttl_ms: u64,
) -> Result<(), Refusal<R::Error>> {
    // Check all keys before the first change, so that a refusal leaves no lock behind.
    let mut fresh = Vec::with_capacity(mutations.len());
    for mutation in mutations {
        // A rollback may have overtaken this prewrite. It leaves a rollback record on each of its keys.
        match rows.outcome(mutation.key, start)? {
            Some(FinalStatus::RolledBack) => return Err(Refusal::RolledBack),
            Some(FinalStatus::Committed(commit)) => return Err(Refusal::Committed(commit)),
            None => {}
        }

        if let Some(lock) = rows.lock(mutation.key)? {
            if lock.start != start {
                return Err(Refusal::Locked { key: mutation.key.to_vec(), lock: Box::new(lock) });
            }
            // A retried prewrite. Keep the existing lock: readers may have raised its minimum commit
            // timestamp.
            continue;
        }

        let newest = rows.newest(mutation.key)?;
        if newest > start {
            // The first committer wins: this version is not in the snapshot, so overwriting it could lose an
            // update.
            return Err(Refusal::Conflict { key: mutation.key.to_vec(), version: newest });
        }
        fresh.push(mutation);
    }

    for mutation in fresh {
        let lock = Lock {
            primary: primary.to_vec(),
            start,
            ttl_ms,
            commit_min: start.saturating_add(1),
            kind: mutation.kind,
            value: mutation.value.to_vec(),
            meta: mutation.meta,
            expires_at: mutation.expires_at,
        };
        rows.change(Change::Lock(mutation.key, &lock));
    }
    Ok(())
}

/// Commits the locked `keys` at timestamp `commit`. Committing the primary key commits the transaction.
///
/// # Errors
/// [`Refusal::CommitTooLow`] if a reader has pushed the minimum commit timestamp above `commit`: retry with a
/// new timestamp. [`Refusal::RolledBack`] or [`Refusal::Committed`] if the transaction has already finished
/// differently. Nothing is written on error.
pub fn commit<R: Rows>(
    rows: &mut R,
    start: u64,
    primary: &[u8],
    keys: &[&[u8]],
    commit: u64,
) -> Result<(), Refusal<R::Error>> {
    if commit <= start {
        return Err(Refusal::Invalid("the commit timestamp must be greater than the start timestamp"));
    }

    let mut locked = Vec::with_capacity(keys.len());
    for key in keys {
        let lock = rows.lock(key)?.filter(|lock| lock.start == start);
        let is_primary = *key == primary;
        match lock {
            // Readers push only the primary lock. Once the primary has committed, the secondaries must follow
            // it.
            Some(lock) if is_primary && commit < lock.commit_min => {
                return Err(Refusal::CommitTooLow(lock.commit_min));
            }
            Some(lock) => locked.push((*key, lock)),
            // A missing secondary lock is no error: only the primary key records the transaction's status.
            None if !is_primary => {}
            None => match rows.outcome(primary, start)? {
                // A retry of a commit that has succeeded.
                Some(FinalStatus::Committed(at)) if at == commit => {}
                Some(FinalStatus::Committed(at)) => return Err(Refusal::Committed(at)),
                // The lock held the value, so without it there is nothing to commit.
                Some(FinalStatus::RolledBack) | None => return Err(Refusal::RolledBack),
            },
        }
    }

    for (key, lock) in &locked {
        debug_assert_eq!(lock.start, start, "the lock belongs to another transaction");
        debug_assert!(*key != primary || commit >= lock.commit_min, "the commit ignores a reader's push");
        let version = version_of(lock.kind, key, commit, &lock.value, lock.meta, lock.expires_at);
        if let Some(version) = version {
            rows.change(version);
        }
        rows.change(Change::Unlock(key));
        if *key == primary {
            // The commit point (invariant 2). Clients that find a secondary lock resolve it by this record.
            rows.change(Change::Outcome(primary, start, FinalStatus::Committed(commit)));
        }
    }
    Ok(())
}

/// Commits `keys`, which must include the primary, at `least` or at the primary lock's minimum commit
/// timestamp, whichever is higher. Returns the commit timestamp, which the caller must also use for the
/// remaining keys.
///
/// [`commit`] rejects a timestamp that is too low. On a hot key, readers could then push the minimum faster
/// than the client fetches new timestamps, and the transaction would starve.
///
/// # Errors
/// [`Refusal::RolledBack`] if the transaction was rolled back; [`Refusal::Invalid`] if `keys` lacks the
/// primary. Nothing is written on error.
pub fn commit_primary<R: Rows>(
    rows: &mut R,
    start: u64,
    primary: &[u8],
    keys: &[&[u8]],
    least: u64,
) -> Result<u64, Refusal<R::Error>> {
    commit_primary_before(rows, start, primary, keys, (least, 0))?.ok_or(Refusal::RolledBack)
}

/// Like [`commit_primary`], with a commit deadline as in [`write_before`](crate::write_before). Returns
/// `None` if the deadline has passed.
///
/// # Errors
/// See [`commit_primary`].
pub fn commit_primary_before<R: Rows>(
    rows: &mut R,
    start: u64,
    primary: &[u8],
    keys: &[&[u8]],
    (least, deadline_ms): (u64, u64),
) -> Result<Option<u64>, Refusal<R::Error>> {
    if !keys.contains(&primary) {
        return Err(Refusal::Invalid("the keys to commit must include the primary key"));
    }

    let at = match rows.outcome(primary, start)? {
        // A retried commit returns the original commit timestamp.
        Some(FinalStatus::Committed(at)) => at,
        Some(FinalStatus::RolledBack) => return Err(Refusal::RolledBack),
        None => {
            let lock = rows.lock(primary)?.filter(|lock| lock.start == start);
            let at = lock.map_or(least, |lock| least.max(lock.commit_min));
            // Test the final timestamp: a reader's push may have moved it past the deadline (invariant 5).
            if is_expired(deadline_ms, at) {
                return Ok(None);
            }
            at
        }
    };

    commit(rows, start, primary, keys, at)?;
    Ok(Some(at))
}

/// Rolls back the transaction on `keys`, and leaves rollback records so that a delayed prewrite fails.
///
/// # Errors
/// [`Refusal::Committed`] if one of the keys has a commit record of this transaction.
pub fn rollback<R: Rows>(rows: &mut R, start: u64, keys: &[&[u8]]) -> Result<(), Refusal<R::Error>> {
    // Check all keys before the first change, so that no lock is removed if one of them has committed.
    let mut open = Vec::with_capacity(keys.len());
    for key in keys {
        match rows.outcome(key, start)? {
            Some(FinalStatus::Committed(commit)) => return Err(Refusal::Committed(commit)),
            Some(FinalStatus::RolledBack) => {}
            None => open.push(*key),
        }
    }
    for key in open {
        roll_back_key(rows, start, key)?;
    }
    Ok(())
}

/// Removes the transaction's lock on `key`, if any, and writes a rollback record.
pub(crate) fn roll_back_key<R: Rows>(rows: &mut R, start: u64, key: &[u8]) -> Result<(), R::Error> {
    // Another transaction may have locked the key since. Its lock must stay.
    if rows.lock(key)?.is_some_and(|lock| lock.start == start) {
        rows.change(Change::Unlock(key));
    }
    rows.change(Change::Outcome(key, start, FinalStatus::RolledBack));
    Ok(())
}

/// Returns whether committing a lock of this kind creates a new version.
pub(crate) const fn writes(kind: MutationKind) -> bool {
    !matches!(kind, MutationKind::Check)
}
