//! Keeps the bytes that a cursor will decode next on their way into the CPU's cache.
//!
//! A cached block is usually in none of the CPU's caches, and each entry's length must be read to find the
//! next one. Without prefetching, each row would wait for main memory.

use core::ops::Range;

use crate::prefetch;
use crate::table::block::Block;
use crate::table::slots::{BlockHint, Part};

/// How far a cursor prefetches. More would delay the other runs of a merge with rows that a short scan never
/// reaches.
const AHEAD_BYTES: usize = 768;

/// A sentinel for the end of the fetched range: nothing ahead remains to be prefetched, in this block or the
/// next one.
const NOTHING_AHEAD: usize = usize::MAX;
/// The fetched range before the first move. Its bounds are inverted, so a move in either direction
/// prefetches.
const NOTHING_FETCHED: Range<usize> = Range { start: usize::MAX, end: 0 };

pub(super) struct Prefetcher {
    /// The byte range of the block that has been prefetched.
    fetched: Range<usize>,
    previous_block: BlockHint,
    next_block: BlockHint,
}

impl Prefetcher {
    /// A prefetcher that does nothing, for a block that was just decoded and so is in the CPU's cache.
    pub(super) const IDLE: Self =
        Self { fetched: 0..NOTHING_AHEAD, previous_block: BlockHint::NONE, next_block: BlockHint::NONE };

    /// Creates a prefetcher for a block from the block cache.
    #[inline]
    pub(super) const fn new(previous_block: BlockHint, next_block: BlockHint) -> Self {
        Self { fetched: NOTHING_FETCHED, previous_block, next_block }
    }

    /// Prefetches for a cursor that is about to read forwards from offset `at`.
    #[inline(always)]
    pub(super) fn ahead_of(&mut self, block: &Block, at: usize) {
        if self.fetched.end < at + AHEAD_BYTES / 2 {
            self.extend(block, at);
        }
    }

    #[inline(never)]
    fn extend(&mut self, block: &Block, at: usize) {
        let wanted = self.fetched.end.max(at)..at + AHEAD_BYTES;
        prefetch::bytes(block.get(wanted.start..wanted.end.min(block.len())).unwrap_or_default());
        self.fetched = self.fetched.start.min(at)..wanted.end;
        if wanted.end >= block.len() {
            self.next_block.prefetch(Part::Start);
            self.fetched.end = NOTHING_AHEAD;
        }
    }

    /// Prefetches for a cursor that moves backwards and is about to read the entries `interval`, which begin
    /// at a restart.
    #[inline]
    pub(super) fn behind(&mut self, block: &Block, interval: Range<usize>, is_first_restart: bool) {
        if interval.start >= self.fetched.start {
            return;
        }
        prefetch::bytes(block.get(interval.clone()).unwrap_or_default());
        // What lies ahead is not wanted.
        self.fetched = interval.start..NOTHING_AHEAD;
        if is_first_restart {
            self.previous_block.prefetch(Part::End);
        }
    }
}
