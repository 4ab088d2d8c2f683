//! How a table gets a data block: from the cache, or else from its file.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use nokv_formats::KeyRef;
use nokv_formats::block::Layout;

use super::block::{Block, reserve_block};
use super::cache::Eviction;
use super::open::{Loaded, Table};
use super::slots::Part;
use crate::error::{Error, Result};
use crate::planted::{self, Bug};
use crate::read::budget::ReadTier;
use crate::sync::Held;
use crate::vfs::Vfs;

/// Maximum size of one read of neighbouring blocks.
const COALESCED_READ_BYTES_MAX: u64 = 128 << 10;

/// The stored bytes of consecutive blocks.
pub(super) struct Run {
    offset: u64,
    stored: Vec<u8>,
}

impl Loaded {
    /// The first block that may hold `key` or a later key. Prefetches its cache slot.
    #[inline]
    pub(super) fn block_of(&self, key: KeyRef<'_>) -> usize {
        self.index.find_with_prefetch(key, |near| self.cached.prefetch(near))
    }

    /// Prefetches part of block `i`, if it is cached.
    #[inline]
    pub(super) fn prefetch(&self, i: usize, part: Part) {
        if let Some(slot) = self.cached.of(i) {
            slot.prefetch(part);
        }
    }
}

impl<V: Vfs> Table<V> {
    /// Where block `i` lies, and how long it is as stored.
    pub(super) fn block_extent(&self, loaded: &Loaded, i: usize) -> Result<(u64, usize)> {
        let extent = loaded.index.block(i).and_then(|(at, len)| Some((at, usize::try_from(len).ok()?)));
        extent.ok_or_else(|| Error::corrupt(self.path(), 0, "the block number is out of range"))
    }

    /// Checks that the block and the index agree on whether its first key continues from the previous block.
    pub(super) fn check_continuation(
        &self,
        loaded: &Loaded,
        i: usize,
        offset: u64,
        layout: &Layout,
    ) -> Result<()> {
        if layout.continues() == loaded.index.continues(i) {
            return Ok(());
        }
        Err(Error::corrupt(self.path(), offset, "block and index disagree on the first key"))
    }

    #[inline]
    pub(super) fn cached(&self, loaded: &Loaded, mut i: usize) -> Option<Held<Block>> {
        if planted::is(Bug::CacheKeysCollide) {
            i &= !1;
        }
        self.shared.cache.get(&loaded.cached, i, self.level() == 0)
    }

    pub(super) fn cache(&self, loaded: &Loaded, mut i: usize, block: Arc<Block>) -> Arc<Block> {
        if planted::is(Bug::CacheKeysCollide) {
            i &= !1;
        }
        self.shared.cache.offer(&loaded.cached, i, block)
    }

    /// Block `i`, from the cache or else from the file.
    #[inline]
    pub(super) fn block(&self, loaded: &Loaded, i: usize, tier: ReadTier) -> Result<Held<Block>> {
        match self.cached(loaded, i) {
            Some(block) => Ok(block),
            None => self.read_block(loaded, i, tier).map(Held::from),
        }
    }

    #[cold]
    fn read_block(&self, loaded: &Loaded, i: usize, tier: ReadTier) -> Result<Arc<Block>> {
        if let Some(block) = self.read_with_neighbours(loaded, i, tier)? {
            return Ok(block);
        }
        let (offset, len) = self.block_extent(loaded, i)?;
        let block = Block::load(self.read_stored(offset, len, tier)?, self.origin(offset))?;
        self.check_continuation(loaded, i, offset, block.layout())?;
        Ok(self.cache(loaded, i, Arc::new(block)))
    }

    /// Reads block `i` with its neighbours if the cache has space for them. A corrupt neighbour is ignored until a
    /// read needs it.
    pub(super) fn read_with_neighbours(
        &self,
        loaded: &Loaded,
        i: usize,
        tier: ReadTier,
    ) -> Result<Option<Arc<Block>>> {
        let numbers = self.shared.cache.readahead_range(&loaded.cached, i);
        if numbers.len() == 1 {
            return Ok(None);
        }
        // The read may fail, or have to wait, because of a neighbour alone.
        let Ok(Some(run)) = self.read_run(loaded, numbers.clone(), tier) else { return Ok(None) };
        let block = self.cache(loaded, i, Arc::new(self.decode_from(loaded, &run, i)?));
        let is_missing =
            |n: &usize| *n != i && loaded.cached.of(*n).is_some_and(|slot| !slot.seems_occupied());
        for n in numbers.filter(is_missing) {
            let add = |spare| self.shared.cache.add(&loaded.cached, n, spare, Eviction::Forbidden);
            if self.decode_from(loaded, &run, n).is_ok_and(|spare| !add(spare)) {
                break;
            }
        }
        Ok(Some(block))
    }

    /// Reads the blocks `numbers`, which must not be empty, with one call. `None` if they are too large for that.
    pub(super) fn read_run(
        &self,
        loaded: &Loaded,
        numbers: Range<usize>,
        tier: ReadTier,
    ) -> Result<Option<Run>> {
        let (offset, _) = self.block_extent(loaded, numbers.start)?;
        let (last, last_len) = self.block_extent(loaded, numbers.end - 1)?;
        let bytes = last - offset + last_len as u64;
        if bytes > COALESCED_READ_BYTES_MAX {
            return Ok(None);
        }
        Ok(Some(Run { offset, stored: self.read_stored(offset, bytes as usize, tier)? }))
    }

    /// Verifies and decodes block `i` of `run`.
    pub(super) fn decode_from(&self, loaded: &Loaded, run: &Run, i: usize) -> Result<Block> {
        let (offset, len) = self.block_extent(loaded, i)?;
        let at = (offset - run.offset) as usize;
        let block =
            Block::copy(run.stored.get(at..at + len).unwrap_or_default(), Vec::new(), self.origin(offset))?;
        self.check_continuation(loaded, i, offset, block.layout()).map(|()| block)
    }

    /// The index was checked against the length of the file, and so is `len`.
    fn read_stored(&self, offset: u64, len: usize, tier: ReadTier) -> Result<Vec<u8>> {
        tier.check_len(len)?;
        let mut stored = Vec::new();
        reserve_block(&mut stored, len);
        crate::buffer::resize_zeroed(&mut stored, len);
        self.read_at(offset, &mut stored, tier)?;
        Ok(stored)
    }
}
