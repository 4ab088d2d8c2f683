//! Answers the operator's questions from a [`Survey`]: how many nodes may fail, which may be stopped, and
//! whether one is ready.

use nokv_client::{Bytes, Sickness as DiskHealth, StoreState};
use nokv_proto::features::held_back_by;
use nokv_raftstore::group::control;

use super::{RegionView, ReplicaView, StoreView, Survey};

/// A disk is low on space below this multiple of its reserve. The cluster also shortens its GC lifetime at
/// that point.
const LOW_SPACE_RESERVES: u64 = 4;

impl ReplicaView {
    /// Whether the replica votes, in either half of a joint configuration.
    pub const fn is_voter(&self) -> bool {
        self.votes[0] || self.votes[1]
    }
}

impl StoreView {
    /// The store id.
    pub const fn id(&self) -> u64 {
        self.info.id
    }

    /// Whether the store has answered.
    pub const fn is_up(&self) -> bool {
        self.why_down.is_none()
    }

    /// Whether the store has left the cluster: it holds nothing, and is given up, or drained and stopped.
    pub fn is_retired(&self) -> bool {
        let is_stopped = !self.is_up() || self.is_stopping;
        let has_left = self.state == StoreState::Gone || self.state == StoreState::Leaving && is_stopped;
        has_left && self.totals.replicas == 0
    }

    /// Whether the store's disk is full, or close to that.
    pub fn is_low_on_space(&self) -> bool {
        self.free_bytes.is_some_and(|free| free < self.reserve_bytes.saturating_mul(LOW_SPACE_RESERVES))
    }

    /// Whether the store could stand in for one that fails: it is not removed or about to stop, and its disk
    /// takes writes.
    const fn is_dependable(&self) -> bool {
        !self.is_stopping
            && !matches!(self.state, StoreState::Gone)
            && !matches!(self.sick, DiskHealth::Stalled | DiskHealth::Exhausted)
    }

    /// Whether the store's role allows a replica of the region. A PD node holds only the control region.
    fn is_meant_for(&self, view: &RegionView) -> bool {
        !self.info.no_data || view.region.id == control::REGION
    }

    /// Whether the scheduler may give the store a replica of the region.
    fn may_hold(&self, view: &RegionView) -> bool {
        self.state == StoreState::Good && self.is_meant_for(view)
    }
}

impl RegionView {
    /// How many of the voters for which `counts` holds are not needed for a majority. `None` if they form
    /// none. A joint configuration needs a majority in both halves.
    fn spare(&self, counts: impl Fn(&ReplicaView) -> bool) -> Option<usize> {
        let spare = |half: usize| {
            let voters = || self.replicas.iter().filter(move |replica| replica.votes[half]);
            match voters().count() {
                0 if half == 1 => Some(usize::MAX),
                all => voters().filter(|replica| counts(replica)).count().checked_sub(all / 2 + 1),
            }
        };
        Some(spare(0)?.min(spare(1)?))
    }

    /// Whether the voters for which `counts` holds form a majority.
    pub fn has_majority(&self, counts: impl Fn(&ReplicaView) -> bool) -> bool {
        self.spare(counts).is_some()
    }

    /// Whether a majority of the voters is up, so that the region has a leader or can elect one.
    pub fn is_reachable(&self) -> bool {
        self.has_majority(|replica| replica.is_up)
    }

    /// Whether the region can commit writes now.
    pub fn is_available(&self) -> bool {
        self.has_majority(|replica| replica.has_log)
    }

    /// Whether `replica` is up, and has not caught up with the region's leader.
    pub const fn is_behind(&self, replica: &ReplicaView) -> bool {
        self.leader.is_some() && replica.is_up && !replica.is_caught_up
    }

    /// Whether a replica is behind for more than a failed link to another follower.
    #[doc(hidden)]
    pub const fn lags(&self, replica: &ReplicaView) -> bool {
        self.is_behind(replica) && !(replica.has_log && replica.lag == 0)
    }

    /// The number of voters, not counting those that a joint configuration is about to remove.
    pub fn voters(&self) -> usize {
        self.replicas.iter().filter(|replica| replica.votes[0]).count()
    }

    /// The commands per second of all replicas together.
    pub fn commands_per_second(&self) -> u64 {
        self.replicas.iter().map(|replica| replica.commands_per_second).fold(0, u64::saturating_add)
    }

    /// The highest lag of any replica, in log entries.
    pub fn lag(&self) -> u64 {
        self.replicas.iter().map(|replica| replica.lag).max().unwrap_or(0)
    }

    /// The region's name in messages: `region 7`, or `the control region`.
    pub fn name(&self) -> String {
        match self.region.id {
            control::REGION => "the control region".to_owned(),
            id => format!("region {id}"),
        }
    }

    /// The region's replica on `store`.
    pub fn replica_on(&self, store: u64) -> Option<&ReplicaView> {
        self.replicas.iter().find(|replica| replica.store == store)
    }
}

impl Survey {
    /// The store with this id.
    pub fn store(&self, id: u64) -> Option<&StoreView> {
        self.stores.iter().find(|store| store.id() == id)
    }

    /// The stores that have not left the cluster.
    pub fn members(&self) -> impl Iterator<Item = &StoreView> {
        self.stores.iter().filter(|store| !store.is_retired())
    }

    /// The ids of the members for which `is_listed` holds.
    pub fn ids(&self, is_listed: impl Fn(&StoreView) -> bool) -> Vec<u64> {
        self.members().filter(|store| is_listed(store)).map(StoreView::id).collect()
    }

    /// The members that do not answer.
    pub fn down(&self) -> Vec<u64> {
        self.ids(|store| !store.is_up())
    }

    /// The stores that keep the cluster version from rising.
    pub fn version_held_back_by(&self) -> Vec<u64> {
        let all = self.stores.iter().map(|store| (&store.info, store.state));
        self.cluster_version.map(|version| held_back_by(version, all)).unwrap_or_default()
    }

    /// The control region, if any answering node knows it.
    pub fn control(&self) -> Option<&RegionView> {
        self.regions.first().filter(|view| view.region.id == control::REGION)
    }

    /// The store that leads the control region.
    pub fn control_leader(&self) -> Option<u64> {
        self.control()?.leader
    }

    /// Whether a majority of the control region's voters is up. Without it, nothing can be written.
    pub fn has_majority(&self) -> bool {
        self.control().is_some_and(RegionView::is_reachable)
    }

    /// The key ranges that no known region covers. An empty end is the end of the key space.
    pub fn gaps(&self) -> Vec<(Bytes, Bytes)> {
        let mut gaps = Vec::new();
        let mut next = Some(Bytes::from_static(&[control::CONTROL_BYTE]));
        for RegionView { region, .. } in &self.regions {
            gaps.extend(next.filter(|key| *key < region.start).map(|key| (key, region.start.clone())));
            next = Some(region.end.clone()).filter(|end| !end.is_empty());
        }
        gaps.extend(next.map(|key| (key, Bytes::new())));
        gaps
    }

    /// Whether every key can be written now.
    pub fn is_available(&self) -> bool {
        self.gaps().is_empty() && self.regions.iter().all(RegionView::is_available)
    }

    /// Counts the regions that refuse new data, by the rule of their leaders: at least half of the voters
    /// have full disks.
    pub fn full_regions(&self) -> usize {
        let has_full_disk = |id| self.store(id).is_some_and(|store| store.sick >= DiskHealth::Full);
        let is_full = |view: &&RegionView| {
            let voters = || view.replicas.iter().filter(|replica| replica.is_voter());
            let full = voters().filter(|replica| has_full_disk(replica.store)).count();
            view.region.id != control::REGION && full > 0 && full * 2 >= voters().count()
        };
        self.regions.iter().filter(is_full).count()
    }

    /// Whether every key can be written now, and no full disk refuses new data.
    pub fn accepts_data(&self) -> bool {
        self.is_available() && self.full_regions() == 0
    }

    /// Whether a replica counts toward fault tolerance: it has caught up, and its store is dependable.
    fn counts(&self, replica: &ReplicaView) -> bool {
        replica.is_caught_up && self.store(replica.store).is_some_and(StoreView::is_dependable)
    }

    /// How many more nodes may fail, whichever they are, with every region keeping a majority of voters that
    /// count.
    pub fn tolerated_failures(&self) -> usize {
        let spare = |view: &RegionView| view.spare(|replica| self.counts(replica)).unwrap_or(0);
        match self.regions.iter().map(spare).min() {
            Some(fewest) if self.gaps().is_empty() => fewest,
            _ => 0,
        }
    }

    /// The running stores of which any one may be stopped now: each region in which it votes has a majority
    /// of voters that count without it.
    pub fn may_stop(&self) -> Vec<u64> {
        if !self.gaps().is_empty() {
            return Vec::new();
        }
        let mut stores: Vec<u64> =
            self.stores.iter().filter(|store| store.is_up()).map(StoreView::id).collect();
        for view in &self.regions {
            for voter in view.replicas.iter().filter(|replica| replica.is_voter()) {
                if !view.has_majority(|other| other.store != voter.store && self.counts(other)) {
                    stores.retain(|store| *store != voter.store);
                }
            }
        }
        stores
    }

    /// The target number of voters: the replication factor, capped at the largest odd number of eligible
    /// stores.
    fn wanted(&self, view: &RegionView) -> usize {
        self.voters_on(self.stores.iter().filter(|store| store.may_hold(view)).count())
    }

    /// The number of voters that a healthy region has. Unlike [`Self::wanted`], it does not fall when a store
    /// is given up. It is below the replication factor only in a cluster that has yet to grow to it.
    fn expected(&self, view: &RegionView) -> usize {
        let counts = |store: &&StoreView| store.state != StoreState::Leaving && store.is_meant_for(view);
        self.voters_on(self.stores.iter().filter(counts).count())
    }

    /// The number of voters of a region that can use this many stores.
    fn voters_on(&self, stores: usize) -> usize {
        let odd = stores - usize::from(stores.is_multiple_of(2) && stores > 0);
        usize::try_from(self.replicas).unwrap_or(usize::MAX).min(odd)
    }

    /// Whether the region is in a joint configuration, or has yet to remove a surplus voter.
    fn is_changing_voters(&self, view: &RegionView) -> bool {
        let has_surplus = self.replicas != 0 && view.voters() as u64 == self.replicas + 1;
        has_surplus || view.replicas.iter().any(|replica| replica.votes[1])
    }

    /// Counts the regions with fewer voters than the replication factor, as far as the cluster has ever had
    /// the stores for it. Voters on stores that are given up do not count.
    pub fn under_replicated_regions(&self) -> usize {
        let is_kept = |id| self.store(id).is_some_and(|store| store.state != StoreState::Gone);
        let is_short = |view: &&RegionView| {
            let voters = view.replicas.iter().filter(|replica| replica.votes[0] && is_kept(replica.store));
            voters.count() < self.expected(view)
        };
        self.regions.iter().filter(is_short).count()
    }

    /// Whether asking again within a second is unlikely to show anything better.
    pub(super) fn is_settled(&self) -> bool {
        let is_settled = |view: &RegionView| match view.leader {
            Some(_) => !view.replicas.iter().any(|replica| view.is_behind(replica)),
            None => !view.is_reachable(),
        };
        self.regions.iter().all(is_settled) && (self.gaps().is_empty() || !self.has_majority())
    }

    /// Returns why store `id` is not ready to serve, or `None` if it is.
    ///
    /// A store that `is_starting` must also have its learners caught up, and must have taken its part in the
    /// regions that have lacked a voter since it started. Later, neither that, an election nor a lost data
    /// region makes it unready: a failure elsewhere would otherwise take the healthy nodes out of service
    /// too.
    pub fn why_unready(&self, id: u64, is_starting: bool) -> Option<String> {
        let Some(store) = self.store(id).filter(|store| store.is_up()) else {
            return Some("this node does not answer on its cluster port".to_owned());
        };
        if store.is_stopping {
            return Some("this node is shutting down".to_owned());
        }
        if self.cluster == 0 {
            return Some("this node belongs to no cluster yet".to_owned());
        }
        if !self.has_majority() {
            return Some("this node cannot reach a majority of the control region".to_owned());
        }
        if store.state == StoreState::Gone {
            return Some("this node has been removed from its cluster, or given up".to_owned());
        }
        if is_starting && (self.control_leader().is_none() || !self.gaps().is_empty()) {
            return Some("the cluster has no leader yet, or does not know all its regions".to_owned());
        }

        self.regions.iter().find_map(|view| {
            let own = view.replica_on(id);
            let votes = own.is_some_and(ReplicaView::is_voter);
            let is_needed = || {
                let counts = |voter: &&ReplicaView| {
                    voter.votes[0] && (voter.is_up || store.met.contains(&voter.store))
                };
                let voters = view.replicas.iter().filter(counts).count();
                store.may_hold(view) && view.is_reachable() && voters < self.wanted(view)
            };

            let why = match own {
                Some(own) if (votes && view.lags(own)) || (is_starting && view.is_behind(own)) => {
                    "has a replica here that is catching up"
                }
                _ if is_starting && votes && !view.is_reachable() => "has no majority",
                Some(_) if is_starting && view.leader.is_none() => "has no leader",
                // Until the change ends, the voter that this one replaces may still be needed for a majority.
                _ if is_starting && votes && self.is_changing_voters(view) => "is changing its voters",
                _ if is_starting && !votes && is_needed() => "lacks a voter, and has none here yet",
                _ => return None,
            };
            Some(format!("{} {why}", view.name()))
        })
    }
}
