//! The answers that a survey has collected so far.

use std::collections::BTreeMap;

use nokv_client::{ClusterError, OverviewAnswer, StatusAnswer, StoreInfo};
use nokv_proto::v1::{MemberStatus, Region};

#[derive(Debug, Default)]
pub(super) struct Facts {
    /// The cluster id; 0 while it is unknown.
    pub cluster: u64,
    /// The nodes that have answered in this round, by store id.
    pub nodes: BTreeMap<u64, Answered>,
    /// The addresses that have failed in any round.
    pub errors: BTreeMap<String, ClusterError>,
    /// The scheduler's view, if the control region has a leader.
    pub overview: Option<OverviewAnswer>,
    /// The cluster version, if the leader of the control region has reported it.
    pub cluster_version: Option<u32>,
    /// Regions of the cluster map that no answering node has a replica of.
    pub located: Vec<Region>,
    /// For each region, the index that a replica must have applied to count as caught up.
    pub targets: BTreeMap<u64, u64>,
}

/// A node's status, and the address at which it has answered.
#[derive(Debug)]
pub(super) struct Answered {
    pub address: String,
    pub status: StatusAnswer,
}

impl Answered {
    /// The stores that the node knows, including itself.
    pub fn members(&self) -> impl Iterator<Item = (&StoreInfo, &MemberStatus)> {
        self.status.members.iter().filter_map(|member| Some((member.store.as_ref()?, member)))
    }

    pub fn member(&self, store: u64) -> Option<&MemberStatus> {
        self.members().find(|(info, _)| info.id == store).map(|(_, member)| member)
    }

    /// Whether heartbeats of `store` reach the node.
    pub fn hears(&self, store: u64) -> bool {
        self.member(store).is_some_and(|member| member.heard)
    }
}

impl Facts {
    /// Every store that any answer names. One store may appear several times, and with several addresses.
    pub fn mentioned(&self) -> impl Iterator<Item = &StoreInfo> {
        let known = self.nodes.values().flat_map(Answered::members).map(|(info, _)| info);
        let scheduled = self.overview.iter().flat_map(|overview| &overview.stores).flat_map(|row| &row.store);
        known.chain(scheduled)
    }

    /// Whether both stores are up and hear each other.
    pub fn are_linked(&self, one: u64, other: u64) -> bool {
        let hears = |a, b| self.nodes.get(&a).is_some_and(|node| node.hears(b));
        hears(one, other) && hears(other, one)
    }
}
