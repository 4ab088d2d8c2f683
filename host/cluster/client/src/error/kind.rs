//! Maps a [`ClusterError`] to the embedded database's [`ErrorKind`] and [`Error`]. The conversion keeps the
//! kind, except for full disks.
#![deny(clippy::wildcard_enum_match_arm, reason = "a new variant must choose its kind")]

use nokv_db::{Error, ErrorKind};

use super::ClusterError;

impl ClusterError {
    /// What a program should do about this error, in the terms of the embedded database.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::Conflict { .. } | Self::RolledBack | Self::StaleState(_) | Self::Repeated(_) => {
                ErrorKind::Conflict
            }
            Self::Unreachable { .. }
            | Self::NoLeader(_)
            | Self::NoTime(_)
            | Self::Busy(_)
            | Self::Failed { .. }
            | Self::Locked { .. }
            | Self::Restoring
            | Self::Syncing
            | Self::DeadlinePassed => ErrorKind::Unavailable,
            Self::DisksFull(_) => ErrorKind::NoSpace,
            Self::OutcomeUnknown { .. } => ErrorKind::OutcomeUnknown,
            Self::Closed => ErrorKind::Closed,
            Self::Following => ErrorKind::ReadOnly,
            Self::TooLarge(_) => ErrorKind::TooLarge,
            Self::Invalid(_) | Self::OtherCluster { .. } | Self::NoCluster(_) => ErrorKind::InvalidArgument,
            Self::HistoryGone(_) => ErrorKind::NotFound,
            Self::Denied { .. } => ErrorKind::PermissionDenied,
            Self::Protocol { .. } => ErrorKind::Unsupported,
        }
    }
}

impl From<ClusterError> for Error {
    fn from(error: ClusterError) -> Self {
        match (error.kind(), error) {
            (_, ClusterError::OutcomeUnknown { why, .. }) => Self::OutcomeUnknown(why.to_string()),
            (_, ClusterError::TooLarge(limit)) => {
                Self::BatchTooLarge { bytes: limit.saturating_add(1), count: 1, limit }
            }
            (ErrorKind::Closed, _) => Self::Closed,
            (ErrorKind::Conflict, _) => Self::Conflict,
            (ErrorKind::InvalidArgument, error) => Self::InvalidArgument(error.to_string()),
            // Released programs wait for space by matching this variant.
            (ErrorKind::Unavailable | ErrorKind::NoSpace, error) => Self::Unavailable(error.to_string()),
            (kind, error) => Self::Other { kind, message: error.to_string() },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Bytes, NextStep};

    #[test]
    fn kinds_are_stable_and_survive_the_conversion() {
        use {ClusterError as E, ErrorKind as K};
        let text = || "node".to_owned();
        for (error, kind) in [
            (E::Conflict { key: Bytes::new() }, K::Conflict),
            (E::RolledBack, K::Conflict),
            (E::StaleState(1), K::Conflict),
            (E::Unreachable { address: text(), why: text() }, K::Unavailable),
            (E::NoLeader(1), K::Unavailable),
            (E::NoTime(Box::new(E::NoLeader(1))), K::Unavailable),
            (E::Busy(text()), K::Unavailable),
            (E::Failed { address: text(), why: text() }, K::Unavailable),
            (E::Locked { key: Bytes::new(), start: 1 }, K::Unavailable),
            (E::DeadlinePassed, K::Unavailable),
            (E::OutcomeUnknown { start: 1, why: Box::new(E::NoLeader(1)) }, K::OutcomeUnknown),
            (E::Closed, K::Closed),
            (E::Restoring, K::Unavailable),
            (E::Syncing, K::Unavailable),
            (E::Following, K::ReadOnly),
            (E::TooLarge(1), K::TooLarge),
            (E::Invalid(text()), K::InvalidArgument),
            (E::OtherCluster { address: text(), expected: 1, found: 2 }, K::InvalidArgument),
            (E::NoCluster(text()), K::InvalidArgument),
            (E::HistoryGone(1), K::NotFound),
            (E::Denied { address: text(), why: text() }, K::PermissionDenied),
            (E::Protocol { address: text(), what: "a page" }, K::Unsupported),
        ] {
            let converted = Error::from(error.clone());
            assert_eq!((error.kind(), converted.kind()), (kind, kind), "{error:?}");
            let may_retry = matches!(error.next_step(), NextStep::TryAgain | NextStep::BeginAgain);
            assert_eq!(converted.may_retry(), may_retry, "{error:?}");
        }
    }

    #[test]
    fn full_disks_keep_their_released_variant() {
        let error = ClusterError::DisksFull(2);
        assert_eq!(error.kind(), ErrorKind::NoSpace);
        assert_eq!(Error::from(error.clone()), Error::Unavailable(error.to_string()));
    }
}
