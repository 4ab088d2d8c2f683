//! What a store keeps between its heartbeats: who needs the region reports, and the cached region sizes.
//!
//! 1. A heartbeat that is sent ahead of schedule is a full one.
//! 2. A leader of the control region that is new, or has lost reports, makes a heartbeat due.

use std::collections::BTreeMap;

use nokv_proto::Bytes;

/// Number of cached region sizes that are refreshed per heartbeat.
const SIZES: usize = 16;

/// A region's approximate size, and what follows from it.
#[derive(Clone, Default)]
pub(in crate::store) struct Size {
    pub bytes: u64,
    /// The key at which to split the region; empty if it needs no split.
    pub split_key: Bytes,
    /// The region exceeds the split size, but its keys are used together.
    pub is_kept_whole: bool,
}

pub(in crate::store) struct Reports {
    /// The last known leader store of the control region.
    control_store: Option<u64>,
    /// True if the control region's leader has a status report for every region.
    control_knows_all_regions: bool,
    /// True if a store heartbeat should be sent at the next tick, ahead of schedule.
    is_due: bool,
    /// The size in bytes and the split key of each region that this store leads.
    sizes: BTreeMap<u64, Size>,
    /// The id of the region whose size was refreshed last.
    sized: u64,
}

impl Reports {
    pub const fn new() -> Self {
        Self {
            control_store: None,
            control_knows_all_regions: false,
            is_due: true,
            sizes: BTreeMap::new(),
            sized: 0,
        }
    }

    /// Makes the next tick send a full heartbeat.
    pub const fn send_soon(&mut self) {
        self.is_due = true;
    }

    pub const fn is_due(&self) -> bool {
        self.is_due
    }

    pub fn take_due(&mut self) -> bool {
        std::mem::take(&mut self.is_due)
    }

    pub const fn control_store(&self) -> Option<u64> {
        self.control_store
    }

    /// Whether heartbeats may omit hibernating regions.
    pub const fn may_be_brief(&self) -> bool {
        self.control_knows_all_regions
    }

    /// Handles a heartbeat of the store that leads the control region.
    pub fn on_control_heartbeat(&mut self, store: u64, knows_all: bool) {
        self.is_due |= self.control_store.replace(store) != Some(store);
        self.is_due |= std::mem::replace(&mut self.control_knows_all_regions, knows_all) && !knows_all;
    }

    pub fn size(&self, region: u64) -> Option<&Size> {
        self.sizes.get(&region)
    }

    pub fn cache_size(&mut self, region: u64, size: Size) -> &Size {
        self.sizes.entry(region).or_insert(size)
    }

    pub fn forget_size(&mut self, region: u64) {
        self.sizes.remove(&region);
    }

    pub fn forget_sizes(&mut self) {
        self.sizes.clear();
    }

    /// Drops the next few cached region sizes in round-robin order, so that the heartbeat measures them
    /// again.
    pub fn age_sizes(&mut self) {
        let behind = self.sizes.range(self.sized + 1..).chain(self.sizes.range(..=self.sized));
        for region in behind.map(|(region, _)| *region).take(SIZES).collect::<Vec<_>>() {
            self.sizes.remove(&region);
            self.sized = region;
        }
    }
}
