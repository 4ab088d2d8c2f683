//! What a leader evaluates commands against, besides the applied data. None of it is persisted.

use super::overlay::Overlay;
use crate::group::coprocessor::Contended;
use crate::group::redis::counting::Counting;
use crate::group::redis::flush::RowsSinceFlush;
use crate::group::redis::purge::Purge;
use crate::group::redis::shared_version::SharedVersion;
use crate::group::txn::leases::Leases;

#[derive(Default)]
pub(in crate::group) struct LeaderState {
    pub overlay: Overlay,
    pub contended: Contended,
    pub counting: Counting,
    pub purge: Option<Purge>,
    pub leases: Leases,
    pub shared: SharedVersion,
    /// Whether at least half of the voters had exhausted disks at the last request.
    pub is_exhausted: bool,
}

impl LeaderState {
    /// Drops what holds for only one term of leadership: proposed writes and the cache.
    pub fn reset(&mut self) {
        self.overlay.clear();
        self.forget_proposed();
    }

    /// Drops what was derived from proposed writes, because some of them may never be applied.
    pub fn forget_proposed(&mut self) {
        self.overlay.cache.clear();
        self.overlay.since_flush = RowsSinceFlush::default();
        self.unload_spaces();
    }

    /// Drops the counters and the purge. No command may be evaluated until all proposed entries are applied.
    pub fn unload_spaces(&mut self) {
        (self.counting, self.purge, self.overlay.tally, self.overlay.written) = Default::default();
    }
}
