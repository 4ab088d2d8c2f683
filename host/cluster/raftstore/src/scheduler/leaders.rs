//! Keeps leaders together, so that their regions share log syncs and Raft batches.
//!
//! 1. Data regions with their voters on the same stores share a leader. It is that of the control region,
//!    which saves a round trip (decision 21), if they have its stores or are all the data. Otherwise it is
//!    the store that already leads most of them. Each transfer increases that lead, so the choice is stable.
//! 2. While one of those stores is busy (see `store/reporting/utilization.rs`), `plan` balances their leaders
//!    by count instead.
//! 3. A leader that an administrator chose is exempt from rule 1: it stays, and attracts no others.
//! 4. With more stores than replicas, a store that leads far more than its share of the load gives leaders
//!    away: see `plan/balance.rs`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use nokv_proto::v1::StoreState;

use super::plan::StoreView;
use super::{RegionStatus, Scheduler};
use crate::group::control;

impl RegionStatus {
    pub(super) fn has_manual_leader(&self) -> bool {
        self.manual_leader == Some(self.leader)
    }

    fn voter_stores(&self) -> BTreeSet<u64> {
        let votes =
            |id: u64| self.report.members.as_ref().is_some_and(|members| members.voters.contains(&id));
        self.region.peers.iter().filter(|peer| votes(peer.id)).map(|peer| peer.store).collect()
    }
}

impl Scheduler {
    /// The store that should lead each region whose stores are not busy.
    pub(super) fn colocated_leaders(&self, views: &BTreeMap<u64, StoreView>) -> BTreeMap<u64, u64> {
        let mut by_stores: BTreeMap<BTreeSet<u64>, Vec<&RegionStatus>> = BTreeMap::new();
        for status in self.regions.values().filter(|status| status.region.id != control::REGION) {
            by_stores.entry(status.voter_stores()).or_default().push(status);
        }

        let in_service = |id: u64| views.get(&id).filter(|store| store.state == StoreState::Good);
        let is_busy =
            |id: &u64| in_service(*id).and(self.stores.get(id)).is_some_and(|status| status.is_busy);
        let control = self.regions.get(&control::REGION);

        let mut leaders = BTreeMap::new();
        for (stores, regions) in by_stores.iter().filter(|(stores, _)| !stores.iter().any(is_busy)) {
            let led = |id: u64| {
                let automatic = regions.iter().filter(|status| !status.has_manual_leader());
                automatic.filter(|status| status.transferee.unwrap_or(status.leader) == id).count()
            };

            let able =
                stores.iter().copied().filter(|id| in_service(*id).is_some_and(|store| store.is_healthy));
            let tso = control.filter(|control| by_stores.len() == 1 || control.voter_stores() == *stores);
            let has_tso = |id: u64| tso.is_some_and(|control| control.leader == id);

            // The control region has stayed there, so the link is back, or these stores have no better one.
            let is_proven =
                |id: u64| has_tso(id) && tso.is_some_and(|control| control.voter_stores() == *stores);
            let able =
                able.filter(|id| is_proven(*id) || views.get(id).is_some_and(|store| !store.lacks_links));

            if let Some(store) = able.max_by_key(|id| (has_tso(*id), led(*id), Reverse(*id))) {
                leaders.extend(regions.iter().map(|status| {
                    (status.region.id, if status.has_manual_leader() { status.leader } else { store })
                }));
            }
        }
        leaders
    }
}

#[cfg(test)]
mod tests {
    use nokv_proto::v1::{Peer, RaftMembers};

    use super::*;
    use crate::scheduler::plan::tests::stores;

    #[test]
    fn colocated_leaders_follows_the_healthy_majority_unless_a_store_is_busy() {
        let mut scheduler = Scheduler::default();
        let mut views = stores(&[0; 4]);
        // The first voter leads.
        for (id, voters) in (2..).zip([[1_u64, 2, 3], [2, 1, 3], [2, 3, 1], [4, 2, 3]]) {
            let status = scheduler.regions.entry(id).or_default();
            status.region.id = id;
            status.leader = voters[0];
            status.region.peers = voters.map(|store| Peer { id: store, store }).to_vec();
            status.report.members = Some(RaftMembers { voters: voters.to_vec(), ..RaftMembers::default() });
        }
        assert_eq!(Vec::from_iter(scheduler.colocated_leaders(&views).into_values()), [2, 2, 2, 4]);
        views.entry(2).and_modify(|store| store.is_healthy = false);
        assert_eq!(Vec::from_iter(scheduler.colocated_leaders(&views).into_values()), [1, 1, 1, 4]);
        scheduler.stores.entry(1).or_default().is_busy = true;
        assert_eq!(scheduler.colocated_leaders(&views), BTreeMap::from([(5, 4)]));
    }
}
