//! Fills a directory with a database that is built in a subdirectory. So the directory may be a mount point.
//!
//! | step | state after a crash following this step |
//! |---|---|
//! | a. create a marker; sync the directory | no command opens it or creates a database in it; the next run starts over |
//! | b. the caller builds the database in the subdirectory, and closes it | as after a |
//! | c. move all files but `CURRENT` up | as after a |
//! | d. move `CURRENT` up | the database is complete |
//! | e. remove the marker | as after d |

use std::collections::BTreeSet;

use nokv_core::manifest::require_empty;
use nokv_core::vfs::{Vfs, join};
use nokv_db::{Error, Result};

use crate::files::{create_dir, list, lock, remove, sync_dir};

/// The subdirectory of step b. It is left without files.
pub const STAGING_DIR: &str = ".restoring";
const MARKER: &str = "RESTORING-backup";

/// The relative paths of the files in and below `root/dir`.
fn files_below(fs: &impl Vfs, root: &str, dir: &str) -> Result<Vec<String>> {
    let mut files = Vec::new();
    for entry in list(fs, &join(root, dir))? {
        let path = join(dir, &entry.name);
        files.extend(if entry.is_dir { files_below(fs, root, &path)? } else { vec![path] });
    }
    Ok(files)
}

/// Creates the directories of `paths` below `root`, and returns them.
pub(crate) fn create_parents<'p>(
    fs: &impl Vfs,
    root: &str,
    paths: impl Iterator<Item = &'p String>,
) -> Result<BTreeSet<String>> {
    let dirs = BTreeSet::from_iter(paths.filter_map(|path| Some(join(root, path.rsplit_once('/')?.0))));
    dirs.iter().try_for_each(|dir| create_dir(fs, dir)).map(|()| dirs)
}

/// Fails unless `dir` is empty or holds an unfinished attempt.
///
/// # Errors
/// [`Error::InvalidArgument`] names what is in the way.
pub fn check_target(fs: &impl Vfs, dir: &str) -> Result<()> {
    let entries = list(fs, dir)?;
    let has = |start: &str| entries.iter().any(|entry| entry.name.starts_with(start));
    if has(MARKER) && !has("CURRENT") { Ok(()) } else { require_empty(fs, dir) }
}

/// A locked target directory.
pub struct Staging<'a, V: Vfs> {
    fs: &'a V,
    dir: &'a str,
    _lock: V::Lock,
}

impl<'a, V: Vfs> Staging<'a, V> {
    /// Creates and locks `dir`.
    ///
    /// # Errors
    /// As [`check_target`], or another process has the lock.
    pub fn lock(fs: &'a V, dir: &'a str) -> Result<Self> {
        // Also check before locking, to leave no lock file among other people's files.
        check_target(fs, dir)?;
        create_dir(fs, dir)?;
        let _lock = lock(fs, dir)?;
        check_target(fs, dir)?;
        Ok(Self { fs, dir, _lock })
    }

    /// The subdirectory.
    pub fn path(&self) -> String {
        join(self.dir, STAGING_DIR)
    }

    /// Step a. It also removes the files of an earlier attempt.
    ///
    /// # Errors
    /// An I/O error.
    pub fn begin(&self) -> Result<()> {
        let marker = join(self.dir, MARKER);
        if !list(self.fs, self.dir)?.iter().any(|entry| entry.name == MARKER) {
            self.fs.create(&marker).map_err(|e| Error::io("create", &marker, e))?;
        }
        self.discard()?;
        // ORDER: the marker is durable before any file that it explains.
        sync_dir(self.fs, self.dir)?;
        create_dir(self.fs, &self.path())
    }

    /// Removes the files of an attempt that has not reached step d. The marker stays, so that no server starts
    /// empty here.
    ///
    /// # Errors
    /// An I/O error.
    pub fn discard(&self) -> Result<()> {
        let entries = list(self.fs, self.dir)?;
        if entries.iter().any(|entry| entry.name.starts_with("CURRENT") && entry.name != "CURRENT.tmp") {
            return Ok(());
        }
        for entry in entries {
            if [STAGING_DIR, "tables", "vlog", "wal"].contains(&&*entry.name) {
                let files = files_below(self.fs, self.dir, &entry.name)?;
                files.iter().try_for_each(|path| remove(self.fs, &join(self.dir, path)))?;
            } else if entry.name.starts_with("MANIFEST-") {
                remove(self.fs, &join(self.dir, &entry.name))?;
            }
        }
        Ok(())
    }

    /// Steps c to e.
    ///
    /// # Errors
    /// An I/O error.
    pub fn publish(&self) -> Result<()> {
        let Self { fs, dir, .. } = *self;
        let staging = self.path();
        remove(fs, &join(&staging, "LOCK"))?;
        let (last, first): (Vec<_>, Vec<_>) =
            files_below(fs, &staging, "")?.into_iter().partition(|path| path.starts_with("CURRENT"));
        // ORDER: every file is durable in its place before `CURRENT` makes them a database.
        for paths in [first, last] {
            let dirs = create_parents(fs, dir, paths.iter())?;
            for path in paths {
                fs.rename(&join(&staging, &path), &join(dir, &path))
                    .map_err(|e| Error::io("rename", join(&staging, &path), e))?;
            }
            for dir in dirs.iter().map(String::as_str).chain([dir]) {
                sync_dir(fs, dir)?;
            }
        }
        remove(fs, &join(dir, MARKER))
    }
}
