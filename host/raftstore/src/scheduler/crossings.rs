//! Heals boundaries that contended units keep crossing. A *chain* is a run of regions joined by such boundaries.
//!
//! 1. The leaders of a chain move to one store, even if that is busy or their replicas are on different stores.
//! 2. Its automatic boundaries are merged away if the whole chain is well below the size at which keys that are used
//!    together are split. The merge records their prefix as an affinity, so no split undoes it.

use std::collections::{BTreeMap, BTreeSet};

use nokv_proto::Bytes;
use nokv_proto::v1::{Crossing, StoreState};

use super::plan::StoreView;
use super::{RegionStatus, Scheduler};
use crate::affinity::common_prefix;
use crate::region::is_on;

/// A boundary is healed once this many units have crossed it, over at least this many milliseconds.
const UNITS_MIN: u64 = 16;
const LASTING_MS: u64 = 3_000;
/// Crossings are forgotten after this many milliseconds without a report.
const QUIET_MS: u64 = 30_000;
/// A longer chain is left alone: one store should not lead that much of the cluster.
const CHAIN_REGIONS_MAX: usize = 64;

/// The reported crossings of a region's start key.
#[derive(Debug, Default)]
pub(super) struct Crossings {
    first_ms: u64,
    last_ms: u64,
    units: u64,
    /// The common prefix of the keys in the last report.
    prefix: Bytes,
}

impl Crossings {
    fn add(&mut self, prefix: Bytes, units: u32, now_ms: u64) {
        if self.units == 0 || self.last_ms + QUIET_MS <= now_ms {
            (self.first_ms, self.units) = (now_ms, 0);
        }
        self.units = self.units.saturating_add(u64::from(units));
        (self.last_ms, self.prefix) = (now_ms, prefix);
    }

    const fn persist(&self, now_ms: u64) -> bool {
        self.units >= UNITS_MIN
            && self.first_ms + LASTING_MS <= self.last_ms
            && now_ms < self.last_ms + QUIET_MS
    }

    /// The mean rate of crossings; 0 unless they persist.
    pub(super) const fn per_minute(&self, now_ms: u64) -> u64 {
        if self.persist(now_ms) {
            self.units.saturating_mul(60_000) / (self.last_ms - self.first_ms)
        } else {
            0
        }
    }

    /// The prefix that a merge at this boundary reunites; empty unless the crossings persist.
    pub(super) fn affinity(&self, now_ms: u64) -> Bytes {
        if self.persist(now_ms) { self.prefix.clone() } else { Bytes::new() }
    }
}

/// What one scheduling pass does about crossings.
#[derive(Default)]
pub(super) struct Healing {
    /// The regions to merge into their left neighbours.
    pub merges: BTreeSet<u64>,
    /// The regions on both sides of those merges. They are not split meanwhile.
    pub unsplit: BTreeSet<u64>,
    /// The store that should lead each region of a chain.
    pub leaders: BTreeMap<u64, u64>,
}

impl Scheduler {
    /// Counts a client's report for each boundary between its keys.
    pub fn on_crossing(&mut self, crossing: &Crossing, now_ms: u64) {
        let prefix = Bytes::copy_from_slice(common_prefix(&crossing.low, &crossing.high));
        for status in self.regions.values_mut() {
            if crossing.low < status.region.start && status.region.start <= crossing.high {
                status.crossings.add(prefix.clone(), crossing.units, now_ms);
            }
        }
    }

    pub(super) fn healing(&self, stores: &BTreeMap<u64, StoreView>, now_ms: u64) -> Healing {
        let (mut healing, regions) = (Healing::default(), self.in_order());
        let chains = regions
            .chunk_by(|left, right| right.crossings.persist(now_ms) && left.region.end == right.region.start);
        for chain in chains.filter(|chain| (2..=CHAIN_REGIONS_MAX).contains(&chain.len())) {
            if let Some(store) = common_store(chain, stores) {
                healing.leaders.extend(chain.iter().map(|status| (status.region.id, store)));
            }
            let bytes = chain.iter().map(|status| status.report.bytes).fold(0, u64::saturating_add);
            // An older leader reports a limit of 0. It would split the merged region again.
            if chain.iter().any(|status| bytes >= status.report.bytes_max / 4 * 3) {
                continue;
            }
            for pair in chain.windows(2) {
                if pair[1].borders().automatic && !pair[1].crossings.prefix.is_empty() {
                    healing.merges.insert(pair[1].region.id);
                    healing.unsplit.extend(pair.iter().map(|status| status.region.id));
                }
            }
        }
        healing
    }
}

/// The healthy store with the most replicas of the chain, and then with the most of its leaders.
fn common_store(chain: &[&RegionStatus], stores: &BTreeMap<u64, StoreView>) -> Option<u64> {
    let healthy = stores.iter().filter(|(_, store)| store.is_healthy && store.state == StoreState::Good);
    healthy.map(|(id, _)| *id).max_by_key(|id| {
        let replicas = chain.iter().filter(|status| is_on(&status.region, *id)).count();
        (replicas, chain.iter().filter(|status| status.leader == *id).count())
    })
}

#[cfg(test)]
mod tests {
    use nokv_proto::v1::{Borders, Region, RegionReport};

    use super::*;

    /// Whether two regions of `bytes` each are to be merged at `now_ms`, after `seconds` of crossings.
    fn merges(bytes: u64, automatic: bool, seconds: u64, now_ms: u64) -> bool {
        let mut scheduler = Scheduler::default();
        let borders = Some(Borders { automatic, ..Borders::default() });
        let report = RegionReport { bytes, bytes_max: 1000, borders, ..RegionReport::default() };
        for (id, start, end) in [(2, "a", "q:5"), (3, "q:5", "")] {
            let region = Region { id, start: start.into(), end: end.into(), version: 1, ..Region::default() };
            scheduler.on_region_report(1, &region, &report, 0);
        }
        for second in 0..=seconds {
            scheduler.on_crossing(
                &Crossing { low: "q:1".into(), high: "q:wait".into(), units: 50 },
                second * 1000,
            );
        }
        scheduler.healing(&BTreeMap::new(), now_ms).merges.contains(&3)
    }

    #[test]
    fn only_lasting_crossings_of_an_automatic_boundary_cause_a_merge() {
        assert!(merges(300, true, 3, 4000));
        assert!(!merges(400, true, 3, 4000), "close to the limit");
        assert!(!merges(300, false, 3, 4000), "a manual boundary");
        assert!(!merges(300, true, 1, 4000), "a burst");
        assert!(!merges(300, true, 3, 3000 + QUIET_MS), "long ago");
    }
}
