//! Data blocks from a file system that maps its tables. See [`VfsFile::map_for_reading`].
//!
//! The map only replaces a read call and its copy. A block is verified each time that it is taken from the
//! map, because the system may have read it from the disk again. Nothing keeps a reference into the map, so
//! it ends with its file handle.

use alloc::sync::Arc;

use super::open::Table;
use crate::access::budget::ReadTier;
use crate::error::Result;
use crate::prefetch;
use crate::vfs::{Vfs, VfsFile};

/// The open file of a mapped table.
pub(super) struct MappedFile(Arc<dyn VfsFile>);

impl MappedFile {
    /// Returns `len` mapped bytes at `offset`, or `None` if this handle has no map of them. A read call then
    /// finds out why.
    #[inline]
    pub(super) fn bytes_at(&self, offset: u64, len: usize) -> Option<&[u8]> {
        let bytes = self.0.map_for_reading()?.get(usize::try_from(offset).ok()?..)?.get(..len)?;
        prefetch::bytes(bytes);
        Some(bytes)
    }
}

impl<V: Vfs> Table<V> {
    /// The table's file, if a read from `tier` is to use its map. A page fault can wait for the disk, so a
    /// non-blocking read never does.
    #[inline]
    pub(super) fn mapped_file(&self, tier: ReadTier) -> Result<Option<MappedFile>> {
        if tier == ReadTier::Disk && self.loaded.get().is_some_and(|loaded| loaded.is_mapped) {
            return self.file().map(|file| Some(MappedFile(file)));
        }
        Ok(None)
    }
}
