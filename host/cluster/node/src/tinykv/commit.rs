//! KvCommit, KvBatchRollback and KvResolveLock.
//!
//! 1. The primary key determines the transaction's status, and all secondary keys commit at its timestamp:
//!    see [`super::commit_ts`].
//! 2. Each key is committed as if it were the primary, so that it gets its own transaction status record.
//! 3. No key of a committed transaction is rolled back.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use nokv_proto::Bytes;
use nokv_proto::pb::{
    BatchRollbackRequest, BatchRollbackResponse, CommitRequest, CommitResponse, KeyError, ResolveLockRequest,
    ResolveLockResponse,
};
use nokv_proto::v1::request::Command;
use nokv_proto::v1::txn_status::Status;
use nokv_proto::v1::{Commit, Rollback};

use super::commit_ts::not_locked;
use super::errors::{Refused, RequestResult, abort};
use super::local_store::RequestContext;
use super::{CONCURRENCY_MAX, KEYS_MAX, keys};

/// The distinct keys of a request, grouped by whether the request's transaction holds their lock.
#[derive(Default)]
struct Keys {
    /// The locked keys, grouped by the primary key recorded in their locks.
    locked: BTreeMap<Bytes, Vec<Bytes>>,
    unlocked: Vec<Bytes>,
}

/// Runs `step` for each key with bounded concurrency, and returns the first error.
async fn first_error<'a, F: Future<Output = RequestResult<Option<KeyError>>>>(
    keys: &'a [Bytes],
    step: impl Fn(&'a Bytes) -> F,
) -> RequestResult<Option<KeyError>> {
    for chunk in keys.chunks(CONCURRENCY_MAX) {
        for error in join_all(chunk.iter().map(&step)).await {
            if let Some(error) = error? {
                return Ok(Some(error));
            }
        }
    }
    Ok(None)
}

/// Returns an error unless `0 < start < commit`.
fn check_timestamps(start: u64, commit: u64) -> Option<KeyError> {
    if start == 0 {
        Some(abort("the start timestamp must not be 0"))
    } else if commit <= start {
        Some(abort("the commit timestamp must be greater than the start timestamp"))
    } else {
        None
    }
}

impl RequestContext<'_> {
    fn classify(&self, client_keys: &[Bytes], start: u64) -> RequestResult<Keys> {
        let mut sorted = Keys::default();
        for key in client_keys.iter().filter(|key| !key.is_empty()).collect::<BTreeSet<_>>() {
            let key = keys::to_cluster_key(key)?;
            match self.rows().lock_of(&key, start)? {
                Some(lock) => sorted.locked.entry(lock.primary.into()).or_default().push(key),
                None => sorted.unlocked.push(key),
            }
        }
        Ok(sorted)
    }

    /// Commits one key of a transaction whose primary has committed at `commit`.
    async fn commit_key(
        &self,
        key: &Bytes,
        primary: &Bytes,
        start: u64,
        commit: u64,
    ) -> RequestResult<Option<KeyError>> {
        if key == primary {
            return Ok(None);
        }

        let command = |primary: &Bytes| {
            let primary = primary.clone();
            let keys = vec![key.clone()];
            Command::Commit(Commit { start, primary, keys, commit, ..Commit::default() })
        };
        let mut answer = self.ask_decided(&command(key)).await?;
        if matches!(answer, Err(Refused::CommitTooLow(_))) {
            // Only the primary's minimum commit timestamp is binding, so commit this key as an ordinary
            // secondary.
            answer = self.ask(&command(primary)).await?;
        }

        Ok(match answer {
            Ok(_) | Err(Refused::Committed(_)) => None,
            // Unless the key has a rollback record, another client has committed the lock in the meantime.
            Err(_) => self.rows().is_rolled_back(key, start)?.then(not_locked),
        })
    }

    /// Commits locked keys that share one primary, at timestamp `min_commit` or later.
    async fn commit_locks(
        &self,
        primary: &Bytes,
        keys: &[Bytes],
        start: u64,
        min_commit: u64,
    ) -> RequestResult<Option<KeyError>> {
        match self.decide(primary, keys, start, min_commit).await? {
            Ok(at) => first_error(keys, |key| self.commit_key(key, primary, start, at)).await,
            Err(error) => Ok(Some(error)),
        }
    }

    /// Checks a key that has no lock of the transaction. Returns an error unless the key is already
    /// committed.
    async fn check_committed(
        &self,
        key: &Bytes,
        start: u64,
        min_commit: u64,
    ) -> RequestResult<Option<KeyError>> {
        Ok(match self.look_up(key, start).await? {
            Status::Committed(_) => None,
            Status::RolledBack(_) | Status::AliveMs(_) => Some(not_locked()),
            Status::NotLockedYet(_) if self.rows().was_resolved(key, start, min_commit)? => None,
            Status::NotLockedYet(_) => Some(
                self.rows().blocking_lock(self.caller(), key.clone(), u64::MAX)?.unwrap_or_else(not_locked),
            ),
        })
    }

    /// Handles `KvCommit`.
    pub async fn commit(&self, request: &CommitRequest) -> RequestResult<CommitResponse> {
        let &CommitRequest { ref keys, start_version: start, commit_version: min_commit } = request;
        let answer = |error| Ok(CommitResponse { error });
        if let Some(error) = check_timestamps(start, min_commit) {
            return answer(Some(error));
        }

        // The keys before the first empty key are still committed. The empty key is reported afterwards.
        let valid_len = keys.iter().position(Bytes::is_empty).unwrap_or(keys.len());
        let Keys { locked, unlocked } = self.classify(keys.get(..valid_len).unwrap_or_default(), start)?;

        // ORDER: check for rolled-back keys before committing the primary, which is irrevocable.
        if let Some(error) =
            first_error(&unlocked, |key| self.check_committed(key, start, min_commit)).await?
        {
            return answer(Some(error));
        }
        for (primary, keys) in &locked {
            if let Some(error) = self.commit_locks(primary, keys, start, min_commit).await? {
                return answer(Some(error));
            }
        }
        answer((valid_len < keys.len()).then(|| abort("the key is empty")))
    }

    /// Rolls back the transaction on these keys, except on keys where it has already committed.
    pub async fn roll_back_keys(&self, keys: &[Bytes], start: u64) -> RequestResult<()> {
        let rollback = |keys: &[Bytes]| {
            let primary = keys.first().cloned().unwrap_or_default();
            Command::Rollback(Rollback { start, primary, keys: keys.to_vec() })
        };
        for chunk in keys.chunks(KEYS_MAX) {
            if self.ask(&rollback(chunk)).await?.is_ok() {
                continue;
            }

            // One committed key fails the whole command, so send a command for each key.
            for concurrent in chunk.chunks(CONCURRENCY_MAX) {
                let commands: Vec<Command> = concurrent.chunks(1).map(rollback).collect();
                for ended in join_all(commands.iter().map(|command| self.ask(command))).await {
                    // Ignore the refusal for a key that has already committed.
                    let _ = ended?;
                }
            }
        }
        Ok(())
    }

    /// Rolls back locked keys that share one primary. If the primary has committed, commits them instead.
    async fn roll_back_locks(
        &self,
        primary: &Bytes,
        keys: &[Bytes],
        start: u64,
    ) -> RequestResult<Option<KeyError>> {
        if keys.contains(primary) {
            self.roll_back_keys(std::slice::from_ref(primary), start).await?;
        }
        match self.committed_at(primary, start).await? {
            Some(at) => first_error(keys, |key| self.commit_key(key, primary, start, at)).await,
            None => self.roll_back_keys(keys, start).await.map(|()| None),
        }
    }

    /// Handles `KvBatchRollback`.
    pub async fn rollback(&self, request: &BatchRollbackRequest) -> RequestResult<BatchRollbackResponse> {
        let &BatchRollbackRequest { ref keys, start_version: start } = request;
        if start == 0 {
            return Ok(BatchRollbackResponse { error: Some(abort("the start timestamp must not be 0")) });
        }
        let valid_len = keys.iter().position(Bytes::is_empty).unwrap_or(keys.len());
        let Keys { locked, unlocked } = self.classify(keys.get(..valid_len).unwrap_or_default(), start)?;
        for (primary, keys) in &locked {
            if let Some(error) = self.roll_back_locks(primary, keys, start).await? {
                return Ok(BatchRollbackResponse { error: Some(error) });
            }
        }
        self.roll_back_keys(&unlocked, start).await?;
        Ok(BatchRollbackResponse { error: (valid_len < keys.len()).then(|| abort("the key is empty")) })
    }

    /// Handles `KvResolveLock`.
    pub async fn resolve(&self, request: &ResolveLockRequest) -> RequestResult<ResolveLockResponse> {
        let &ResolveLockRequest { start_version: start, commit_version: min_commit, ref keys } = request;
        let is_rollback = min_commit == 0;
        let mut resolved_locks = 0;
        if let Some(error) = check_timestamps(start, if is_rollback { u64::MAX } else { min_commit }) {
            return Ok(ResolveLockResponse { error: Some(error), resolved_locks });
        }

        for (primary, keys) in &self.classify(keys, start)?.locked {
            let error = if is_rollback {
                self.roll_back_locks(primary, keys, start).await?
            } else {
                self.commit_locks(primary, keys, start, min_commit).await?
            };
            if error.is_some() {
                return Ok(ResolveLockResponse { error, resolved_locks });
            }
            resolved_locks += keys.len() as u64;
        }
        Ok(ResolveLockResponse { error: None, resolved_locks })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commit_timestamp_must_exceed_a_nonzero_start_timestamp() {
        let of = |start, commit| check_timestamps(start, commit).map(|error| !error.abort.is_empty());
        assert_eq!([of(0, 5), of(5, 5), of(5, 4), of(5, 6)], [Some(true), Some(true), Some(true), None]);
    }
}
