//! The free blocks that stores need in order to delete keys. Files and other stores leave them free, also
//! while a store is closed.

use alloc::vec::Vec;

use crate::chip::Geometry;
use crate::store::block::{BlockHeader, Kind, Layout};

/// The batch size that is assumed for a store until it is opened and its RAM limit is known. This is the
/// largest batch with 32 KiB of RAM.
const ASSUMED_BATCH_BYTES: usize = 8 << 10;

/// The needs of one store, in blocks.
#[derive(Clone, Copy)]
pub(crate) struct Reserve {
    pub store_id: u32,
    /// The blocks needed to replace a leaf or the log. The old blocks become free, so all stores share these.
    pub rewrite: usize,
    /// The blocks needed for the log to reach its largest size.
    pub log_growth: usize,
}

#[derive(Default)]
pub(crate) struct Reserves(Vec<Reserve>);

impl Reserves {
    pub fn remove(&mut self, store_id: u32) -> Option<Reserve> {
        let index = self.0.iter().position(|reserve| reserve.store_id == store_id)?;
        Some(self.0.swap_remove(index))
    }

    pub fn set(&mut self, reserve: Reserve) {
        self.remove(reserve.store_id);
        self.0.reserve_exact(1);
        self.0.push(reserve);
    }

    /// Accounts for a block that a mount found in use.
    pub fn estimate(&mut self, header: &BlockHeader, geometry: Geometry) {
        let batch_bytes = ASSUMED_BATCH_BYTES.min(geometry.blocks * geometry.block_bytes / 32);
        let log = Layout::of(geometry).log_blocks(batch_bytes);
        let store_id = header.store_id;
        let mut reserve =
            self.remove(store_id).unwrap_or(Reserve { store_id, rewrite: log, log_growth: log });
        let blocks = usize::from(header.segment_blocks);
        reserve.rewrite = reserve.rewrite.max(blocks + usize::from(header.kind == Kind::Leaf));
        if header.kind == Kind::Log {
            reserve.log_growth = log.saturating_sub(blocks);
        }
        self.set(reserve);
    }

    /// The blocks for all stores, with `current` in place of the recorded needs of its store.
    pub fn blocks(&self, current: Option<Reserve>) -> usize {
        let others = self.0.iter().filter(|other| current.is_none_or(|own| own.store_id != other.store_id));
        let (rewrite, growth) = others.chain(&current).fold((0, 0), |(rewrite, growth), reserve| {
            (reserve.rewrite.max(rewrite), growth + reserve.log_growth)
        });
        rewrite + growth
    }
}
