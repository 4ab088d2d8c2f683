//! Paced write-back on Linux. It needs `unsafe` because rustix has no `sync_file_range`.
#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

/// See [`nokv_core::vfs::VfsFile::write_back`].
pub(crate) fn write_back(file: &File) -> io::Result<()> {
    let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE;
    // SAFETY: the call takes no pointer, and `file` keeps the descriptor open. A length of 0 means the whole
    // file.
    if unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) } == 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    match error.raw_os_error() {
        // Pipes, and some sandboxes and file systems, lack the call. The sync then writes everything.
        Some(libc::ENOSYS | libc::EPERM | libc::EOPNOTSUPP | libc::EINVAL | libc::ESPIPE | libc::EINTR) => {
            Ok(())
        }
        _ => Err(error),
    }
}
