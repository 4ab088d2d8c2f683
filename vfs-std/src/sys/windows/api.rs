//! The Win32 calls that the standard library does not offer.
#![allow(unsafe_code, reason = "foreign calls, whose pointers are to local values that outlive the call")]

use std::fs::File;
use std::io;
use std::os::windows::ffi::OsStrExt;
use std::os::windows::io::{AsRawHandle, FromRawHandle};
use std::path::{Component, Path, Prefix};
use std::ptr::null_mut;

use windows_sys::Win32::Foundation::{GENERIC_WRITE, INVALID_HANDLE_VALUE};
use windows_sys::Win32::Storage::FileSystem::{
    BY_HANDLE_FILE_INFORMATION, FILE_SHARE_DELETE, FILE_SHARE_READ, FILE_SHARE_WRITE, GetDiskFreeSpaceExW,
    GetFileInformationByHandle, LOCKFILE_EXCLUSIVE_LOCK, LOCKFILE_FAIL_IMMEDIATELY, LockFileEx, MoveFileExW,
    ReOpenFile, UnlockFile,
};
use windows_sys::Win32::System::IO::OVERLAPPED;
use windows_sys::core::BOOL;

use crate::sys::{DiskSpace, Lock};

fn check(result: BOOL) -> io::Result<()> {
    if result == 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// `path` as a verbatim path, which has no limit of 260 characters, with a closing zero.
fn wide(path: &Path) -> io::Result<Vec<u16>> {
    let path = std::path::absolute(path)?;
    let (prefix, replaced) = match path.components().next() {
        Some(Component::Prefix(root)) if matches!(root.kind(), Prefix::Disk(_)) => (r"\\?\", 0),
        Some(Component::Prefix(root)) if matches!(root.kind(), Prefix::UNC(..)) => (r"\\?\UNC\", 2),
        _ => ("", 0),
    };
    let mut text: Vec<u16> =
        prefix.encode_utf16().chain(path.as_os_str().encode_wide().skip(replaced)).collect();
    if text.contains(&0) {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    text.push(0);
    Ok(text)
}

/// A file's metadata, read from its handle and not from a directory entry.
#[derive(Debug, Clone, Copy)]
pub(super) struct Information {
    pub(super) len: u64,
    pub(super) links: u32,
    /// The volume and the file's index. ReFS does not promise that they are unique, so the creation time is
    /// added.
    pub(super) id: [u32; 5],
}

pub(super) fn information(file: &File) -> io::Result<Information> {
    let mut info = BY_HANDLE_FILE_INFORMATION::default();
    // SAFETY: the handle is open, and `info` is writable.
    check(unsafe { GetFileInformationByHandle(file.as_raw_handle(), &raw mut info) })?;
    let high = info.ftCreationTime.dwHighDateTime;
    let low = info.ftCreationTime.dwLowDateTime;
    Ok(Information {
        len: u64::from(info.nFileSizeHigh) << 32 | u64::from(info.nFileSizeLow),
        links: info.nNumberOfLinks,
        id: [info.dwVolumeSerialNumber, info.nFileIndexHigh, info.nFileIndexLow, high, low],
    })
}

/// Opens the same file again, for writing.
pub(super) fn reopen_for_writing(file: &File) -> io::Result<File> {
    let share = FILE_SHARE_READ | FILE_SHARE_WRITE | FILE_SHARE_DELETE;
    // SAFETY: the handle is open.
    match unsafe { ReOpenFile(file.as_raw_handle(), GENERIC_WRITE, share, 0) } {
        INVALID_HANDLE_VALUE => Err(io::Error::last_os_error()),
        // SAFETY: the handle is new, and nothing else owns it.
        handle => Ok(unsafe { File::from_raw_handle(handle) }),
    }
}

/// Locks the byte at `offset` without waiting.
pub(super) fn lock_byte(file: &File, offset: u32, lock: Lock) -> io::Result<()> {
    let flags = LOCKFILE_FAIL_IMMEDIATELY | if lock == Lock::Exclusive { LOCKFILE_EXCLUSIVE_LOCK } else { 0 };
    let mut at = OVERLAPPED::default();
    at.Anonymous.Anonymous.Offset = offset;
    // SAFETY: the handle is open and synchronous, so the call is done with `at` when it returns.
    check(unsafe { LockFileEx(file.as_raw_handle(), flags, 0, 1, 0, &raw mut at) })
}

pub(super) fn unlock_byte(file: &File, offset: u32) -> io::Result<()> {
    // SAFETY: the handle is open.
    check(unsafe { UnlockFile(file.as_raw_handle(), offset, 0, 1, 0) })
}

/// Renames unless `to` is another file. It never copies.
pub(super) fn rename_noreplace(from: &Path, to: &Path) -> io::Result<()> {
    let from = wide(from)?;
    let to = wide(to)?;
    // SAFETY: both strings end in a zero.
    check(unsafe { MoveFileExW(from.as_ptr(), to.as_ptr(), 0) })
}

/// The space of the disk of `dir`, within this user's quota.
pub(super) fn disk_space(dir: &Path) -> io::Result<DiskSpace> {
    // The empty name adds the closing backslash that a network path needs.
    let dir = wide(&dir.join(""))?;
    let mut free_bytes = 0;
    let mut total_bytes = 0;
    // SAFETY: the string ends in a zero, both counts are writable, and the last result is optional.
    check(unsafe {
        GetDiskFreeSpaceExW(dir.as_ptr(), &raw mut free_bytes, &raw mut total_bytes, null_mut())
    })?;
    Ok(DiskSpace { free_bytes, total_bytes })
}
