//! Opens the files of tables for the [`FileCache`](super::FileCache).

use alloc::sync::Arc;

use super::TableShared;
use crate::access::budget::Loader;
use crate::vfs::{IoResult, OpenMode, Vfs, VfsFile, can_overlap_reads};

/// Opens the file of a table. Cursors read ahead by themselves.
pub(super) fn open_table<V: Vfs>(fs: &V, path: &str) -> IoResult<Arc<dyn VfsFile>> {
    let file = fs.open(path, OpenMode::Read)?;
    file.expect_random_reads();
    Ok(Arc::new(file))
}

/// A table whose file is not open. It may be deleted at any time.
pub(super) struct ClosedTable<V> {
    fs: V,
    path: alloc::string::String,
    shared: Arc<TableShared>,
    key: u64,
    removals: u64,
}

impl<V: Vfs> ClosedTable<V> {
    /// Creates a loader for a closed table. Returns `None` unless an open file shows that reads can overlap.
    pub fn of(fs: &V, path: &str, shared: &Arc<TableShared>, key: u64) -> Option<Self> {
        let overlaps = can_overlap_reads(&*shared.files.any()?);
        let removals = shared.files.removals();
        overlaps.then(|| Self { fs: fs.clone(), path: path.into(), shared: shared.clone(), key, removals })
    }
}

impl<V: Vfs> Loader for ClosedTable<V> {
    fn with_file(&self, work: &mut dyn FnMut(&dyn VfsFile) -> bool) -> bool {
        let file =
            self.shared.files.get_unpinned(self.key, self.removals, || open_table(&self.fs, &self.path));
        file.is_ok_and(|file| work(&*file))
    }
}
