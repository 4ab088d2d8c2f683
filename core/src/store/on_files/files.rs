//! The directory of a store.

use alloc::string::String;

use nokv_formats::{TableId, names};

use crate::engine::{TABLE_DIR, list_or_empty};
use crate::error::{Error, IoContext, IoOp, Result};
use crate::manifest::current_file::sync_dir;
use crate::vfs::{Vfs, join};

/// How much of the log or the manifest is read at once.
pub(super) const WINDOW_BYTES: usize = 1024;

pub(super) struct Files<V> {
    pub fs: V,
    pub dir: String,
}

impl<V: Vfs> Files<V> {
    pub fn path(&self, name: &str) -> String {
        join(&self.dir, name)
    }

    pub fn table_path(&self, id: TableId) -> String {
        join(&self.path(TABLE_DIR), &names::table(id))
    }

    /// Makes the names in `dir` durable.
    pub fn sync_dir(&self, dir: &str) -> Result<()> {
        sync_dir(&self.fs, dir)
    }

    /// Unlinks the files of `dir` whose names `is_garbage` selects.
    pub fn remove(&self, dir: &str, is_garbage: &dyn Fn(&str) -> bool) -> Result<()> {
        for entry in list_or_empty(&self.fs, dir)? {
            if !entry.is_dir && is_garbage(&entry.name) {
                let path = join(dir, &entry.name);
                self.fs.unlink(&path).at(IoOp::Unlink.name(), &path)?;
            }
        }
        Ok(())
    }
}

/// The error for a file in which the engine has stored something that a store cannot keep.
pub(super) fn needs_engine(file: &str) -> Error {
    Error::Unsupported { what: "the full engine".into(), file: file.into() }
}
