//! Work that changes no key: making room, joining leaves, levelling wear, and replacing a block with a
//! flipped bit. Each step writes at most three leaves.

use super::block::FRAME_BYTES;
use super::ops::Ops;
use super::pack::Shape;
use super::segment::{Device, Segment};
use super::{Fault, Outcome, Range, Tree, UNMEASURED};
use crate::pool::Prefer;

/// The most leaves that are joined to free a block. If no four fit into three, they are 3/4 as full as they
/// may be.
const JOIN_LEAVES_MAX: usize = 4;
/// The leaves that one search for sparse ones starts from, and the most that it joins.
const PROBES: usize = 4;
const EMPTY_LEAVES_MAX: usize = 16;
/// Larger blocks take long to erase, or are several erase blocks of the driver.
const SMALL_BLOCK_BYTES_MAX: usize = 8192;

impl<D: Device> Tree<D> {
    /// Runs one step of due maintenance. Returns false if nothing is due.
    pub(super) fn maintain(&mut self) -> Outcome<bool> {
        Ok(self.make_room()? || self.move_weak_block()? || self.join_sparse()? || self.move_cold()?)
    }

    /// Runs a bounded amount of maintenance after a write that was more than an append.
    pub(super) fn tidy(&mut self, has_split: bool, ops: usize) -> Outcome<()> {
        // Optional work starts only while the write has taken at most so many blocks.
        let taken_max = if self.flash.geometry.block_bytes <= SMALL_BLOCK_BYTES_MAX { 2 } else { 1 };
        if (1..=taken_max).contains(&self.taken) {
            let may_join = has_split || taken_max == 1;
            _ = self.move_weak_block()?
                || (may_join && self.join_sparse()?)
                || (!has_split && self.move_cold()?);
        }
        // Otherwise many leaves of a later batch could be full at once.
        let taken_max = taken_max + (ops / 16).min(3);
        while ops > 1 && self.taken <= taken_max && self.make_room()? {}
        Ok(())
    }

    /// Runs optional work on a leaf. If it cannot be done, the leaf is left alone; reads and writes of it
    /// report why.
    pub(super) fn attempt(
        &mut self,
        index: usize,
        work: &mut dyn FnMut(&mut Self) -> Outcome<bool>,
    ) -> Outcome<bool> {
        let head = self.leaves[index].segment.head;
        match work(self) {
            Err(fault) if matches!(fault, Fault::Io(_)) || self.failure.is_some() => Err(fault),
            Err(_) => {
                for leaf in self.leaves.iter_mut().filter(|leaf| leaf.segment.head == head) {
                    leaf.is_left_alone = true;
                }
                Ok(false)
            }
            done => done,
        }
    }

    /// Rewrites a leaf as one leaf.
    pub(super) fn refresh(&mut self, index: usize, prefer: Prefer) -> Outcome<bool> {
        self.attempt(index, &mut |tree| {
            tree.rewrite(&tree.range(index)?, Ops::default(), Shape::WHOLE, prefer).map(|()| true)
        })
    }

    /// Rewrites one segment that has no room for another append like the earlier ones.
    fn make_room(&mut self) -> Outcome<bool> {
        let layout = self.flash.layout;
        let wanted = self.append_bytes.max(layout.marked(128)).min(layout.data_bytes / 8 * 3);
        for index in 0..self.leaves.len() {
            let leaf = self.leaves[index];
            if leaf.is_left_alone || self.flash.room(leaf.segment) >= wanted {
                continue;
            }

            let is_done = self.attempt(index, &mut |tree| {
                let plan = tree.plan(index, Ops::default(), wanted)?;
                let shape = match plan.split {
                    Some(split) if (1..=tree.spare_blocks()).contains(&split.added_blocks) => split.shape,
                    _ if plan.bytes.next_multiple_of(layout.data_bytes) - plan.bytes >= wanted => {
                        Shape::WHOLE
                    }
                    _ => return Err(Fault::NoSpace),
                };
                tree.rewrite(&plan.range, Ops::default(), shape, Prefer::LeastWorn).map(|()| true)
            })?;
            if is_done {
                return Ok(true);
            }
        }

        let wanted = self.log_bytes + layout.marked(FRAME_BYTES);
        if self.log_bytes == 0
            || wanted > layout.data_bytes / 8
            || self.log.is_none_or(|log| self.flash.room(log) >= wanted)
        {
            return Ok(false);
        }
        self.move_log(Prefer::LeastWorn)
    }

    fn move_log(&mut self, prefer: Prefer) -> Outcome<bool> {
        if self.flash.device.available() == 0 {
            Ok(false)
        } else {
            self.replace_log(&[], prefer)?;
            Ok(true)
        }
    }

    /// Rewrites the first segment that `is_due` selects.
    fn move_first(&mut self, prefer: Prefer, is_due: &dyn Fn(&Self, Segment) -> bool) -> Outcome<bool> {
        match self.leaves.iter().position(|leaf| !leaf.is_left_alone && is_due(self, leaf.segment)) {
            Some(index) => self.refresh(index, prefer),
            None if self.log.is_some_and(|log| is_due(self, log)) => self.move_log(prefer),
            None => Ok(false),
        }
    }

    fn move_weak_block(&mut self) -> Outcome<bool> {
        let Some(head) = self.flash.device.with(|_, pool| pool.weak) else { return Ok(false) };
        self.move_first(Prefer::LeastWorn, &|_, segment| segment.head == head)
    }

    fn move_cold(&mut self) -> Outcome<bool> {
        let Some(limit) = self.flash.device.with(|_, pool| pool.cold_excess()) else { return Ok(false) };
        self.move_first(Prefer::MostWorn, &|tree, segment| {
            let mut blocks =
                (0..segment.blocks.into()).filter_map(|index| tree.flash.block(segment.head, index).ok());
            blocks.any(|block| tree.flash.device.with(|_, pool| pool.excess(block)) <= limit)
        })
    }

    /// Returns [`Leaf::live`](super::Leaf::live), and measures the leaf if needed. It is 0 only for an empty
    /// leaf, and huge for one that cannot be read.
    fn live(&mut self, index: usize) -> Outcome<usize> {
        if self.leaves[index].live == UNMEASURED {
            self.attempt(index, &mut |tree| {
                let cut = tree.measure(&tree.range(index)?, Ops::default())?;
                let share = (cut.bytes as u64 * 256).div_ceil(tree.flash.layout.data_bytes as u64);
                tree.leaves[index].live =
                    if cut.data_bytes == 0 { 0 } else { share.min(UNMEASURED.into()) as u16 };
                Ok(true)
            })?;
        }
        Ok(self.leaves[index].live.into())
    }

    /// Rewrites the leaves `first..=last`, if that frees a block.
    pub(super) fn join(&mut self, first: usize, last: usize) -> Outcome<bool> {
        let blocks: usize =
            self.leaves[first..=last].iter().map(|leaf| usize::from(leaf.segment.blocks)).sum();
        let bytes = self.flash.layout.data_bytes / 8 * 7;
        let shape = Shape { cuts: usize::MAX, bytes, eighths: 4, is_join: true };
        self.attempt(first, &mut |tree| {
            let range = Range { low: tree.range(first)?.low, high: tree.range(last)?.high };
            let is_smaller = tree.count_blocks(&range, Ops::default(), shape)? < blocks;
            if is_smaller {
                tree.rewrite(&range, Ops::default(), shape, Prefer::LeastWorn)?;
            }
            Ok(is_smaller)
        })
    }

    /// Looks at a few leaves, and joins empty or nearly empty ones, which would slow scans.
    fn join_sparse(&mut self) -> Outcome<bool> {
        let pairs = self.leaves.len().saturating_sub(1);
        for _ in 0..PROBES.min(pairs) {
            let first = self.probe % pairs;
            let mut last = first;
            let mut sum = self.live(first)?;
            while last < pairs && (last == first || sum == 0) && last - first < EMPTY_LEAVES_MAX {
                last += 1;
                sum += self.live(last)?;
            }
            let has_empty = self.leaves[first..=last].iter().any(|leaf| leaf.live == 0);
            if (sum <= 128 || (has_empty && sum <= 224)) && self.join(first, last)? {
                return Ok(true);
            }
            self.probe = first + 1;
        }
        Ok(false)
    }

    /// Frees a block by joining the fewest leaves that allow it. False if the store is full. May read all
    /// leaves.
    pub(super) fn reclaim(&mut self) -> Outcome<bool> {
        for count in 1..=JOIN_LEAVES_MAX.min(self.leaves.len()) {
            let starts = self.leaves.len() - count + 1;
            for step in 0..starts {
                let first = (self.probe + step) % starts;
                let mut live = 0;
                let mut blocks = 0;
                for index in first..first + count {
                    blocks += usize::from(self.leaves[index].segment.blocks);
                    live += if count == 1 && blocks == 1 { 1 } else { self.live(index)? };
                }
                if live <= (blocks - 1) * 224 && self.join(first, first + count - 1)? {
                    self.probe = first;
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}
