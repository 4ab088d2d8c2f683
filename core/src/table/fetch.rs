//! How a table gets a data block: from the cache, or else from its file.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use nokv_formats::Malformed;
use nokv_formats::block::Layout;

use super::block::{Block, reserve_block};
use super::cache::Eviction;
use super::index::Partition;
use super::open::Table;
use super::slots::BlockSlot;
use crate::error::{Error, Result};
use crate::planted::{self, Bug};
use crate::read::budget::ReadTier;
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

#[inline]
fn slot_number(partition: &Partition, block: usize) -> usize {
    (block - partition.first) & !usize::from(planted::is(Bug::CacheKeysCollide))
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

    pub(super) fn cache(&self, partition: &Partition, i: usize, block: Arc<Block>) -> Arc<Block> {
        if partition.is_contended && partition.slot(i).is_some_and(BlockSlot::note_first_miss) {
            return block;
        }
        self.shared.cache.offer(&partition.cached, slot_number(partition, i), block)
    }

    /// Block `i`, from the cache or else from the file.
    #[inline]
    pub(super) fn block(&self, partition: &Partition, i: usize, tier: ReadTier) -> Result<Held<Block>> {
        match self.cached(partition, i) {
            Some(block) => Ok(block),
            None => self.read_block(partition, i, tier).map(Held::from),
        }
    }

    #[cold]
    fn read_block(&self, partition: &Partition, i: usize, tier: ReadTier) -> Result<Arc<Block>> {
        if let Some(block) = self.read_with_neighbours(partition, i, tier)? {
            return Ok(block);
        }
        let (offset, len) = self.block_extent(partition, i)?;
        let block = match [0; STACK_BYTES].get_mut(..len) {
            Some(stored) => {
                self.read_at(offset, stored, tier)?;
                Block::copy(stored, Vec::new(), self.origin(offset))?
            }
            None => Block::load(self.read_stored(offset, len, tier)?, self.origin(offset))?,
        };
        self.check_continuation(partition, i, offset, block.layout())?;
        Ok(self.cache(partition, i, Arc::new(block)))
    }

    /// Reads block `i` with its neighbours if the cache has space for them. A corrupt neighbour is ignored until a
    /// read needs it.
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

    /// Reads the blocks `numbers`, which must not be empty, with one call. `None` if they are too large for that.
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

    /// The index was checked against the length of the file, and so is `len`.
    pub(super) fn read_stored(&self, offset: u64, len: usize, tier: ReadTier) -> Result<Vec<u8>> {
        tier.check_len(len)?;
        let mut stored = Vec::new();
        reserve_block(&mut stored, len);
        crate::buffer::resize_zeroed(&mut stored, len);
        self.read_at(offset, &mut stored, tier)?;
        Ok(stored)
    }
}
