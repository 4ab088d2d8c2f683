//! The counterpart of `linux.rs` for macOS and other POSIX systems.
//!
//! On macOS, `fsync` stops at the drive's cache, and rustix calls just that. The standard library's
//! [`File::sync_all`] calls `fcntl(F_FULLFSYNC)` and reports its failure, so every sync here uses it. A
//! repository test keeps the weaker calls out of all other code that macOS compiles.

use std::fs::File;

use nokv_core::vfs::{IoErrorKind, IoResult};
use rustix::io::retry_on_intr;

use super::{Name, from_errno, from_io};

pub(super) const SEARCH: rustix::fs::OFlags = rustix::fs::OFlags::RDONLY;

pub(super) fn sync_all(file: &File) -> IoResult<()> {
    match file.sync_all().map_err(from_io) {
        // SMB has no `F_FULLFSYNC`, and passes `fsync` on to the server. Any other error may mean lost
        // writes, which a second sync would hide.
        Err(error) if error.kind == IoErrorKind::Unsupported => {
            retry_on_intr(|| rustix::fs::fsync(file)).map_err(from_errno)
        }
        result => result,
    }
}

pub(crate) fn sync_data(file: &File) -> IoResult<()> {
    sync_all(file)
}

/// Does nothing, because these systems have no call that syncs one file system. Names are as durable as the
/// file system makes them.
pub(super) const fn sync_file_system(_dir: &File) -> IoResult<()> {
    Ok(())
}

/// Returns false: a directory that cannot be opened cannot be synced.
pub(super) const fn sync_unreadable_dir(_dir: &Name) -> IoResult<bool> {
    Ok(false)
}

pub(crate) const fn reserve(_file: &File, _offset: u64, _len: u64) -> IoResult<bool> {
    Ok(false)
}

pub(super) const fn rename_noreplace(_from: &Name, _to: &Name) -> IoResult<bool> {
    Ok(false)
}
