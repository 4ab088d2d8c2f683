//! The counterpart of `linux.rs` for macOS and other POSIX systems.
//!
//! On macOS, `fsync` stops at the drive's cache, and rustix calls just that. The standard library's [`File::sync_all`]
//! calls `fcntl(F_FULLFSYNC)` and reports its failure, so every sync here uses it. A repository test keeps the weaker
//! calls out of code that macOS compiles.

use std::fs::File;

use nokv_core::vfs::IoResult;

use super::{Name, from_io};

pub(super) fn sync_all(file: &File) -> IoResult<()> {
    file.sync_all().map_err(from_io)
}

pub(crate) fn sync_data(file: &File) -> IoResult<()> {
    sync_all(file)
}

/// There is no such call. Names are as durable as the file system makes them.
pub(super) const fn sync_file_system(_dir: &File) -> IoResult<()> {
    Ok(())
}

pub(crate) const fn reserve(_file: &File, _offset: u64, _len: u64) -> IoResult<bool> {
    Ok(false)
}

pub(super) const fn rename_noreplace(_from: &Name, _to: &Name) -> IoResult<bool> {
    Ok(false)
}
