//! Calls that take a name. Each is relative to an open directory or to the working directory.

use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;

use nokv_core::vfs::{DirEntry, IoError, IoErrorKind, IoResult};
use rustix::fs::{self, AtFlags, FileType, Gid, Mode, OFlags, Stat, Uid};
use rustix::io::{Errno, retry_on_intr};

use super::error::is_unsupported;
use super::{from_errno, kernel};
use crate::sys::{DiskSpace, Open};

/// An open directory.
#[derive(Debug, Clone)]
pub(crate) struct Dir {
    fd: Arc<OwnedFd>,
    /// The rights that the group and others get to what is created below it.
    shared: Mode,
    /// Who gets what root creates below it, if it is another user's. Its owner could not open root's files.
    heir: Option<(Uid, Gid)>,
}

impl Dir {
    pub(crate) fn open(name: &Name) -> IoResult<Self> {
        let fd = open_dir(name)?;
        let shared = shared_rights(&fd).map_err(from_errno)?;
        let stat =
            rustix::process::geteuid().is_root().then(|| fs::fstat(&fd)).transpose().map_err(from_errno)?;
        let heir = stat.map(|stat| (Uid::from_raw(stat.st_uid), Gid::from_raw(stat.st_gid)));
        Ok(Self { fd: Arc::new(fd), shared, heir: heir.filter(|(owner, _)| !owner.is_root()) })
    }

    pub(crate) fn join(&self, rest: &str) -> NameBuf {
        Name { dir: Some(self.clone()), ..Name::from(if rest.is_empty() { "." } else { rest }) }
    }
}

/// The rights of the group and of others that a directory has in common with the files that mark it as ours.
/// Its own mode is not enough: an administrator may have created it, with the usual umask.
fn shared_rights(dir: &OwnedFd) -> Result<Mode, Errno> {
    let mut common: Option<Mode> = None;
    for marker in ["LOCK", "CURRENT"] {
        match retry_on_intr(|| fs::statat(dir, marker, AtFlags::SYMLINK_NOFOLLOW)) {
            Ok(stat) if FileType::from_raw_mode(stat.st_mode).is_file() => {
                common = Some(common.unwrap_or(Mode::all()) & Mode::from_raw_mode(stat.st_mode));
            }
            Ok(_) | Err(Errno::NOENT) => {}
            Err(errno) => return Err(errno),
        }
    }
    let Some(common) = common else { return Ok(Mode::empty()) };
    Ok(common & Mode::from_raw_mode(fs::fstat(dir)?.st_mode) & Mode::from_raw_mode(0o066))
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
    fn shared(&self) -> Mode {
        self.dir.as_ref().map_or(Mode::empty(), |dir| dir.shared)
    }

    fn heir(&self) -> Option<(Uid, Gid)> {
        self.dir.as_ref()?.heir
    }

    pub(super) fn dir(&self) -> BorrowedFd<'_> {
        self.dir.as_ref().map_or(fs::CWD, |dir| dir.fd.as_fd())
    }

    pub(super) fn open(&self, flags: OFlags) -> IoResult<OwnedFd> {
        let mode = Mode::RUSR | Mode::WUSR | self.shared();
        retry_on_intr(|| fs::openat(self.dir(), &self.path, flags | OFlags::CLOEXEC, mode))
            .map_err(from_errno)
    }

    fn stat(&self) -> Result<Stat, Errno> {
        retry_on_intr(|| fs::statat(self.dir(), &self.path, AtFlags::SYMLINK_NOFOLLOW))
    }

    fn link(&self, to: &Self, flags: AtFlags) -> Result<(), Errno> {
        fs::linkat(self.dir(), &self.path, to.dir(), &to.path, flags)
    }
}

/// Opens a file. A symbolic link in the last part of the path is followed only for reading.
pub(crate) fn open(name: &Name, mode: Open) -> IoResult<File> {
    let flags = match mode {
        Open::Read => return name.open(OFlags::RDONLY).map(File::from),
        Open::Write => OFlags::RDWR,
        Open::WriteOrCreate => OFlags::RDWR | OFlags::CREATE,
        Open::Create => OFlags::RDWR | OFlags::CREATE | OFlags::EXCL,
    };
    let file = name.open(flags | OFlags::NOFOLLOW)?;
    if let Some((owner, group)) = name.heir().filter(|_| flags.contains(OFlags::EXCL)) {
        unless_forbidden(fs::fchown(&file, Some(owner), Some(group))).map_err(from_errno)?;
    }
    Ok(File::from(file))
}

/// Some file systems have fixed owners, and NFS may map root to another user.
fn unless_forbidden(changed: Result<(), Errno>) -> Result<(), Errno> {
    changed.or_else(|errno| if errno == Errno::PERM || is_unsupported(errno) { Ok(()) } else { Err(errno) })
}

fn open_dir(name: &Name) -> IoResult<OwnedFd> {
    name.open(OFlags::RDONLY | OFlags::DIRECTORY)
}

fn is_dir(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode).is_dir()
}

pub(crate) fn create_dir_all(name: &Name) -> IoResult<()> {
    fn create(name: &Name, path: &Path, mode: Mode) -> Result<(), Errno> {
        let dir = name.dir();
        let give =
            |(owner, group)| fs::chownat(dir, path, Some(owner), Some(group), AtFlags::SYMLINK_NOFOLLOW);
        let make = || match fs::mkdirat(dir, path, mode) {
            Ok(()) => unless_forbidden(name.heir().map_or(Ok(()), give)),
            Err(_) if fs::statat(dir, path, AtFlags::empty()).is_ok_and(|stat| is_dir(&stat)) => Ok(()),
            result => result,
        };
        match (make(), path.parent()) {
            (Err(Errno::NOENT), Some(parent)) => {
                create(name, parent, mode)?;
                make()
            }
            (result, _) => result,
        }
    }
    let mut mode = Mode::RWXU | name.shared();
    mode.set(Mode::XGRP, mode.contains(Mode::RGRP));
    mode.set(Mode::XOTH, mode.contains(Mode::ROTH));
    create(name, Path::new(&name.path), mode).map_err(from_errno)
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
    match from.link(to, AtFlags::empty()) {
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
    // A relative symbolic link would lead elsewhere from another directory.
    from.link(to, AtFlags::SYMLINK_FOLLOW).map_err(from_errno)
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

/// Returns whether `name` leads to `file`.
pub(crate) fn is_named(file: &File, name: &Name) -> IoResult<bool> {
    let ours = fs::fstat(file).map_err(from_errno)?;
    match name.stat() {
        Ok(there) => Ok((there.st_dev, there.st_ino) == (ours.st_dev, ours.st_ino)),
        Err(Errno::NOENT | Errno::STALE) => Ok(false),
        Err(errno) => Err(from_errno(errno)),
    }
}

/// Does nothing: a crash leaves nothing to clean up, because renames and deletions take one step.
pub(crate) const fn recover_names(_lock: &Name) -> IoResult<()> {
    Ok(())
}
