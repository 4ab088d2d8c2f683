//! Win32 error codes as [`IoErrorKind`], and retries of the transient ones.

use std::io;
use std::os::windows::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use nokv_core::vfs::{IoError, IoErrorKind};
use windows_sys::Win32::Foundation::*;

/// The most retries after a sharing violation. Pauses double from 1 ms, so eleven take 2 s.
const SHARING_PAUSES: u32 = 11;
/// The most retries after access was denied or a deletion was pending. Five pauses take 31 ms.
const DENIED_PAUSES: u32 = 5;

/// The longest file name, in UTF-16 code units.
const NAME_LEN_MAX: usize = 255;

/// The Win32 code of an error; 0 if it has none.
pub(super) fn code(error: &io::Error) -> WIN32_ERROR {
    error.raw_os_error().unwrap_or(0).cast_unsigned()
}

pub(crate) fn from_io(error: io::Error) -> IoError {
    let kind = match code(&error) {
        ERROR_FILE_NOT_FOUND | ERROR_PATH_NOT_FOUND | ERROR_INVALID_DRIVE | ERROR_DELETE_PENDING => {
            IoErrorKind::NotFound
        }
        ERROR_FILE_EXISTS | ERROR_ALREADY_EXISTS => IoErrorKind::AlreadyExists,
        ERROR_DISK_FULL | ERROR_HANDLE_DISK_FULL | ERROR_DISK_QUOTA_EXCEEDED => IoErrorKind::NoSpace,
        // A sharing violation is not `WouldBlock`, whose code is a process id.
        ERROR_ACCESS_DENIED | ERROR_WRITE_PROTECT | ERROR_SHARING_VIOLATION | ERROR_LOCK_VIOLATION => {
            IoErrorKind::PermissionDenied
        }
        ERROR_TOO_MANY_OPEN_FILES => IoErrorKind::TooManyFiles,
        ERROR_NOT_SUPPORTED | ERROR_INVALID_FUNCTION | ERROR_NOT_SAME_DEVICE | ERROR_TOO_MANY_LINKS => {
            IoErrorKind::Unsupported
        }
        ERROR_INVALID_PARAMETER
        | ERROR_INVALID_NAME
        | ERROR_BAD_PATHNAME
        | ERROR_FILENAME_EXCED_RANGE
        | ERROR_DIRECTORY
        | ERROR_DIR_NOT_EMPTY
        | ERROR_CANT_RESOLVE_FILENAME
        | ERROR_FILE_TOO_LARGE => IoErrorKind::InvalidInput,
        // A path with a zero never reaches the system.
        0 if error.kind() == io::ErrorKind::InvalidInput => IoErrorKind::InvalidInput,
        _ => IoErrorKind::Other,
    };
    IoError { kind, code: error.raw_os_error().unwrap_or(0) }
}

/// Converts the error of a call on `path`. A file in the place of a parent directory, or a name that is too
/// long, may be reported as a missing path.
pub(super) fn at(path: &Path) -> impl Fn(io::Error) -> IoError {
    let is_invalid = || {
        path.ancestors().skip(1).any(Path::is_file)
            || path.iter().any(|name| name.encode_wide().count() > NAME_LEN_MAX)
    };
    move |error| match from_io(error) {
        error if error.kind == IoErrorKind::NotFound && is_invalid() => {
            IoError { kind: IoErrorKind::InvalidInput, ..error }
        }
        error => error,
    }
}

/// Repeats a call on a name while another program is in its way.
///
/// Virus scanners and indexers open files briefly without sharing them, which is a sharing violation. Access
/// is denied for a moment while a deletion is pending; that error is usually permanent, so it gets less time.
pub(super) fn retry<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut pauses = 0;
    loop {
        let result = call();
        let pauses_max = match result.as_ref().map_err(code) {
            Err(ERROR_SHARING_VIOLATION) => SHARING_PAUSES,
            Err(ERROR_ACCESS_DENIED | ERROR_DELETE_PENDING) => DENIED_PAUSES,
            _ => 0,
        };
        if pauses >= pauses_max {
            return result;
        }
        std::thread::sleep(Duration::from_millis(1 << pauses));
        pauses += 1;
    }
}
