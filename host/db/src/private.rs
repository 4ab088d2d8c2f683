//! Databases and checkpoints that only their owner can read, for the servers and the command line.

use std::fs;
use std::path::Path;

use nokv_core::formats::Seq;
use nokv_core::{MemIndex, Result, Vfs};
use nokv_vfs_std::StdFs;

use crate::origin::Origin;
use crate::{Db, Options};

impl Db {
    /// Like [`Db::open`], but a new database is for its owner only. An existing one that others can read
    /// stays so.
    ///
    /// # Errors
    /// As [`Db::open`].
    #[doc(hidden)]
    #[inline(never)]
    pub fn open_private(options: Options) -> Result<Self> {
        // Judge by the database's files. The directory's own mode says nothing: the administrator may have
        // created it.
        let found = ["tables", "CURRENT"].iter().find_map(|name| options.work_dir.join(name).metadata().ok());
        let is_shared = found.as_ref().and_then(without_others).is_some();
        Self::open_on(if is_shared { StdFs::new() } else { StdFs::private() }, options)
    }
}

impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// Like [`Db::checkpoint`], but on the local file system the checkpoint is for its owner only, and is
    /// marked as a copy.
    ///
    /// # Errors
    /// As [`Db::checkpoint`].
    #[doc(hidden)]
    pub fn checkpoint_private(&self, target: &str) -> Result<Seq> {
        if std::any::TypeId::of::<V>() != std::any::TypeId::of::<StdFs>() {
            return self.checkpoint(target);
        }
        let dir = Path::new(target);
        // The checkpoint itself reports a directory that it refuses, or that cannot be created.
        let is_new = !dir.exists()
            && !dir.starts_with(self.inner.engine.dir())
            && StdFs::private().create_dir_all(target).is_ok();
        let made = self
            .checkpoint(target)
            .and_then(|seq| Origin::Copy.record(&StdFs::private(), target, "").map(|()| seq));
        if made.is_ok() {
            restrict_entries(dir);
        } else if is_new {
            remove_empty_tree(dir);
        }
        made
    }
}

/// Removes the empty directories at and below `dir`. Every directory that has a file stays.
fn remove_empty_tree(dir: &Path) {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    for entry in entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())) {
        remove_empty_tree(&entry.path());
    }
    let _ = fs::remove_dir(dir);
}

/// Protects a checkpoint even if `dir` is open to others. The files in its subdirectories must keep their
/// modes, because they are hard links to those of the database.
fn restrict_entries(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if let Some(permissions) = entry.metadata().ok().as_ref().and_then(without_others) {
            // A file system without modes may refuse.
            let _ = fs::set_permissions(entry.path(), permissions);
        }
    }
}

/// The permissions of a file without those of its group and of others; `None` if they have none.
#[cfg(unix)]
fn without_others(file: &fs::Metadata) -> Option<fs::Permissions> {
    use std::os::unix::fs::PermissionsExt;

    let mode = file.permissions().mode();
    (mode & 0o077 != 0).then(|| fs::Permissions::from_mode(mode & 0o7700))
}

#[cfg(not(unix))]
fn without_others(_: &fs::Metadata) -> Option<fs::Permissions> {
    None
}
