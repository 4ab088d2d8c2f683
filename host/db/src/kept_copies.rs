//! The copies of data that the product leaves in a database's directory. An erasure cannot rewrite them, and
//! must not delete them: each may be all that is left of something.

use nokv_core::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile, join};

use crate::{Error, Result};

/// The subdirectory in which a promotion keeps the original database.
pub const EMBEDDED_DIR: &str = "nokv-embedded";
/// The subdirectory in which a promotion builds the node.
pub const PROMOTION_DIR: &str = "nokv-promotion";

/// Returns the paths of the dumps in `dir`, also of unfinished ones. A dump may have any name.
///
/// # Errors
/// The directory cannot be listed, or a file cannot be read.
pub fn dumps(fs: &impl Vfs, dir: &str) -> Result<Vec<String>> {
    let mut found = Vec::new();
    let entries = fs.list(dir).map_err(|error| Error::io("list", dir, error))?;
    // Closing the lock file could release the lock.
    for entry in entries.iter().filter(|entry| !entry.is_dir && entry.name != "LOCK") {
        let path = join(dir, &entry.name);
        // A socket or a pipe has no size, and a file may be gone by now.
        if !fs.size(&path).is_ok_and(|size| size > 0) {
            continue;
        }
        let mut head = [0; 9];
        match fs.open(&path, OpenMode::Read).and_then(|file| file.read_at(&mut head, 0)) {
            Err(error) if error.kind == IoErrorKind::NotFound => {}
            // The product can read all that it has written.
            Err(error) if error.kind == IoErrorKind::PermissionDenied => {}
            Err(error) => return Err(Error::io("read", path, error)),
            Ok(_) if head.starts_with(b"REDIS0") || head.starts_with(b"VALKEY0") => found.push(path),
            Ok(_) => {}
        }
    }
    Ok(found)
}

/// Returns the paths of what a promotion, a repair or a recovery has kept in `dir`, and of its dumps.
///
/// # Errors
/// A directory cannot be listed.
pub fn kept_copies(fs: &impl Vfs, dir: &str) -> Result<Vec<String>> {
    let mut found = dumps(fs, dir)?;
    let mut unlisted = vec![dir.to_owned()];
    while let Some(parent) = unlisted.pop() {
        for entry in fs.list(&parent).map_err(|error| Error::io("list", &parent, error))? {
            let path = join(&parent, &entry.name);
            // Other directories are the user's.
            let is_of_engine = parent != dir || ["wal", "tables", "vlog"].contains(&&*entry.name);
            if entry.name.contains(".damaged") || [EMBEDDED_DIR, PROMOTION_DIR].contains(&&*entry.name) {
                found.push(path);
            } else if entry.is_dir && is_of_engine {
                unlisted.push(path);
            }
        }
    }

    // The gateway of a local cluster writes its dumps beside the directories of the nodes.
    if let Some((cluster, node)) = dir.rsplit_once('/')
        && node.starts_with("node-")
        && fs.size(&join(cluster, "cluster.json")).is_ok()
    {
        found.extend(dumps(fs, cluster)?);
    }
    found.sort();
    found.dedup();
    Ok(found)
}

/// The failure of an erasure that has left `copies`.
pub fn remaining_copies(copies: &[String]) -> String {
    format!("deleted data may remain in {}: delete that, or move it away, and erase again", copies.join(", "))
}
