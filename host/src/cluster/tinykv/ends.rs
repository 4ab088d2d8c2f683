//! KvCommit, KvBatchRollback and KvResolveLock.
//!
//! 1. The first key of the transaction is committed before the others of a request: readers may have pushed it, and then none of
//!    them may be committed at this timestamp.
//! 2. Each key is committed as if it were the first one, so that it has an outcome of its own.

use futures_util::future::join_all;
use nokv_proto::Bytes;
use nokv_proto::pb::{
    BatchRollbackRequest, BatchRollbackResponse, CommitRequest, CommitResponse, KeyError, ResolveLockRequest,
    ResolveLockResponse,
};
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Commit, Get, Rollback};

use super::errors::{Answered, Refused, abort, commit_expired};
use super::here::Visit;
use super::reads::{nonsense, too_old};
use super::{AT_ONCE, keys};

/// Keys in one command.
const KEYS_MAX: usize = 1024;

fn all_inward(keys: &[Bytes]) -> Answered<Vec<Bytes>> {
    Ok(keys.iter().map(|key| keys::inward(key)).collect::<Result<_, _>>()?)
}

/// What is wrong with the timestamps of a transaction?
fn flaw(start: u64, commit: u64) -> Option<KeyError> {
    if start == 0 {
        Some(abort("0 is no start"))
    } else if commit <= start {
        Some(abort("the commit timestamp is not above the start"))
    } else {
        None
    }
}

impl Visit<'_> {
    /// Commits one key; gives what speaks against it.
    async fn commit_key(&self, key: &Bytes, start: u64, commit: u64) -> Answered<Option<KeyError>> {
        let (primary, keys) = (key.clone(), vec![key.clone()]);
        let command = Command::Commit(Commit { start, primary, keys, commit, at_least: false });
        Ok(match self.ask(&command).await? {
            // A repetition finds it committed.
            Ok(_) | Err(Refused::Committed(_)) => None,
            Err(Refused::CommitTooLow(least)) => Some(commit_expired(keys::outward(key), commit, least)),
            Err(Refused::Locked(lock)) => Some(self.rows().locked(&lock)?),
            Err(Refused::RolledBack | Refused::Conflict(_)) => self.no_lock(key, start, commit).await?,
        })
    }

    /// A key without a lock or an outcome of the transaction: a client of this release may have committed it.
    async fn no_lock(&self, key: &Bytes, start: u64, commit: u64) -> Answered<Option<KeyError>> {
        let get = Get { keys: vec![key.clone()], at: commit, pushed: vec![start] };
        match self.ask(&Command::Get(get)).await? {
            Ok(Answer::Values(found)) if found.values.iter().any(|value| value.version == commit) => Ok(None),
            Ok(_) => Ok(Some(abort("the transaction holds no lock on the key: it was rolled back"))),
            Err(Refused::Locked(lock)) => Ok(Some(self.rows().locked(&lock)?)),
            Err(Refused::RolledBack) => Err(too_old()),
            Err(_) => Err(nonsense()),
        }
    }

    /// KvCommit.
    pub async fn commit(&self, request: &CommitRequest) -> Answered<CommitResponse> {
        let CommitRequest { keys, start_version: start, commit_version: commit } = request;
        let answer = |error| Ok(CommitResponse { error });
        if let Some(error) = flaw(*start, *commit) {
            return answer(Some(error));
        }
        // Those before an empty key are committed.
        let named = keys.iter().position(Bytes::is_empty).unwrap_or(keys.len());
        let mut open = all_inward(keys.get(..named).unwrap_or_default())?;
        if !open.is_empty() {
            let lock =
                open.iter().find_map(|key| self.rows().lock_of(key, *start).transpose()).transpose()?;
            let first = lock.and_then(|lock| open.iter().position(|key| *key == lock.primary)).unwrap_or(0);
            let first = open.remove(first);
            if let Some(error) = self.commit_key(&first, *start, *commit).await? {
                return answer(Some(error));
            }
        }
        for some in open.chunks(AT_ONCE) {
            let ended = join_all(some.iter().map(|key| self.commit_key(key, *start, *commit))).await;
            for error in ended {
                if let Some(error) = error? {
                    return answer(Some(error));
                }
            }
        }
        answer((named < keys.len()).then(|| abort("an empty key")))
    }

    /// Gives the transaction up at these keys, but for those where it has committed.
    pub async fn give_up(&self, keys: &[Bytes], start: u64) -> Answered<()> {
        let rollback = |keys: &[Bytes]| {
            let primary = keys.first().cloned().unwrap_or_default();
            Command::Rollback(Rollback { start, primary, keys: keys.to_vec() })
        };
        for some in keys.chunks(KEYS_MAX) {
            if self.ask(&rollback(some)).await?.is_ok() {
                continue;
            }
            for some in some.chunks(AT_ONCE) {
                let commands: Vec<Command> = some.chunks(1).map(rollback).collect();
                for ended in join_all(commands.iter().map(|command| self.ask(command))).await {
                    // One that has committed stays so.
                    let _ = ended?;
                }
            }
        }
        Ok(())
    }

    /// KvBatchRollback.
    pub async fn rollback(&self, request: &BatchRollbackRequest) -> Answered<BatchRollbackResponse> {
        if request.start_version == 0 {
            return Ok(BatchRollbackResponse { error: Some(abort("0 is no start")) });
        }
        let named = request.keys.iter().position(Bytes::is_empty).unwrap_or(request.keys.len());
        let keys = all_inward(request.keys.get(..named).unwrap_or_default())?;
        self.give_up(&keys, request.start_version).await?;
        Ok(BatchRollbackResponse { error: (named < request.keys.len()).then(|| abort("an empty key")) })
    }

    /// Ends the transaction at one key: whether it had a lock there, or what speaks against it.
    async fn resolve_key(&self, key: &Bytes, start: u64, commit: u64) -> Answered<Result<bool, KeyError>> {
        if self.rows().lock_of(key, start)?.is_none() {
            return Ok(Ok(false));
        }
        if commit == 0 {
            self.give_up(std::slice::from_ref(key), start).await?;
            return Ok(Ok(true));
        }
        Ok(self.commit_key(key, start, commit).await?.map_or(Ok(true), Err))
    }

    /// KvResolveLock.
    pub async fn resolve(&self, request: &ResolveLockRequest) -> Answered<ResolveLockResponse> {
        let ResolveLockRequest { start_version: start, commit_version: commit, keys } = request;
        let mut resolved_locks = 0;
        if let Some(error) = flaw(*start, if *commit == 0 { u64::MAX } else { *commit }) {
            return Ok(ResolveLockResponse { error: Some(error), resolved_locks });
        }
        let named: Vec<Bytes> = keys.iter().filter(|key| !key.is_empty()).cloned().collect();
        for some in all_inward(&named)?.chunks(AT_ONCE) {
            for ended in join_all(some.iter().map(|key| self.resolve_key(key, *start, *commit))).await {
                match ended? {
                    Ok(is_locked) => resolved_locks += u64::from(is_locked),
                    Err(error) => return Ok(ResolveLockResponse { error: Some(error), resolved_locks }),
                }
            }
        }
        Ok(ResolveLockResponse { error: None, resolved_locks })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_ends_after_its_start() {
        let of = |start, commit| flaw(start, commit).map(|error| !error.abort.is_empty());
        assert_eq!([of(0, 5), of(5, 5), of(5, 4), of(5, 6)], [Some(true), Some(true), Some(true), None]);
    }
}
