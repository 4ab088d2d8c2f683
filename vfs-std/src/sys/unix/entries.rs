//! Makes every new entry of a directory, and gives it its owner, group and mode.
//!
//! 1. What root creates belongs to the owner of its directory, who could not open root's files.
//! 2. It has the access that its directory gives its group, within the umask, and that directory's group. If it
//!    cannot have that group, no group has access. Other users never have.
//! 3. A directory that all users can enter, such as `/var/lib`, was not made for its group, unless it is setgid.
//!    So a top directory in it is for its owner alone. If all users can write to it, so is a file.

use std::fs::File;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{self, AtFlags, FileType, Gid, Mode, OFlags, Uid};
use rustix::io::{Errno, Result, retry_on_intr};
use rustix::process::{getegid, geteuid, getgroups};

use super::error::is_unsupported;
use super::kernel;
use crate::create::Readers;

/// What an entry takes from its directory. `None` leaves the choice to the system.
struct Inheritance {
    owner: Option<Uid>,
    group: Option<Gid>,
    /// The rights of the group and of others.
    rights: Mode,
}

/// The directory of a new entry. It is open, so that nobody can swap it between its inspection and its use.
struct Parent {
    fd: OwnedFd,
    owner: Uid,
    group: Gid,
    mode: Mode,
}

impl Parent {
    /// Returns the directory of `path`, and the name in it.
    fn of<'p>(at: BorrowedFd<'_>, path: &'p Path) -> Result<(Self, &'p Path)> {
        let (dir, name) = match (path.parent(), path.file_name()) {
            (Some(dir), Some(name)) if !dir.as_os_str().is_empty() => (dir, Path::new(name)),
            _ => (Path::new("."), path),
        };
        let flags = kernel::SEARCH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let fd = retry_on_intr(|| fs::openat(at, dir, flags, Mode::empty()))?;
        let stat = fs::fstat(&fd)?;
        let mode = Mode::from_raw_mode(stat.st_mode);
        Ok((Self { fd, owner: Uid::from_raw(stat.st_uid), group: Gid::from_raw(stat.st_gid), mode }, name))
    }

    /// Whether a directory in it is a top directory by rule 3. A lock file shows that this one is the top.
    fn holds_tops(&self) -> bool {
        self.mode.contains(Mode::XOTH)
            && !self.mode.contains(Mode::SGID)
            && fs::statat(&self.fd, "LOCK", AtFlags::SYMLINK_NOFOLLOW).is_err()
    }

    fn inheritance(&self, readers: Readers) -> Result<Inheritance> {
        let is_root = geteuid().is_root();
        let owner = (is_root && !self.owner.is_root()).then_some(self.owner);
        let is_setgid = self.mode.contains(Mode::SGID);
        let mut rights = match readers {
            Readers::Owner => Mode::empty(),
            Readers::Group if self.mode.contains(Mode::WOTH) && !is_setgid => Mode::empty(),
            Readers::Group => self.mode & Mode::RWXG,
            Readers::All => Mode::RGRP | Mode::XGRP | Mode::ROTH | Mode::XOTH,
        };

        let is_shared = readers == Readers::Group && !rights.is_empty();
        let mut group = None;
        if !is_setgid && self.group != getegid() && (is_shared || owner.is_some()) {
            // Until the group is changed, the creator's group has the rights. It must not reach the entry then.
            if is_root || (!self.mode.contains(Mode::XOTH) && getgroups()?.contains(&self.group)) {
                group = Some(self.group);
            } else {
                rights = Mode::empty();
            }
        }
        Ok(Inheritance { owner, group, rights })
    }
}

impl Inheritance {
    const fn needs_chown(&self) -> bool {
        self.owner.is_some() || self.group.is_some()
    }

    fn chown(&self, entry: &OwnedFd) -> Result<()> {
        if !self.needs_chown() {
            return Ok(());
        }
        match fs::fchown(entry, self.owner, self.group) {
            Err(errno) if is_forbidden(errno) && self.group.is_some() => {
                let private = Mode::from_raw_mode(fs::fstat(entry)?.st_mode) - Mode::RWXG;
                fs::fchmod(entry, private)
                    .or_else(|errno| if is_forbidden(errno) { Ok(()) } else { Err(errno) })
            }
            Err(errno) if is_forbidden(errno) => Ok(()),
            changed => changed,
        }
    }
}

/// Some file systems have fixed owners, NFS may map root to another user, and a container may not know the id.
fn is_forbidden(errno: Errno) -> bool {
    matches!(errno, Errno::PERM | Errno::INVAL) || is_unsupported(errno)
}

/// Creates a file for reading and writing. The name must be free.
pub(super) fn new_file(at: BorrowedFd<'_>, path: &Path, readers: Readers) -> Result<File> {
    let (parent, name) = Parent::of(at, path)?;
    let inherited = parent.inheritance(readers)?;
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let mode = Mode::RUSR | Mode::WUSR | (inherited.rights - Mode::XGRP - Mode::XOTH);
    let file = retry_on_intr(|| fs::openat(&parent.fd, name, flags, mode))?;
    // The error of the change is the one to report.
    inherited.chown(&file).inspect_err(|_| _ = fs::unlinkat(&parent.fd, name, AtFlags::empty()))?;
    Ok(File::from(file))
}

/// Creates a directory and its missing parents. `is_below_top` says that `at` is a top directory.
pub(super) fn new_dirs(at: BorrowedFd<'_>, path: &Path, readers: Readers, is_below_top: bool) -> Result<()> {
    let make = || {
        let (parent, name) = Parent::of(at, path)?;
        let is_private = readers == Readers::Group && !is_below_top && parent.holds_tops();
        let inherited = parent.inheritance(if is_private { Readers::Owner } else { readers })?;
        fs::mkdirat(&parent.fd, name, Mode::RWXU | inherited.rights)?;
        if !inherited.needs_chown() {
            return Ok(());
        }
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        inherited.chown(&fs::openat(&parent.fd, name, flags, Mode::empty())?)
    };
    let exists = || {
        fs::statat(at, path, AtFlags::empty())
            .is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode).is_dir())
    };

    if exists() {
        return Ok(());
    }
    let made = match (make(), path.parent()) {
        (Err(Errno::NOENT), Some(parent)) if !parent.as_os_str().is_empty() => {
            new_dirs(at, parent, readers, is_below_top)?;
            make()
        }
        (made, _) => made,
    };
    if made == Err(Errno::EXIST) && exists() { Ok(()) } else { made }
}

/// Gives the file `from` a further name, and lets the group of that name's directory read it. Fails with
/// `PERM` if the two names would need different owners or groups, so that the caller copies the file.
pub(super) fn new_link(from: (BorrowedFd<'_>, &Path), at: BorrowedFd<'_>, path: &Path) -> Result<()> {
    let (parent, name) = Parent::of(at, path)?;
    let inherited = parent.inheritance(Readers::Group)?;
    let file = fs::statat(from.0, from.1, AtFlags::empty())?;
    let mode = Mode::from_raw_mode(file.st_mode);
    let has_group = Gid::from_raw(file.st_gid) == parent.group;
    let lacks_group = inherited.rights.contains(Mode::RGRP) && !(has_group && mode.contains(Mode::RGRP));
    let has_other_owner = inherited.owner.is_some_and(|owner| owner != Uid::from_raw(file.st_uid));
    if has_other_owner || (lacks_group && mode.intersects(Mode::RWXG)) {
        return Err(Errno::PERM);
    }

    // A relative symbolic link would lead elsewhere from another directory.
    fs::linkat(from.0, from.1, &parent.fd, name, AtFlags::SYMLINK_FOLLOW)?;
    let share = || {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let linked = fs::openat(&parent.fd, name, flags, Mode::empty())?;
        fs::fchown(&linked, None, Some(parent.group))?;
        fs::fchmod(&linked, mode | Mode::RGRP)
    };
    if lacks_group {
        share().inspect_err(|_| _ = fs::unlinkat(&parent.fd, name, AtFlags::empty()))?;
    }
    Ok(())
}

pub(crate) fn create_file(path: &Path, readers: Readers) -> io::Result<File> {
    Ok(new_file(fs::CWD, path, readers)?)
}

pub(crate) fn create_dirs(path: &Path, readers: Readers) -> io::Result<()> {
    Ok(new_dirs(fs::CWD, path, readers, false)?)
}
