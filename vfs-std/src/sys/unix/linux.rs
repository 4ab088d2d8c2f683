//! Calls that only Linux has, or that are durable only there.
//!
//! Each sync is tried once: a second try after a failure could succeed without having written.

use std::fs::File;

use nokv_core::vfs::{IoErrorKind, IoResult};
use rustix::fs::{FallocateFlags, OFlags, RenameFlags, fallocate, renameat_with};
use rustix::io::Errno;

use super::{Name, from_errno};

/// Opens a directory only to name its entries, which needs no right to read it.
pub(super) const SEARCH: OFlags = OFlags::PATH;

/// Syncs bytes and all metadata.
pub(super) fn sync_all(file: &File) -> IoResult<()> {
    rustix::fs::fsync(file).map_err(from_errno)
}

/// Syncs bytes and the metadata that reading them back needs, the length included. Stores to a shared map
/// mark their pages dirty, so it covers those too.
pub(crate) fn sync_data(file: &File) -> IoResult<()> {
    rustix::fs::fdatasync(file).map_err(from_errno)
}

/// Syncs the file system that `dir` lies on.
pub(super) fn sync_file_system(dir: &File) -> IoResult<()> {
    rustix::fs::syncfs(dir).map_err(from_errno)
}

/// Syncs the file system of a directory that cannot be opened, through an unnamed file in it. Returns false
/// without write permission: then this process has not added a name to it.
pub(super) fn sync_unreadable_dir(dir: &Name) -> IoResult<bool> {
    match dir.open(OFlags::TMPFILE | OFlags::WRONLY) {
        Ok(file) => sync_file_system(&File::from(file))?,
        Err(error) if error.kind == IoErrorKind::PermissionDenied => return Ok(false),
        // No descriptor of this file system is available. On Linux, `sync` waits for all of them.
        Err(_) => rustix::fs::sync(),
    }
    Ok(true)
}

/// Reserves blocks and grows the file to cover them. Returns false if the file system cannot.
pub(crate) fn reserve(file: &File, offset: u64, len: u64) -> IoResult<bool> {
    match rustix::io::retry_on_intr(|| fallocate(file, FallocateFlags::empty(), offset, len)) {
        Ok(()) => Ok(true),
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(false),
        Err(errno) => Err(from_errno(errno)),
    }
}

/// Renames unless `to` exists. Returns false if the file system does not know the flag.
pub(super) fn rename_noreplace(from: &Name, to: &Name) -> IoResult<bool> {
    match renameat_with(from.dir(), &from.path, to.dir(), &to.path, RenameFlags::NOREPLACE) {
        Ok(()) => Ok(true),
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => Ok(false),
        Err(errno) => Err(from_errno(errno)),
    }
}
