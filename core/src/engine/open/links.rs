//! Keeps writers out of a tree of symbolic links to another database.
//!
//! The file system refuses to write through a link to a file, but a writer would still create and delete
//! files in linked directories. A database with its own `CURRENT` and manifest may link a top-level directory
//! to another disk.

use alloc::format;

use crate::engine::list_or_empty;
use crate::error::{Error, IoOp, Result};
use crate::vfs::{DirEntry, IoErrorKind, OpenMode, Vfs, join};

/// Fails if `CURRENT`, a manifest or a value-log bucket is a symbolic link. Writes nothing.
pub(in crate::engine) fn refuse_linked_tree<V: Vfs>(fs: &V, dir: &str) -> Result<()> {
    for entry in list_or_empty(fs, dir)? {
        if entry.name.starts_with("CURRENT") || entry.name.starts_with("MANIFEST") {
            refuse_link(fs, dir, &entry)?;
        } else if entry.name == "vlog" {
            let vlog = join(dir, &entry.name);
            for bucket in list_or_empty(fs, &vlog)?.iter().filter(|entry| entry.name.starts_with("bucket-")) {
                refuse_link(fs, &vlog, bucket)?;
            }
        }
    }
    Ok(())
}

fn refuse_link<V: Vfs>(fs: &V, dir: &str, entry: &DirEntry) -> Result<()> {
    if entry.is_dir || entry.links < 2 {
        return Ok(());
    }
    let path = join(dir, &entry.name);
    match fs.open(&path, OpenMode::ReadWrite).map_err(|error| (error.kind, error)) {
        // A hard link, which is replaced instead of written, or a file that the lock's holder has just
        // deleted.
        Ok(_) | Err((IoErrorKind::PermissionDenied | IoErrorKind::NotFound, _)) => Ok(()),
        Err((IoErrorKind::InvalidInput, _)) => Err(Error::InvalidArgument(format!(
            "{path} is a symbolic link: open the database read-only, or copy its files"
        ))),
        Err((_, error)) => Err(Error::io(IoOp::Open.name(), &path, error)),
    }
}
