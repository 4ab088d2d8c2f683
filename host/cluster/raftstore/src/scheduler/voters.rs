//! The cluster-wide state that `plan` needs to choose the voters of one region.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use nokv_proto::v1::StoreState;

use super::plan::StoreView;
use super::{RegionStatus, Scheduler};

/// After a store is removed, a replacement node has this many milliseconds to join before regions continue
/// with fewer voters.
const REPLACEMENT_MS: u64 = 5_000;

impl RegionStatus {
    /// The ids of the region's learners that are not yet caught up.
    pub(super) fn copying(&self) -> impl Iterator<Item = u64> {
        let learners = self.report.members.iter().flat_map(|members| &members.learners);
        learners.copied().filter(|id| !self.report.ready.contains(id))
    }

    fn has_one_voter(&self) -> bool {
        self.report.members.as_ref().is_some_and(|members| members.voters.len() == 1)
    }
}

impl Scheduler {
    pub(super) fn note_removals(&mut self, states: &BTreeMap<u64, StoreState>, now_ms: u64) {
        // Ignore store removals if the cluster has no stored replication factor: a region would never regain
        // the removed replicas.
        let removed = states.iter().filter(|(_, state)| **state == StoreState::Gone && self.replicas != 0);
        self.removed =
            removed.map(|(id, _)| (*id, self.removed.get(id).copied().unwrap_or(now_ms))).collect();
        if self.removed.values().any(|since| now_ms < since + REPLACEMENT_MS) {
            self.mark_changed(now_ms);
        }
    }

    pub(super) fn is_removed(&self, store: u64, now_ms: u64) -> bool {
        self.removed.get(&store).is_some_and(|since| since + REPLACEMENT_MS <= now_ms)
    }

    /// The store that should hold the voter of every single-voter region. It is the store that already leads
    /// the most such regions, so that the fewest voters move.
    pub(super) fn primary(&self, stores: &BTreeMap<u64, StoreView>) -> Option<u64> {
        let mut votes: BTreeMap<u64, usize> = BTreeMap::new();
        for status in self.regions.values().filter(|status| status.has_one_voter()) {
            *votes.entry(status.leader).or_default() += 1;
        }
        let able = stores.iter().filter(|(_, store)| store.state == StoreState::Good && !store.no_data);
        able.max_by_key(|(id, store)| (votes.get(id), store.is_healthy, Reverse(**id))).map(|(id, _)| *id)
    }
}
