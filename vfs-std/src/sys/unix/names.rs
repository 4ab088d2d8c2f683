//! Calls that take a name. Each is relative to an open directory or to the working directory.

use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

use nokv_core::vfs::{DirEntry, IoError, IoErrorKind, IoResult};
use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, Stat};
use rustix::io::{Errno, retry_on_intr};

use super::error::is_unsupported;
use super::{entries, from_errno, kernel};
use crate::create::Readers;
use crate::sys::{DiskSpace, Open};

/// An open directory.
#[derive(Debug, Clone)]
pub(crate) struct Dir {
    fd: Arc<OwnedFd>,
}

impl Dir {
    pub(crate) fn open(name: &Name) -> IoResult<Self> {
        Ok(Self { fd: Arc::new(open_dir(name)?) })
    }

    pub(crate) fn join(&self, rest: &str) -> NameBuf {
        Name { dir: Some(self.clone()), ..Name::from(if rest.is_empty() { "." } else { rest }) }
    }
}

#[derive(Debug)]
pub(crate) struct Name {
    /// `None` is the working directory.
    dir: Option<Dir>,
    pub(super) path: String,
}

pub(crate) type NameBuf = Name;

impl From<&str> for Name {
    fn from(path: &str) -> Self {
        Self { dir: None, path: path.to_owned() }
    }
}

impl Name {
    pub(super) fn dir(&self) -> BorrowedFd<'_> {
        self.dir.as_ref().map_or(fs::CWD, |dir| dir.fd.as_fd())
    }

    pub(super) fn open(&self, flags: OFlags) -> IoResult<OwnedFd> {
        retry_on_intr(|| fs::openat(self.dir(), &self.path, flags | OFlags::CLOEXEC, Mode::empty()))
            .map_err(from_errno)
    }

    fn stat(&self) -> Result<Stat, Errno> {
        retry_on_intr(|| fs::statat(self.dir(), &self.path, AtFlags::SYMLINK_NOFOLLOW))
    }
}

/// Opens a file. A symbolic link in the last part of the path is followed only for reading.
pub(crate) fn open(name: &Name, mode: Open) -> IoResult<File> {
    let existing = || name.open(OFlags::RDWR | OFlags::NOFOLLOW).map(File::from);
    let new = || entries::new_file(name.dir(), name.path.as_ref(), Readers::Group).map_err(from_errno);
    match mode {
        Open::Read => name.open(OFlags::RDONLY).map(File::from),
        Open::Write => existing(),
        Open::Create => new(),
        Open::WriteOrCreate => match existing() {
            Err(error) if error.kind == IoErrorKind::NotFound => match new() {
                Err(error) if error.kind == IoErrorKind::AlreadyExists => existing(),
                created => created,
            },
            opened => opened,
        },
    }
}

fn open_dir(name: &Name) -> IoResult<OwnedFd> {
    name.open(OFlags::RDONLY | OFlags::DIRECTORY)
}

fn is_dir(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode).is_dir()
}

pub(crate) fn create_dir_all(name: &Name) -> IoResult<()> {
    entries::new_dirs(name.dir(), name.path.as_ref(), Readers::Group, name.dir.is_some()).map_err(from_errno)
}

pub(crate) fn rename(from: &Name, to: &Name) -> IoResult<()> {
    fs::renameat(from.dir(), &from.path, to.dir(), &to.path).map_err(from_errno)
}

/// Renames unless `to` exists. Uses a flag of the rename, or else a hard link and the removal of the first
/// name.
pub(crate) fn rename_noreplace(from: &Name, to: &Name) -> IoResult<()> {
    if kernel::rename_noreplace(from, to)? {
        return Ok(());
    }
    match fs::linkat(from.dir(), &from.path, to.dir(), &to.path, AtFlags::empty()) {
        Ok(()) => unlink(from),
        Err(errno) if has_no_links(errno) => Err(IoError::new(IoErrorKind::Unsupported)),
        Err(errno) => Err(from_errno(errno)),
    }
}

/// Does a refused link mean that the file system has no links, or none that a file can get?
fn has_no_links(errno: Errno) -> bool {
    is_unsupported(errno) || matches!(errno, Errno::PERM | Errno::MLINK | Errno::INVAL)
}

pub(crate) fn link(from: &Name, to: &Name) -> IoResult<()> {
    entries::new_link((from.dir(), from.path.as_ref()), to.dir(), to.path.as_ref()).map_err(from_errno)
}

pub(crate) fn unlink(name: &Name) -> IoResult<()> {
    fs::unlinkat(name.dir(), &name.path, AtFlags::empty()).map_err(from_errno)
}

pub(crate) fn list(dir: &Name) -> IoResult<Vec<DirEntry>> {
    let mut dir = fs::Dir::new(open_dir(dir)?).map_err(from_errno)?;
    let mut entries = Vec::new();
    while let Some(entry) = dir.read() {
        let entry = entry.map_err(from_errno)?;
        let Some(name) = entry.file_name().to_str().ok().filter(|name| !matches!(*name, "." | "..")) else {
            continue;
        };

        let stat = match dir.fd().and_then(|dir| fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)) {
            Ok(stat) => stat,
            // Removed since the name was read.
            Err(Errno::NOENT) => continue,
            Err(errno) => return Err(from_errno(errno)),
        };

        if FileType::from_raw_mode(stat.st_mode) == FileType::Symlink {
            let target = dir.fd().and_then(|dir| fs::statat(dir, name, AtFlags::empty()));
            let size = target.unwrap_or(stat).st_size as u64;
            // Never a directory, so that a recursive move or removal stays in its own tree.
            entries.push(DirEntry { name: name.to_owned(), size, is_dir: false, links: 2 });
            continue;
        }

        let is_dir = is_dir(&stat);
        let links = u32::try_from(u128::from(stat.st_nlink)).unwrap_or(u32::MAX);
        let (size, links) = if is_dir { (0, 1) } else { (stat.st_size as u64, links) };
        entries.push(DirEntry { name: name.to_owned(), size, is_dir, links });
    }
    Ok(entries)
}

/// The length of a regular file, also through a symbolic link; `None` for anything else.
pub(crate) fn file_size(path: &Name) -> IoResult<Option<u64>> {
    let stat = retry_on_intr(|| fs::statat(path.dir(), &path.path, AtFlags::empty())).map_err(from_errno)?;
    Ok(FileType::from_raw_mode(stat.st_mode).is_file().then_some(stat.st_size as u64))
}

/// Makes the entries of `dir` durable. Some file systems cannot sync a single directory: squashfs, autofs,
/// procfs, folders that a virtual machine shares. There the whole file system is synced instead.
pub(crate) fn sync_dir(dir: &Name) -> IoResult<()> {
    let dir = File::from(match open_dir(dir) {
        Err(error) if error.kind == IoErrorKind::PermissionDenied => {
            return if kernel::sync_unreadable_dir(dir)? { Ok(()) } else { Err(error) };
        }
        opened => opened?,
    });
    match kernel::sync_all(&dir) {
        // For an open directory, these errors mean only that its file system has no such call.
        Err(error) if matches!(error.kind, IoErrorKind::InvalidInput | IoErrorKind::Unsupported) => {
            kernel::sync_file_system(&dir)
        }
        other => other,
    }
}

pub(crate) fn disk_space(name: &Name) -> IoResult<DiskSpace> {
    let stat = match &name.dir {
        None => fs::statvfs(&name.path),
        Some(_) if name.path == "." => fs::fstatvfs(name.dir()),
        Some(_) => fs::fstatvfs(open_dir(name)?),
    };
    let stat = stat.map_err(from_errno)?;
    // As in `df`, the blocks that only root may use count for neither.
    let total_blocks = stat.f_blocks.saturating_sub(stat.f_bfree.saturating_sub(stat.f_bavail));
    let free_bytes = stat.f_bavail.saturating_mul(stat.f_frsize);
    #[cfg(target_os = "linux")]
    let free_bytes = free_bytes.saturating_sub(crate::btrfs::unreported_bytes(&stat));
    Ok(DiskSpace { free_bytes, total_bytes: total_blocks.saturating_mul(stat.f_frsize) })
}

/// Tells a file from all others that exist at the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileId(i128, i128);

impl FileId {
    pub(crate) fn of(file: &File) -> IoResult<Self> {
        fs::fstat(file).map(|stat| Self::from_stat(&stat)).map_err(from_errno)
    }

    fn from_stat(stat: &fs::Stat) -> Self {
        Self(stat.st_dev.into(), stat.st_ino.into())
    }
}

/// Returns whether `name` leads to `file`.
pub(crate) fn is_named(file: FileId, name: &Name) -> IoResult<bool> {
    match name.stat() {
        Ok(there) => Ok(FileId::from_stat(&there) == file),
        Err(Errno::NOENT | Errno::STALE) => Ok(false),
        Err(errno) => Err(from_errno(errno)),
    }
}

/// Does nothing: a crash leaves nothing to clean up, because renames and deletions take one step.
pub(crate) const fn recover_names(_lock: &Name) -> IoResult<()> {
    Ok(())
}
