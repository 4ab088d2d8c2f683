//! Divides a stored index into partitions that can be read and verified one at a time.
//!
//! The file has one index with one checksum. The partitions and their checksums exist only in memory, so this
//! works for the tables of every release.

use alloc::vec::Vec;
use core::ops::Range;

use super::Index;
use crate::bytes::Malformed;
use crate::crc::crc32c;

/// The top level of a partitioned index.
#[doc(hidden)]
#[derive(Debug)]
pub struct IndexPartitions {
    top: Index,
    blocks: usize,
    blocks_each: usize,
    /// Where each partition starts in the stored index, and where the last one ends.
    bounds: Vec<u32>,
    checksums: Vec<u32>,
}

impl IndexPartitions {
    /// Validates an index as [`Index::decode`] does, and divides it into partitions of `blocks_each` blocks.
    pub fn new(bytes: &[u8], blocks_end: u64, blocks_each: usize) -> Result<Self, Malformed> {
        let mut bounds = Vec::new();
        // The decoder refuses an index of 4 GiB.
        let (top, blocks) =
            Index::decode_grouped(bytes, blocks_end, blocks_each, &mut |at| bounds.push(at as u32))?;
        bounds.push(bytes.len() as u32);
        bounds.shrink_to_fit();
        let checksums = bounds.windows(2).map(|at| crc32c(&bytes[at[0] as usize..at[1] as usize])).collect();
        Ok(Self { top, blocks, blocks_each, bounds, checksums })
    }

    /// An index whose blocks are the partitions.
    pub const fn top(&self) -> &Index {
        &self.top
    }

    /// The number of data blocks.
    pub const fn blocks(&self) -> usize {
        self.blocks
    }

    /// The partition that lists a block.
    pub const fn of_block(&self, block: usize) -> usize {
        block / self.blocks_each
    }

    /// The blocks that partition `n` lists.
    pub fn blocks_of(&self, n: usize) -> Range<usize> {
        n * self.blocks_each..self.blocks.min((n + 1) * self.blocks_each)
    }

    /// Where partition `n`, which must exist, lies in the stored index.
    pub fn extent(&self, n: usize) -> Range<usize> {
        self.bounds[n] as usize..self.bounds[n + 1] as usize
    }

    /// Verifies and decodes the bytes of partition `n`. The result numbers its blocks from 0.
    pub fn decode(&self, n: usize, bytes: &[u8]) -> Result<Index, Malformed> {
        if self.checksums.get(n) != Some(&crc32c(bytes)) {
            return Err(Malformed::new(0, "checksum of an index partition"));
        }
        self.top.decode_group(n, bytes, self.blocks_of(n).len())
    }

    /// Bytes of memory it holds.
    pub fn memory_bytes(&self) -> usize {
        self.top.memory_bytes() + size_of_val(&*self.bounds) + size_of_val(&*self.checksums)
    }
}
