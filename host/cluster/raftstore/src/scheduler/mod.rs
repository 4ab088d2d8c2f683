//! The scheduler: tracks stores and regions, and repairs, balances, splits and merges regions by sending
//! operators (`Order` on the wire).
//!
//! Who may call it: the leader of the control region.
//!
//! ```text
//! on_store_heartbeat   records a store's state and the regions that it leads
//! schedule             picks an action per region (`plan`) and gives new peers and regions committed ids
//! take_operators       returns the operators for the regions' leaders; a lost operator is planned again
//! ```
//! The scheduler's state is in memory only. A new leader rebuilds it from one round of store heartbeats.

use std::collections::BTreeMap;

use nokv_proto::Bytes;
use nokv_proto::v1::order::What;
use nokv_proto::v1::{
    Beat as StoreHeartbeat, Epoch, IdRange, LostPeer, NewMembers, Order, OverviewAnswer, Peer, Region,
    RegionOverview, RegionReport, Sickness as DiskHealth, StoreInfo, StoreOverview, StoreState,
};

use self::plan::{Action, REGION_BYTES, StoreView};
use crate::group::{StoreContext, control};
use crate::region::{covers, replaces};
use crate::settings::Setting;
use crate::work::Work;

mod admin;
mod crossings;
mod gc;
mod leaders;
mod load;
mod merges;
mod pass;
mod plan;
mod replaced;
mod split_size;
#[cfg(test)]
mod tests;
mod voters;

pub use self::admin::AdminStatus;

/// A store that is silent for this many milliseconds gets no replicas, and the moves to it are abandoned.
const ABSENT_MS: u64 = 30_000;
/// The scheduler discards a leader's report of its region after this many milliseconds.
const REPORT_MS: u64 = 5_000;
/// After sending a region an operator, the scheduler skips that region for this many milliseconds.
const OPERATOR_COOLDOWN_MS: u64 = 2_000;
/// The scheduler reserves `IDS` ids at a time for new peers and regions, when fewer than `IDS_MIN` are left.
const IDS: u32 = 1024;
const IDS_MIN: u64 = 64;

#[derive(Debug, Default)]
struct StoreStatus {
    at_ms: u64,
    /// Time of the store's last full heartbeat, which lists all regions that it leads.
    full_ms: u64,
    replicas: u64,
    free_bytes: u64,
    health: DiskHealth,
    reserve_bytes: u64,
    frozen: Vec<Epoch>,
    /// Whether the store is busy, or does not measure its utilization.
    is_busy: bool,
    /// Whether one of the store's links has recently failed. See `store/network/connectivity.rs`.
    lacks_links: bool,
}

#[derive(Debug, Default)]
struct RegionStatus {
    at_ms: u64,
    leader: u64,
    region: Region,
    report: RegionReport,
    /// Automatic scheduling skips the region until this time, in monotonic milliseconds.
    cooldown_until: u64,
    /// The target store of the leader transfer that the scheduler last requested for this region. Cleared
    /// when the region's scheduling cooldown ends.
    transferee: Option<u64>,
    /// The store that an administrator last chose to lead the region.
    manual_leader: Option<u64>,
    /// The scheduler delays administrators' commands for this region until this time, in monotonic
    /// milliseconds.
    admin_cooldown_until: u64,
    /// An administrator's request to merge this region is valid until this time, in monotonic milliseconds.
    merge_until: u64,
    /// The time at which the region got its current epoch. The next field is the time since which its load
    /// has been low. Both are monotonic milliseconds.
    version_ms: u64,
    low_load_ms: u64,
    crossings: crossings::Crossings,
    load: load::RegionLoad,
    /// The store that the move in progress takes a replica from.
    source: Option<u64>,
    /// The store that is to get a learner, until the region reports it.
    target: Option<u64>,
    /// The store to which the leader of a hot region is moving. Another voter leads until its replica is
    /// ready.
    next_leader: Option<u64>,
    /// When this scheduler last saw the region split.
    split_ms: Option<u64>,
}

impl RegionStatus {
    /// Whether the region's last report is still valid. A brief heartbeat renews the reports of the store's
    /// last full heartbeat.
    fn is_fresh(&self, stores: &BTreeMap<u64, StoreStatus>, now_ms: u64) -> bool {
        let leader = stores.get(&self.leader).filter(|leader| leader.full_ms <= self.at_ms);
        now_ms.saturating_sub(leader.map_or(self.at_ms, |leader| leader.at_ms)) < REPORT_MS
    }

    /// Builds an operator for this region, with the id of its leader's store.
    fn new_operator(&self, what: What) -> (u64, Order) {
        (self.leader, new_operator(&self.region, what))
    }
}

fn new_operator(region: &Region, what: What) -> Order {
    let &Region { id, version, members_version, .. } = region;
    Order { region: id, version, members_version, what: Some(what), ..Order::default() }
}

/// The scheduler's view of the cluster, and its outgoing operators.
#[derive(Debug, Default)]
pub struct Scheduler {
    stores: BTreeMap<u64, StoreStatus>,
    regions: BTreeMap<u64, RegionStatus>,
    /// The ids of the regions by their start keys, which never change.
    starts: BTreeMap<Bytes, u64>,
    /// The setting `replace-after`, if an administrator has set it.
    pub replace_after_ms: Option<u64>,
    /// The time, in monotonic milliseconds, of the first store heartbeat that this scheduler received.
    since_ms: Option<u64>,
    /// The unused ids for new peers and regions. The next field is an id range whose allocation is proposed
    /// but not yet applied.
    ids: std::ops::Range<u64>,
    pending_ids: Option<IdRange>,
    operators: Vec<(u64, Order)>,
    /// The highest cluster version that all stores support, ignoring those that an administrator has removed,
    /// or drained before they stopped.
    cluster_version: u32,
    /// The time of the last GC safe point update, in monotonic milliseconds.
    safe_point_sent_ms: Option<u64>,
    pressure: Option<gc::DiskPressure>,
    /// An erasure shortens the history until this time, as disk pressure does.
    erases_until_ms: u64,
    split_size: split_size::SplitSize,
    /// Until this time (monotonic milliseconds), every store heartbeat triggers scheduling, not only those
    /// with full region reports. It is set after a change in the cluster.
    changed_until: u64,
    /// The replication factor. 0 means that each region keeps its current replica count.
    replicas: u64,
    /// The stores that an administrator removed, with the time at which this scheduler first saw that.
    removed: BTreeMap<u64, u64>,
    /// The replaced stores that have no replicas left, and are yet to be recorded as removed.
    replaced: Vec<u64>,
    /// Whether the region reports covered the key space exactly once at the last scheduling pass.
    pub knew_all_regions: bool,
}

impl Scheduler {
    /// Records a store heartbeat and queues the operators that directly follow from it.
    pub fn on_store_heartbeat(&mut self, from: &StoreInfo, heartbeat: &StoreHeartbeat, now_ms: u64) {
        self.since_ms.get_or_insert(now_ms);
        self.split_size.inherit(heartbeat.raised_split_bytes);

        let StoreHeartbeat { replicas, free_bytes, reserve_bytes, .. } = *heartbeat;
        let health = heartbeat.sick();
        let frozen = heartbeat.frozen.clone();
        let status = StoreStatus {
            at_ms: now_ms,
            replicas,
            free_bytes,
            health,
            reserve_bytes,
            frozen,
            full_ms: now_ms,
            is_busy: !heartbeat.has_capacity,
            lacks_links: heartbeat.lacks_links,
        };
        let before = self.stores.remove(&from.id).unwrap_or_default();
        self.stores.insert(
            from.id,
            if heartbeat.brief { StoreStatus { full_ms: before.full_ms, ..status } } else { status },
        );

        if health != before.health {
            self.mark_changed(now_ms);
        }

        for (region, report) in heartbeat.led.iter().zip(&heartbeat.reports) {
            self.on_region_report(from.id, region, report, now_ms);
        }
        for lost in &heartbeat.lost {
            if let Some(operator) = self.was_removed(lost) {
                self.operators.push((from.id, operator));
            }
        }

        self.route_old_locks(heartbeat);
        // Replicas that are frozen for a region merge appear in the heartbeat's list of leaderless replicas
        // (`lost`). If that list is not empty, a merge may be waiting for its next step.
        if !heartbeat.lost.is_empty() {
            self.end_merges(now_ms);
        }
    }

    /// Notes a change in the cluster, so that scheduling runs at every heartbeat for the next few seconds.
    pub const fn mark_changed(&mut self, now_ms: u64) {
        self.changed_until = now_ms + REPORT_MS;
    }

    /// Whether [`Scheduler::mark_changed`] was called in the last few seconds.
    pub const fn has_recent_change(&self, now_ms: u64) -> bool {
        now_ms < self.changed_until
    }

    fn on_region_report(&mut self, leader: u64, region: &Region, report: &RegionReport, now_ms: u64) {
        let known =
            self.regions.get(&region.id).map(|known| (known.region.version, known.region.members_version));

        let is_new = known.is_none_or(|(version, _)| version < region.version);
        if known > Some((region.version, region.members_version)) || is_new && self.was_merged(region) {
            // The report is stale: its sender may be a hibernating leader that missed its own removal from
            // the region. An empty operator wakes that leader, which then finds that it has no followers.
            return self.operators.push((leader, Order { region: region.id, ..Order::default() }));
        }

        if is_new {
            // Forget the regions that this one has absorbed.
            let covered =
                self.starts.range(region.start.clone()..).take_while(|(start, _)| covers(region, start));
            for (start, id) in covered.map(|(start, id)| (start.clone(), *id)).collect::<Vec<_>>() {
                if self.regions.get(&id).is_some_and(|status| replaces(region, &status.region)) {
                    self.regions.remove(&id);
                    self.starts.remove(&start);
                }
            }
            self.starts.insert(region.start.clone(), region.id);
        }

        let status = self.regions.entry(region.id).or_default();
        if known != Some((region.version, region.members_version)) {
            status.version_ms = now_ms;
        }
        if known.is_none() || report.merge_bytes == 0 {
            status.low_load_ms = now_ms;
        }
        if known.is_some() && region.end != status.region.end && covers(&status.region, &region.end) {
            status.split_ms = Some(now_ms);
            status.load = load::RegionLoad::default();
        }

        status.at_ms = now_ms;
        status.leader = leader;
        if (&status.region, &status.report) != (region, report) {
            status.region = region.clone();
            status.report = report.clone();
            self.mark_changed(now_ms);
        }
    }

    fn was_merged(&self, region: &Region) -> bool {
        // A region that starts within an older one has a higher version, so the nearest one decides.
        let nearest = self.starts.range(..=region.start.clone()).rev().find(|(_, id)| **id != region.id);
        nearest
            .and_then(|(_, id)| self.regions.get(id))
            .is_some_and(|status| replaces(&status.region, region))
    }

    /// The reported region with the highest version that contains `key`.
    fn region_of(&self, key: &[u8]) -> Option<&RegionStatus> {
        self.regions
            .values()
            .filter(|status| covers(&status.region, key))
            .max_by_key(|status| status.region.version)
    }

    /// The data regions in key order.
    fn in_order(&self) -> Vec<&RegionStatus> {
        let mut all: Vec<_> =
            self.regions.values().filter(|status| status.region.id != control::REGION).collect();
        all.sort_by_key(|status| &status.region.start);
        all
    }

    /// Whether the reported regions cover the key space exactly once.
    fn knows_all_regions(&self) -> bool {
        let first = &[control::CONTROL_BYTE + 1][..];
        let end = self
            .in_order()
            .into_iter()
            .try_fold(first, |key, status| (status.region.start == key).then_some(&status.region.end[..]));
        end.is_some_and(<[u8]>::is_empty)
    }

    /// Returns the operator that destroys a replica which reports having no leader, if that replica is no
    /// longer a member of its region.
    fn was_removed(&self, lost: &LostPeer) -> Option<Order> {
        let region = lost.region.as_ref()?;
        let is_out = match self.regions.get(&region.id).map(|status| &status.region) {
            // Accept an equal region epoch too: a replica that has applied its own removal reports the
            // current epoch.
            Some(known) => {
                (known.version, known.members_version) >= (region.version, region.members_version)
                    && known.peers.iter().all(|peer| peer.id != lost.peer)
            }
            None => self.was_merged(region),
        };
        is_out.then(|| new_operator(region, What::Forget(lost.peer)))
    }

    /// The highest cluster version that all stores support.
    pub const fn cluster_version(&self) -> u32 {
        self.cluster_version
    }

    /// Whether every store has reported its version at some time.
    const fn have_all_reported(&self) -> bool {
        self.cluster_version != 0
    }

    /// Whether an id allocation is proposed but not yet applied.
    pub const fn waits_for_ids(&self) -> bool {
        self.pending_ids.is_some()
    }

    /// Makes the proposed range of peer and region ids usable once its allocation is applied. `below` is the
    /// applied allocator state: all lower ids are allocated.
    pub fn confirm_ids(&mut self, below: u64) {
        if let Some(ids) = self.pending_ids.take_if(|ids| ids.first + u64::from(ids.count) <= below) {
            self.ids = ids.first..ids.first + u64::from(ids.count);
        }
    }

    /// The number of ids to allocate for the scheduler, if it is running low.
    pub fn wants_ids(&self) -> Option<u32> {
        (self.pending_ids.is_none() && self.ids.end - self.ids.start < IDS_MIN).then_some(IDS)
    }

    /// Records an id range whose allocation has been proposed.
    pub const fn set_pending_ids(&mut self, ids: IdRange) {
        self.pending_ids = Some(ids);
    }

    /// Forgets the pending id range, because its Raft entry was dropped.
    pub const fn drop_pending_ids(&mut self) {
        self.pending_ids = None;
    }

    /// Takes the pending operators, each with the id of the store to send it to.
    pub fn take_operators(&mut self) -> Vec<(u64, Order)> {
        std::mem::take(&mut self.operators)
    }

    /// Whether this scheduler has just started and still lacks reports of some regions.
    pub fn is_warming_up(&self, now_ms: u64) -> bool {
        self.since_ms.is_none_or(|since| now_ms < since + OPERATOR_COOLDOWN_MS) && !self.knows_all_regions()
    }

    /// The state of all stores and regions, for status commands.
    pub fn overview(
        &self,
        stores: Vec<StoreInfo>,
        states: &BTreeMap<u64, StoreState>,
        now_ms: u64,
    ) -> OverviewAnswer {
        let views = self.views(&stores, states, now_ms);
        let store = |info: StoreInfo| {
            let view = views.get(&info.id);
            let status = self.stores.get(&info.id);
            let state = view.map_or(StoreState::Gone, |view| view.state);
            StoreOverview {
                shortened_history_ms: self.shortened_history_ms(info.id),
                store: Some(info),
                state: state.into(),
                replicas: status.map_or(0, |status| status.replicas),
                led: view.map_or(0, |view| view.led),
                bytes: view.map_or(0, |view| view.bytes),
                sick: status.map_or(DiskHealth::Well, |status| status.health).into(),
                free_bytes: status.map_or(0, |status| status.free_bytes),
                silent_ms: now_ms
                    .saturating_sub(status.map_or(self.since_ms.unwrap_or(now_ms), |status| status.at_ms)),
                clock_skew_ms: 0,
            }
        };

        let region = |status: &RegionStatus| RegionOverview {
            region: Some(status.region.clone()),
            report: Some(status.report.clone()),
            crossings_per_minute: status.crossings.per_minute(now_ms),
            leader: if status.is_fresh(&self.stores, now_ms) { status.leader } else { 0 },
        };

        let mut regions: Vec<RegionOverview> = self.regions.values().map(region).collect();
        regions.sort_by(|a, b| a.region.as_ref().map(|r| &r.start).cmp(&b.region.as_ref().map(|r| &r.start)));
        OverviewAnswer {
            stores: stores.into_iter().map(store).collect(),
            regions,
            ..OverviewAnswer::default()
        }
    }

    fn views(
        &self,
        stores: &[StoreInfo],
        states: &BTreeMap<u64, StoreState>,
        now_ms: u64,
    ) -> BTreeMap<u64, StoreView> {
        let since = self.since_ms.unwrap_or(now_ms);
        let mut views: BTreeMap<u64, StoreView> = BTreeMap::new();
        for info in stores {
            let status = self.stores.get(&info.id);
            let silent_ms = now_ms.saturating_sub(status.map_or(since, |status| status.at_ms));
            let is_full = status.is_some_and(|status| status.health >= DiskHealth::Full);
            let is_healthy =
                silent_ms < REPORT_MS && status.is_some_and(|status| status.health == DiskHealth::Well);
            let health = status.map_or(DiskHealth::Well, |status| status.health);
            let available_bytes = status
                .filter(|status| status.free_bytes > 0)
                .map_or(u64::MAX, |status| status.free_bytes.saturating_sub(status.reserve_bytes));

            let is_gone = silent_ms >= self.replace_after_ms.unwrap_or(Setting::REPLACE_AFTER_MS)
                || states.get(&info.id) == Some(&StoreState::Gone)
                || self.is_replaced(info, stores, now_ms);
            let state = if is_gone {
                StoreState::Gone
            } else if is_full || states.contains_key(&info.id) {
                StoreState::Leaving
            } else {
                StoreState::Good
            };

            views.insert(
                info.id,
                StoreView {
                    state,
                    is_removed: self.is_removed(info.id, now_ms),
                    zone: info.zone.clone(),
                    no_data: info.no_data,
                    is_healthy,
                    lacks_links: status.is_some_and(|status| status.lacks_links),
                    health,
                    available_bytes,
                    bytes: 0,
                    led: 0,
                    is_absent: silent_ms >= ABSENT_MS,
                    load: Work::default(),
                    is_busy: status.is_some_and(|status| status.is_busy),
                    incoming: 0,
                    outgoing: 0,
                },
            );
        }

        for status in self.regions.values() {
            for peer in &status.region.peers {
                if let Some(store) = views.get_mut(&peer.store) {
                    store.bytes += status.report.bytes + REGION_BYTES;
                    store.load.applying += status.load.rate.applying;
                    if peer.store == status.leader {
                        store.led += 1;
                        store.load.serving += status.load.rate.serving;
                    }
                    if status.copying().any(|learner| learner == peer.id) {
                        store.expect(status.report.bytes);
                    }
                }
            }
        }
        views
    }

    /// Runs one scheduling pass. `replicas` is the replication factor; with 0, each region keeps its current
    /// replica count.
    pub fn schedule(
        &mut self,
        stores: &[StoreInfo],
        states: &BTreeMap<u64, StoreState>,
        ctx: &StoreContext<'_>,
        replicas: u64,
    ) {
        let now_ms = ctx.now.mono_ms;
        self.regions.retain(|_, status| status.is_fresh(&self.stores, now_ms));
        if self.starts.len() != self.regions.len() {
            self.starts.retain(|_, id| self.regions.contains_key(id));
        }

        self.knew_all_regions = self.knows_all_regions();
        self.replicas = replicas;
        self.note_removals(states, now_ms);
        self.update_loads(now_ms);
        let views = self.views(stores, states, now_ms);
        self.note_replaced(stores, states, &views, now_ms);

        // An administrator removed the store, or drained it before it stopped.
        let is_given_up = |store: &StoreInfo| {
            states.contains_key(&store.id)
                && views.get(&store.id).is_some_and(|view| view.state == StoreState::Gone)
        };
        self.cluster_version =
            stores.iter().filter(|store| !is_given_up(store)).map(|store| store.level).min().unwrap_or(0);

        // A new scheduler waits briefly for heartbeats from all stores.
        let is_new = self.since_ms.is_none_or(|since| now_ms < since + REPORT_MS);
        if !self.have_all_reported()
            || is_new && !(self.stores.len() >= stores.len() && self.knew_all_regions)
        {
            return;
        }

        // Start from the time at which each store was last heard, even if that was before this leader's term.
        // Otherwise frequent leader changes would keep a dead store from being declared gone.
        for (store, last) in ctx.heard {
            self.stores
                .entry(*store)
                .or_insert(StoreStatus { at_ms: last.mono_ms, ..StoreStatus::default() });
        }

        self.update_split_size(&views, states, now_ms);
        self.plan_regions(views, now_ms);
    }

    /// Turns an action into an operator's payload, allocating ids for new peers and regions. `None` if the
    /// ids have run out.
    fn operator_action(&mut self, action: Action, region: &Region) -> Option<What> {
        Some(match action {
            Action::Split(at) => What::Split(self.right_of(region, at)?),
            Action::Add(store) | Action::Move { to: store, .. } => {
                let learners = vec![Peer { id: self.ids.next()?, store }];
                What::Members(NewMembers { learners, ..NewMembers::default() })
            }
            Action::Members(voters, removed) => {
                What::Members(NewMembers { learners: Vec::new(), voters, removed })
            }
            Action::Demote(peer) => {
                What::Members(NewMembers { learners: vec![peer], ..NewMembers::default() })
            }
            Action::Leader(peer) => What::Leader(peer),
        })
    }

    fn right_of(&mut self, region: &Region, start: Bytes) -> Option<Region> {
        let id = self.ids.next()?;
        let peers = region.peers.iter().map(|peer| Some(Peer { id: self.ids.next()?, store: peer.store }));
        let peers = peers.collect::<Option<_>>()?;
        Some(Region { id, start, end: region.end.clone(), version: 0, members_version: 1, peers })
    }
}
