//! The scheduler's view of a cluster, as the commands that drain, remove and merge need it.
//!
//! Works on a reply from the leader of the control region, and sends no requests itself.
//! `nokv_node::internal::survey` describes a cluster's health.

use nokv_client::{OverviewAnswer, StoreState};
use nokv_proto::v1::{RegionOverview, StoreOverview};
use nokv_raftstore::group::control;

/// A store without a heartbeat for this long may be down. Stores send one heartbeat per second.
const HEARTBEAT_TIMEOUT_MS: u64 = 5_000;

/// The stores and regions of a cluster, as reported by the control region.
#[derive(Debug, Clone, Default)]
pub(crate) struct Overview(pub(crate) OverviewAnswer);

fn no_data(store: &StoreOverview) -> bool {
    store.store.as_ref().is_some_and(|info| info.no_data)
}

/// Returns whether the store can hold a replica of the region. A PD node holds only the control region.
fn may_hold(store: &StoreOverview, region: &RegionOverview) -> bool {
    !no_data(store) || region.region.as_ref().is_some_and(|region| region.id == control::REGION)
}

/// Returns the store ids of a region's replicas, the leader first.
fn stores_of(region: &RegionOverview) -> Vec<u64> {
    let mut stores: Vec<u64> =
        region.region.iter().flat_map(|region| &region.peers).map(|peer| peer.store).collect();
    stores.sort_by_key(|store| (*store != region.leader, *store));
    stores
}

/// Returns the peer ids of a region's voters.
fn voters(region: &RegionOverview) -> &[u64] {
    region.report.as_ref().and_then(|report| report.members.as_ref()).map_or(&[], |members| &members.voters)
}

fn id_of(store: &StoreOverview) -> u64 {
    store.store.as_ref().map_or(0, |info| info.id)
}

impl Overview {
    pub(crate) fn store(&self, id: u64) -> Option<&StoreOverview> {
        self.0.stores.iter().find(|store| id_of(store) == id)
    }

    /// Returns whether the store is in service and sending heartbeats, so that it can accept new replicas.
    fn is_good(store: &StoreOverview) -> bool {
        store.state() == StoreState::Good && store.silent_ms < HEARTBEAT_TIMEOUT_MS
    }

    /// Returns whether the known regions cover the key space without gaps.
    pub(crate) fn covers_all_keys(&self) -> bool {
        let mut regions = self.0.regions.iter().filter_map(|region| region.region.as_ref());
        let Some(first) = regions.next().filter(|first| first.start[..] <= [0][..]) else { return false };
        let end = regions.try_fold(&first.end, |end, next| (*end == next.start).then_some(&next.end));
        end.is_some_and(|end| end.is_empty())
    }

    /// Counts the regions that have a replica on `store`, or that are in a joint configuration and may still
    /// need it. Returns `None` while some regions are unknown.
    pub(crate) fn regions_on(&self, store: u64) -> Option<usize> {
        let is_changing = |region: &RegionOverview| {
            let members = region.report.as_ref().and_then(|report| report.members.as_ref());
            members.is_some_and(|members| !members.voters_outgoing.is_empty())
        };
        let has = |region: &&RegionOverview| stores_of(region).contains(&store) || is_changing(region);
        self.covers_all_keys().then(|| self.0.regions.iter().filter(has).count())
    }

    /// Returns a region that could not be fully replicated without `store`, because there are too few other
    /// stores.
    pub(crate) fn stuck(&self, store: u64) -> Option<u64> {
        let others = |region: &RegionOverview| {
            let good = self.0.stores.iter().filter(|other| id_of(other) != store && Self::is_good(other));
            good.filter(|other| may_hold(other, region)).count()
        };
        let replicas = usize::try_from(self.0.replicas).unwrap_or(usize::MAX);
        let is_stuck = |region: &&RegionOverview| {
            stores_of(region).contains(&store) && voters(region).len().min(replicas) > others(region)
        };
        let stuck = self.0.regions.iter().find(is_stuck)?;
        stuck.region.as_ref().map(|region| region.id)
    }
}

#[cfg(test)]
mod tests;
