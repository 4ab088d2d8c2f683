//! Heals boundaries that contended units keep crossing. A *chain* is a run of regions joined by such
//! boundaries.
//!
//! 1. The leaders of the regions that the units touch move to one store, even if that is busy or their
//!    replicas are on different stores. Where leaders are balanced by load, that must save more than it
//!    unbalances.
//! 2. Its automatic boundaries are merged away if the whole chain is well below the size at which keys that
//!    are used together are split. The merge records their prefix as an affinity, so no split undoes it.

use std::collections::{BTreeMap, BTreeSet};

use nokv_proto::Bytes;
use nokv_proto::v1::{Crossing, StoreState};

use super::plan::{StoreView, leader_share};
use super::{RegionStatus, Scheduler};
use crate::affinity::common_prefix;
use crate::region::{covers, is_on};
use crate::work::COMMAND;

/// A boundary is healed once this many units have crossed it, over at least this many milliseconds.
const UNITS_MIN: u64 = 16;
const LASTING_MS: u64 = 3_000;
/// Crossings are forgotten after this many milliseconds without a report.
const QUIET_MS: u64 = 30_000;
/// A longer chain is left alone: one store should not lead that much of the cluster.
const CHAIN_REGIONS_MAX: usize = 64;
/// A report names only a unit's lowest and highest key. In a chain up to this length, it is taken to touch
/// all regions.
const SHORT_CHAIN_REGIONS: usize = 4;
/// A store may lead more than its share of the load if at least one in this many of those commands crosses a
/// boundary.
const CROSSING_DIVISOR: u64 = 16;

/// The reported crossings of a region's start key.
#[derive(Debug, Default)]
pub(super) struct Crossings {
    first_ms: u64,
    last_ms: u64,
    units: u64,
    /// The common prefix of the keys in the last report.
    prefix: Bytes,
    /// When a report last named a key of this region.
    touched_ms: Option<u64>,
}

impl Crossings {
    fn add(&mut self, prefix: Bytes, units: u32, now_ms: u64) {
        if self.units == 0 || self.last_ms + QUIET_MS <= now_ms {
            self.first_ms = now_ms;
            self.units = 0;
        }
        self.units = self.units.saturating_add(u64::from(units));
        self.last_ms = now_ms;
        self.prefix = prefix;
    }

    /// Whether the crossings are numerous, long-lasting and recent enough for the boundary to be healed.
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
            if covers(&status.region, &crossing.low) || covers(&status.region, &crossing.high) {
                status.crossings.touched_ms = Some(now_ms);
            }
        }
    }

    pub(super) fn healing(&self, stores: &BTreeMap<u64, StoreView>, now_ms: u64) -> Healing {
        let mut healing = Healing::default();
        let regions = self.in_order();
        let chains = regions
            .chunk_by(|left, right| right.crossings.persist(now_ms) && left.region.end == right.region.start);
        for chain in chains.filter(|chain| (2..=CHAIN_REGIONS_MAX).contains(&chain.len())) {
            let touched = touched(chain, now_ms);
            if self.gathering_pays(&touched, stores, now_ms)
                && let Some(store) = common_store(&touched, stores)
            {
                healing.leaders.extend(touched.iter().map(|status| (status.region.id, store)));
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

    /// Whether moving the leaders of `regions` to one store saves more than it unbalances the load.
    fn gathering_pays(
        &self,
        regions: &[&RegionStatus],
        stores: &BTreeMap<u64, StoreView>,
        now_ms: u64,
    ) -> bool {
        let Some(share) = leader_share(stores, self.replicas) else { return true };
        // Units with random keys touch every region, and no placement keeps those together.
        if regions.len() > SHORT_CHAIN_REGIONS.max(self.regions.len() / stores.len()) {
            return false;
        }
        let load: u64 = regions.iter().map(|status| status.load.rate.serving).sum();
        let per_minute = regions.iter().map(|status| status.crossings.per_minute(now_ms)).max().unwrap_or(0);
        load <= share || load <= per_minute.saturating_mul(COMMAND * CROSSING_DIVISOR) / 60
    }
}

fn touched<'a>(chain: &[&'a RegionStatus], now_ms: u64) -> Vec<&'a RegionStatus> {
    let mut regions = chain.to_vec();
    if chain.len() > SHORT_CHAIN_REGIONS {
        regions.retain(|status| status.crossings.touched_ms.is_some_and(|ms| now_ms < ms + QUIET_MS));
    }
    regions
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

    /// The regions, of 32 on six stores, whose leaders gather when each pair is crossed eight times a second.
    /// The first and the last region serve `commands` a second, and the others ten.
    fn gathered(pairs: &[[u8; 2]], commands: u32) -> Vec<u64> {
        let key = |number: u8| Bytes::from(vec![number]);
        let mut scheduler = Scheduler::default();
        for id in 2..34 {
            let region =
                Region { id: id.into(), start: key(id), end: key(id + 1), version: 1, ..Region::default() };
            let commands_per_second = if matches!(id, 2 | 33) { commands } else { 10 };
            scheduler.on_region_report(
                1,
                &region,
                &RegionReport { commands_per_second, ..RegionReport::default() },
                0,
            );
        }
        for second in 0..4 {
            for [low, high] in pairs {
                scheduler
                    .on_crossing(&Crossing { low: key(*low), high: key(*high), units: 8 }, second * 1000);
            }
        }
        scheduler.update_loads(4000);
        scheduler.healing(&crate::scheduler::plan::tests::stores(&[1; 6]), 4000).leaders.into_keys().collect()
    }

    #[test]
    fn leaders_gather_only_where_units_touch_and_it_pays() {
        assert_eq!(gathered(&[[2, 33]], 20), [2, 33]);
        assert_eq!(gathered(&[[5, 7]], 20), [5, 6, 7]);
        assert!(gathered(&[[2, 33]], 5000).is_empty(), "two busy regions with few crossings");
        assert!(gathered(&[[2, 20], [5, 33], [9, 14], [11, 25]], 20).is_empty(), "random keys");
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
