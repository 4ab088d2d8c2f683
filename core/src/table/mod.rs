//! Tables: immutable sorted files.
//!
//! Flush, compaction and ingest write them with [`TableBuilder`]; reads, compaction and check use [`Table`].
//! The format is in `formats::{block, table, filter, table_props}`.
//!
//! 1. A table never changes once its builder has finished it.
//! 2. [`Table::new`] does no I/O. Index and filter are read and verified on first use, each block's checksum
//!    when it is read; a failed load is not remembered.
//! 3. A read that finds its block in the cache touches no file handle.
//! 4. No lock of this module is held across a sync; a lock is held across reads only while one table's index
//!    or filter is first loaded, and non-blocking reads never take that one.
//! 5. Indexes (`index_cache`) and filters (`filters`) that exceed their caches are evicted and reloaded in
//!    partitions.

mod block;
pub(crate) mod block_value;
mod build;
mod cache;
pub(crate) mod compress;
mod cursor;
pub(crate) mod family;
mod fetch;
mod files;
mod filters;
pub(crate) mod import;
mod index;
mod index_cache;
mod loan;
mod lookups;
mod lz4;
mod mapped;
mod open;
mod probe;
mod ring;
mod salvage;
mod sizes;
mod slots;
pub(crate) mod survey;
mod value_sizes;
pub(crate) mod values;
mod verify;
mod warm;

#[cfg(test)]
mod tests;

pub use block::Block;
pub(crate) use block::BlockOrigin;
pub use build::{TableBuilder, TableOptions};
pub use cache::{BlockCache, CacheStats, HitCount};
pub use compress::{Compression, is_available};
pub use cursor::{CursorOptions, TableCursor};
pub(crate) use cursor::{SeekStep, Walk};
pub use filters::{FilterCache, FilterStats};
pub use lookups::Lookups;
pub use open::Table;
pub(crate) use open::{read, read_footer, section_body};
pub(crate) use salvage::{Salvaged, salvage};
pub(crate) use slots::Part;

pub use crate::access::open_files::FileCache;
use crate::sync::{AtomicU64, Mutex, Ordering};

/// What the tables of a database share: cache, file handles, counters.
pub struct TableShared {
    pub(crate) cache: BlockCache,
    pub(crate) files: FileCache,
    pub(crate) filters: FilterCache,
    lookups: lookups::LookupCounters,
    indexes: Mutex<index_cache::IndexCache>,
    /// The bytes of all lenders. This lock is taken before those of the caches.
    lent: Mutex<usize>,
    next_key: AtomicU64,
}

impl TableShared {
    /// A block cache of `cache_bytes` (0 for none) and at most `max_open_files` cached handles.
    pub fn new(cache_bytes: usize, max_open_files: usize) -> Self {
        Self {
            cache: BlockCache::new(cache_bytes),
            files: FileCache::new(max_open_files),
            filters: FilterCache::new(0),
            lookups: lookups::LookupCounters::default(),
            indexes: Mutex::new(index_cache::IndexCache::default()),
            lent: Mutex::new(0),
            next_key: AtomicU64::new(1),
        }
    }

    /// Limits the memory of filters to `bytes`; 0 = no bound.
    #[must_use]
    pub fn with_filter_bytes(mut self, bytes: usize) -> Self {
        self.filters = FilterCache::new(bytes);
        self
    }

    /// The filters in memory.
    pub fn filters(&self) -> &FilterCache {
        &self.filters
    }

    /// Look-ups in filters and indexes since the open.
    pub fn lookups(&self) -> Lookups {
        self.lookups.sum()
    }

    /// The block cache.
    pub fn cache(&self) -> &BlockCache {
        &self.cache
    }

    /// The open file handles.
    pub fn files(&self) -> &FileCache {
        &self.files
    }

    /// Bytes that indexes and range deletes of loaded tables hold, out of the block cache's capacity. Filters
    /// are counted by [`FilterCache::stats`].
    pub fn pinned_bytes(&self) -> usize {
        self.indexes.lock().bytes()
    }

    /// A unique cache key for an open table or an index partition. Table numbers will not do: databases may
    /// share a cache, and repair may reuse a number.
    pub(crate) fn new_key(&self) -> u64 {
        self.next_key.fetch_add(1, Ordering::Relaxed)
    }
}
