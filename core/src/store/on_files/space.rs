//! The space that a store keeps free, so that deletes can always be written and merged.
//!
//! A delete frees nothing until it is merged into the base, and each step of that writes before it unlinks.
//! So a write that would touch the reserve first merges everything into the base. If that does not help, only
//! deletes are accepted.

use super::FileStore;
use super::manifest::bytes_of;
use crate::error::{IoContext, Result};
use crate::vfs::Vfs;

impl<V: Vfs> FileStore<V> {
    /// Would the reserve still be free after a batch of `bytes`?
    pub(super) fn has_space(&self, bytes: usize, adds_data: bool) -> Result<bool> {
        let tree = &self.manifest.tree;
        let unit = self.files.fs.allocation_bytes().max(1);
        let memtable = (self.memtable.bytes() + bytes) as u64;
        // The log record; then the table, its last unit and a new log segment.
        let flush = bytes as u64 + memtable + 2 * unit;
        // The runs stay until the base holds a copy of all of them. One table of the base exists twice at a
        // time, and each may grow into another unit.
        let largest = tree.base.iter().map(|table| table.bytes).fold(self.limits.table_bytes, u64::max);
        let merge = bytes_of(&tree.runs) + memtable + largest + tree.base.len() as u64 * unit;
        // A new manifest and a new CURRENT.
        let manifest = self.manifest.bytes() / 2 + 2 * unit;
        // Lets many deletes share one merge when the storage is full.
        let deletes = if adds_data { 2 * unit + self.limits.storage_bytes / 64 } else { 0 };
        Ok(self.free_bytes(unit)? >= flush + merge + manifest + deletes)
    }

    fn free_bytes(&self, unit: u64) -> Result<u64> {
        let tables = self.manifest.tree.tables().map(|table| table.bytes);
        let files = tables.chain([self.log.bytes(), self.manifest.bytes(), unit]);
        let used: u64 = files.map(|bytes| bytes.next_multiple_of(unit)).sum();
        let free = self.files.fs.free_space(&self.files.dir).at("get free space of", &self.files.dir)?;
        Ok(free.min(self.limits.storage_bytes.saturating_sub(used)))
    }
}
