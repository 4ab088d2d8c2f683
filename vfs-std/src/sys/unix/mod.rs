//! POSIX systems. Syncs, preallocation and the no-replace rename differ between Linux and the others.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use nokv_core::vfs::IoResult;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};

use super::Lock;

mod entries;
mod error;
#[cfg(target_os = "linux")]
mod linux;
mod names;
#[cfg(not(target_os = "linux"))]
mod portable;

pub(crate) use entries::{create_dirs, create_file};
pub(crate) use error::{from_errno, from_io};
#[cfg(target_os = "linux")]
use linux as kernel;
#[cfg(not(target_os = "linux"))]
use portable as kernel;

pub(crate) use self::kernel::{reserve, sync_data};
pub(crate) use self::names::*;

/// The largest file that this process may write.
pub(crate) fn file_bytes_max() -> u64 {
    getrlimit(Resource::Fsize).current.unwrap_or(u64::MAX)
}

#[inline]
pub(crate) fn read_at(file: &File, buf: &mut [u8], offset: u64) -> io::Result<usize> {
    file.read_at(buf, offset)
}

#[inline]
pub(crate) fn write_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<usize> {
    file.write_at(bytes, offset)
}

/// Syncs a file that was opened read-only. A descriptor can be synced whatever its access mode.
pub(crate) fn sync_read_only(file: &File) -> IoResult<()> {
    sync_data(file)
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
