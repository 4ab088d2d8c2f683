//! Error numbers of the system as [`IoErrorKind`].

use std::io;

use nokv_core::vfs::{IoError, IoErrorKind};
use rustix::io::Errno;

/// Returns whether the file system lacks the operation. `ENOTSUP` equals `EOPNOTSUPP` on Linux, but not on
/// macOS.
pub(super) fn is_unsupported(errno: Errno) -> bool {
    [Errno::NOTSUP, Errno::OPNOTSUPP, Errno::NOSYS].contains(&errno)
}

/// The kind of an error number.
fn kind_of(errno: Errno) -> IoErrorKind {
    match errno {
        Errno::NOENT => IoErrorKind::NotFound,
        Errno::EXIST => IoErrorKind::AlreadyExists,
        Errno::NOSPC | Errno::DQUOT => IoErrorKind::NoSpace,
        Errno::PERM | Errno::ACCESS | Errno::ROFS => IoErrorKind::PermissionDenied,
        Errno::MFILE | Errno::NFILE => IoErrorKind::TooManyFiles,
        // No file is opened non-blocking, and a held lock is reported apart. That leaves btrfs, which says this
        // when it finds no space for a write into preallocated blocks.
        Errno::AGAIN => IoErrorKind::NoSpace,
        Errno::XDEV | Errno::MLINK => IoErrorKind::Unsupported,
        _ if is_unsupported(errno) => IoErrorKind::Unsupported,
        // A directory stands where a file was meant, or the other way round, or the path makes no sense.
        Errno::NOTEMPTY
        | Errno::INVAL
        | Errno::ISDIR
        | Errno::NOTDIR
        | Errno::NAMETOOLONG
        | Errno::LOOP
        | Errno::FBIG => IoErrorKind::InvalidInput,
        _ => IoErrorKind::Other,
    }
}

/// An error number as an [`IoError`].
pub(crate) fn from_errno(errno: Errno) -> IoError {
    IoError { kind: kind_of(errno), code: errno.raw_os_error() }
}

/// An error of the standard library as an [`IoError`].
pub(crate) fn from_io(error: io::Error) -> IoError {
    match (Errno::from_io_error(&error), error.kind()) {
        (Some(errno), _) => from_errno(errno),
        // A path with a zero byte never reaches the system.
        (None, io::ErrorKind::InvalidInput) => IoError::new(IoErrorKind::InvalidInput),
        (None, _) => IoError::new(IoErrorKind::Other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_errnos_for_a_missing_operation_are_unsupported() {
        for errno in [Errno::NOTSUP, Errno::OPNOTSUPP] {
            assert_eq!(from_io(errno.into()).kind, IoErrorKind::Unsupported);
        }
        assert_eq!(from_errno(Errno::IO).kind, IoErrorKind::Other);
    }

    #[test]
    fn a_write_that_would_block_has_found_no_space() {
        assert_eq!(from_errno(Errno::AGAIN).kind, IoErrorKind::NoSpace);
    }
}
