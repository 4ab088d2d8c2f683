//! Smooths the load that regions report, and finds those that are worth moving for it.
//!
//! Balancing bytes also balances a load that is spread like the bytes. So only *hot* regions move for their
//! load: those with much more of it per byte than the cluster's mean. They must have been hot for longer the
//! larger they are.

use super::plan::REGION_BYTES;
use super::{RegionStatus, Scheduler};
use crate::work::Work;

/// The time constant of the moving average.
const SMOOTHING_MS: u64 = 8_000;
/// A region counts as warm, and as hot, from these percentages of the cluster's mean load per byte.
const WARM_PERCENT: u128 = 125;
const HOT_PERCENT: u128 = 150;
/// A region must be hot for `HOT_MS`, and for one more millisecond for each `HOT_BYTES_PER_MS` of its size.
const HOT_MS: u64 = 2_000;
const HOT_BYTES_PER_MS: u64 = 2_000;

/// How a region's load per byte compares with the cluster's.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Heat {
    /// The region may move to balance bytes alone.
    #[default]
    Cool,
    /// The region moves to balance bytes only to a store with less load, so that it never has to move back.
    Warm,
    /// The region also moves to balance load.
    Hot,
}

#[derive(Debug, Default)]
pub(super) struct RegionLoad {
    pub rate: Work,
    pub heat: Heat,
    updated_ms: Option<u64>,
    hot_since_ms: Option<u64>,
}

impl RegionStatus {
    /// The bytes that a replica of this region adds to its store: its size plus a fixed overhead.
    pub(super) const fn weight(&self) -> u64 {
        self.report.bytes + REGION_BYTES
    }
}

impl Scheduler {
    pub(super) fn update_loads(&mut self, now_ms: u64) {
        let mut rates = 0;
        let mut bytes = 0;
        // Heat is relative to the cluster's mean, so all regions are smoothed and summed first.
        for status in self.regions.values_mut() {
            let load = &mut status.load;
            let reported = Work::reported(&status.report);
            let passed_ms = load
                .updated_ms
                .replace(now_ms)
                .map_or(SMOOTHING_MS, |ms| now_ms.saturating_sub(ms).min(SMOOTHING_MS));
            let smooth = |old, new| (old * (SMOOTHING_MS - passed_ms) + new * passed_ms) / SMOOTHING_MS;
            load.rate.serving = smooth(load.rate.serving, reported.serving);
            load.rate.applying = smooth(load.rate.applying, reported.applying);
            rates += u128::from(load.rate.total());
            bytes += u128::from(status.weight());
        }

        for status in self.regions.values_mut() {
            let percent = u128::from(status.load.rate.total()) * bytes * 100
                / (rates * u128::from(status.weight())).max(1);
            let load = &mut status.load;
            load.hot_since_ms = (percent >= HOT_PERCENT).then_some(load.hot_since_ms.unwrap_or(now_ms));
            load.heat = match load.hot_since_ms {
                Some(since_ms) if now_ms >= since_ms + HOT_MS + status.report.bytes / HOT_BYTES_PER_MS => {
                    Heat::Hot
                }
                _ if percent >= WARM_PERCENT => Heat::Warm,
                _ => Heat::Cool,
            };
        }
    }
}
