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

use super::plan::{REGION_BYTES, RegionView, StoreView, Wish, odd, plan};
use crate::group::Around;
use crate::limits::REGIONS_MAX;
use crate::planted::{self, Bug};
use crate::region::{covers, replaces};

mod history;
mod merges;
mod operator;
mod voters;

pub use self::operator::Asked;

/// A store that was silent for so long is gone: its replicas are made anew elsewhere.
const GONE_MS: u64 = 60_000;
/// What a leader said counts for so long.
const REPORT_MS: u64 = 5_000;
/// A region is left alone for so long after an order.
const ORDER_MS: u64 = 2_000;
/// Replicas that may be on their way to new stores at the same time.
const MOVES_MAX: usize = 4;
/// One that takes longer does not hold up the next.
const MOVE_MS: u64 = 300_000;
/// Ids that are kept for orders, and the number of them below which more are asked for.
const IDS: u32 = 1024;
const IDS_MIN: u64 = 64;
/// The step of regions that all stores must know.
const LEVEL: u32 = 1;

#[derive(Debug, Default)]
struct HeardStore {
    at_ms: u64,
    /// When it last named all that it leads.
    full_ms: u64,
    replicas: u64,
    free_bytes: u64,
    sick: Sickness,
    reserve_bytes: u64,
    frozen: Vec<Epoch>,
}

#[derive(Debug, Default)]
struct HeardRegion {
    at_ms: u64,
    leader: u64,
    region: Region,
    report: RegionReport,
    /// The plan leaves it alone until then.
    rests_until: u64,
    /// The store that the plan asked to lead it, at the start of that time.
    heir: Option<u64>,
    /// Operators wait until then.
    asked_until: u64,
    /// An operator wants it merged until then.
    merge_until: u64,
    /// Since when it has these versions, and since when it is not busy.
    version_ms: u64,
    calm_ms: u64,
}

impl HeardRegion {
    /// Does what its leader said still count? Brief beats stand for the last full one.
    fn is_fresh(&self, stores: &BTreeMap<u64, HeardStore>, now_ms: u64) -> bool {
        let leader = stores.get(&self.leader).filter(|leader| leader.full_ms <= self.at_ms);
        now_ms.saturating_sub(leader.map_or(self.at_ms, |leader| leader.at_ms)) < REPORT_MS
    }

    /// An order for its leader.
    fn order(&self, what: What) -> (u64, Order) {
        (self.leader, order(&self.region, what))
    }
}

fn count_leader_move(views: &mut BTreeMap<u64, StoreView>, from: u64, to: u64) {
    views.entry(to).and_modify(|store| store.led += 1);
    views.entry(from).and_modify(|store| store.led = store.led.saturating_sub(1));
}

fn order(region: &Region, what: What) -> Order {
    let &Region { id, version, members_version, .. } = region;
    Order { region: id, version, members_version, what: Some(what), ..Order::default() }
}

/// See the module.
#[derive(Debug, Default)]
pub struct Steer {
    stores: BTreeMap<u64, HeardStore>,
    regions: BTreeMap<u64, HeardRegion>,
    /// When this leader began to listen.
    since_ms: Option<u64>,
    /// Ids that are sure, and those that are asked for.
    ids: std::ops::Range<u64>,
    asked: Option<IdRange>,
    orders: Vec<(u64, Order)>,
    /// The lowest level of a store that counts.
    level: u32,
    /// When the safe point moves next.
    forgets_at: u64,
    /// Something has changed: until then it thinks at brief beats, too.
    stirred_until: u64,
    /// Replicas that each region is to have; 0 = as many as it has.
    replicas: u64,
    /// Stores that an operator gave up, and since when this leader knows it.
    removed: BTreeMap<u64, u64>,
    /// The regions covered each key once when it last thought.
    pub knew_all: bool,
}

impl Steer {
    /// Takes what a store says of itself.
    pub fn hear(&mut self, from: &StoreInfo, beat: &Beat, now_ms: u64) {
        self.since_ms.get_or_insert(now_ms);
        let Beat { replicas, free_bytes, reserve_bytes, .. } = *beat;
        let (sick, frozen) = (beat.sick(), beat.frozen.clone());
        let heard =
            HeardStore { at_ms: now_ms, replicas, free_bytes, sick, reserve_bytes, frozen, full_ms: now_ms };
        let before = self.stores.remove(&from.id).unwrap_or_default();
        self.stores.insert(
            from.id,
            if beat.brief { HeardStore { full_ms: before.full_ms, ..heard } } else { heard },
        );
        if sick != before.sick {
            self.stir(now_ms);
        }
        for (region, report) in beat.led.iter().zip(&beat.reports) {
            self.hear_of(from.id, region, report, now_ms);
        }
        for lost in &beat.lost {
            if let Some(order) = self.was_removed(lost) {
                self.orders.push((from.id, order));
            }
        }
        self.pass_on_locks(beat);
        // Frozen replicas are among these.
        if !beat.lost.is_empty() {
            self.end_merges(now_ms);
        }
    }

    /// There may be something to do in the next seconds.
    pub const fn stir(&mut self, now_ms: u64) {
        self.stirred_until = now_ms + REPORT_MS;
    }

    /// See [`Steer::stir`].
    pub const fn is_stirred(&self, now_ms: u64) -> bool {
        now_ms < self.stirred_until
    }

    fn hear_of(&mut self, leader: u64, region: &Region, report: &RegionReport, now_ms: u64) {
        let known =
            self.regions.get(&region.id).map(|known| (known.region.version, known.region.members_version));

        let is_new = known.is_none_or(|(version, _)| version < region.version);
        if known > Some((region.version, region.members_version)) || is_new && self.was_merged(region) {
            // An idle leader may have missed its own removal. Any order wakes it, and then it finds that nobody follows.
            return self.orders.push((leader, Order { region: region.id, ..Order::default() }));
        }
        if is_new {
            self.regions.retain(|_, heard| !replaces(region, &heard.region));
        }
        let heard = self.regions.entry(region.id).or_default();
        if known != Some((region.version, region.members_version)) {
            heard.version_ms = now_ms;
        }
        if known.is_none() || report.merge_bytes == 0 {
            heard.calm_ms = now_ms;
        }
        (heard.at_ms, heard.leader) = (now_ms, leader);
        if (&heard.region, &heard.report) != (region, report) {
            (heard.region, heard.report) = (region.clone(), report.clone());
            self.stir(now_ms);
        }
    }

    fn was_merged(&self, region: &Region) -> bool {
        self.regions.values().any(|heard| replaces(&heard.region, region))
    }

    /// The newest region that was heard to have this key.
    fn region_of(&self, key: &[u8]) -> Option<&HeardRegion> {
        self.regions
            .values()
            .filter(|heard| covers(&heard.region, key))
            .max_by_key(|heard| heard.region.version)
    }

    /// The regions of data, in the order of their keys.
    fn in_order(&self) -> Vec<&HeardRegion> {
        let mut all: Vec<_> =
            self.regions.values().filter(|heard| heard.region.id != super::REGION).collect();
        all.sort_by_key(|heard| &heard.region.start);
        all
    }

    /// Do the regions that were heard of cover each key once?
    fn knows_all(&self) -> bool {
        let first = &[super::CONTROL_BYTE + 1][..];
        let end = self
            .in_order()
            .into_iter()
            .try_fold(first, |key, heard| (heard.region.start == key).then_some(&heard.region.end[..]));
        end.is_some_and(<[u8]>::is_empty)
    }

    /// A replica hears of no leader. Was it removed?
    fn was_removed(&self, lost: &LostPeer) -> Option<Order> {
        let region = lost.region.as_ref()?;
        let is_out = match self.regions.get(&region.id).map(|heard| &heard.region) {
            // It may have seen how it was removed.
            Some(known) => {
                (known.version, known.members_version) >= (region.version, region.members_version)
                    && known.peers.iter().all(|peer| peer.id != lost.peer)
            }
            None => self.was_merged(region),
        };
        is_out.then(|| order(region, What::Forget(lost.peer)))
    }

    /// The level that all stores know.
    pub const fn level(&self) -> u32 {
        self.level
    }

    /// Are ids asked for that are not sure yet?
    pub const fn waits_for_ids(&self) -> bool {
        self.asked.is_some()
    }

    /// No id below this one is ever handed out again.
    pub fn ids_are_sure(&mut self, below: u64) {
        if let Some(ids) = self.asked.take_if(|ids| ids.first + u64::from(ids.count) <= below) {
            self.ids = ids.first..ids.first + u64::from(ids.count);
        }
    }

    /// How many more ids it needs, if it does.
    pub fn wants_ids(&self) -> Option<u32> {
        (self.asked.is_none() && self.ids.end - self.ids.start < IDS_MIN).then_some(IDS)
    }

    /// These will be its own.
    pub const fn ids_are_asked(&mut self, ids: IdRange) {
        self.asked = Some(ids);
    }

    /// The entry that asked for ids was dropped.
    pub const fn ids_are_dropped(&mut self) {
        self.asked = None;
    }

    /// What is to be sent, and where.
    pub fn take_orders(&mut self) -> Vec<(u64, Order)> {
        std::mem::take(&mut self.orders)
    }

    /// Is this leader so new that it has not heard of all regions yet?
    pub fn is_listening(&self, now_ms: u64) -> bool {
        self.since_ms.is_none_or(|since| now_ms < since + ORDER_MS) && !self.knows_all()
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
            let (view, heard) = (views.get(&info.id), self.stores.get(&info.id));
            let state = view.map_or(StoreState::Gone, |view| view.state);
            StoreOverview {
                store: Some(info),
                state: state.into(),
                replicas: heard.map_or(0, |heard| heard.replicas),
                led: view.map_or(0, |view| view.led),
                bytes: view.map_or(0, |view| view.bytes),
                sick: heard.map_or(Sickness::Well, |heard| heard.sick).into(),
                free_bytes: heard.map_or(0, |heard| heard.free_bytes),
                silent_ms: now_ms
                    .saturating_sub(heard.map_or(self.since_ms.unwrap_or(now_ms), |heard| heard.at_ms)),
                clock_skew_ms: 0,
            }
        };
        let region = |heard: &HeardRegion| RegionOverview {
            region: Some(heard.region.clone()),
            report: Some(heard.report.clone()),
            leader: if heard.is_fresh(&self.stores, now_ms) { heard.leader } else { 0 },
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
            let heard = self.stores.get(&info.id);
            let silent_ms = now_ms.saturating_sub(heard.map_or(since, |heard| heard.at_ms));
            let is_full = heard.is_some_and(|heard| heard.sick >= Sickness::Full);
            let is_well = silent_ms < REPORT_MS && heard.is_some_and(|heard| heard.sick == Sickness::Well);
            let sick = heard.map_or(Sickness::Well, |heard| heard.sick);
            let room = heard
                .filter(|heard| heard.free_bytes > 0)
                .map_or(u64::MAX, |heard| heard.free_bytes.saturating_sub(heard.reserve_bytes));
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
                    is_well,
                    sick,
                    room,
                    bytes: 0,
                    led: 0,
                },
            );
        }
        for heard in self.regions.values() {
            for peer in &heard.region.peers {
                if let Some(store) = views.get_mut(&peer.store) {
                    store.bytes += heard.report.bytes + REGION_BYTES;
                    store.led += u64::from(peer.store == heard.leader);
                    if heard.copying().any(|learner| learner == peer.id) {
                        store.expect(heard.report.bytes);
                    }
                }
            }
        }
        views
    }

    /// Thinks of what is to be done. `replicas`: how many each region is to have; 0 = as many as it has.
    pub fn think(
        &mut self,
        stores: &[StoreInfo],
        states: &BTreeMap<u64, StoreState>,
        around: &Around<'_>,
        replicas: u64,
    ) {
        let now_ms = around.now.mono_ms;
        self.regions.retain(|_, heard| heard.is_fresh(&self.stores, now_ms));
        self.knew_all = self.knows_all();
        self.replicas = replicas;
        self.note_removals(states, now_ms);
        let mut views = self.views(stores, states, now_ms);
        // An operator said so, or drained it before it was stopped.
        let is_given_up = |store: &StoreInfo| {
            states.contains_key(&store.id)
                && views.get(&store.id).is_some_and(|view| view.state == StoreState::Gone)
        };
        self.level =
            stores.iter().filter(|store| !is_given_up(store)).map(|store| store.level).min().unwrap_or(0);
        // A new leader hears all the others first.
        let is_new = self.since_ms.is_none_or(|since| now_ms < since + REPORT_MS);
        if self.level < LEVEL || is_new && !(self.stores.len() >= stores.len() && self.knew_all) {
            return;
        }
        // Silence counts from before this reign, or a dead store would never be gone while leaders change.
        for (store, last) in around.heard {
            self.stores.entry(*store).or_insert(HeardStore { at_ms: last.mono_ms, ..HeardStore::default() });
        }
        let partners = if around.level >= 2 { self.begin_merges(&views, now_ms) } else { BTreeMap::new() };
        for heard in self.regions.values_mut() {
            heard
                .heir
                .take_if(|_| heard.rests_until <= now_ms || planted::is(Bug::MovingLeadersAreMiscounted));
            heard.heir.into_iter().for_each(|to| count_leader_move(&mut views, heard.leader, to));
        }
        let is_moving =
            |heard: &&HeardRegion| heard.copying().next().is_some() && now_ms < heard.version_ms + MOVE_MS;
        let primary = self.primary(&views);
        let mut moving = self.regions.values().filter(is_moving).count();
        // Replacing a store upsets any balance, so that comes first.
        let is_healing = views.values().any(|store| store.state == StoreState::Gone && store.bytes > 0);
        let due: Vec<u64> =
            self.regions.iter().filter(|(_, heard)| heard.rests_until <= now_ms).map(|(id, _)| *id).collect();
        for id in due {
            let Some(heard) = self.regions.get(&id) else { continue };
            let Some(members) = &heard.report.members else { continue };
            let view = RegionView {
                region: &heard.region,
                members,
                ready: &heard.report.ready,
                bytes: heard.report.bytes,
                cut: if self.regions.len() < REGIONS_MAX { &heard.report.cut } else { &Bytes::new() },
                leader: heard.leader,
                partner: partners.get(&id),
                primary,
            };
            let replicas = if replicas == 0 { odd(members.voters.len()) } else { replicas as usize };
            let Some(wish) = plan(&view, &views, replicas, moving < MOVES_MAX && !is_healing) else {
                continue;
            };
            let (leader, region) = (heard.leader, heard.region.clone());
            // Whoever comes next in this round sees what was decided.
            match &wish {
                Wish::Add(_) if moving >= MOVES_MAX => continue,
                Wish::Add(store) => {
                    moving += 1;
                    views.entry(*store).and_modify(|store| {
                        store.bytes += heard.report.bytes + REGION_BYTES;
                        store.expect(heard.report.bytes);
                    });
                }
                Wish::Leader(peer) => {
                    let to = region.peers.iter().find(|other| other.id == *peer).map_or(0, |peer| peer.store);
                    count_leader_move(&mut views, leader, to);
                    self.regions.entry(id).and_modify(|heard| heard.heir = Some(to));
                }
                Wish::Split(_) | Wish::Members(..) | Wish::Demote(_) => {}
            }
            let Some(what) = self.what(wish, &region) else { continue };
            self.stir(now_ms);
            self.orders.push((leader, Order { automatic: true, ..order(&region, what) }));
            if let Some(heard) = self.regions.get_mut(&id) {
                heard.rests_until = now_ms + ORDER_MS;
            }
        }
    }

    /// The wish with the ids that it needs; `None` if there are not enough.
    fn what(&mut self, wish: Wish, region: &Region) -> Option<What> {
        Some(match wish {
            Wish::Split(at) => What::Split(self.right_of(region, at)?),
            Wish::Add(store) => {
                let learners = vec![Peer { id: self.ids.next()?, store }];
                What::Members(NewMembers { learners, ..NewMembers::default() })
            }
            Wish::Members(voters, removed) => {
                What::Members(NewMembers { learners: Vec::new(), voters, removed })
            }
            Wish::Demote(peer) => What::Members(NewMembers { learners: vec![peer], ..NewMembers::default() }),
            Wish::Leader(peer) => What::Leader(peer),
        })
    }

    fn right_of(&mut self, region: &Region, start: Bytes) -> Option<Region> {
        let id = self.ids.next()?;
        let peers = region.peers.iter().map(|peer| Some(Peer { id: self.ids.next()?, store: peer.store }));
        let peers = peers.collect::<Option<_>>()?;
        Some(Region { id, start, end: region.end.clone(), version: 0, members_version: 1, peers })
    }
}
