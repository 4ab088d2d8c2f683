//! Guesses whether a directory is a copy. A copy has all the ids and records of its original, so it must not act
//! on them until the operator has said that it replaces the original.
//!
//! ```text
//! ORIGIN := origin LF [id LF stamp LF machine LF address LF path]
//! origin := "original" | "successor" | "copy"
//! id     := the stamp of the directory's first record
//! stamp  := inode "-" birth time in ns          of this file; 0 where the system has none
//! ```
//! A rename and a disk that moves to another machine keep the stamp. A copy of the file gets another one. The
//! record of a checkpoint or a restore has only its first line, until the directory is used.
//!
//! | the directory that the record names | this directory is |
//! |---|---|
//! | is another one on this machine, and still has the id | a copy, such as a mounted snapshot |
//! | is another one on this machine, and cannot be read | a copy |
//! | had this stamp | the same |
//! | had this machine, path and address | the same, on a new disk or on a file system without stable inodes |
//! | was on this machine, and is gone, not renamed or unmounted | the same, moved to another file system |
//! | otherwise | a copy |
//!
//! A block copy on another machine cannot be told from a moved disk, nor a copy on a namesake machine from a new
//! disk. A node's peers and a backup's address notice it once the original has gone on.
//!
//! The caller holds the directory's lock.

use std::path::Path;
use std::sync::OnceLock;
use std::time::UNIX_EPOCH;

use nokv_core::engine::backup_notes::read;
use nokv_core::engine::create_marker;
use nokv_core::formats::Seq;
use nokv_core::vfs::{IoErrorKind, VfsFile, join};
use nokv_core::{Error, MemIndex, Result, Vfs};
use nokv_vfs_std::StdFs;

use crate::Db;

/// The name of the record in a database's directory.
pub const FILE: &str = "ORIGIN";
/// An empty file. The database was found to be a copy, and a Redis server has not confirmed its data since.
pub const COPIED_FILE: &str = "COPIED";

/// Whether a directory may act on the ids and records that it holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// They are its own.
    Original,
    /// The operator has said that it replaces its original, and it has not done so yet.
    Successor,
    /// They belong to another directory.
    Copy,
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// Like [`Db::checkpoint`], but on the local file system the checkpoint is marked as a copy.
    ///
    /// # Errors
    /// As [`Db::checkpoint`].
    pub fn checkpoint_as_copy(&self, target: &str) -> Result<Seq> {
        if std::any::TypeId::of::<V>() != std::any::TypeId::of::<StdFs>() {
            return self.checkpoint(target);
        }
        let dir = Path::new(target);
        let is_new = !dir.exists();
        let made = self
            .checkpoint(target)
            .and_then(|seq| Origin::Copy.record(&StdFs::new(), target, "").map(|()| seq));
        if made.is_err() && is_new {
            remove_empty_tree(dir);
        }
        made
    }
}

/// Removes the empty directories at and below `dir`. Every directory that has a file stays.
pub fn remove_empty_tree(dir: &Path) {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    for entry in entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())) {
        remove_empty_tree(&entry.path());
    }
    let _ = std::fs::remove_dir(dir);
}

impl Origin {
    const fn name(self) -> &'static str {
        match self {
            Self::Original => "original",
            Self::Successor => "successor",
            Self::Copy => "copy",
        }
    }

    /// Whether it must leave the ids and records to its original.
    pub const fn is_copy(self) -> bool {
        matches!(self, Self::Copy)
    }

    /// Finds out what `dir` is, and records that. A directory without a record is an original. `address` is
    /// that of a node, or empty.
    ///
    /// # Errors
    /// The record cannot be read or written. A full disk is no error: the next call finds the same.
    pub fn of(fs: &StdFs, dir: &str, address: &str) -> Result<Self> {
        let bytes = read(fs, dir, FILE)?;
        let (origin, site) = parse(&bytes);
        let here = Site::of(dir, FILE, address, site.as_ref());
        let is_new_copy = match (&site, &here) {
            (_, None) => return Self::Original.settle(|| Self::Original.record(fs, dir, address)),
            (Some(site), Some(here)) if site == here => return Ok(origin),
            (Some(site), Some(here)) => !site.has_become(here, fs),
            (None, Some(_)) => true,
        };
        if !is_new_copy {
            return origin.settle(|| write(fs, dir, origin, Some(address), site.as_ref()));
        }

        // The copy gets an id of its own, by which its own copies are found.
        Self::Copy.settle(|| {
            // ORDER: the marker comes first, because with the record the copy is no longer new.
            if address.is_empty() {
                create_marker(fs, dir, COPIED_FILE)?;
            }
            write(fs, dir, Self::Copy, Some(address), None)
        })
    }

    /// Returns this origin, unless `record` fails for another reason than a full disk.
    fn settle(self, record: impl FnOnce() -> Result<()>) -> Result<Self> {
        match record() {
            Err(error) if !error.is_no_space() => Err(error),
            _ => Ok(self),
        }
    }

    /// Replaces the record of `dir`, durably. A copy counts as new at the next call of [`Origin::of`].
    ///
    /// # Errors
    /// The file cannot be written. The old record is then unchanged, or the new one complete.
    pub fn record(self, fs: &impl Vfs, dir: &str, address: &str) -> Result<()> {
        let (_, last) = parse(&read(fs, dir, FILE)?);
        write(fs, dir, self, (!self.is_copy()).then_some(address), last.as_ref())
    }
}

/// Without an `address`, the record has no site. `last` is the site whose id it keeps.
fn write(fs: &impl Vfs, dir: &str, origin: Origin, address: Option<&str>, last: Option<&Site>) -> Result<()> {
    let temporary = format!("{FILE}.tmp");
    let path = join(dir, &temporary);
    let written = match fs.unlink(&path) {
        Err(error) if error.kind != IoErrorKind::NotFound => Err(error),
        _ => fs.create(&path),
    }
    .and_then(|file| {
        // The rename keeps the stamp of the temporary file.
        let site = address.and_then(|address| Site::of(dir, &temporary, address, last));
        let text = format!("{}\n{}", origin.name(), site.map(|site| site.text()).unwrap_or_default());
        file.write_at(text.as_bytes(), 0)?;
        file.sync()
    });
    written
        .and_then(|()| fs.rename(&path, &join(dir, FILE)))
        .and_then(|()| fs.sync_dir(dir))
        .map_err(|error| Error::io("write", &path, error))
}

/// Where a record was written.
#[derive(Debug, PartialEq, Eq)]
struct Site {
    id: String,
    stamp: String,
    machine: String,
    address: String,
    path: String,
}

impl Site {
    /// The present site of the file `name` in `dir`; `None` if there is no such file. `last` is that of the
    /// directory's last record.
    fn of(dir: &str, name: &str, address: &str, last: Option<&Self>) -> Option<Self> {
        let dir = Path::new(dir).canonicalize().ok()?;
        let stamp = stamp(&dir.join(name))?;
        Some(Self {
            id: last.map_or(&stamp, |last| &last.id).clone(),
            stamp,
            machine: machine().to_owned(),
            address: address.to_owned(),
            path: dir.to_string_lossy().into_owned(),
        })
    }

    fn text(&self) -> String {
        [&self.id, &self.stamp, &self.machine, &self.address, &self.path].map(String::as_str).join("\n")
    }

    /// Whether the directory of this site is now at `here`. The header has the table.
    fn has_become(&self, here: &Self, fs: &StdFs) -> bool {
        if self.machine != here.machine {
            return self.has_stamp_of(here);
        }
        if self.path == here.path {
            return self.has_stamp_of(here) || self.address == here.address;
        }

        let (old, new) = (Path::new(&self.path), Path::new(&here.path));
        if self.is_in(fs, old).unwrap_or(true) {
            // A bind mount shows one directory at two paths.
            let id = |dir: &Path| dir.metadata().ok().map(|dir| file_id(&dir));
            return cfg!(unix) && id(old) == id(new);
        }
        self.has_stamp_of(here) || self.is_gone(fs, new)
    }

    /// An unknown birth time matches any other: a newer kernel or container runtime may begin to report it.
    fn has_stamp_of(&self, other: &Self) -> bool {
        match [&self.stamp, &other.stamp].map(|stamp| stamp.split_once('-')) {
            [Some((inode, birth)), Some((other_inode, other_birth))]
                if birth == "0" || other_birth == "0" =>
            {
                inode == other_inode
            }
            _ => self.stamp == other.stamp,
        }
    }

    /// Whether `dir` has a record with this id.
    fn is_in(&self, fs: &StdFs, dir: &Path) -> Result<bool> {
        let record = read(fs, &dir.to_string_lossy(), FILE)?;
        Ok(parse(&record).1.is_some_and(|site| site.id == self.id))
    }

    /// Whether the directory of this site has ceased to exist. `new` has a copy of its record.
    fn is_gone(&self, fs: &StdFs, new: &Path) -> bool {
        /// With more neighbours, nobody looks for it, and it counts as present.
        const NEIGHBOURS_MAX: usize = 4096;
        let lacks_it = |parent: &Path| {
            let entries = parent.read_dir().into_iter().flatten().take(NEIGHBOURS_MAX);
            let paths: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
            // An empty parent may be the mount point of its disk.
            (1..NEIGHBOURS_MAX).contains(&paths.len())
                && !paths.iter().any(|path| path != new && self.is_in(fs, path) == Ok(true))
        };
        let old = Path::new(&self.path);
        matches!(old.try_exists(), Ok(false))
            && [old, new].iter().all(|dir| dir.parent().is_some_and(lacks_it))
    }
}

/// A damaged record counts as that of a copy.
fn parse(bytes: &[u8]) -> (Origin, Option<Site>) {
    let text = String::from_utf8_lossy(bytes);
    let mut lines = text.splitn(6, '\n').map(str::to_owned);
    let name = lines.next().unwrap_or_default();
    let known = [Origin::Original, Origin::Successor];
    let origin = known.into_iter().find(|origin| origin.name() == name).unwrap_or(Origin::Copy);
    let mut site = || {
        Some(Site {
            id: lines.next()?,
            stamp: lines.next()?,
            machine: lines.next()?,
            address: lines.next()?,
            path: lines.next()?,
        })
    };
    (origin, site())
}

/// Whether the record of `dir` shows a cluster's node. It answers even if the database does not open.
pub fn is_of_node(fs: &impl Vfs, dir: &str) -> bool {
    read(fs, dir, FILE).is_ok_and(|bytes| parse(&bytes).1.is_some_and(|site| !site.address.is_empty()))
}

/// What tells a file or a directory from its copies, and stays the same when it is renamed or mounted elsewhere.
pub fn stamp(path: &Path) -> Option<String> {
    let file = path.metadata().ok()?;
    let birth = file.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    Some(format!("{}-{}", file_id(&file).1, birth.unwrap_or_default().as_nanos()))
}

/// The device and the inode.
#[cfg(unix)]
fn file_id(file: &std::fs::Metadata) -> (u64, u64) {
    use std::os::unix::fs::MetadataExt;

    (file.dev(), file.ino())
}

#[cfg(not(unix))]
const fn file_id(_: &std::fs::Metadata) -> (u64, u64) {
    (0, 0)
}

/// The name of this machine.
pub fn machine() -> &'static str {
    static MACHINE: OnceLock<String> = OnceLock::new();
    MACHINE.get_or_init(|| {
        let by_command = |_| std::process::Command::new("hostname").output().map(|output| output.stdout);
        let name = std::fs::read("/proc/sys/kernel/hostname").or_else(by_command);
        name.map_or_else(|_| "?".to_owned(), |name| String::from_utf8_lossy(&name).trim().to_owned())
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    struct Disk(tempfile::TempDir);

    impl Disk {
        /// It has the original directory `db`.
        fn new() -> Self {
            let disk = Self(tempfile::tempdir().unwrap());
            fs::create_dir(disk.path("db")).unwrap();
            assert_eq!(disk.origin("db", "a:1"), Origin::Original);
            disk
        }

        fn path(&self, name: &str) -> String {
            self.0.path().join(name).to_str().unwrap().to_owned()
        }

        fn origin(&self, dir: &str, address: &str) -> Origin {
            Origin::of(&StdFs::new(), &self.path(dir), address).unwrap()
        }

        fn copy(&self, from: &str, to: &str) {
            fs::create_dir(self.path(to)).unwrap();
            fs::write(self.record(to), fs::read(self.record(from)).unwrap()).unwrap();
        }

        fn record(&self, dir: &str) -> String {
            join(&self.path(dir), FILE)
        }

        /// Makes the record of `dir` look as if another machine had written it.
        fn change_machine(&self, dir: &str) {
            let (origin, site) = parse(&fs::read(self.record(dir)).unwrap());
            let site = Site { machine: "elsewhere".to_owned(), ..site.unwrap() };
            fs::write(self.record(dir), format!("{}\n{}", origin.name(), site.text())).unwrap();
        }
    }

    #[test]
    fn a_directory_stays_itself_at_a_new_address_path_and_machine() {
        let disk = Disk::new();
        assert_eq!(disk.origin("db", "a:2"), Origin::Original);
        fs::rename(disk.path("db"), disk.path("moved")).unwrap();
        fs::create_dir(disk.path("db")).unwrap();
        assert_eq!(disk.origin("moved", "a:3"), Origin::Original);
        disk.change_machine("moved");
        assert_eq!(disk.origin("moved", "b:1"), Origin::Original);
    }

    #[test]
    fn files_that_move_to_another_file_system_stay_the_original() {
        let disk = Disk::new();
        disk.copy("db", "moved");
        fs::remove_dir_all(disk.path("db")).unwrap();
        assert_eq!(disk.origin("moved", "a:2"), Origin::Original);
    }

    #[test]
    fn a_copy_stays_one_if_its_original_is_renamed_or_unmounted() {
        let disk = Disk::new();
        disk.copy("db", "copy");
        disk.copy("db", "later");
        fs::rename(disk.path("db"), disk.path("real")).unwrap();
        assert_eq!(disk.origin("copy", "a:1"), Origin::Copy);
        assert_eq!(disk.origin("real", "a:1"), Origin::Original);
        assert_eq!(disk.origin("later", "a:1"), Origin::Copy);

        fs::create_dir(disk.path("mount")).unwrap();
        fs::rename(disk.path("real"), disk.path("mount/db")).unwrap();
        assert_eq!(disk.origin("mount/db", "a:1"), Origin::Original);
        disk.copy("mount/db", "second");
        fs::remove_dir_all(disk.path("mount/db")).unwrap();
        assert_eq!(disk.origin("second", "a:1"), Origin::Copy);
    }

    #[test]
    fn other_files_at_the_same_path_are_the_original_only_at_the_same_address() {
        for (address, expected) in [("a:1", Origin::Original), ("a:2", Origin::Copy)] {
            let disk = Disk::new();
            fs::rename(disk.path("db"), disk.path("old")).unwrap();
            disk.copy("old", "db");
            assert_eq!(disk.origin("db", address), expected);
        }
    }

    #[test]
    fn a_copy_stays_one_after_its_original_is_gone_until_the_operator_decides() {
        let disk = Disk::new();
        disk.copy("db", "copy");
        assert_eq!(disk.origin("copy", "a:1"), Origin::Copy);
        assert_eq!(disk.origin("db", "a:1"), Origin::Original);
        fs::remove_dir_all(disk.path("db")).unwrap();
        assert_eq!(disk.origin("copy", "a:1"), Origin::Copy);

        Origin::Successor.record(&StdFs::new(), &disk.path("copy"), "").unwrap();
        disk.copy("copy", "second");
        assert_eq!(disk.origin("second", "a:1"), Origin::Copy);
        assert_eq!(disk.origin("copy", "a:1"), Origin::Successor);
    }

    #[test]
    fn hard_links_and_files_from_another_machine_are_copies() {
        let disk = Disk::new();
        fs::create_dir(disk.path("linked")).unwrap();
        fs::hard_link(disk.record("db"), disk.record("linked")).unwrap();
        assert_eq!(disk.origin("linked", "a:1"), Origin::Copy);

        disk.change_machine("db");
        fs::rename(disk.path("db"), disk.path("old")).unwrap();
        disk.copy("old", "db");
        assert_eq!(disk.origin("db", "a:1"), Origin::Copy);
    }

    #[test]
    fn an_unknown_birth_time_is_not_a_different_one() {
        let disk = Disk::new();
        let (_, site) = parse(&fs::read(disk.record("db")).unwrap());
        let site = site.unwrap();
        let stamp = format!("{}-0", site.stamp.split_once('-').unwrap().0);
        let site = Site { stamp, machine: "elsewhere".to_owned(), ..site };
        fs::write(disk.record("db"), format!("original\n{}", site.text())).unwrap();
        disk.copy("db", "copy");
        assert_eq!([disk.origin("copy", "a:1"), disk.origin("db", "a:1")], [Origin::Copy, Origin::Original]);
    }

    #[cfg(unix)]
    #[test]
    fn an_original_that_cannot_be_read_has_not_moved() {
        let disk = Disk::new();
        fs::create_dir(disk.path("snapshot")).unwrap();
        fs::rename(disk.record("db"), disk.record("snapshot")).unwrap();
        // Even root cannot read a link to itself.
        std::os::unix::fs::symlink(FILE, disk.record("db")).unwrap();
        assert_eq!(disk.origin("snapshot", "a:1"), Origin::Copy);
    }

    #[test]
    fn each_copy_is_marked_once() {
        let disk = Disk::new();
        let take_marker = |dir| {
            assert_eq!(disk.origin(dir, ""), Origin::Copy);
            fs::remove_file(join(&disk.path(dir), COPIED_FILE)).is_ok()
        };
        disk.copy("db", "copy");
        assert!(take_marker("copy") && !take_marker("copy"));
        fs::rename(disk.path("copy"), disk.path("renamed")).unwrap();
        disk.copy("renamed", "second");
        assert!(!take_marker("renamed"));
        assert!(take_marker("second"));
    }

    #[test]
    fn a_damaged_record_is_that_of_a_copy() {
        for text in [&b""[..], b"original\n", b"original\n1 2\n", b"\xff\0"] {
            let disk = Disk::new();
            fs::write(disk.record("db"), text).unwrap();
            assert_eq!(disk.origin("db", "a:1"), Origin::Copy, "{}", text.escape_ascii());
        }
    }
}
