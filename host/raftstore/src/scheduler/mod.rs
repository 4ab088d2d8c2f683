//! What the leader of the control region knows of stores and regions, and what it asks of them.
//!
//! ```text
//! hear    a store says what it has and leads
//! think   plan: a wish for a region        ids for new replicas and regions, once they are sure
//! orders  to the store that leads it       lost ones: thought of again
//! ```
//! Nothing here outlives the leader. The next one hears all of it within a beat.

use std::collections::BTreeMap;

use nokv_proto::Bytes;
use nokv_proto::v1::order::What;
use nokv_proto::v1::{
    Beat, Epoch, IdRange, LostPeer, NewMembers, Order, OverviewAnswer, Peer, Region, RegionOverview,
    RegionReport, Sickness, StoreInfo, StoreOverview, StoreState,
};

use self::plan::{Action, REGION_BYTES, RegionView, StoreView, odd, plan};
use crate::group::{StoreContext, control};
use crate::limits::REGIONS_MAX;
use crate::planted::{self, Bug};
use crate::region::{covers, replaces};

mod admin;
mod gc;
mod merges;
mod plan;
mod voters;

pub use self::admin::AdminStatus;

/// A store that was silent for so long is gone: its replicas are made anew elsewhere.
const GONE_MS: u64 = 60_000;
/// What a leader said counts for so long.
const REPORT_MS: u64 = 5_000;
/// A region is left alone for so long after an order.
const OPERATOR_COOLDOWN_MS: u64 = 2_000;
/// Replicas that may be on their way to new stores at the same time.
const MOVES_MAX: usize = 4;
/// One that takes longer does not hold up the next.
const MOVE_MS: u64 = 300_000;
/// Ids that are kept for orders, and the number of them below which more are asked for.
const IDS: u32 = 1024;
const IDS_MIN: u64 = 64;
/// The step of regions that all stores must know.
const MIN_CLUSTER_VERSION: u32 = 1;

#[derive(Debug, Default)]
struct StoreStatus {
    at_ms: u64,
    /// When it last named all that it leads.
    full_ms: u64,
    replicas: u64,
    free_bytes: u64,
    health: Sickness,
    reserve_bytes: u64,
    frozen: Vec<Epoch>,
}

#[derive(Debug, Default)]
struct RegionStatus {
    at_ms: u64,
    leader: u64,
    region: Region,
    report: RegionReport,
    /// The plan leaves it alone until then.
    cooldown_until: u64,
    /// The store that the plan asked to lead it, at the start of that time.
    transferee: Option<u64>,
    /// Operators wait until then.
    admin_cooldown_until: u64,
    /// An operator wants it merged until then.
    merge_until: u64,
    /// Since when it has these versions, and since when it is not busy.
    version_ms: u64,
    low_load_ms: u64,
}

impl RegionStatus {
    /// Does what its leader said still count? Brief beats stand for the last full one.
    fn is_fresh(&self, stores: &BTreeMap<u64, StoreStatus>, now_ms: u64) -> bool {
        let leader = stores.get(&self.leader).filter(|leader| leader.full_ms <= self.at_ms);
        now_ms.saturating_sub(leader.map_or(self.at_ms, |leader| leader.at_ms)) < REPORT_MS
    }

    /// An order for its leader.
    fn new_operator(&self, what: What) -> (u64, Order) {
        (self.leader, new_operator(&self.region, what))
    }
}

fn count_leader_move(views: &mut BTreeMap<u64, StoreView>, from: u64, to: u64) {
    views.entry(to).and_modify(|store| store.led += 1);
    views.entry(from).and_modify(|store| store.led = store.led.saturating_sub(1));
}

fn new_operator(region: &Region, what: What) -> Order {
    let &Region { id, version, members_version, .. } = region;
    Order { region: id, version, members_version, what: Some(what), ..Order::default() }
}

/// See the module.
#[derive(Debug, Default)]
pub struct Scheduler {
    stores: BTreeMap<u64, StoreStatus>,
    regions: BTreeMap<u64, RegionStatus>,
    /// When this leader began to listen.
    since_ms: Option<u64>,
    /// Ids that are sure, and those that are asked for.
    ids: std::ops::Range<u64>,
    pending_ids: Option<IdRange>,
    operators: Vec<(u64, Order)>,
    /// The lowest level of a store that counts.
    cluster_version: u32,
    /// When the safe point moves next.
    next_safe_point_ms: u64,
    /// Something has changed: until then it thinks at brief beats, too.
    changed_until: u64,
    /// Replicas that each region is to have; 0 = as many as it has.
    replicas: u64,
    /// Stores that an operator gave up, and since when this leader knows it.
    removed: BTreeMap<u64, u64>,
    /// The regions covered each key once when it last thought.
    pub knew_all_regions: bool,
}

impl Scheduler {
    /// Takes what a store says of itself.
    pub fn on_store_heartbeat(&mut self, from: &StoreInfo, heartbeat: &Beat, now_ms: u64) {
        self.since_ms.get_or_insert(now_ms);
        let Beat { replicas, free_bytes, reserve_bytes, .. } = *heartbeat;
        let (health, frozen) = (heartbeat.sick(), heartbeat.frozen.clone());
        let status = StoreStatus {
            at_ms: now_ms,
            replicas,
            free_bytes,
            health,
            reserve_bytes,
            frozen,
            full_ms: now_ms,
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
        // Frozen replicas are among these.
        if !heartbeat.lost.is_empty() {
            self.end_merges(now_ms);
        }
    }

    /// There may be something to do in the next seconds.
    pub const fn mark_changed(&mut self, now_ms: u64) {
        self.changed_until = now_ms + REPORT_MS;
    }

    /// See [`Scheduler::mark_changed`].
    pub const fn has_recent_change(&self, now_ms: u64) -> bool {
        now_ms < self.changed_until
    }

    fn on_region_report(&mut self, leader: u64, region: &Region, report: &RegionReport, now_ms: u64) {
        let known =
            self.regions.get(&region.id).map(|known| (known.region.version, known.region.members_version));

        let is_new = known.is_none_or(|(version, _)| version < region.version);
        if known > Some((region.version, region.members_version)) || is_new && self.was_merged(region) {
            // An idle leader may have missed its own removal. Any order wakes it, and then it finds that nobody follows.
            return self.operators.push((leader, Order { region: region.id, ..Order::default() }));
        }
        if is_new {
            self.regions.retain(|_, status| !replaces(region, &status.region));
        }
        let status = self.regions.entry(region.id).or_default();
        if known != Some((region.version, region.members_version)) {
            status.version_ms = now_ms;
        }
        if known.is_none() || report.merge_bytes == 0 {
            status.low_load_ms = now_ms;
        }
        (status.at_ms, status.leader) = (now_ms, leader);
        if (&status.region, &status.report) != (region, report) {
            (status.region, status.report) = (region.clone(), report.clone());
            self.mark_changed(now_ms);
        }
    }

    fn was_merged(&self, region: &Region) -> bool {
        self.regions.values().any(|status| replaces(&status.region, region))
    }

    /// The newest region that was heard to have this key.
    fn region_of(&self, key: &[u8]) -> Option<&RegionStatus> {
        self.regions
            .values()
            .filter(|status| covers(&status.region, key))
            .max_by_key(|status| status.region.version)
    }

    /// The regions of data, in the order of their keys.
    fn in_order(&self) -> Vec<&RegionStatus> {
        let mut all: Vec<_> =
            self.regions.values().filter(|status| status.region.id != control::REGION).collect();
        all.sort_by_key(|status| &status.region.start);
        all
    }

    /// Do the regions that were heard of cover each key once?
    fn knows_all_regions(&self) -> bool {
        let first = &[control::CONTROL_BYTE + 1][..];
        let end = self
            .in_order()
            .into_iter()
            .try_fold(first, |key, status| (status.region.start == key).then_some(&status.region.end[..]));
        end.is_some_and(<[u8]>::is_empty)
    }

    /// A replica hears of no leader. Was it removed?
    fn was_removed(&self, lost: &LostPeer) -> Option<Order> {
        let region = lost.region.as_ref()?;
        let is_out = match self.regions.get(&region.id).map(|status| &status.region) {
            // It may have seen how it was removed.
            Some(known) => {
                (known.version, known.members_version) >= (region.version, region.members_version)
                    && known.peers.iter().all(|peer| peer.id != lost.peer)
            }
            None => self.was_merged(region),
        };
        is_out.then(|| new_operator(region, What::Forget(lost.peer)))
    }

    /// The level that all stores know.
    pub const fn cluster_version(&self) -> u32 {
        self.cluster_version
    }

    /// Are ids asked for that are not sure yet?
    pub const fn waits_for_ids(&self) -> bool {
        self.pending_ids.is_some()
    }

    /// No id below this one is ever handed out again.
    pub fn confirm_ids(&mut self, below: u64) {
        if let Some(ids) = self.pending_ids.take_if(|ids| ids.first + u64::from(ids.count) <= below) {
            self.ids = ids.first..ids.first + u64::from(ids.count);
        }
    }

    /// How many more ids it needs, if it does.
    pub fn wants_ids(&self) -> Option<u32> {
        (self.pending_ids.is_none() && self.ids.end - self.ids.start < IDS_MIN).then_some(IDS)
    }

    /// These will be its own.
    pub const fn set_pending_ids(&mut self, ids: IdRange) {
        self.pending_ids = Some(ids);
    }

    /// The entry that asked for ids was dropped.
    pub const fn drop_pending_ids(&mut self) {
        self.pending_ids = None;
    }

    /// What is to be sent, and where.
    pub fn take_operators(&mut self) -> Vec<(u64, Order)> {
        std::mem::take(&mut self.operators)
    }

    /// Is this leader so new that it has not heard of all regions yet?
    pub fn is_warming_up(&self, now_ms: u64) -> bool {
        self.since_ms.is_none_or(|since| now_ms < since + OPERATOR_COOLDOWN_MS) && !self.knows_all_regions()
    }

    /// What is known of the cluster.
    pub fn overview(
        &self,
        stores: Vec<StoreInfo>,
        states: &BTreeMap<u64, StoreState>,
        now_ms: u64,
    ) -> OverviewAnswer {
        let views = self.views(&stores, states, now_ms);
        let store = |info: StoreInfo| {
            let (view, status) = (views.get(&info.id), self.stores.get(&info.id));
            let state = view.map_or(StoreState::Gone, |view| view.state);
            StoreOverview {
                store: Some(info),
                state: state.into(),
                replicas: status.map_or(0, |status| status.replicas),
                led: view.map_or(0, |view| view.led),
                bytes: view.map_or(0, |view| view.bytes),
                sick: status.map_or(Sickness::Well, |status| status.health).into(),
                free_bytes: status.map_or(0, |status| status.free_bytes),
                silent_ms: now_ms
                    .saturating_sub(status.map_or(self.since_ms.unwrap_or(now_ms), |status| status.at_ms)),
                clock_skew_ms: 0,
            }
        };
        let region = |status: &RegionStatus| RegionOverview {
            region: Some(status.region.clone()),
            report: Some(status.report.clone()),
            leader: if status.is_fresh(&self.stores, now_ms) { status.leader } else { 0 },
        };
        let mut regions: Vec<RegionOverview> = self.regions.values().map(region).collect();
        regions.sort_by(|a, b| a.region.as_ref().map(|r| &r.start).cmp(&b.region.as_ref().map(|r| &r.start)));
        OverviewAnswer { stores: stores.into_iter().map(store).collect(), regions, replicas: 0 }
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
            let is_full = status.is_some_and(|status| status.health >= Sickness::Full);
            let is_healthy =
                silent_ms < REPORT_MS && status.is_some_and(|status| status.health == Sickness::Well);
            let health = status.map_or(Sickness::Well, |status| status.health);
            let available_bytes = status
                .filter(|status| status.free_bytes > 0)
                .map_or(u64::MAX, |status| status.free_bytes.saturating_sub(status.reserve_bytes));
            let state = match () {
                () if silent_ms >= GONE_MS || states.get(&info.id) == Some(&StoreState::Gone) => {
                    StoreState::Gone
                }
                () if is_full || states.contains_key(&info.id) => StoreState::Leaving,
                () => StoreState::Good,
            };
            views.insert(
                info.id,
                StoreView {
                    state,
                    is_removed: self.is_removed(info.id, now_ms),
                    zone: info.zone.clone(),
                    no_data: info.no_data,
                    is_healthy,
                    health,
                    available_bytes,
                    bytes: 0,
                    led: 0,
                },
            );
        }
        for status in self.regions.values() {
            for peer in &status.region.peers {
                if let Some(store) = views.get_mut(&peer.store) {
                    store.bytes += status.report.bytes + REGION_BYTES;
                    store.led += u64::from(peer.store == status.leader);
                    if status.copying().any(|learner| learner == peer.id) {
                        store.expect(status.report.bytes);
                    }
                }
            }
        }
        views
    }

    /// Thinks of what is to be done. `replicas`: how many each region is to have; 0 = as many as it has.
    pub fn schedule(
        &mut self,
        stores: &[StoreInfo],
        states: &BTreeMap<u64, StoreState>,
        ctx: &StoreContext<'_>,
        replicas: u64,
    ) {
        let now_ms = ctx.now.mono_ms;
        self.regions.retain(|_, status| status.is_fresh(&self.stores, now_ms));
        self.knew_all_regions = self.knows_all_regions();
        self.replicas = replicas;
        self.note_removals(states, now_ms);
        let mut views = self.views(stores, states, now_ms);
        // An operator said so, or drained it before it was stopped.
        let is_given_up = |store: &StoreInfo| {
            states.contains_key(&store.id)
                && views.get(&store.id).is_some_and(|view| view.state == StoreState::Gone)
        };
        self.cluster_version =
            stores.iter().filter(|store| !is_given_up(store)).map(|store| store.level).min().unwrap_or(0);
        // A new leader hears all the others first.
        let is_new = self.since_ms.is_none_or(|since| now_ms < since + REPORT_MS);
        if self.cluster_version < MIN_CLUSTER_VERSION
            || is_new && !(self.stores.len() >= stores.len() && self.knew_all_regions)
        {
            return;
        }
        // Silence counts from before this reign, or a dead store would never be gone while leaders change.
        for (store, last) in ctx.heard {
            self.stores
                .entry(*store)
                .or_insert(StoreStatus { at_ms: last.mono_ms, ..StoreStatus::default() });
        }
        let partners = if ctx.level >= 2 { self.begin_merges(&views, now_ms) } else { BTreeMap::new() };
        for status in self.regions.values_mut() {
            status
                .transferee
                .take_if(|_| status.cooldown_until <= now_ms || planted::is(Bug::MovingLeadersAreMiscounted));
            status.transferee.into_iter().for_each(|to| count_leader_move(&mut views, status.leader, to));
        }
        let is_moving = |status: &&RegionStatus| {
            status.copying().next().is_some() && now_ms < status.version_ms + MOVE_MS
        };
        let primary = self.primary(&views);
        let mut moving = self.regions.values().filter(is_moving).count();
        // Replacing a store upsets any balance, so that comes first.
        let is_repairing = views.values().any(|store| store.state == StoreState::Gone && store.bytes > 0);
        let due: Vec<u64> = self
            .regions
            .iter()
            .filter(|(_, status)| status.cooldown_until <= now_ms)
            .map(|(id, _)| *id)
            .collect();
        for id in due {
            let Some(status) = self.regions.get(&id) else { continue };
            let Some(members) = &status.report.members else { continue };
            let view = RegionView {
                region: &status.region,
                members,
                ready: &status.report.ready,
                bytes: status.report.bytes,
                split_key: if self.regions.len() < REGIONS_MAX { &status.report.cut } else { &Bytes::new() },
                leader: status.leader,
                partner: partners.get(&id),
                primary,
            };
            let replicas = if replicas == 0 { odd(members.voters.len()) } else { replicas as usize };
            let Some(action) = plan(&view, &views, replicas, moving < MOVES_MAX && !is_repairing) else {
                continue;
            };
            let (leader, region) = (status.leader, status.region.clone());
            // Whoever comes next in this round sees what was decided.
            match &action {
                Action::Add(_) if moving >= MOVES_MAX => continue,
                Action::Add(store) => {
                    moving += 1;
                    views.entry(*store).and_modify(|store| {
                        store.bytes += status.report.bytes + REGION_BYTES;
                        store.expect(status.report.bytes);
                    });
                }
                Action::Leader(peer) => {
                    let to = region.peers.iter().find(|other| other.id == *peer).map_or(0, |peer| peer.store);
                    count_leader_move(&mut views, leader, to);
                    self.regions.entry(id).and_modify(|status| status.transferee = Some(to));
                }
                Action::Split(_) | Action::Members(..) | Action::Demote(_) => {}
            }
            let Some(what) = self.operator_action(action, &region) else { continue };
            self.mark_changed(now_ms);
            self.operators.push((leader, Order { automatic: true, ..new_operator(&region, what) }));
            if let Some(status) = self.regions.get_mut(&id) {
                status.cooldown_until = now_ms + OPERATOR_COOLDOWN_MS;
            }
        }
    }

    /// The wish with the ids that it needs; `None` if there are not enough.
    fn operator_action(&mut self, action: Action, region: &Region) -> Option<What> {
        Some(match action {
            Action::Split(at) => What::Split(self.right_of(region, at)?),
            Action::Add(store) => {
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
