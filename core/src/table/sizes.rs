//! Estimates of how much of a table lies in a key range, from its index.

use alloc::vec::Vec;
use core::ops::Range;

use nokv_formats::{CfId, KeyRef};

use super::index::IndexReader;
use super::open::Table;
use crate::access::budget::ReadTier;
use crate::error::Result;
use crate::vfs::Vfs;

/// Adjacent data blocks.
pub(crate) struct Piece {
    pub(crate) blocks: Range<usize>,
    pub(crate) bytes: u64,
    /// The separator after them, if it is in the same column family.
    pub(crate) behind: Option<Vec<u8>>,
}

/// The end of `lower..upper`. An open range ends with its column family.
fn end_of<'k>(lower: KeyRef<'_>, upper: Option<&'k [u8]>) -> Option<KeyRef<'k>> {
    let next_family = || Some(KeyRef::new(CfId(lower.cf.0.checked_add(1)?), b""));
    upper.map(|upper| KeyRef::new(lower.cf, upper)).or_else(next_family)
}

impl<V: Vfs> Table<V> {
    /// The fraction of the table's blocks in `lower..upper`; 1 if unknown. Only a table that crosses a bound
    /// is read.
    pub fn share_of(&self, lower: KeyRef<'_>, upper: Option<&[u8]>) -> f64 {
        if self.lies_in(lower, upper) {
            return f64::from(self.meta().props.entries() > 0);
        }
        self.blocks_in(lower, upper).map_or(1.0, |blocks| self.share_of_blocks(&blocks))
    }

    /// The fraction of the table that a result of [`Table::blocks_in`] covers.
    pub(crate) fn share_of_blocks(&self, blocks: &Range<usize>) -> f64 {
        match self.loaded.get() {
            Some(loaded) if !blocks.is_empty() => blocks.len() as f64 / loaded.index.blocks() as f64,
            _ => 0.0,
        }
    }

    /// Whether all of its keys are in `lower..upper`.
    pub(crate) fn lies_in(&self, lower: KeyRef<'_>, upper: Option<&[u8]>) -> bool {
        let props = &self.meta().props;
        lower <= props.smallest.as_ref()
            && end_of(lower, upper).is_none_or(|end| props.largest.as_ref() < end)
    }

    /// The number of data blocks.
    pub(crate) fn blocks(&self) -> Result<usize> {
        Ok(self.loaded()?.index.blocks())
    }

    /// Numbers of the blocks that may hold keys of `lower..upper`.
    ///
    /// # Errors
    /// Fails if the table cannot be loaded. A table outside the range is not loaded.
    pub(crate) fn blocks_in(&self, lower: KeyRef<'_>, upper: Option<&[u8]>) -> Result<Range<usize>> {
        self.blocks_in_tier(lower, upper, ReadTier::Disk)
    }

    /// As [`Table::blocks_in`], with the index read from `tier`.
    pub(crate) fn blocks_in_tier(
        &self,
        lower: KeyRef<'_>,
        upper: Option<&[u8]>,
        tier: ReadTier,
    ) -> Result<Range<usize>> {
        let props = &self.meta().props;
        let end = end_of(lower, upper);
        if end.is_some_and(|end| props.smallest.as_ref() >= end) || props.largest.as_ref() < lower {
            return Ok(0..0);
        }
        let open = self.open(tier)?;
        let mut reader = IndexReader::new(tier, true);
        let from = if lower <= props.smallest.as_ref() { 0 } else { reader.find(&open, lower)? };
        let to = match end.filter(|end| *end <= props.largest.as_ref()) {
            Some(end) => open.index.blocks().min(reader.find(&open, end)? + 1),
            None => open.index.blocks(),
        };
        Ok(from.min(to)..to)
    }

    /// Starts to load data blocks without waiting for them.
    pub(crate) fn start_read(&self, blocks: core::ops::Range<usize>) -> Result<()> {
        let open = self.open(ReadTier::Disk)?;
        let mut reader = IndexReader::new(ReadTier::Disk, true);
        let mut extent = |block| reader.of_block(&open, block).map(|partition| partition.extent(block));
        if !blocks.is_empty()
            && let (Some((first, _)), Some((last, len))) = (extent(blocks.start)?, extent(blocks.end - 1)?)
        {
            self.file()?.start_read(first, last.saturating_add(len).saturating_sub(first));
        }
        Ok(())
    }

    /// The separator between data block `block` and the next one.
    pub(crate) fn key_behind(&self, block: usize, tier: ReadTier) -> Result<Option<nokv_formats::KeyBuf>> {
        let open = self.open(tier)?;
        Ok(IndexReader::new(tier, true).of_block(&open, block)?.key_behind(block))
    }

    /// Visits the blocks of `lower..upper` in groups of `stride`.
    ///
    /// # Errors
    /// As [`Table::blocks_in`].
    pub(crate) fn pieces(
        &self,
        lower: KeyRef<'_>,
        upper: Option<&[u8]>,
        stride: usize,
        visit: &mut dyn FnMut(Piece) -> Result<()>,
    ) -> Result<()> {
        let blocks = self.blocks_in(lower, upper)?;
        if blocks.is_empty() {
            return Ok(());
        }

        let open = self.open(ReadTier::Disk)?;
        let mut reader = IndexReader::new(ReadTier::Disk, false);
        let (mut start, _) = self.block_extent(&*reader.of_block(&open, blocks.start)?, blocks.start)?;

        for first in blocks.clone().step_by(stride) {
            let last = (first + stride).min(blocks.end) - 1;
            let partition = reader.of_block(&open, last)?;
            let (at, len) = self.block_extent(&partition, last)?;
            let end = at + len as u64;
            let behind = partition.key_behind(last).filter(|key| key.cf == lower.cf).map(|key| key.user_key);
            visit(Piece { blocks: first..last + 1, bytes: end - start, behind })?;
            start = end;
        }
        Ok(())
    }
}
