//! Why a call fails, and the status code that tells its client what to do next.

use nokv_proto::tonic::{Code, Status};

use crate::error::ClusterError;

pub(super) type Result<T> = std::result::Result<T, Failure>;

#[derive(Debug)]
pub(super) enum Failure {
    Cluster(ClusterError),
    Refused(Status),
    /// The call has used an outdated catalog, and has had no effect. It starts again.
    OldCatalog,
}

impl From<ClusterError> for Failure {
    fn from(error: ClusterError) -> Self {
        Self::Cluster(error)
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self::Refused(status)
    }
}

pub(super) fn invalid(why: impl Into<String>) -> Failure {
    Status::invalid_argument(why).into()
}

/// Clients tell this from a size limit by the start of its message.
pub(super) fn disks_full() -> Status {
    Status::resource_exhausted("disks are full: the cluster accepts only deletes; free space or add nodes")
}

/// The code for a call that reads. A commit first deals with the errors that mean something else to it.
#[deny(clippy::wildcard_enum_match_arm, reason = "a new variant must choose its code")]
const fn code_of(error: &ClusterError) -> Code {
    use ClusterError as E;
    match error {
        E::Unreachable { .. }
        | E::NoLeader(_)
        | E::NoTime(_)
        | E::NoCluster(_)
        | E::OtherCluster { .. }
        | E::Busy(_)
        | E::Failed { .. }
        | E::Restoring
        | E::Syncing
        | E::Closed
        // It is the node that has no access, and another one may have.
        | E::Denied { .. } => Code::Unavailable,
        E::DeadlinePassed => Code::DeadlineExceeded,
        E::OutcomeUnknown { .. } | E::Protocol { .. } => Code::Unknown,
        E::Locked { .. } | E::Conflict { .. } | E::StaleState(_) | E::Repeated(_) => Code::Aborted,
        E::RolledBack | E::HistoryGone(_) => Code::OutOfRange,
        E::DisksFull(_) | E::TooLarge(_) => Code::ResourceExhausted,
        E::Following => Code::FailedPrecondition,
        E::Invalid(_) => Code::InvalidArgument,
    }
}

impl From<Failure> for Status {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Refused(status) => status,
            Failure::OldCatalog => Self::unavailable("the cluster's shared state is changing"),
            Failure::Cluster(ClusterError::RolledBack) => Self::out_of_range(
                "the snapshot is older than the GC lifetime, or from before a restore: read again with a new one",
            ),
            Failure::Cluster(ClusterError::DisksFull(_)) => disks_full(),
            // The locked key may be one that the caller must not see.
            Failure::Cluster(ClusterError::Locked { .. } | ClusterError::Conflict { .. }) => {
                Self::aborted("other transactions were in the way until the deadline")
            }
            Failure::Cluster(ClusterError::OutcomeUnknown { why, .. }) => Self::unknown(format!(
                "the commit may have taken effect: {}",
                Self::from(Failure::Cluster(*why)).message()
            )),
            Failure::Cluster(error) => Self::new(code_of(&error), error.to_string()),
        }
    }
}
