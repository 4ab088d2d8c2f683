//! Opens, locks and prepares a database's directory.

use alloc::vec::Vec;

use crate::engine::TABLE_DIR;
use crate::error::{Error, IoContext, IoOp, Result};
use crate::vfs::{Anchor, IoErrorKind, Vfs, join};

/// Anchors a database's directory. With `create`, a missing one is created first.
pub(crate) fn open_dir<V: Vfs>(fs: &V, dir: &str, create: bool) -> Result<(V, Anchor)> {
    if create && matches!(fs.list(dir), Err(error) if error.kind == IoErrorKind::NotFound) {
        fs.create_dir_all(dir).at("create directory", dir)?;
    }
    fs.anchor(dir).at(IoOp::Open.name(), dir)
}

/// Fails if `dir` lacks a database because a flash store has its name.
pub(in crate::engine) fn refuse_flash_store<V: Vfs>(fs: &V, dir: &str) -> Result<()> {
    match fs.size(&join(dir, nokv_formats::current::NAME)) {
        Err(error) if error.kind == IoErrorKind::FlashStore => Err(Error::io(IoOp::Open.name(), dir, error)),
        // The caller reports why there is no database.
        _ => Ok(()),
    }
}

pub(crate) fn take_lock<V: Vfs>(fs: &V, dir: &str) -> Result<V::Lock> {
    super::links::refuse_linked_tree(fs, dir)?;
    let path = join(dir, "LOCK");
    fs.lock(&path).map_err(|error| match error.kind {
        IoErrorKind::WouldBlock => {
            Error::Locked { file: path.clone(), pid: u32::try_from(error.code).ok().filter(|pid| *pid != 0) }
        }
        _ => Error::io("lock", &path, error),
    })
}

/// Syncs the directory entries of `dir` and its ancestors.
pub(crate) fn sync_parents<V: Vfs>(fs: &V, dir: &str) -> Result<()> {
    if !fs.capabilities().directory_sync {
        return Ok(());
    }
    let mut below = dir;
    while let Some((parent, _)) = crate::vfs::split(below).filter(|parts| !matches!(parts, ("", "." | "..")))
    {
        // An inaccessible ancestor was not created with `dir`, and neither were those above it.
        if !crate::vfs::sync_parent(fs, below)? {
            break;
        }
        below = parent;
    }
    Ok(())
}

/// Creates the table directory if it is missing. A copy of a database without tables may have lost the empty
/// directory.
pub(super) fn make_table_dir<V: Vfs>(fs: &V, dir: &str) -> Result<()> {
    let table_dir = join(dir, TABLE_DIR);
    match fs.list(&table_dir) {
        Ok(_) => Ok(()),
        Err(error) if error.kind == IoErrorKind::NotFound => {
            fs.create_dir_all(&table_dir).at("create directory", &table_dir)?;
            fs.sync_dir(dir).at(IoOp::Sync.name(), dir)
        }
        Err(error) => Err(Error::io("list", &table_dir, error)),
    }
}

pub(crate) fn list_or_empty<V: Vfs>(fs: &V, dir: &str) -> Result<Vec<crate::vfs::DirEntry>> {
    match fs.list(dir) {
        Ok(entries) => Ok(entries),
        Err(error) if error.kind == IoErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(Error::io("list", dir, error)),
    }
}
