//! The file operations by which the engine decides what a failure means.
//!
//! [`Error::Io`] names its operation by a string, and those strings are released. The engine produces and
//! classifies them only through [`IoOp`], so that a reworded message cannot change a decision.

use super::Error;

/// An operation on which a decision depends. Others, such as a read, are plain strings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IoOp {
    Open,
    Create,
    Allocate,
    Write,
    Rename,
    Unlink,
    Sync,
    /// The sync of a memory map.
    Flush,
    /// The sync of a log's directory.
    SyncLogDir,
    /// The sync of a directory by the manifest, the value log or a repair.
    SyncDir,
}

impl IoOp {
    const ALL: [Self; 10] = [
        Self::Open,
        Self::Create,
        Self::Allocate,
        Self::Write,
        Self::Rename,
        Self::Unlink,
        Self::Sync,
        Self::Flush,
        Self::SyncLogDir,
        Self::SyncDir,
    ];

    /// The `op` of its [`Error::Io`].
    #[inline]
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Create => "create",
            Self::Allocate => "allocate",
            Self::Write => "write",
            Self::Rename => "rename",
            Self::Unlink => "unlink",
            Self::Sync => "sync",
            Self::Flush => "flush",
            Self::SyncLogDir => "sync_dir",
            Self::SyncDir => "sync directory",
        }
    }

    /// The operation that failed with `error`, if it is one of these.
    pub(crate) fn of(error: &Error) -> Option<Self> {
        let Error::Io { op, .. } = error else { return None };
        Self::ALL.into_iter().find(|known| known.name() == *op)
    }

    /// Whether `name` is that of a sync. Other crates choose their own names, so the prefix decides.
    pub(super) fn is_sync(name: &str) -> bool {
        name.starts_with(Self::Sync.name()) || name == Self::Flush.name()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vfs::{IoError, IoErrorKind};

    #[test]
    fn each_operation_is_recognised_and_only_a_sync_without_space_is_fatal() {
        for op in IoOp::ALL {
            let error = Error::io(op.name(), "file", IoError::new(IoErrorKind::NoSpace));
            let is_sync = matches!(op, IoOp::Sync | IoOp::Flush | IoOp::SyncLogDir | IoOp::SyncDir);
            assert_eq!(IoOp::of(&error), Some(op));
            assert_eq!(error.may_retry(), !is_sync, "{op:?}");
        }
    }
}
