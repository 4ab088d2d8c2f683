//! The temporary files of replication. Each has a name of its own, so a cancelled task cannot touch its
//! successor's.

use std::io;
use std::path::{Path, PathBuf};

use super::follow::SYNC_FILE;
use super::new_id;
use crate::config::Config;
use crate::rdb::save::temporary_of;
use crate::rdb::start::is_compressed;

const PREFIX: &str = "replica-";
pub(super) const DUMP: &str = ".rdb.tmp";
pub(super) const BACKLOG: &str = ".backlog.tmp";

/// A file or directory that is deleted with this value.
pub(super) struct Temporary(PathBuf);

impl Temporary {
    /// Chooses a unique name in `dir`. Creates nothing.
    pub fn new(dir: &Path, suffix: &str) -> Self {
        Self(dir.join(format!("{PREFIX}{}{suffix}", new_id())))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    pub fn remove(&self) -> io::Result<()> {
        let removed =
            if self.0.is_dir() { std::fs::remove_dir_all(&self.0) } else { std::fs::remove_file(&self.0) };
        match removed {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        if let Err(error) = self.remove() {
            tracing::warn!(%error, path = %self.0.display(), "cannot delete a temporary file; the next start tries again");
        }
    }
}

/// Deletes what a crash has left in `dir`, except the file that is still `to_load`.
pub(crate) fn remove_leftovers(config: &Config, to_load: Option<&str>) {
    let unfinished_dump = temporary_of(Path::new(&config.dump_file));
    // Without a readable `dir`, the server works until it needs one, and reports that then.
    for entry in std::fs::read_dir(&config.dir).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_leftover = match name.strip_prefix(SYNC_FILE) {
            // An uncompressed file of this name may be a user's.
            Some("") => to_load != Some(SYNC_FILE) && is_compressed(&entry.path()),
            // The name that releases up to 0.6 used.
            Some(suffix) => suffix == ".tmp",
            None => name.starts_with(PREFIX) && (name.ends_with(DUMP) || name.ends_with(BACKLOG)),
        };
        if is_leftover || (entry.file_name() == unfinished_dump && entry.path().is_file()) {
            drop(Temporary(entry.path()));
        }
    }
}
