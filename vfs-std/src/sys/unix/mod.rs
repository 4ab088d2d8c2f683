//! POSIX systems. Syncs, preallocation and the no-replace rename differ between Linux and the others.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};

use nokv_core::vfs::{DirEntry, IoError, IoErrorKind, IoResult};
use rustix::fs::{FlockOperation, OFlags, flock};
use rustix::io::Errno;

use super::{Lock, Open};

mod error;
#[cfg(target_os = "linux")]
mod linux;
#[cfg(not(target_os = "linux"))]
mod portable;

pub(crate) use error::{from_errno, from_io};
#[cfg(target_os = "linux")]
use linux as kernel;
#[cfg(not(target_os = "linux"))]
use portable as kernel;

pub(crate) use self::kernel::{reserve, sync_data};

/// Opens a file. A symbolic link in the last part of the path is not followed.
pub(crate) fn open(path: &str, mode: Open) -> IoResult<File> {
    mode.options().custom_flags(OFlags::NOFOLLOW.bits() as i32).open(path).map_err(from_io)
}

#[inline]
pub(crate) fn read_at(file: &File, buf: &mut [u8], offset: u64) -> io::Result<usize> {
    file.read_at(buf, offset)
}

#[inline]
pub(crate) fn write_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<usize> {
    file.write_at(bytes, offset)
}

/// A descriptor can be synced whatever its access mode.
pub(crate) fn sync_read_only(file: &File) -> IoResult<()> {
    sync_data(file)
}

pub(crate) fn create_dir_all(path: &str) -> IoResult<()> {
    fs::create_dir_all(path).map_err(from_io)
}

pub(crate) fn rename(from: &str, to: &str) -> IoResult<()> {
    fs::rename(from, to).map_err(from_io)
}

/// Uses a flag of the rename, or else a second name and the removal of the first.
pub(crate) fn rename_noreplace(from: &str, to: &str) -> IoResult<()> {
    if kernel::rename_noreplace(from, to)? {
        return Ok(());
    }
    match fs::hard_link(from, to) {
        Ok(()) => unlink(from),
        Err(error) if Errno::from_io_error(&error).is_some_and(has_no_links) => {
            Err(IoError::new(IoErrorKind::Unsupported))
        }
        Err(error) => Err(from_io(error)),
    }
}

/// Does a refused link mean that the file system has no links, or none that a file can get?
const fn has_no_links(errno: Errno) -> bool {
    matches!(errno, Errno::PERM | Errno::MLINK | Errno::NOSYS | Errno::OPNOTSUPP | Errno::INVAL)
}

pub(crate) fn link(from: &str, to: &str) -> IoResult<()> {
    fs::hard_link(from, to).map_err(from_io)
}

pub(crate) fn unlink(path: &str) -> IoResult<()> {
    fs::remove_file(path).map_err(from_io)
}

pub(crate) fn list(dir: &str) -> IoResult<Vec<DirEntry>> {
    let mut entries = Vec::new();
    for entry in fs::read_dir(dir).map_err(from_io)? {
        let entry = entry.map_err(from_io)?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        let meta = match entry.metadata() {
            Ok(meta) => meta,
            // Removed since the name was read.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(from_io(error)),
        };
        let is_dir = meta.is_dir();
        let size = if is_dir { 0 } else { meta.len() };
        let links = if is_dir { 1 } else { u32::try_from(meta.nlink()).unwrap_or(u32::MAX) };
        entries.push(DirEntry { name, size, is_dir, links });
    }
    Ok(entries)
}

/// The metadata of the name itself, not of the target of a symbolic link.
pub(crate) fn metadata(path: &str) -> IoResult<fs::Metadata> {
    fs::symlink_metadata(path).map_err(from_io)
}

/// Some file systems cannot sync a single directory: squashfs, autofs, procfs, folders that a virtual machine shares.
/// There the whole file system is synced instead.
pub(crate) fn sync_dir(dir: &str) -> IoResult<()> {
    let flags = OFlags::DIRECTORY.bits() as i32;
    let dir = OpenOptions::new().read(true).custom_flags(flags).open(dir).map_err(from_io)?;
    match kernel::sync_all(&dir) {
        // Of an open directory the system says these only where its file system has no such call.
        Err(error) if matches!(error.kind, IoErrorKind::InvalidInput | IoErrorKind::Unsupported) => {
            kernel::sync_file_system(&dir)
        }
        other => other,
    }
}

pub(crate) fn free_space(dir: &str) -> IoResult<u64> {
    let stat = rustix::fs::statvfs(dir).map_err(from_errno)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Locks without waiting. Returns false if another open file holds a conflicting lock.
pub(crate) fn try_lock(file: &File, lock: Lock) -> IoResult<bool> {
    let operation = match lock {
        Lock::Shared => FlockOperation::NonBlockingLockShared,
        Lock::Exclusive => FlockOperation::NonBlockingLockExclusive,
    };
    match rustix::io::retry_on_intr(|| flock(file, operation)) {
        Ok(()) => Ok(true),
        Err(Errno::WOULDBLOCK) => Ok(false),
        Err(errno) => Err(from_errno(errno)),
    }
}

pub(crate) fn unlock(file: &File) -> IoResult<()> {
    rustix::io::retry_on_intr(|| flock(file, FlockOperation::Unlock)).map_err(from_errno)
}

/// Returns whether `path` names `file`.
pub(crate) fn is_named(file: &File, path: &str) -> IoResult<bool> {
    let ours = file.metadata().map_err(from_io)?;
    Ok(metadata(path).is_ok_and(|there| (there.dev(), there.ino()) == (ours.dev(), ours.ino())))
}

/// A crash leaves nothing to clean up: renames and deletions take one step.
pub(crate) const fn recover_names(_lock_path: &str) -> IoResult<()> {
    Ok(())
}
