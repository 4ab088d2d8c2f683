//! Point lookup.

use alloc::sync::Arc;
use core::ops::ControlFlow;

use nokv_formats::block::HEADER_BYTES;
use nokv_formats::{EntryRef, KeyRef};

use super::block::Block;
use super::filters::Residency;
use super::lookups::Lookups;
use super::open::Table;
use super::slots::{BlockSlot, Part};
use crate::error::Result;
use crate::prefetch;
use crate::read::budget::ReadTier;
use crate::vfs::Vfs;

impl<V: Vfs> Table<V> {
    /// Adds a read's counts to the counters shared by all tables.
    #[inline]
    pub(crate) fn count_lookups(&self, counts: &Lookups) {
        self.shared.lookups.add(counts);
    }

    /// Prefetches the filter's cache line for a lookup.
    #[inline]
    pub(crate) fn prefetch_filter(&self, key_hash: u64) {
        if let Some(Residency::Stays(filter)) = self.loaded.get().map(|loaded| &loaded.filter) {
            prefetch::start_of(filter.words_of(key_hash));
        }
    }

    /// The cache slot for the block of `key`, unless a pinned filter excludes the key.
    #[inline]
    pub(crate) fn likely_slot(&self, key: KeyRef<'_>, key_hash: u64) -> Option<&BlockSlot> {
        let loaded = self.loaded.get()?;
        if matches!(&loaded.filter, Residency::Stays(filter) if !filter.may_contain(key_hash)) {
            return None;
        }
        loaded.cached.of(loaded.index.find(key)).inspect(|slot| prefetch::start_of(*slot))
    }

    /// Visits the entries of `key`, newest first, until `visit` breaks. Each comes with its block, so that the
    /// caller can pin the value with [`Block::range_of`] instead of copying it. `key_hash` is
    /// `formats::key::key_hash` of the key. This probes the filter, so [`Table::may_contain`] is unnecessary.
    ///
    /// # Errors
    /// `Corrupt`, `Unsupported` (a codec that is not compiled in), `Io`.
    pub fn find(
        &self,
        key: KeyRef<'_>,
        key_hash: u64,
        visit: &mut dyn FnMut(EntryRef<'_>, &Arc<Block>) -> ControlFlow<()>,
    ) -> Result<()> {
        self.find_from(key, key_hash, ReadTier::Disk, visit)
    }

    /// As [`Table::find`], reading only from `tier`.
    pub(crate) fn find_from(
        &self,
        key: KeyRef<'_>,
        key_hash: u64,
        tier: ReadTier,
        visit: &mut dyn FnMut(EntryRef<'_>, &Arc<Block>) -> ControlFlow<()>,
    ) -> Result<()> {
        let mut counts = Lookups::default();
        let found = self.find_counted(key, key_hash, &mut counts, tier, visit);
        self.count_lookups(&counts);
        found
    }

    /// As [`Table::find`], for a caller that asks several tables; it passes the sum to [`Table::count_lookups`].
    #[inline]
    pub(crate) fn find_counted(
        &self,
        key: KeyRef<'_>,
        key_hash: u64,
        counts: &mut Lookups,
        tier: ReadTier,
        visit: &mut dyn FnMut(EntryRef<'_>, &Arc<Block>) -> ControlFlow<()>,
    ) -> Result<()> {
        let loaded = self.loaded_from(tier)?;
        if !self.filter_allows(loaded, key_hash, counts, tier)? {
            return Ok(());
        }
        counts.indexes += 1;
        let mut i = loaded.block_of(key);
        if i >= loaded.index.blocks() {
            return Ok(());
        }
        loaded.prefetch(i, Part::End);
        let mut block = self.block(loaded, i, tier)?;
        let damaged = |i, m| match self.block_extent(loaded, i) {
            Ok((offset, _)) => self.origin(offset).malformed(m),
            Err(e) => e,
        };
        let found = block.find(key, key_hash).map_err(|m| damaged(i, m))?;
        let Some(mut entry) = found else { return Ok(()) };
        loop {
            if visit(self.stamped(block.view().view(&entry)), &block).is_break() {
                return Ok(());
            }
            let mut at = entry.next();
            if at == block.layout().entries_end() {
                // More versions of the key may follow in the next block.
                i += 1;
                if !loaded.index.continues(i) {
                    return Ok(());
                }
                block = self.block(loaded, i, tier)?;
                at = HEADER_BYTES;
            } else if !block.view().is_older(at) {
                return Ok(());
            }
            entry = block.view().entry(at).map_err(|m| damaged(i, m))?;
        }
    }
}
