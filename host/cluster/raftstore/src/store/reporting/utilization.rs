//! How busy the store's event loop is. The driver measures it, because the store reads no clock.
//!
//! A store becomes *busy* after lasting saturation, and stays so until it has long been calm. The state is
//! kept here, so that it outlives a change of scheduler.

use nokv_db::{MemIndex, Vfs};

use crate::store::Store;

/// The event loop is saturated from this utilization on.
const SATURATED_PERCENT: u32 = 85;
/// Below this utilization, one store could do the work of two.
const MERGE_PERCENT: u32 = 40;
/// The limit for merges on a store that leads all of its regions, and so gains no work.
const LOCAL_MERGE_PERCENT: u32 = 70;
const _: () = assert!(2 * MERGE_PERCENT < SATURATED_PERCENT && LOCAL_MERGE_PERCENT < SATURATED_PERCENT);
/// Below this utilization, one store could do the work of three.
const CALM_PERCENT: u32 = 28;
const _: () = assert!(3 * CALM_PERCENT < SATURATED_PERCENT);
/// For how many milliseconds a store must be saturated to become busy, and calm to stop being busy.
const SATURATED_MS: u64 = 5_000;
const CALM_MS: u64 = 60_000;

#[derive(Default)]
pub(in crate::store) struct Utilization {
    /// `None` if the driver does not measure it. The store then counts as saturated.
    percent: Option<u32>,
    is_busy: bool,
    /// Since when the utilization has contradicted `is_busy`.
    changing_ms: Option<u64>,
}

impl Utilization {
    fn is_below(&self, limit: u32) -> bool {
        self.percent.is_some_and(|percent| percent < limit)
    }

    pub fn is_saturated(&self) -> bool {
        !self.is_below(SATURATED_PERCENT)
    }

    pub const fn is_measured(&self) -> bool {
        self.percent.is_some()
    }

    /// Updates the busy state. Call it for each heartbeat.
    pub fn advance(&mut self, now_ms: u64) {
        let (changes, after_ms) = if self.is_busy {
            (self.is_below(CALM_PERCENT), CALM_MS)
        } else {
            (self.is_measured() && self.is_saturated(), SATURATED_MS)
        };
        self.changing_ms = changes.then_some(self.changing_ms.unwrap_or(now_ms));
        self.is_busy ^= self.changing_ms.take_if(|since_ms| *since_ms + after_ms <= now_ms).is_some();
    }

    pub const fn has_capacity(&self) -> bool {
        self.percent.is_some() && !self.is_busy
    }

    /// Whether busy regions can merge without saturating their leader.
    pub fn allows_merges(&self, leads_all: impl FnOnce() -> bool) -> bool {
        self.is_below(MERGE_PERCENT) || self.is_below(LOCAL_MERGE_PERCENT) && leads_all()
    }
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Reports the share of the last second in which the event loop was working.
    pub const fn set_utilization(&mut self, percent: u32) {
        self.utilization.percent = Some(percent);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn has_capacity_changes_only_after_lasting_saturation_or_calm() {
        let mut utilization = Utilization::default();
        let mut now_ms = 0;
        assert!(!utilization.has_capacity(), "not measured");
        let rise = [(99, 4, true), (80, 99, true), (99, 4, true), (99, 2, false)];
        let fall = [(10, 59, false), (40, 99, false), (10, 59, false), (10, 2, true)];
        for (percent, seconds, expected) in rise.into_iter().chain(fall) {
            utilization.percent = Some(percent);
            for _ in 0..seconds {
                now_ms += 1000;
                utilization.advance(now_ms);
            }
            assert_eq!(utilization.has_capacity(), expected, "at {now_ms} ms");
        }
    }
}
