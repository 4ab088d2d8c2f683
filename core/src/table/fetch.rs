//! How a table gets a data block: from the cache, or else from its file.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use nokv_formats::block::{Entry, Layout};
use nokv_formats::{KeyRef, Malformed};

use super::block::{Block, VerifiedBlock, reserve_block};
use super::cache::Eviction;
use super::index::Partition;
use super::open::Table;
use super::slots::BlockSlot;
use crate::access::budget::ReadTier;
use crate::error::{Error, Result};
use crate::planted::{self, Bug};
use crate::sync::Held;
use crate::vfs::Vfs;

/// Maximum size of one read of neighbouring blocks.
const COALESCED_READ_BYTES_MAX: u64 = 128 << 10;

/// Blocks up to this size are read onto the stack. That covers compressed blocks of the default size.
const STACK_BYTES: usize = if cfg!(feature = "std") { 3840 } else { 0 };

/// The stored bytes of consecutive blocks.
pub(super) struct Run {
    offset: u64,
    stored: Vec<u8>,
}

enum Decoded {
    Whole(Arc<Block>),
    /// See [`VerifiedBlock::decode_up_to`].
    UpToKey(Arc<Block>, Option<Entry>),
}

#[inline]
fn slot_number(partition: &Partition, block: usize) -> usize {
    (block - partition.first) & !usize::from(planted::is(Bug::CacheKeysCollide))
}

/// Refuses a block's first miss in a partition that will probably be evicted before the block is read again.
fn is_refused_early(partition: &Partition, i: usize) -> bool {
    partition.is_contended && partition.slot(i).is_some_and(BlockSlot::note_first_miss)
}

impl<V: Vfs> Table<V> {
    /// Where block `i` lies, and how long it is as stored.
    pub(super) fn block_extent(&self, partition: &Partition, i: usize) -> Result<(u64, usize)> {
        let extent = partition.extent(i).and_then(|(at, len)| Some((at, usize::try_from(len).ok()?)));
        extent.ok_or_else(|| Error::corrupt(self.path(), 0, "the block number is out of range"))
    }

    /// The error for malformed bytes in block `i`.
    #[cold]
    pub(super) fn damaged(&self, partition: &Partition, i: usize, malformed: Malformed) -> Error {
        self.block_extent(partition, i)
            .map_or_else(|e| e, |(offset, _)| self.origin(offset).malformed(malformed))
    }

    /// Checks that the block and the index agree on whether its first key continues from the previous block.
    pub(super) fn check_continuation(
        &self,
        partition: &Partition,
        i: usize,
        offset: u64,
        layout: &Layout,
    ) -> Result<()> {
        if layout.continues() == partition.continues(i) {
            return Ok(());
        }
        Err(Error::corrupt(self.path(), offset, "block and index disagree on the first key"))
    }

    #[inline]
    pub(super) fn cached(&self, partition: &Partition, i: usize) -> Option<Held<Block>> {
        self.shared.cache.get(&partition.cached, slot_number(partition, i), self.level() == 0)
    }

    /// Offers block `i`, which was missed, to the cache.
    pub(super) fn cache(&self, partition: &Partition, i: usize, block: Arc<Block>) -> Arc<Block> {
        if is_refused_early(partition, i) {
            return block;
        }
        self.shared.cache.offer(&partition.cached, slot_number(partition, i), block)
    }

    /// Block `i`, from the cache or else from the file, and the first entry of `key` in it. A block that the
    /// cache refuses may hold nothing but that key's entries.
    #[inline]
    pub(super) fn find_in_block(
        &self,
        partition: &Partition,
        i: usize,
        (key, key_hash): (KeyRef<'_>, u64),
        tier: ReadTier,
    ) -> Result<(Held<Block>, Option<Entry>)> {
        let block = match self.cached(partition, i) {
            Some(block) => block,
            None => match self.read_block(partition, i, Some(key), tier)? {
                Decoded::Whole(block) => Held::from(block),
                Decoded::UpToKey(block, entry) => return Ok((Held::from(block), entry)),
            },
        };
        let entry = block.find(key, key_hash).map_err(|m| self.damaged(partition, i, m))?;
        Ok((block, entry))
    }

    /// Block `i`, from the cache or else from the file.
    #[inline]
    pub(super) fn block(&self, partition: &Partition, i: usize, tier: ReadTier) -> Result<Held<Block>> {
        if let Some(block) = self.cached(partition, i) {
            return Ok(block);
        }
        let (Decoded::Whole(block) | Decoded::UpToKey(block, _)) =
            self.read_block(partition, i, None, tier)?;
        Ok(Held::from(block))
    }

    /// Reads block `i`, which was missed. It is decoded whole, unless the reader wants `only_key`.
    #[cold]
    fn read_block(
        &self,
        partition: &Partition,
        i: usize,
        only_key: Option<KeyRef<'_>>,
        tier: ReadTier,
    ) -> Result<Decoded> {
        if let Some(block) = self.read_with_neighbours(partition, i, tier)? {
            return Ok(Decoded::Whole(block));
        }
        let (offset, len) = self.block_extent(partition, i)?;
        let origin = self.origin(offset);
        let decode = |stored: &[u8]| self.decode(partition, i, VerifiedBlock::new(stored, origin)?, only_key);

        if let Some(file) = self.mapped_file(tier)?
            && let Some(stored) = file.bytes_at(offset, len)
        {
            return decode(stored);
        }
        if let Some(stored) = [0; STACK_BYTES].get_mut(..len) {
            self.read_at(offset, stored, tier)?;
            return decode(stored);
        }

        // A block of this size is probably not compressed, and then takes the buffer over.
        let block = Block::load(self.read_stored(offset, len, tier)?, origin)?;
        self.check_continuation(partition, i, offset, block.layout())?;
        Ok(Decoded::Whole(self.cache(partition, i, Arc::new(block))))
    }

    /// Decodes block `i`, and caches it if it is admitted. It asks the cache first, because a refused block
    /// need only be decompressed up to `only_key`.
    fn decode(
        &self,
        partition: &Partition,
        i: usize,
        verified: VerifiedBlock<'_>,
        only_key: Option<KeyRef<'_>>,
    ) -> Result<Decoded> {
        let cache = &self.shared.cache;
        let slot = slot_number(partition, i);
        let is_admitted =
            !is_refused_early(partition, i) && cache.admits(&partition.cached, slot, verified.memory_bytes());
        let (offset, _) = self.block_extent(partition, i)?;

        if let Some(key) = only_key
            && !is_admitted
            && verified.can_stop_early()
        {
            let (block, entry) = verified.decode_up_to(key)?;
            self.check_continuation(partition, i, offset, block.layout())?;
            return Ok(Decoded::UpToKey(Arc::new(block), entry));
        }

        let block = Arc::new(verified.decode(Vec::new())?);
        self.check_continuation(partition, i, offset, block.layout())?;
        Ok(Decoded::Whole(if is_admitted { cache.offer(&partition.cached, slot, block) } else { block }))
    }

    /// Reads block `i` with its neighbours if the cache has space for them. A corrupt neighbour is ignored
    /// until a read needs it.
    pub(super) fn read_with_neighbours(
        &self,
        partition: &Partition,
        i: usize,
        tier: ReadTier,
    ) -> Result<Option<Arc<Block>>> {
        // An index is partitioned when the data far exceeds the cache, so any free space is needed soon.
        if !partition.is_pinned {
            return Ok(None);
        }
        let numbers = self.shared.cache.readahead_range(&partition.cached, i);
        if numbers.len() == 1 {
            return Ok(None);
        }

        // The read may fail, or have to wait, because of a neighbour alone.
        let Ok(Some(run)) = self.read_run(partition, numbers.clone(), tier) else { return Ok(None) };
        let block = self.cache(partition, i, Arc::new(self.decode_from(partition, &run, i)?));

        let is_missing =
            |n: &usize| *n != i && partition.cached.of(*n).is_some_and(|slot| !slot.seems_occupied());
        for n in numbers.filter(is_missing) {
            let add = |spare| self.shared.cache.add(&partition.cached, n, spare, Eviction::Forbidden);
            if self.decode_from(partition, &run, n).is_ok_and(|spare| !add(spare)) {
                break;
            }
        }
        Ok(Some(block))
    }

    /// Reads the blocks `numbers`, which must not be empty, with one call. `None` if they are too large for
    /// that.
    pub(super) fn read_run(
        &self,
        partition: &Partition,
        numbers: Range<usize>,
        tier: ReadTier,
    ) -> Result<Option<Run>> {
        let (offset, _) = self.block_extent(partition, numbers.start)?;
        let (last, last_len) = self.block_extent(partition, numbers.end - 1)?;
        let bytes = last - offset + last_len as u64;
        if bytes > COALESCED_READ_BYTES_MAX {
            return Ok(None);
        }
        Ok(Some(Run { offset, stored: self.read_stored(offset, bytes as usize, tier)? }))
    }

    /// Verifies and decodes block `i` of `run`.
    pub(super) fn decode_from(&self, partition: &Partition, run: &Run, i: usize) -> Result<Block> {
        let (offset, len) = self.block_extent(partition, i)?;
        let at = (offset - run.offset) as usize;
        let block =
            Block::copy(run.stored.get(at..at + len).unwrap_or_default(), Vec::new(), self.origin(offset))?;
        self.check_continuation(partition, i, offset, block.layout())?;
        Ok(block)
    }

    /// Reads `len` stored bytes at `offset`. `len` is safe to allocate: it comes from the index, which was
    /// checked against the length of the file.
    pub(super) fn read_stored(&self, offset: u64, len: usize, tier: ReadTier) -> Result<Vec<u8>> {
        tier.check_len(len)?;
        let mut stored = Vec::new();
        reserve_block(&mut stored, len);
        crate::buffer::resize_zeroed(&mut stored, len);
        self.read_at(offset, &mut stored, tier)?;
        Ok(stored)
    }
}
