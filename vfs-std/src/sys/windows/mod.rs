//! Windows.
//!
//! 1. Every file is opened with all three share modes, the standard library's default, so it can be renamed
//!    and deleted while it is open. `names.rs` has the details.
//! 2. Positional reads and writes also move the file pointer. Nothing here uses that pointer.
//! 3. `FlushFileBuffers` needs write access, for files and for directories.
//! 4. Byte-range locks are mandatory. A lock file is locked at one byte far past its end, so its text stays
//!    readable and the directory can be copied.
//! 5. The size in a directory entry is stale while the file is open or has other links, so listings ask each
//!    file.
//! 6. Nothing is mapped: a mapped file cannot be truncated.

use std::borrow::Cow;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::windows::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use nokv_core::vfs::{DirEntry, IoError, IoErrorKind, IoResult};
use windows_sys::Win32::Foundation::{ERROR_ACCESS_DENIED, ERROR_LOCK_VIOLATION, ERROR_WRITE_PROTECT};
use windows_sys::Win32::Storage::FileSystem::{
    FILE_ADD_FILE, FILE_ADD_SUBDIRECTORY, FILE_ATTRIBUTE_COMPRESSED, FILE_ATTRIBUTE_SPARSE_FILE,
    FILE_FLAG_BACKUP_SEMANTICS, FILE_GENERIC_WRITE,
};

use super::{DiskSpace, Lock, Open};
use crate::create::Readers;

mod api;
mod error;
mod names;
#[cfg(test)]
mod tests;

pub(crate) use error::from_io;
use error::{at, code, retry};

/// The offset of the byte that is locked in a lock file.
const LOCK_AT: u32 = 1 << 30;

impl Open {
    fn options(self) -> OpenOptions {
        let mut options = OpenOptions::new();
        options.read(true).write(self != Self::Read);
        options.create(self == Self::WriteOrCreate).create_new(self == Self::Create);
        options
    }
}

pub(crate) type Name = str;
pub(crate) type NameBuf = String;

/// A directory, by its final path. Windows refuses to rename a directory while a file below it is open.
#[derive(Debug)]
pub(crate) struct Dir(String);

impl Dir {
    pub(crate) fn open(path: &str) -> IoResult<Self> {
        let path = native(path);
        if !retry(|| fs::metadata(&path)).map_err(at(&path))?.is_dir() {
            return Err(IoError::new(IoErrorKind::InvalidInput));
        }
        // Some RAM disks and network drives cannot report a final path.
        let path = fs::canonicalize(&path).or_else(|_| std::path::absolute(&path)).map_err(from_io)?;
        path.into_os_string().into_string().map(Self).map_err(|_| IoError::new(IoErrorKind::InvalidInput))
    }

    pub(crate) fn join(&self, rest: &str) -> NameBuf {
        if rest.is_empty() { self.0.clone() } else { nokv_core::vfs::join(&self.0, rest) }
    }
}

/// Converts a path to its native form. The engine joins names with `/`, which is no separator in a verbatim
/// path such as `canonicalize` returns.
fn native(path: &str) -> Cow<'_, Path> {
    match path.split_once('/') {
        Some((start, rest)) if path.starts_with(r"\\?\") => Path::new(start).join(rest).into(),
        _ => Path::new(path).into(),
    }
}

/// Refuses a directory or a symbolic link.
///
/// `FILE_FLAG_OPEN_REPARSE_POINT` would do that within the open, but it also bypasses the filters that
/// provide the contents of deduplicated and cloud files.
fn check_file(path: &Path, kind: IoErrorKind) -> IoResult<()> {
    match fs::symlink_metadata(path) {
        Ok(meta) if !meta.is_file() => Err(IoError::new(kind)),
        _ => Ok(()),
    }
}

/// Opens a file. A symbolic link in the last part of the path is not followed.
pub(crate) fn open(path: &str, mode: Open) -> IoResult<File> {
    let path = native(path);
    check_file(
        &path,
        if mode == Open::Create { IoErrorKind::AlreadyExists } else { IoErrorKind::InvalidInput },
    )?;
    retry(|| mode.options().open(&path)).map_err(at(&path))
}

#[inline]
pub(crate) fn read_at(file: &File, buf: &mut [u8], offset: u64) -> io::Result<usize> {
    file.seek_read(buf, offset)
}

#[inline]
pub(crate) fn write_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<usize> {
    file.seek_write(bytes, offset)
}

/// `FlushFileBuffers`: writes bytes and metadata, and flushes the drive's cache.
pub(crate) fn sync_data(file: &File) -> IoResult<()> {
    file.sync_all().map_err(from_io)
}

pub(crate) fn sync_read_only(file: &File) -> IoResult<()> {
    match retry(|| api::reopen_for_writing(file)).map_err(from_io) {
        Ok(writable) => sync_data(&writable),
        // A deleted file cannot be opened again, and has nothing to keep.
        Err(error) if error.kind == IoErrorKind::NotFound => Ok(()),
        Err(_) if api::information(file).is_ok_and(|info| info.links == 0) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Reserves space by growing the file, which has clusters for its whole length. Returns false for a sparse or
/// compressed file, which does not.
pub(crate) fn reserve(file: &File, offset: u64, len: u64) -> IoResult<bool> {
    let meta = file.metadata().map_err(from_io)?;
    if meta.file_attributes() & (FILE_ATTRIBUTE_SPARSE_FILE | FILE_ATTRIBUTE_COMPRESSED) != 0 {
        return Ok(false);
    }
    if offset + len > meta.len() {
        file.set_len(offset + len).map_err(from_io)?;
    }
    Ok(true)
}

pub(crate) fn create_file(path: &Path, _: Readers) -> io::Result<File> {
    Open::Create.options().open(path)
}

pub(crate) fn create_dirs(path: &Path, _: Readers) -> io::Result<()> {
    fs::create_dir_all(path)
}

pub(crate) fn create_dir_all(path: &str) -> IoResult<()> {
    let path = native(path);
    if path.ancestors().skip(1).any(Path::is_file) {
        return Err(IoError::new(IoErrorKind::InvalidInput));
    }
    fs::create_dir_all(&path).map_err(from_io)
}

/// The metadata of the name itself, not of the target of a symbolic link.
fn metadata(path: &str) -> IoResult<fs::Metadata> {
    let path = native(path);
    retry(|| fs::symlink_metadata(&path)).map_err(at(&path))
}

pub(crate) fn rename(from: &str, to: &str) -> IoResult<()> {
    let from = native(from);
    let to = native(to);
    if fs::symlink_metadata(&to).is_ok_and(|meta| meta.is_dir()) && from.is_file() {
        return Err(IoError::new(IoErrorKind::InvalidInput));
    }
    names::rename(&from, &to).map_err(at(&to))
}

pub(crate) fn rename_noreplace(from: &str, to: &str) -> IoResult<()> {
    // The system would allow a target that is the same file.
    if metadata(from).and_then(|_| metadata(to)).is_ok() {
        return Err(IoError::new(IoErrorKind::AlreadyExists));
    }
    let from = native(from);
    let to = native(to);
    retry(|| api::rename_noreplace(&from, &to)).map_err(at(&to))
}

pub(crate) fn link(from: &str, to: &str) -> IoResult<()> {
    if metadata(from).and_then(|_| metadata(to)).is_ok() {
        return Err(IoError::new(IoErrorKind::AlreadyExists));
    }
    let from = native(from);
    let to = native(to);
    retry(|| fs::hard_link(&from, &to)).map_err(at(&to))
}

pub(crate) fn unlink(path: &str) -> IoResult<()> {
    if metadata(path)?.is_dir() {
        return Err(IoError::new(IoErrorKind::InvalidInput));
    }
    names::unlink(&native(path)).map_err(from_io)
}

pub(crate) fn list(dir: &str) -> IoResult<Vec<DirEntry>> {
    let dir = native(dir);
    if dir.is_file() {
        return Err(IoError::new(IoErrorKind::InvalidInput));
    }

    let mut entries = Vec::new();
    let mut files = Vec::new();
    let mut hidden = Vec::new();
    for entry in fs::read_dir(&dir).map_err(at(&dir))? {
        let entry = entry.map_err(from_io)?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        if names::is_hidden(&name) {
            hidden.extend(names::information(&entry.path()).map(|info| info.id));
        } else if entry.file_type().map_err(from_io)?.is_dir() {
            entries.push(DirEntry { name, size: 0, is_dir: true, links: 1 });
        } else {
            match retry(|| names::information(&entry.path())).map_err(from_io) {
                Ok(info) => files.push((name, info)),
                // Removed since the name was read.
                Err(error) if error.kind == IoErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
    }

    entries.extend(files.into_iter().map(|(name, info)| {
        // A hidden name is no link.
        let links = info.links.saturating_sub(hidden.iter().filter(|id| **id == info.id).count() as u32);
        DirEntry { name, size: info.len, is_dir: false, links: links.max(1) }
    }));
    Ok(entries)
}

/// The length of a regular file; `None` for anything else, a symbolic link included.
pub(crate) fn file_size(path: &Name) -> IoResult<Option<u64>> {
    let path = native(path);
    let meta = retry(|| fs::symlink_metadata(&path)).map_err(at(&path))?;
    Ok(meta.is_file().then_some(meta.len()))
}

/// Flushes a handle of the directory. Where the file system has no such call, as on some network shares,
/// names are as durable as it makes them.
pub(crate) fn sync_dir(dir: &str) -> IoResult<()> {
    let dir = native(dir);
    if dir.is_file() {
        return Err(IoError::new(IoErrorKind::InvalidInput));
    }
    // Users often have only one right to write: in `C:\`, for example, they may add directories but no files.
    for access in [FILE_GENERIC_WRITE, FILE_ADD_FILE, FILE_ADD_SUBDIRECTORY] {
        match OpenOptions::new().access_mode(access).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(&dir) {
            Ok(handle) => {
                return sync_data(&handle).or_else(|error| match error.kind {
                    IoErrorKind::InvalidInput | IoErrorKind::Unsupported => Ok(()),
                    _ => Err(error),
                });
            }
            Err(error) if matches!(code(&error), ERROR_ACCESS_DENIED | ERROR_WRITE_PROTECT) => {}
            Err(error) => return Err(at(&dir)(error)),
        }
    }
    // This process cannot have added a name to it.
    Ok(())
}

pub(crate) fn disk_space(dir: &str) -> IoResult<DiskSpace> {
    let dir = native(dir);
    api::disk_space(&dir).map_err(at(&dir))
}

/// The largest file that this process may write.
pub(crate) const fn file_bytes_max() -> u64 {
    u64::MAX
}

/// Locks without waiting. Returns false if another handle holds a conflicting lock.
pub(crate) fn try_lock(file: &File, lock: Lock) -> IoResult<bool> {
    match api::lock_byte(file, LOCK_AT, lock) {
        Ok(()) => Ok(true),
        Err(error) if code(&error) == ERROR_LOCK_VIOLATION => Ok(false),
        Err(error) => Err(from_io(error)),
    }
}

pub(crate) fn unlock(file: &File) -> IoResult<()> {
    api::unlock_byte(file, LOCK_AT).map_err(from_io)
}

/// Tells a file from all others that exist at the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileId([u32; 5]);

impl FileId {
    pub(crate) fn of(file: &File) -> IoResult<Self> {
        api::information(file).map(|information| Self(information.id)).map_err(from_io)
    }
}

/// Returns whether `path` names `file`.
pub(crate) fn is_named(file: FileId, path: &str) -> IoResult<bool> {
    Ok(names::information(&native(path)).is_ok_and(|there| FileId(there.id) == file))
}

/// Completes or undoes the deletions and renames that a crash interrupted beside and below a lock file.
pub(crate) fn recover_names(lock_path: &str) -> IoResult<()> {
    let path = std::path::absolute(native(lock_path)).map_err(from_io)?;
    path.parent().map_or(Ok(()), |dir| names::recover(dir, 0)).map_err(from_io)
}
