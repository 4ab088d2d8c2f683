//! Measures how often the process exhausts the CPU quota of its cgroup, or of an ancestor.
//!
//! Under a quota, the event loop is saturated long before its CPU time fills a core. Without a quota, or on
//! other systems than Linux, the measure is 0.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use nokv_db::internal::system::{QuotaPeriods, quota_periods};

/// The minimum number of periods for a measurement. The kernel counts only periods in which the cgroup runs,
/// so fewer are a burst, not a lasting load.
const PERIODS_MIN: u64 = 5;

#[derive(Default)]
pub(super) struct ThrottleMeter {
    last: BTreeMap<PathBuf, QuotaPeriods>,
}

impl ThrottleMeter {
    /// The percentage of the periods since the last call in which the process was throttled, for the quota
    /// that throttled it most.
    pub fn measure(&mut self) -> u32 {
        self.advance(quota_periods(Path::new("/")))
    }

    fn advance(&mut self, now: BTreeMap<PathBuf, QuotaPeriods>) -> u32 {
        let shares =
            now.iter().filter_map(|(group, now)| Some(throttled_percent(*self.last.get(group)?, *now)));
        let highest = shares.max().unwrap_or(0);
        self.last = now;
        highest
    }
}

fn throttled_percent(last: QuotaPeriods, now: QuotaPeriods) -> u32 {
    let all = now.all.saturating_sub(last.all);
    let throttled = now.throttled.saturating_sub(last.throttled).min(all);
    if all < PERIODS_MIN { 0 } else { (throttled * 100 / all) as u32 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advance_returns_the_throttled_share_of_the_periods() {
        let mut meter = ThrottleMeter::default();
        let found = [(50, 40), (60, 49), (70, 49), (72, 51), (0, 0)].map(|(all, throttled)| {
            let parent = ("pod".into(), QuotaPeriods { all, throttled });
            let own = ("pod/node".into(), QuotaPeriods { all, throttled: 0 });
            meter.advance(BTreeMap::from([parent, own]))
        });
        assert_eq!(found, [0, 90, 0, 0, 0]);
        assert_eq!(meter.advance(BTreeMap::new()), 0);
    }
}
