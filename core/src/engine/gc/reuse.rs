//! Changes the expiry of a separated value by writing its pointer again, so several entries can share one record.
//!
//! 1. GC must not remove a segment between the lookup of a pointer and its publication. A job that starts later waits
//!    for the writer, which is in flight. In a bucket that has a job already, the value is copied instead.
//! 2. A table or memtable counts a shared record once. The sum over all of them can exceed a segment's size until
//!    compaction drops the older entries, which only delays the segment's collection.

use alloc::collections::BTreeSet;

use nokv_formats::batch::Op;
use nokv_formats::{KeyRef, Kind, ValuePtr, Version};

use crate::engine::{Engine, ReadMode, Separated};
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::vfs::Vfs;
use crate::write::WriteBatch;

/// The right to reuse pointers in a batch. Keep it until that batch is published or given up.
pub struct ValueReuse<'e, V: Vfs, I: MemIndex> {
    engine: &'e Engine<V, I>,
    collected_buckets: BTreeSet<u16>,
    _in_flight: Separated<'e, V, I>,
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Prepares changes of expiry that write no value.
    #[doc(hidden)]
    pub fn reuse_values(&self) -> ValueReuse<'_, V, I> {
        // ORDER: register first. A job reserves its buckets before it takes its barrier.
        let in_flight = self.register_in_flight();
        ValueReuse { engine: self, collected_buckets: self.gc.reserved_buckets(), _in_flight: in_flight }
    }
}

impl<V: Vfs, I: MemIndex> ValueReuse<'_, V, I> {
    /// Adds a write of the key's latest value with another expiry. The batch needs a precondition that the key is
    /// unchanged. `mode` only says whether the call may wait.
    ///
    /// # Errors
    /// [`Error::Conflict`] if the key does not exist; read errors.
    pub fn set_expiry(
        &self,
        batch: &mut WriteBatch,
        mode: ReadMode<'_, V, I>,
        key: KeyRef<'_>,
        expires_at: u64,
    ) -> Result<()> {
        // A snapshot may hold a pointer that GC has since moved.
        let mode = if matches!(mode, ReadMode::At(_)) { ReadMode::Latest } else { mode };
        let mut hit = self.engine.get_unread_in(mode, key, Version::MAX)?.ok_or(Error::Conflict)?;
        // The record names its version, so only that of a plain write fits the new entry.
        let is_reusable = hit.kind == Kind::Pointer
            && hit.version == Version::MAX
            && ValuePtr::decode(&hit.value).is_ok_and(|ptr| !self.collected_buckets.contains(&ptr.bucket));
        if !is_reusable {
            hit = self.engine.get_with_expired_in(mode, key, Version::MAX)?.ok_or(Error::Conflict)?;
        }
        let kind = if is_reusable { Kind::Pointer } else { Kind::Put };
        batch.push(&Op { kind, key, version: Version::MAX, meta: hit.meta, expires_at, value: &hit.value })
    }
}
