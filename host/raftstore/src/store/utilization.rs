//! How busy the store's event loop is. The driver measures it, because the store reads no clock.

use nokv_db::{MemIndex, Vfs};

use super::Store;

/// The event loop is saturated from this utilization on.
const SATURATED_PERCENT: u32 = 85;
/// Below this utilization, one store could do the work of two.
const MERGE_PERCENT: u32 = 40;
/// The limit for merges on a store that leads all of its regions, and so gains no work.
const LOCAL_MERGE_PERCENT: u32 = 70;
const _: () = assert!(2 * MERGE_PERCENT < SATURATED_PERCENT && LOCAL_MERGE_PERCENT < SATURATED_PERCENT);

#[derive(Default)]
pub(super) struct Utilization {
    /// `None` if the driver does not measure it. The store then counts as saturated.
    percent: Option<u32>,
}

impl Utilization {
    fn is_below(&self, limit: u32) -> bool {
        self.percent.is_some_and(|percent| percent < limit)
    }

    pub fn is_saturated(&self) -> bool {
        !self.is_below(SATURATED_PERCENT)
    }

    /// Whether busy regions can merge without saturating their leader.
    pub fn allows_merges(&self, leads_all: impl FnOnce() -> bool) -> bool {
        self.is_below(MERGE_PERCENT) || self.is_below(LOCAL_MERGE_PERCENT) && leads_all()
    }
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Reports the share of the last second in which the event loop was working.
    #[doc(hidden)]
    pub const fn set_utilization(&mut self, percent: u32) {
        self.utilization.percent = Some(percent);
    }
}
