//! A transaction over several regions: locks that hold the values, then the commit of the first key, then the others.
//!
//! | step | a crash of the client after it leaves |
//! |---|---|
//! | a. prewrites: a lock on each key | locks; whoever meets one asks at the first key, which gives up once it expired |
//! | b. commit of the first key: version and outcome, in one step | the transaction is committed; locks lead to the outcome |
//! | c. commit of the other keys | nothing |

use crate::types::{
    Change, FinalStatus, Lock, Mutation, MutationKind, Refusal, Rows, is_expired, version_of,
};

/// Locks `mutations` for the transaction that started at `start` and is decided at `primary`.
///
/// The commit timestamp is asked for after the last prewrite was answered, so it is above everything served until now.
///
/// # Errors
/// [`Refusal`]: nothing was written.
pub fn prewrite<R: Rows>(
    rows: &mut R,
    start: u64,
    primary: &[u8],
    mutations: &[Mutation<'_>],
    ttl_ms: u64,
) -> Result<(), Refusal<R::Error>> {
    let mut fresh = Vec::with_capacity(mutations.len());
    for mutation in mutations {
        // A rollback may have come first: it leaves a row under each key that it was sent for.
        match rows.outcome(mutation.key, start)? {
            Some(FinalStatus::RolledBack) => return Err(Refusal::RolledBack),
            Some(FinalStatus::Committed(commit)) => return Err(Refusal::Committed(commit)),
            None => {}
        }
        if let Some(lock) = rows.lock(mutation.key)? {
            if lock.start != start {
                return Err(Refusal::Locked { key: mutation.key.to_vec(), lock: Box::new(lock) });
            }
            // A repetition. The lock stays: readers may have pushed it.
            continue;
        }
        let newest = rows.newest(mutation.key)?;
        if newest > start {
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

/// Makes the locked values of `keys` visible at `commit`. For the first key this decides the transaction.
///
/// # Errors
/// [`Refusal`]: nothing was written. [`Refusal::CommitTooLow`]: a reader was promised that nothing appears at or below that
/// timestamp; ask for a new one.
pub fn commit<R: Rows>(
    rows: &mut R,
    start: u64,
    primary: &[u8],
    keys: &[&[u8]],
    commit: u64,
) -> Result<(), Refusal<R::Error>> {
    if commit <= start {
        return Err(Refusal::Invalid("a commit timestamp at or below the start"));
    }
    let mut locked = Vec::with_capacity(keys.len());
    for key in keys {
        let lock = rows.lock(key)?.filter(|lock| lock.start == start);
        let is_primary = *key == primary;
        match lock {
            Some(lock) if is_primary && commit < lock.commit_min => {
                return Err(Refusal::CommitTooLow(lock.commit_min));
            }
            Some(lock) => locked.push((*key, lock)),
            // The truth about the others stands at the first key.
            None if !is_primary => {}
            None => match rows.outcome(primary, start)? {
                Some(FinalStatus::Committed(at)) if at == commit => {}
                Some(FinalStatus::Committed(at)) => return Err(Refusal::Committed(at)),
                Some(FinalStatus::RolledBack) | None => return Err(Refusal::RolledBack),
            },
        }
    }
    for (key, lock) in &locked {
        let version = version_of(lock.kind, key, commit, &lock.value, (lock.meta, lock.expires_at));
        if let Some(version) = version {
            rows.change(version);
        }
        rows.change(Change::Unlock(key));
        if *key == primary {
            rows.change(Change::Outcome(primary, start, FinalStatus::Committed(commit)));
        }
    }
    Ok(())
}

/// Decides a transaction: commits `keys`, the first key among them, at `least` or just above what readers were promised.
/// Returns the commit timestamp, which is also that of the keys in other regions.
///
/// [`commit`] would refuse a timestamp that is too low. On a key that is read all the time, readers could then push the
/// transaction faster than its client asks for new timestamps, and it would never commit.
///
/// # Errors
/// [`Refusal`]: nothing was written.
pub fn commit_primary<R: Rows>(
    rows: &mut R,
    start: u64,
    primary: &[u8],
    keys: &[&[u8]],
    least: u64,
) -> Result<u64, Refusal<R::Error>> {
    commit_primary_before(rows, start, primary, keys, (least, 0))?.ok_or(Refusal::RolledBack)
}

/// As [`commit_primary`], with the deadline of [`write_before`](crate::write_before).
///
/// # Errors
/// [`Refusal`]: nothing was written.
pub fn commit_primary_before<R: Rows>(
    rows: &mut R,
    start: u64,
    primary: &[u8],
    keys: &[&[u8]],
    (least, deadline_ms): (u64, u64),
) -> Result<Option<u64>, Refusal<R::Error>> {
    if !keys.contains(&primary) {
        return Err(Refusal::Invalid("the first key decides, and is not among the keys"));
    }
    let at = match rows.outcome(primary, start)? {
        // A repetition: the answer is the same.
        Some(FinalStatus::Committed(at)) => at,
        Some(FinalStatus::RolledBack) => return Err(Refusal::RolledBack),
        None => {
            let lock = rows.lock(primary)?.filter(|lock| lock.start == start);
            let at = lock.map_or(least, |lock| least.max(lock.commit_min));
            if is_expired(deadline_ms, at) {
                return Ok(None);
            }
            at
        }
    };
    commit(rows, start, primary, keys, at).map(|()| Some(at))
}

/// Gives a transaction up at `keys`. A prewrite that comes later fails.
///
/// # Errors
/// [`Refusal::Committed`] if the transaction has committed at one of them.
pub fn rollback<R: Rows>(rows: &mut R, start: u64, keys: &[&[u8]]) -> Result<(), Refusal<R::Error>> {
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

/// Removes the lock of a transaction and notes that it is over.
pub(crate) fn roll_back_key<R: Rows>(rows: &mut R, start: u64, key: &[u8]) -> Result<(), R::Error> {
    if rows.lock(key)?.is_some_and(|lock| lock.start == start) {
        rows.change(Change::Unlock(key));
    }
    rows.change(Change::Outcome(key, start, FinalStatus::RolledBack));
    Ok(())
}

/// Does a lock of this kind change what readers see?
pub(crate) const fn writes(kind: MutationKind) -> bool {
    !matches!(kind, MutationKind::Check)
}
