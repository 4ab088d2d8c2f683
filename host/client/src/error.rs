//! What can go wrong, and what to do then.

use nokv_proto::Bytes;

/// Result of the cluster's operations.
pub type Result<T> = std::result::Result<T, ClusterError>;

/// Why an operation failed. What passes by itself (a store that restarts, an election, a region that splits) was repeated until
/// the deadline: the error is the last thing that stood in the way.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClusterError {
    /// A store does not answer. Look whether it runs, and whether this machine reaches it.
    #[error("{address} does not answer: {why}")]
    Unreachable {
        /// The store.
        address: String,
        /// What the connection said.
        why: String,
    },
    /// A region has no leader that can serve. It needs a majority of its stores.
    #[error("region {0} has no leader that can serve")]
    NoLeader(u64),
    /// The cluster hands out no timestamps: the control region has no majority. The newest values can be read all the same.
    #[error("the cluster hands out no timestamps: {0}")]
    NoTime(Box<ClusterError>),
    /// The stores answer, but none of them is part of a cluster yet. Make one with `init`.
    #[error("{0} belongs to no cluster yet")]
    NoCluster(String),
    /// A store belongs to another cluster. Look at the list of addresses.
    #[error("{address} belongs to cluster {found}, not to {expected}")]
    OtherCluster {
        /// The store.
        address: String,
        /// The cluster of this client.
        expected: u64,
        /// The cluster of the store.
        found: u64,
    },
    /// A store and this client do not accept each other, or the token lacks a right. Look at certificates and token.
    #[error("no access to {address}: {why}")]
    Denied {
        /// The store.
        address: String,
        /// What is wrong.
        why: String,
    },
    /// A store has too much to do. Send less at a time.
    #[error("{0} is busy")]
    Busy(String),
    /// Most stores of a region have full disks. Delete something, make room or add stores.
    #[error("the disks of region {0} are full: only deletes are taken")]
    DisksFull(u64),
    /// A store cannot go on. Its log says more.
    #[error("{address} cannot go on: {why}")]
    Failed {
        /// The store.
        address: String,
        /// Its words.
        why: String,
    },
    /// Another transaction, which still lives, holds a key. Try again when it is over.
    #[error("key \"{}\" is held by transaction {start}", .key.escape_ascii())]
    Locked {
        /// The key.
        key: Bytes,
        /// The transaction.
        start: u64,
    },
    /// Somebody wrote a key after the transaction began. Begin it again, with new reads.
    #[error("key \"{}\" was written since the transaction began", .key.escape_ascii())]
    Conflict {
        /// The key.
        key: Bytes,
    },
    /// Others gave the transaction up, because it took too long or its first key could not be found locked. Begin it again.
    #[error("the transaction was given up by others, or its snapshot is too old")]
    RolledBack,
    /// The last answer did not come: the write may be there or not. Read to find out.
    #[error("the outcome of write {start} is unknown: {why}")]
    OutcomeUnknown {
        /// Its start timestamp.
        start: u64,
        /// Why no answer came.
        why: Box<ClusterError>,
    },
    /// The position of a change feed is not in the cluster's history: it is too old, belongs to another cluster, or precedes a
    /// restore. Start again from a snapshot.
    #[error("the cluster no longer has all changes since timestamp {0}")]
    HistoryGone(u64),
    /// The command is larger than the cluster takes. Cut it.
    #[error("the command is above the cluster's limit of {0} bytes")]
    TooLarge(u64),
    /// The command makes no sense.
    #[error("{0}")]
    Invalid(String),
    /// A store answered what does not fit the question. Are its version and the client's compatible?
    #[error("{address} answered {what}")]
    Protocol {
        /// The store.
        address: String,
        /// What is wrong.
        what: &'static str,
    },
    /// The client is closed.
    #[error("the client is closed")]
    Closed,
}

/// What a program can do about an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextStep {
    /// Nothing was written. The same call may succeed later.
    TryAgain,
    /// Nothing was written. Begin the transaction again and read anew.
    BeginAgain,
    /// It may have been written or not. Read first.
    Look,
    /// The same call will fail again: change the call, the options or the cluster.
    Change,
}

impl ClusterError {
    /// Did another write come in the way of this one, which wrote nothing?
    pub(crate) const fn is_contention(&self) -> bool {
        matches!(self, Self::Conflict { .. } | Self::RolledBack | Self::Locked { .. })
    }

    /// What to do next.
    pub const fn next_step(&self) -> NextStep {
        match self {
            Self::Unreachable { .. }
            | Self::NoLeader(_)
            | Self::NoTime(_)
            | Self::Busy(_)
            | Self::DisksFull(_)
            | Self::Failed { .. }
            | Self::Locked { .. } => NextStep::TryAgain,
            Self::Conflict { .. } | Self::RolledBack => NextStep::BeginAgain,
            Self::OutcomeUnknown { .. } => NextStep::Look,
            Self::NoCluster(_)
            | Self::OtherCluster { .. }
            | Self::Denied { .. }
            | Self::HistoryGone(_)
            | Self::TooLarge(_)
            | Self::Invalid(_)
            | Self::Protocol { .. }
            | Self::Closed => NextStep::Change,
        }
    }
}
