//! The stable classification of errors, shared by the core, the embedded database and the cluster's client.

use super::{Error, IoOp};
use crate::vfs::IoErrorKind;

/// What a program should do about an error.
///
/// Kinds are stable: none is removed or changes its meaning, and a failure keeps its kind in later releases.
/// New failures can get new kinds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// Another writer came first, or the cluster rolled the transaction back. Nothing was written. Run the
    /// transaction again, with its reads.
    Conflict,
    /// Overload, throttling, a passed deadline, or nodes that do not answer. Nothing was written. Retry
    /// later.
    Unavailable,
    /// The storage is full. Nothing was written. Free space or delete data, then retry.
    NoSpace,
    /// The write may or may not have been applied. Reopen an embedded database, and read the keys before a
    /// retry.
    OutcomeUnknown,
    /// Stored bytes are damaged. Restore a backup or repair the database.
    Corrupt,
    /// Any other failure of the file system. The database may have become read-only.
    Io,
    /// The database was opened read-only, or an earlier failure stopped all writes.
    ReadOnly,
    /// Another process has the database open.
    Locked,
    /// The database or client is closed.
    Closed,
    /// A key, value, record or batch exceeds a size limit.
    TooLarge,
    /// The call or an option is wrong.
    InvalidArgument,
    /// A column family, log record or other thing that the call needs does not exist. A missing key is not an
    /// error.
    NotFound,
    /// A typed table holds other types than the program asked for.
    WrongType,
    /// The cluster refused the certificate or token.
    PermissionDenied,
    /// A file or a node needs a codec, format or protocol that this build lacks.
    Unsupported,
}

impl Error {
    /// What a program should do about this error.
    #[deny(clippy::wildcard_enum_match_arm, reason = "a new variant must choose its kind")]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Conflict => ErrorKind::Conflict,
            Self::Busy(_)
            | Self::DeadlineExceeded
            | Self::GcRejected
            | Self::HotKeyWriteThrottle
            | Self::Unavailable(_)
            | Self::WouldBlock => ErrorKind::Unavailable,
            // A sync that found no space is a failed sync: it may have lost data.
            Self::Io { op, source, .. } if source.kind == IoErrorKind::NoSpace && !IoOp::is_sync(op) => {
                ErrorKind::NoSpace
            }
            Self::Io { .. } => ErrorKind::Io,
            Self::OutcomeUnknown(_) => ErrorKind::OutcomeUnknown,
            Self::Corrupt { .. } => ErrorKind::Corrupt,
            Self::ReadOnly(_) | Self::SegmentSealed(_) => ErrorKind::ReadOnly,
            Self::Locked { .. } => ErrorKind::Locked,
            Self::Closed => ErrorKind::Closed,
            Self::BatchTooLarge { .. }
            | Self::KeyTooLarge(_)
            | Self::ValueTooLarge(_)
            | Self::RecordTooBig { .. }
            | Self::SegmentFull { .. } => ErrorKind::TooLarge,
            Self::InvalidArgument(_)
            | Self::RedisCollection(_)
            | Self::NotSequential { .. }
            | Self::ReadersBehind { .. } => ErrorKind::InvalidArgument,
            Self::UnknownFamily(_)
            | Self::IndexNotYet { .. }
            | Self::IndexTruncated { .. }
            | Self::IndexMissing { .. }
            | Self::RemovedUnderIterator { .. }
            | Self::NothingToCollect => ErrorKind::NotFound,
            Self::Unsupported { .. } | Self::MarkerRefused { .. } => ErrorKind::Unsupported,
            Self::Other { kind, .. } => *kind,
        }
    }
}
