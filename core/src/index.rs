//! The memtable index trait.

use alloc::sync::Arc;

use nokv_formats::{EntryRef, KeyRef, Seq, Version};

use crate::cursor::Cursor;

/// A sorted, concurrent, insert-only map from key to its entries.
///
/// Any number of threads insert and read at once. An entry is visible to a read that starts after its
/// `insert` returned; a read that runs beside it sees all of it or nothing. Nothing is ever removed: memory
/// goes when the last owner of the index and of its cursors goes. Range deletes never come here.
///
/// Keys sort as [`KeyRef`] does: by column family, then by their bytes. The package `nokv-conformance` checks
/// an implementation.
pub trait MemIndex: Send + Sync + Sized + 'static {
    /// Options for a new index.
    type Config: Clone + Send + Sync + 'static;

    /// Entries of one key, newest first (version descending, then seq descending).
    type Entries<'a>: Iterator<Item = EntryRef<'a>>
    where
        Self: 'a;

    /// A cursor over the whole index. Each seek or step sees all inserts that completed before it, and may
    /// see concurrent ones.
    type Cursor: Cursor + Send + 'static;

    /// An empty index that will hold about `bytes` of keys and values. That is no limit: inserts beyond it
    /// must succeed.
    fn new(config: &Self::Config, bytes: usize) -> Self;

    /// Adds an entry. No two entries of a key have the same version and seq. They arrive in any order.
    fn insert(&self, key: KeyRef<'_>, entry: &EntryRef<'_>);

    /// The entries of `key`.
    fn entries(&self, key: KeyRef<'_>) -> Self::Entries<'_>;

    /// May skip the entries that sort before `version` and `seq`: those of a higher version, and those of
    /// this version with a higher seq. Otherwise a read at an old snapshot visits every later write of its
    /// key.
    fn skip_entries(entries: &mut Self::Entries<'_>, version: Version, seq: Seq) {
        let _ = (entries, version, seq);
    }

    /// Hints at upcoming lookups or inserts of at most [`KEYS_MAX`](crate::prefetch::KEYS_MAX) keys, which
    /// the index may [prefetch](crate::prefetch).
    fn prefetch(&self, keys: &[KeyRef<'_>]) {
        let _ = keys;
    }

    /// A cursor that is not yet on a key.
    fn cursor(self: &Arc<Self>) -> Self::Cursor;

    /// Bytes of memory that the index holds, allocated but unused ones included. The engine flushes by this
    /// count. If an empty index already holds half of its size or more, the engine estimates the used part
    /// itself.
    fn memory_bytes(&self) -> usize;

    /// Whether [`MemIndex::prepare_memory`] has work.
    #[doc(hidden)]
    fn wants_memory(&self) -> bool {
        false
    }

    /// Faults in the memory for the next inserts, at most two arena chunks. Called on a background thread.
    #[doc(hidden)]
    fn prepare_memory(&self) {}

    /// How many entries it holds, counting every version and tombstone.
    fn len(&self) -> usize;

    /// True when it holds none.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }
}
