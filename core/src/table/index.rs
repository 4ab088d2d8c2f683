//! A table's index in memory: whole, or in partitions that are read on demand. `index_cache` has the limits.
//!
//! Readers see no difference, because a whole index is one partition. Block numbers are always those of the
//! table.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::{Deref, Range};

use nokv_formats::table::{Footer, Index, IndexPartitions};
use nokv_formats::{KeyBuf, KeyRef, Malformed};

use super::TableShared;
use super::lookups::Lookups;
use super::open::Table;
use super::ring::{Cached, Slots};
use super::slots::{BlockHint, BlockSlot, BlockSlots};
use crate::access::budget::ReadTier;
use crate::error::{Error, Result};
use crate::vfs::Vfs;

/// Blocks per index partition. A partition then takes about as much memory as one block. Unit tests use
/// fewer, to cross more boundaries.
const PARTITION_BLOCKS: usize = if cfg!(test) { 3 } else { 64 };
/// The memory of one block's entry and cache slot, without its separator.
const ENTRY_BYTES: usize = 20 + size_of::<BlockSlot>();

/// The index entries and cache slots of consecutive blocks.
pub(super) struct Partition {
    pub(super) first: usize,
    index: Index,
    /// Whether the block after the last one starts with that one's last key.
    is_continued: bool,
    /// Whether it stays in memory as long as its table.
    pub(super) is_pinned: bool,
    /// Whether it displaced another partition. It will then probably be evicted before its blocks are read
    /// again.
    pub(super) is_contended: bool,
    /// The cache slots of its blocks, numbered from `first`.
    pub(super) cached: Arc<BlockSlots>,
}

impl Partition {
    #[inline]
    pub(super) fn blocks(&self) -> Range<usize> {
        self.first..self.first + self.index.blocks()
    }

    /// The first of its blocks that may hold `key` or a later key, or the end of [`Partition::blocks`].
    #[inline]
    pub(super) fn find(&self, key: KeyRef<'_>) -> usize {
        self.first + self.index.find_with_prefetch(key, |near| self.cached.prefetch(near))
    }

    /// Prefetches what [`Partition::find`] reads last.
    #[inline]
    pub(super) fn prefetch_search(&self, key: KeyRef<'_>) {
        if let Some(words) = self.index.words_near(key) {
            crate::prefetch::start_of(words);
        }
    }

    /// The offset and stored length of block `i`.
    #[inline]
    pub(super) fn extent(&self, i: usize) -> Option<(u64, u64)> {
        self.index.block(i.checked_sub(self.first)?)
    }

    /// See [`Index::continues`]. `i` is one of its blocks, or the next.
    #[inline]
    pub(super) fn continues(&self, i: usize) -> bool {
        if i == self.blocks().end { self.is_continued } else { self.index.continues(i - self.first) }
    }

    /// See [`Index::key_behind`].
    pub(super) fn key_behind(&self, i: usize) -> Option<KeyBuf> {
        self.index.key_behind(i.checked_sub(self.first)?)
    }

    #[inline]
    pub(super) fn slot(&self, i: usize) -> Option<&BlockSlot> {
        self.cached.of(i.wrapping_sub(self.first))
    }

    /// Where block `i` lies in memory, if it is one of this partition's, and cached.
    #[inline]
    pub(super) fn hint(&self, i: usize) -> BlockHint {
        self.slot(i).map_or(BlockHint::NONE, BlockSlot::hint)
    }

    fn memory_bytes(&self) -> usize {
        size_of::<Cached<Self>>() + self.index.memory_bytes() + self.cached.memory_bytes()
    }
}

pub(super) enum TableIndex {
    Whole(Partition),
    Partitioned(Partitioned),
}

pub(super) struct Partitioned {
    layout: IndexPartitions,
    /// Where the index starts in the file.
    offset: u64,
    slots: Arc<Slots<Partition>>,
}

impl TableIndex {
    /// Decodes the verified index section `body`.
    pub(super) fn new(
        body: &[u8],
        footer: &Footer,
        shared: &TableShared,
    ) -> core::result::Result<Self, Malformed> {
        let layout = IndexPartitions::new(body, footer.blocks_end, PARTITION_BLOCKS)?;
        let whole_bytes = layout.blocks().saturating_mul(ENTRY_BYTES).saturating_add(body.len());
        if layout.blocks() > 0 && !shared.may_pin_index(whole_bytes) {
            let slots = Slots::new(layout.top().blocks());
            return Ok(Self::Partitioned(Partitioned { layout, offset: footer.index().start, slots }));
        }
        let index = Index::decode(body, footer.blocks_end)?;
        let cached = shared.cache.slots(shared.new_key(), index.blocks());
        Ok(Self::Whole(Partition {
            first: 0,
            index,
            is_continued: false,
            is_pinned: true,
            is_contended: false,
            cached,
        }))
    }

    /// The number of data blocks.
    #[inline]
    pub(super) fn blocks(&self) -> usize {
        match self {
            Self::Whole(whole) => whole.index.blocks(),
            Self::Partitioned(parts) => parts.layout.blocks(),
        }
    }

    #[inline]
    pub(super) const fn whole(&self) -> Option<&Partition> {
        if let Self::Whole(whole) = self { Some(whole) } else { None }
    }

    pub(super) fn slots(&self) -> Option<&Slots<Partition>> {
        if let Self::Partitioned(parts) = self { Some(&parts.slots) } else { None }
    }

    /// The partitions in memory, each with the separator before its first block.
    pub(super) fn resident(&self) -> Vec<(Option<KeyBuf>, PartitionRef<'_>)> {
        match self {
            Self::Whole(whole) => Vec::from([(None, PartitionRef::Whole(whole))]),
            Self::Partitioned(Partitioned { layout, slots, .. }) => {
                let before = |first: usize| layout.top().key_behind(layout.of_block(first).checked_sub(1)?);
                slots.resident().map(|part| (before(part.value.first), PartitionRef::Cached(part))).collect()
            }
        }
    }

    /// The memory that cannot be evicted.
    pub(super) fn pinned_bytes(&self) -> usize {
        match self {
            Self::Whole(whole) => whole.memory_bytes(),
            Self::Partitioned(parts) => parts.layout.memory_bytes() + parts.slots.memory_bytes(),
        }
    }
}

/// A partition in use. Eviction does not invalidate it.
pub(super) enum PartitionRef<'t> {
    Whole(&'t Partition),
    Cached(Arc<Cached<Partition>>),
}

impl Deref for PartitionRef<'_> {
    type Target = Partition;

    #[inline]
    fn deref(&self) -> &Partition {
        match self {
            Self::Whole(whole) => whole,
            Self::Cached(cached) => &cached.value,
        }
    }
}

/// A table with its index.
pub(super) struct Open<'t, V: Vfs> {
    pub(super) table: &'t Table<V>,
    pub(super) index: &'t TableIndex,
}

/// Gets the partitions of one table for one reader, and keeps the last.
pub(super) struct IndexReader {
    pub(super) tier: ReadTier,
    fills_cache: bool,
    last: Option<Arc<Cached<Partition>>>,
}

impl IndexReader {
    #[inline]
    pub(super) const fn new(tier: ReadTier, fills_cache: bool) -> Self {
        Self { tier, fills_cache, last: None }
    }

    /// Releases the partition that it keeps.
    #[inline]
    pub(super) fn reset(&mut self) {
        self.last = None;
    }

    /// The partition that lists block `i`.
    #[inline]
    pub(super) fn of_block<'t, V: Vfs>(&mut self, open: &Open<'t, V>, i: usize) -> Result<PartitionRef<'t>> {
        match open.index {
            TableIndex::Whole(whole) => Ok(PartitionRef::Whole(whole)),
            TableIndex::Partitioned(parts) => self.get(open.table, parts, parts.layout.of_block(i)),
        }
    }

    /// The partition in which to search for `key`.
    #[inline]
    pub(super) fn of_key<'t, V: Vfs>(
        &mut self,
        open: &Open<'t, V>,
        key: KeyRef<'_>,
    ) -> Result<PartitionRef<'t>> {
        match open.index {
            TableIndex::Whole(whole) => Ok(PartitionRef::Whole(whole)),
            TableIndex::Partitioned(parts) => self.get(open.table, parts, parts.layout.top().find(key)),
        }
    }

    /// See [`Index::find`].
    #[inline]
    pub(super) fn find<V: Vfs>(&mut self, open: &Open<'_, V>, key: KeyRef<'_>) -> Result<usize> {
        Ok(self.of_key(open, key)?.find(key))
    }

    /// See [`Index::continues`].
    #[inline]
    pub(super) fn continues<V: Vfs>(&mut self, open: &Open<'_, V>, i: usize) -> Result<bool> {
        match &self.last {
            Some(last) if last.value.blocks().end == i => Ok(last.value.is_continued),
            _ => Ok(self.of_block(open, i)?.continues(i)),
        }
    }

    /// Partition `n`, or the last one if there are fewer.
    fn get<V: Vfs>(
        &mut self,
        table: &Table<V>,
        parts: &Partitioned,
        n: usize,
    ) -> Result<PartitionRef<'static>> {
        let n = n.min(parts.layout.top().blocks() - 1);
        let last = self.last.take().filter(|last| last.value.first == parts.layout.blocks_of(n).start);
        let cached = match last.or_else(|| parts.slots.get(n)) {
            Some(cached) => cached,
            None => self.read(table, parts, n)?,
        };
        Ok(PartitionRef::Cached(self.last.insert(cached).clone()))
    }

    fn read<V: Vfs>(
        &self,
        table: &Table<V>,
        parts: &Partitioned,
        n: usize,
    ) -> Result<Arc<Cached<Partition>>> {
        let layout = &parts.layout;
        let shared = &table.shared;
        let offset = parts.offset + layout.extent(n).start as u64;
        let stored = table.read_stored(offset, layout.extent(n).len(), self.tier)?;
        let index = layout.decode(n, &stored).map_err(|m| Error::malformed(table.path(), offset, m))?;

        let partition = Partition {
            first: layout.blocks_of(n).start,
            cached: shared.cache.slots(shared.new_key(), if self.fills_cache { index.blocks() } else { 0 }),
            index,
            is_continued: layout.top().continues(n + 1),
            is_pinned: false,
            is_contended: shared.evicts_partitions(),
        };
        let bytes = partition.memory_bytes();
        let cached = Cached::new(partition, bytes);

        if self.fills_cache {
            shared.cache_partition(&parts.slots, n, &cached);
            shared.lookups.add(&Lookups { index_misses: 1, ..Lookups::default() });
        }
        Ok(cached)
    }
}
