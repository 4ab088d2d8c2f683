//! What a leader evaluates commands against, besides the applied data. None of it is persisted.

use super::coprocessor::Contended;
use super::leases::Leases;
use super::overlay::Overlay;
use super::shared_version::SharedVersion;

#[derive(Default)]
pub(super) struct LeaderState {
    pub overlay: Overlay,
    pub contended: Contended,
    pub leases: Leases,
    pub shared: SharedVersion,
    /// Whether at least half of the voters had exhausted disks at the last request.
    pub is_exhausted: bool,
}

impl LeaderState {
    /// Drops what holds for only one term of leadership: proposed writes and the cache.
    pub fn reset(&mut self) {
        self.overlay.clear();
        self.overlay.cache.clear();
    }
}
