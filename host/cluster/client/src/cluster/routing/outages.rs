//! Evidence that a region has lost its majority. Without it, a timeout names only what was being waited for.

use std::collections::BTreeMap;

use nokv_proto::v1::Region;

use crate::cluster::Cluster;
use crate::error::ClusterError;
use crate::net::Net;
use crate::options::{REGIONS_MAX, STORES_MAX};

/// Evidence counts for this many milliseconds.
const EVIDENCE_MS: u64 = 15_000;
const CONTROL_REGION: u64 = 1;

/// The stores that do not answer, and the regions that have no majority without them, each with the time at
/// which that evidence lapses.
#[derive(Default)]
pub(in crate::cluster) struct Outages {
    stores: BTreeMap<u64, u64>,
    regions: BTreeMap<u64, u64>,
}

impl Outages {
    /// Records whether `store` has answered a request for `region`.
    pub(in crate::cluster) fn record(
        &mut self,
        region: &Region,
        store: u64,
        has_answered: bool,
        now_ms: u64,
    ) {
        if self.stores.len() >= STORES_MAX || self.regions.len() >= REGIONS_MAX {
            *self = Self::default();
        }
        self.stores.insert(store, if has_answered { 0 } else { now_ms + EVIDENCE_MS });
        let silent = region
            .peers
            .iter()
            .filter(|peer| self.stores.get(&peer.store).is_some_and(|until| now_ms < *until))
            .count();
        if silent * 2 >= region.peers.len() {
            self.regions.insert(region.id, now_ms + EVIDENCE_MS);
        } else {
            self.regions.remove(&region.id);
        }
    }

    /// Drops the evidence about a region that has served a request.
    pub(super) fn record_success(&mut self, region: &Region) {
        self.regions.remove(&region.id);
        self.stores.retain(|store, _| region.peers.iter().all(|peer| peer.store != *store));
    }

    fn has_lost_majority(&self, region: u64, now_ms: u64) -> bool {
        self.regions.get(&region).is_some_and(|until| now_ms < *until)
    }
}

impl<N: Net> Cluster<N> {
    /// The error for a wait on `region`. `doing` says what the region is doing, if it has its majority.
    pub(super) fn waiting_for(&self, region: u64, doing: &str) -> ClusterError {
        if self.inner.outages.lock().has_lost_majority(region, self.inner.net.now_ms()) {
            ClusterError::NoLeader(region)
        } else {
            ClusterError::Busy(format!("region {region}, which is {doing},"))
        }
    }

    /// The error for a timestamp that did not come in time.
    pub(in crate::cluster) fn timestamp_timeout(&self) -> ClusterError {
        ClusterError::NoTime(Box::new(self.waiting_for(CONTROL_REGION, "yet to issue a timestamp")))
    }

    /// The error for a request whose deadline has passed while it was queued behind others for `region`.
    #[doc(hidden)]
    pub fn queue_timeout(&self, region: u64) -> ClusterError {
        let has_no_time =
            self.inner.outages.lock().has_lost_majority(CONTROL_REGION, self.inner.net.now_ms());
        if has_no_time {
            self.timestamp_timeout()
        } else {
            self.waiting_for(region, "behind with its queue of requests")
        }
    }
}

#[cfg(test)]
mod tests {
    use nokv_proto::v1::Peer;

    use super::*;

    #[test]
    fn a_majority_is_lost_only_while_most_stores_are_silent() {
        let peers = (1..=3).map(|store| Peer { id: store, store }).collect();
        let region = Region { id: 7, peers, ..Region::default() };
        let mut outages = Outages::default();
        for (store, has_answered, is_lost) in
            [(1, false, false), (2, false, true), (3, true, true), (2, true, false), (3, false, true)]
        {
            outages.record(&region, store, has_answered, 0);
            assert_eq!(outages.has_lost_majority(7, 1), is_lost);
        }
        assert!(!outages.has_lost_majority(7, EVIDENCE_MS));
        outages.record_success(&region);
        assert!(!outages.has_lost_majority(7, 1));
    }
}
