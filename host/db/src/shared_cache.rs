//! One cache budget for several databases.

use std::sync::Arc;

use nokv_core::table::TableShared;
use nokv_core::{MemIndex, Result, Vfs};

use super::{Db, Options, StdFs};

/// The block cache, Bloom filters and open SSTable files of several databases. Busy ones get what idle ones
/// do not use. Clones are the same cache.
///
/// A database that is opened through it ignores its own `block_cache_bytes`, `bloom_cache_bytes` and
/// `open_files_max`, and its cache statistics describe the whole cache.
///
/// ```
/// # use nokv_db as nokv;
/// # fn main() -> nokv::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// use nokv::{Options, SharedCache};
/// let cache = SharedCache::new(&Options { block_cache_bytes: 64 << 20, ..Options::default() });
/// let orders = cache.open(Options::new(dir.path().join("orders")))?;
/// let users = cache.open(Options::new(dir.path().join("users")))?;
/// # orders.close().and(users.close())
/// # }
/// ```
#[derive(Clone)]
pub struct SharedCache {
    pub(crate) tables: Arc<TableShared>,
    open_files_max: usize,
}

impl std::fmt::Debug for SharedCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SharedCache").field("blocks", &self.tables.cache().stats()).finish_non_exhaustive()
    }
}

impl SharedCache {
    /// An empty cache with the `block_cache_bytes`, `bloom_cache_bytes` and `open_files_max` of `limits`.
    pub fn new(limits: &Options) -> Self {
        let tables = TableShared::new(limits.block_cache_bytes, limits.open_files_max);
        let tables = Arc::new(tables.with_filter_bytes(limits.bloom_cache_bytes));
        Self { tables, open_files_max: limits.open_files_max }
    }

    /// Like [`Db::open`], with this cache.
    ///
    /// # Errors
    /// As [`Db::open`].
    #[cfg_attr(not(debug_assertions), inline)]
    pub fn open(&self, options: Options) -> Result<Db> {
        self.open_on(StdFs::new(), options)
    }

    /// Like [`Db::open_on`], with this cache.
    ///
    /// # Errors
    /// As [`Db::open`].
    pub fn open_on<V: Vfs>(&self, fs: V, options: Options) -> Result<Db<V>> {
        self.open_with(fs, options.builtin_index()?, options)
    }

    /// Like [`Db::open_with`], with this cache.
    ///
    /// # Errors
    /// As [`Db::open`].
    pub fn open_with<V: Vfs, I: MemIndex>(
        &self,
        fs: V,
        index: I::Config,
        options: Options,
    ) -> Result<Db<V, I>> {
        let options = Options {
            block_cache_bytes: self.tables.cache().capacity(),
            bloom_cache_bytes: self.tables.filters().bound(),
            open_files_max: self.open_files_max,
            ..options
        };
        Db::open_in(self, fs, index, options)
    }
}
