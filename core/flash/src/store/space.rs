//! The blocks that a store may take, and those that it keeps free.

use super::Tree;
use super::block::FRAME_BYTES;
use super::segment::Device;
use crate::reserve::Reserve;

impl<D: Device> Tree<D> {
    fn leaf_blocks_max(&self) -> usize {
        self.leaves.iter().map(|leaf| leaf.segment.blocks.into()).max().unwrap_or(0)
    }

    fn log_blocks(&self) -> usize {
        self.log.map_or(0, |log| log.blocks.into())
    }

    pub(super) fn used_blocks(&self) -> usize {
        self.leaves.iter().map(|leaf| usize::from(leaf.segment.blocks)).sum::<usize>() + self.log_blocks()
    }

    fn reserve(&self) -> Reserve {
        let layout = self.flash.layout;
        let entry_bytes = 3 * self.limits.key_bytes() + self.limits.value_bytes();
        // One more, since other frame boundaries can make a leaf a few bytes longer.
        let leaf = self.leaf_blocks_max().max(layout.blocks_for(layout.data_bytes / 2 + entry_bytes)) + 1;
        let log = layout.log_blocks(self.limits.batch_bytes());
        Reserve {
            store_id: self.id,
            rewrite: leaf.max(log),
            log_growth: log.saturating_sub(self.log_blocks()),
        }
    }

    pub(super) fn reserve_blocks(&self) -> usize {
        let reserve = self.reserve();
        reserve.rewrite + reserve.log_growth
    }

    /// Makes files and other stores leave the reserve free.
    pub(super) fn record_reserve(&self) {
        if !self.leaves.is_empty() {
            self.flash.device.with(|_, pool| pool.reserves.set(self.reserve()));
        }
    }

    pub(super) fn quota_blocks(&self) -> usize {
        let geometry = self.flash.geometry;
        (self.limits.storage_bytes / geometry.block_bytes as u64).min(geometry.blocks as u64) as usize
    }

    /// The blocks that the store can keep, beside `own` and the reserves of others.
    fn free_beside(&self, own: Reserve) -> usize {
        let device = &self.flash.device;
        let reserved = device.with(|_, pool| pool.reserves.blocks(Some(own)));
        device.available().saturating_sub(device.on_loan(self.id) + reserved)
    }

    /// The free blocks, including its own reserve.
    pub(super) fn free_blocks(&self) -> usize {
        self.free_beside(Reserve { store_id: self.id, rewrite: 0, log_growth: 0 })
    }

    /// The free blocks beyond the reserve.
    pub(super) fn spare_blocks(&self) -> usize {
        let in_quota = self.quota_blocks().saturating_sub(self.used_blocks() + self.reserve_blocks());
        self.free_beside(self.reserve()).min(in_quota)
    }

    /// Can any leaf be rewritten once a batch of `bytes` is logged? An intact reserve ensures it. It may be
    /// short after the RAM limit has grown, or if an earlier release let files take it.
    pub(super) fn can_log(&self, bytes: usize) -> bool {
        let blocks = self.flash.layout.log_blocks(bytes + FRAME_BYTES);
        self.flash.device.available()
            >= blocks.max(blocks.saturating_sub(self.log_blocks()) + self.leaf_blocks_max())
    }
}
