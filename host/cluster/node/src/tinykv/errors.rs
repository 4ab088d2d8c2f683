//! Translates store errors into the region errors, key errors and gRPC statuses that the Go original's
//! clients expect.

use nokv_client::ClusterError;
use nokv_client::space::default_key;
use nokv_percolator::MutationKind;
use nokv_proto::Bytes;
use nokv_proto::pb::mutation::Op;
use nokv_proto::pb::{
    CommitTsExpired, EpochNotMatch, KeyAlreadyExists, KeyError, Locked, NotLeader, RaftEntryTooLarge,
    RegionError, RegionMeta, WriteConflict,
};
use nokv_proto::tonic::Status;
use nokv_proto::v1::{Conflict, Lock, Peer, Region};

use super::keys::{self, to_client_key};

/// An error that fails a whole request.
#[derive(Debug)]
pub enum RequestError {
    /// A region error. The client refreshes its routing and retries.
    Region(Box<RegionError>),
    /// A gRPC error. The client does not retry.
    Status(Status),
}

/// The result of handling a request.
pub type RequestResult<T> = Result<T, RequestError>;

impl From<Status> for RequestError {
    fn from(status: Status) -> Self {
        Self::Status(status)
    }
}

impl From<ClusterError> for RequestError {
    fn from(error: ClusterError) -> Self {
        Self::Status(status_of(&error))
    }
}

impl From<nokv_db::Error> for RequestError {
    fn from(error: nokv_db::Error) -> Self {
        Self::Status(Status::internal(error.to_string()))
    }
}

impl From<RegionError> for RequestError {
    fn from(error: RegionError) -> Self {
        Self::Region(Box::new(error))
    }
}

/// Converts an error of the cluster client into a gRPC status.
pub fn status_of(error: &ClusterError) -> Status {
    match error {
        ClusterError::Invalid(_) | ClusterError::TooLarge(_) => Status::invalid_argument(error.to_string()),
        ClusterError::Restoring | ClusterError::Syncing | ClusterError::Following => {
            Status::failed_precondition(error.to_string())
        }
        _ => Status::internal(error.to_string()),
    }
}

/// The region error for a store that is not the leader. `leader` is `None` if no leader is known.
pub fn not_leader(region: u64, leader: Option<&Peer>) -> RegionError {
    let leader = leader.map(keys::peer);
    RegionError { not_leader: Some(NotLeader { region_id: region, leader }), ..RegionError::default() }
}

/// The region error for a stale region epoch. `current` is `None` if the region is not on this store.
pub fn epoch_not_match(current: Option<&Region>, regions: Vec<RegionMeta>) -> RegionError {
    let current_epoch = current.map(keys::epoch);
    RegionError { epoch_not_match: Some(EpochNotMatch { current_epoch, regions }), ..RegionError::default() }
}

/// The region error for a request that exceeds the size limit of a Raft entry.
pub fn too_large(region: u64) -> RegionError {
    RegionError { entry_too_large: Some(RaftEntryTooLarge { region_id: region }), ..RegionError::default() }
}

/// The reason why the transaction protocol rejected a command.
#[derive(Debug, Clone, PartialEq)]
pub enum Refused {
    /// Another transaction holds a lock on the key.
    Locked(Lock),
    /// Another transaction wrote the key after this transaction's start timestamp.
    Conflict(Conflict),
    /// The transaction was rolled back.
    RolledBack,
    /// The transaction has already committed at this timestamp.
    Committed(u64),
    /// The commit timestamp is too low. Holds the minimum.
    CommitTooLow(u64),
}

/// A key error that makes the client abort: the transaction has ended, or the request is invalid.
pub fn abort(why: &str) -> KeyError {
    KeyError { abort: why.to_owned(), ..KeyError::default() }
}

/// The key error for a conflicting lock. `row` is the stored lock with further details, or `None` if it has
/// just been removed.
pub fn locked(lock: &Lock, row: Option<&nokv_percolator::Lock>) -> KeyError {
    if default_key(&lock.primary).is_none() {
        // The lock's primary is outside the key space that this client can address, so tell the client to
        // retry.
        let retryable = "the key is locked by a transaction of another client".to_owned();
        return KeyError { retryable, ..KeyError::default() };
    }
    let lock_type = match row.map(|row| row.kind) {
        Some(MutationKind::Put) | None => Op::Put,
        Some(MutationKind::Delete) => Op::Delete,
        Some(MutationKind::Check) => Op::Lock,
    };
    let locked = Locked {
        primary_lock: to_client_key(&lock.primary),
        key: to_client_key(&lock.key),
        lock_version: lock.start,
        lock_ttl: lock.ttl_ms,
        lock_type: lock_type.into(),
        min_commit_ts: row.map_or(0, |row| row.commit_min),
    };
    KeyError { locked: Some(locked), ..KeyError::default() }
}

/// The key error for a failed "must not exist" assertion.
pub fn already_exists(key: Bytes) -> KeyError {
    KeyError { already_exists: Some(KeyAlreadyExists { key }), ..KeyError::default() }
}

/// The key error for a commit timestamp below the lock's minimum, which would change what a reader has
/// already seen.
pub fn commit_expired(key: Bytes, commit_ts: u64, min_commit_ts: u64) -> KeyError {
    let expired = CommitTsExpired { key, commit_ts, min_commit_ts };
    KeyError { commit_ts_expired: Some(expired), ..KeyError::default() }
}

/// The key error for a failed prewrite of `key` by the transaction with start timestamp `start`.
pub fn not_prewritten(refused: &Refused, key: Bytes, primary: Bytes, start: u64) -> KeyError {
    let conflict = |conflict_ts, start_ts| {
        let conflict = WriteConflict { key, primary, conflict_ts, commit_ts: start, start_ts };
        KeyError { write_conflict: Some(conflict), ..KeyError::default() }
    };
    match refused {
        Refused::Locked(lock) => locked(lock, None),
        Refused::Conflict(found) => conflict(found.version, 0),
        // The transaction's own rollback or commit record is reported as a write conflict. A rollback is
        // dated at the start timestamp.
        Refused::RolledBack => conflict(start, start),
        Refused::Committed(at) => conflict(*at, start),
        Refused::CommitTooLow(_) => abort("unexpected commit error in response to a prewrite"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock(primary: &'static [u8]) -> Lock {
        Lock { key: Bytes::from_static(b"\x01k"), primary: Bytes::from_static(primary), start: 9, ttl_ms: 30 }
    }

    #[test]
    fn a_lock_error_reports_keys_in_the_clients_encoding() {
        let found = locked(&lock(b"\x01p"), None).locked.expect("a lock");
        assert_eq!((&found.key[..], &found.primary_lock[..]), (&b"k"[..], &b"p"[..]));
        assert_eq!((found.lock_version, found.lock_ttl), (9, 30));
        let other = locked(&lock(b"\xcap"), None);
        assert!(other.locked.is_none() && !other.retryable.is_empty());
    }

    #[test]
    fn a_prewrite_meets_conflicts_in_three_forms() {
        let conflict = Conflict { key: Bytes::from_static(b"\x01k"), version: 12 };
        for (refused, at, start) in [
            (Refused::Conflict(conflict), 12, 0),
            (Refused::RolledBack, 9, 9),
            (Refused::Committed(11), 11, 9),
        ] {
            let error = not_prewritten(&refused, Bytes::from_static(b"k"), Bytes::from_static(b"p"), 9);
            let found = error.write_conflict.expect("a conflict");
            assert_eq!((found.conflict_ts, found.start_ts, found.commit_ts), (at, start, 9), "{refused:?}");
            assert_eq!((&found.key[..], &found.primary[..]), (&b"k"[..], &b"p"[..]));
        }
    }
}
