//! Point lookup.

use alloc::sync::Arc;
use core::ops::ControlFlow;

use nokv_formats::block::HEADER_BYTES;
use nokv_formats::{EntryRef, KeyRef};

use super::block::Block;
use super::filters::{Probe, TableFilter};
use super::index::{IndexReader, Partition};
use super::lookups::Lookups;
use super::open::Table;
use super::slots::{BlockSlot, Part};
use crate::access::budget::ReadTier;
use crate::error::Result;
use crate::prefetch;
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
        if let Some(TableFilter::Pinned(filter)) = self.filter.get() {
            prefetch::start_of(filter.words_of(key_hash));
        }
    }

    #[inline]
    pub(super) fn whole_index(&self) -> Option<&Partition> {
        self.loaded.get()?.index.whole()
    }

    /// The cache slot for the block of `key`, unless a pinned filter excludes the key.
    #[inline]
    pub(crate) fn likely_slot(&self, key: KeyRef<'_>, key_hash: u64) -> Option<&BlockSlot> {
        let whole = self.whole_index()?;
        if matches!(self.filter.get(), Some(TableFilter::Pinned(filter)) if !filter.may_contain(key_hash)) {
            return None;
        }
        whole.slot(whole.find(key)).inspect(|slot| prefetch::start_of(*slot))
    }

    /// Visits the entries of `key`, newest first, until `visit` breaks. Each comes with its block, so that
    /// the caller can pin the value with [`Block::range_of`] instead of copying it. `key_hash` is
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

    /// As [`Table::find`], for a caller that asks several tables; it passes the sum to
    /// [`Table::count_lookups`].
    #[inline]
    pub(crate) fn find_counted(
        &self,
        key: KeyRef<'_>,
        key_hash: u64,
        counts: &mut Lookups,
        tier: ReadTier,
        visit: &mut dyn FnMut(EntryRef<'_>, &Arc<Block>) -> ControlFlow<()>,
    ) -> Result<()> {
        self.search(key, key_hash, counts, tier, visit).inspect_err(|error| self.note_error(error))
    }

    #[inline]
    fn search(
        &self,
        key: KeyRef<'_>,
        key_hash: u64,
        counts: &mut Lookups,
        tier: ReadTier,
        visit: &mut dyn FnMut(EntryRef<'_>, &Arc<Block>) -> ControlFlow<()>,
    ) -> Result<()> {
        let probe = self.probe_filter(key_hash, counts, tier)?;
        if matches!(probe, Probe::Absent) {
            return Ok(());
        }

        counts.indexes += 1;
        let open = self.open(tier)?;
        let mut reader = IndexReader::new(tier, true);
        let mut partition = reader.of_key(&open, key)?;
        let mut i = partition.find(key);
        if i >= partition.blocks().end {
            return Ok(());
        }

        partition.hint(i).prefetch(Part::End);
        let (mut block, first) = self.find_in_block(&partition, i, (key, key_hash), tier)?;
        let Some(mut entry) = first else {
            probe.note_wasted_search();
            return Ok(());
        };

        loop {
            if visit(self.stamped(block.view().view(&entry)), &block).is_break() {
                return Ok(());
            }

            let mut at = entry.next();
            if at == block.layout().entries_end() {
                // More versions of the key may follow in the next block.
                i += 1;
                if !partition.continues(i) {
                    return Ok(());
                }
                partition = reader.of_block(&open, i)?;
                block = self.block(&partition, i, tier)?;
                at = HEADER_BYTES;
            } else if !block.view().is_older(at) {
                return Ok(());
            }
            entry = block.view().entry(at).map_err(|m| self.damaged(&partition, i, m))?;
        }
    }
}
