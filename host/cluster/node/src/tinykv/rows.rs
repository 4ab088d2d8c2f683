//! Reads details that the Go original's clients expect but store responses omit: every lock with its kind,
//! and the last writer of a key.
//!
//! Use this module only after the store has answered a command of the request as the leader. Its database
//! then holds all writes acknowledged before the request. Nothing is written here.

use nokv_client::space::default_key;
use nokv_db::{CfId, Db, Version};
use nokv_net::Caller;
use nokv_percolator::{FinalStatus, Lock};
use nokv_proto::pb::KeyError;
use nokv_proto::tonic::Status;
use nokv_proto::{Bytes, v1};
use nokv_raftstore::data::Data;

use super::errors::{self, RequestError, RequestResult};

/// The maximum number of transaction status records or versions of one key that a search examines.
const STEPS_MAX: usize = 65_536;

/// Read-only access to the database of the node's own store.
pub struct Rows(pub Db);

/// The key error for a lock seen by a reader at `at`. The Go original reports every lock that started by
/// then, even one that cannot affect the result.
fn met(caller: &Caller, key: Bytes, lock: &Lock, at: u64) -> Option<KeyError> {
    let reported =
        v1::Lock { key, primary: lock.primary.clone().into(), start: lock.start, ttl_ms: lock.ttl_ms };
    let can_ask = default_key(&lock.primary).is_some() && caller.may_resolve(&reported.key, &lock.primary);
    (lock.start <= at && can_ask).then(|| errors::locked(&reported, Some(lock)))
}

fn too_many_steps() -> RequestError {
    Status::resource_exhausted(format!(
        "a key has more than {STEPS_MAX} recent writes or rollbacks to look through"
    ))
    .into()
}

impl Rows {
    /// The newest commit timestamp of a key; 0 if it has none.
    pub fn newest(&self, key: &[u8]) -> RequestResult<u64> {
        Ok(Data::newest(&self.0, key)?)
    }

    /// Was the transaction rolled back at this key?
    pub fn is_rolled_back(&self, key: &[u8], start: u64) -> RequestResult<bool> {
        Ok(self.0.outcome(key, start)? == Some(FinalStatus::RolledBack))
    }

    /// For a key with neither a lock nor a status record of the transaction, returns whether a native client
    /// committed its lock at `least` or later. Such a commit leaves only a version, the first one after
    /// `start`. A rollback would have left a status record.
    pub fn was_resolved(&self, key: &[u8], start: u64, least: u64) -> RequestResult<bool> {
        let mut first = 0;
        let mut below = Version::MAX;
        for _ in 0..STEPS_MAX {
            match self.0.get_versioned_entry(CfId::DEFAULT, key, below)? {
                Some(entry) if entry.version.0 > start => first = entry.version.0,
                _ if first < least => return Ok(false),
                _ => return Ok(self.last_commit(key, first - 1)?.is_none_or(|(_, at)| at != first)),
            }
            below = Version(first - 1);
        }
        Err(too_many_steps())
    }

    /// Returns the lock on `key` if it belongs to the transaction with start timestamp `start`.
    pub fn lock_of(&self, key: &[u8], start: u64) -> RequestResult<Option<Lock>> {
        Ok(self.0.lock(key)?.filter(|lock| lock.start == start))
    }

    /// Builds the key error for a lock that the store reported, with details from the stored lock.
    pub fn locked(&self, lock: &v1::Lock) -> RequestResult<KeyError> {
        Ok(errors::locked(lock, self.lock_of(&lock.key, lock.start)?.as_ref()))
    }

    /// Returns the key error for the lock, if any, that blocks a read of `key` at timestamp `at`.
    pub fn blocking_lock(&self, caller: &Caller, key: Bytes, at: u64) -> RequestResult<Option<KeyError>> {
        Ok(self.0.lock(&key)?.and_then(|lock| met(caller, key, &lock, at)))
    }

    /// Returns the start and commit timestamps of the latest transaction with a commit record at this key and
    /// a start up to `start_max`. Native clients write commit records only under their primary key.
    pub fn last_commit(&self, key: &[u8], start_max: u64) -> RequestResult<Option<(u64, u64)>> {
        let mut below = Version(start_max);
        for _ in 0..STEPS_MAX {
            let Some(entry) = self.0.get_versioned_entry(CfId::WRITE, key, below)? else { return Ok(None) };
            let start = entry.version.0;
            if let Some(FinalStatus::Committed(commit)) = self.0.outcome(key, start)? {
                return Ok(Some((start, commit)));
            }
            let Some(earlier) = start.checked_sub(1) else { return Ok(None) };
            below = Version(earlier);
        }
        Err(too_many_steps())
    }
}
