//! Client errors, and how a caller should react to each.

use nokv_proto::Bytes;
use nokv_proto::v1::{FenceMode, Repeated};

#[cfg(feature = "wire")]
mod kind;

/// Result of the cluster's operations.
pub type Result<T> = std::result::Result<T, ClusterError>;

/// The error of a cluster operation. The client retries transient failures (a store restart, an election, a
/// region split) until the deadline, and then returns the last one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClusterError {
    /// A store did not respond. Check that it is running and reachable from this machine.
    #[error("{address} does not answer: {why}")]
    Unreachable {
        /// The store's address.
        address: String,
        /// The connection error.
        why: String,
    },
    /// A region has no available leader. A majority of its replicas must be up.
    #[error("region {0} has no available leader: a majority of its replicas must be up")]
    NoLeader(u64),
    /// The timestamp oracle (TSO) did not answer in time, for the reason that this holds. A key without an
    /// expiry can still be read, unless its region is being written.
    #[error("the timestamp oracle is unavailable: {0}")]
    NoTime(Box<ClusterError>),
    /// The stores are running but no cluster has been initialised. Create one with `init`.
    #[error("{0} belongs to no cluster yet")]
    NoCluster(String),
    /// A store belongs to a different cluster. Check the list of addresses.
    #[error("{address} belongs to cluster {found}, not to {expected}")]
    OtherCluster {
        /// The store's address.
        address: String,
        /// The cluster id that this client expects.
        expected: u64,
        /// The store's cluster id.
        found: u64,
    },
    /// Authentication failed, or the token lacks a permission. Check the certificates and the token.
    #[error("no access to {address}: {why}")]
    Denied {
        /// The store's address.
        address: String,
        /// The reason for the denial.
        why: String,
    },
    /// A store is overloaded, or a region is in the middle of a change. Retry, or reduce the request rate.
    #[error("{0} is busy")]
    Busy(String),
    /// A majority of a region's stores are out of disk space. Delete data, free space or add stores.
    #[error("the disks of region {0} are full: only deletes are accepted; free space or add nodes")]
    DisksFull(u64),
    /// A store has hit a fatal error. See its log for details.
    #[error("{address} has failed: {why}")]
    Failed {
        /// The store's address.
        address: String,
        /// The store's error message.
        why: String,
    },
    /// A key is locked by a transaction that is still in progress. Retry after it finishes.
    #[error("key \"{}\" is locked by transaction {start}", .key.escape_ascii())]
    Locked {
        /// The locked key.
        key: Bytes,
        /// The start timestamp of the transaction that holds the lock.
        start: u64,
    },
    /// Write conflict: another transaction wrote a key after this one began. Restart the transaction and
    /// repeat its reads.
    #[error("key \"{}\" was written since the transaction began", .key.escape_ascii())]
    Conflict {
        /// The conflicting key.
        key: Bytes,
    },
    /// The transaction was rolled back because its locks expired or its primary lock was missing, or its
    /// snapshot is older than the GC safe point. Restart the transaction.
    #[error(
        "the transaction was rolled back, or its snapshot is too old (a cluster that is short of disk space shortens its GC lifetime)"
    )]
    RolledBack,
    /// The response to a commit was lost, so the write may or may not have been applied. Read the keys to
    /// find out.
    #[error("the outcome of write {start} is unknown: {why}")]
    OutcomeUnknown {
        /// The write's start timestamp.
        start: u64,
        /// The last error before the client gave up.
        why: Box<ClusterError>,
    },
    /// A change feed cannot resume at this position: it is older than the GC safe point, belongs to another
    /// cluster, or precedes a restore. Start again from a snapshot.
    #[error("the cluster no longer has all changes since timestamp {0}")]
    HistoryGone(u64),
    /// The request exceeds this size limit, in bytes. Split it into smaller ones.
    #[error("the command is above the cluster's limit of {0} bytes")]
    TooLarge(u64),
    /// The request or one of its arguments is invalid.
    #[error("{0}")]
    Invalid(String),
    /// A store's response does not match the request. Check that the store and client versions are
    /// compatible.
    #[error("unexpected response from {address}: {what}")]
    Protocol {
        /// The store's address.
        address: String,
        /// A description of the unexpected response.
        what: &'static str,
    },
    /// The operation depends on an outdated version of the state that gateways share, and had no effect.
    /// Holds the newer version. Reload that state, then restart the transaction.
    #[error("the shared state has changed: version {0} is in use")]
    StaleState(u64),
    /// A restore has written only a part of its backup. Wait for it, or run it again.
    #[error("a restore into this cluster is not finished")]
    Restoring,
    /// The cluster is loading the data of a Redis master. Wait for that full sync.
    #[error("the cluster holds only a part of its master's data")]
    Syncing,
    /// The cluster is the replica of a Redis master, and takes no other writes. Write to the master.
    #[error("the cluster follows a master, whose next full sync would undo this write")]
    Following,
    /// The caller's deadline had passed before the write was sent. Nothing was written.
    #[error("the deadline has passed")]
    DeadlinePassed,
    /// Another transaction with the same receipt has committed, so this one has no effect.
    #[doc(hidden)]
    #[error("this commit repeats the one at timestamp {}", .0.commit)]
    Repeated(Repeated),
    /// The client is closed.
    #[error("the client is closed")]
    Closed,
}

/// Whether the peer accepted the connection but does not speak HTTP/2. `tonic` reports that only in its
/// message.
pub fn is_wrong_protocol(error: &ClusterError) -> bool {
    matches!(error, ClusterError::Unreachable { why, .. } if why.contains("h2 protocol error"))
}

/// How a caller should react to a [`ClusterError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextStep {
    /// Nothing was written. The same call may succeed later.
    TryAgain,
    /// Nothing was written. Restart the transaction and repeat its reads.
    BeginAgain,
    /// The write may or may not have been applied. Read the keys before retrying.
    Look,
    /// A retry will fail too. Fix the call, the options or the cluster.
    Change,
}

impl ClusterError {
    /// Returns whether the write failed, without effect, because of contention with another transaction.
    pub(crate) const fn is_contention(&self) -> bool {
        matches!(self, Self::Conflict { .. } | Self::RolledBack | Self::Locked { .. })
    }

    /// Returns whether the operation failed, without effect, because its shared-state version is outdated.
    #[doc(hidden)]
    pub const fn is_stale_state(&self) -> bool {
        matches!(self, Self::StaleState(_))
    }

    /// The error for a refusal by the fence, which names a [`FenceMode`].
    #[doc(hidden)]
    pub fn of_fence(mode: i32) -> Self {
        match FenceMode::try_from(mode) {
            Ok(FenceMode::Following) => Self::Following,
            Ok(FenceMode::Syncing) => Self::Syncing,
            _ => Self::Restoring,
        }
    }

    /// Returns whether the fence has refused the operation, which then has no effect.
    pub(crate) const fn is_of_fence(&self) -> bool {
        matches!(self, Self::Following | Self::Syncing | Self::Restoring)
    }

    /// Returns how the caller should react to this error.
    pub const fn next_step(&self) -> NextStep {
        match self {
            Self::Unreachable { .. }
            | Self::NoLeader(_)
            | Self::NoTime(_)
            | Self::Busy(_)
            | Self::DisksFull(_)
            | Self::Failed { .. }
            | Self::Restoring
            | Self::Syncing
            | Self::DeadlinePassed
            | Self::Locked { .. } => NextStep::TryAgain,
            Self::Conflict { .. } | Self::RolledBack | Self::StaleState(_) | Self::Repeated(_) => {
                NextStep::BeginAgain
            }
            Self::OutcomeUnknown { .. } => NextStep::Look,
            Self::NoCluster(_)
            | Self::OtherCluster { .. }
            | Self::Denied { .. }
            | Self::Following
            | Self::HistoryGone(_)
            | Self::TooLarge(_)
            | Self::Invalid(_)
            | Self::Protocol { .. }
            | Self::Closed => NextStep::Change,
        }
    }
}
