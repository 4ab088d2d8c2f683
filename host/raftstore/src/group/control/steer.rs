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
    Beat, IdRange, LostPeer, MoveLeader, MoveReplica, NewMembers, Order, OverviewAnswer, Peer, Region,
    RegionOverview, RegionReport, StoreInfo, StoreOverview, StoreState,
};

use super::plan::{REGION_BYTES, RegionView, StoreView, Wish, odd, plan};

/// A store that was silent for so long is gone: its replicas are made anew elsewhere.
const GONE_MS: u64 = 60_000;
/// What a leader said counts for so long.
const REPORT_MS: u64 = 5_000;
/// A region is left alone for so long after an order.
const ORDER_MS: u64 = 2_000;
/// ... and for so long after one that an operator wanted.
const REST_MS: u64 = 10_000;
/// Replicas that may be on their way to new stores at the same time.
const MOVES_MAX: usize = 4;
/// Ids that are kept for orders, and the number of them below which more are asked for.
const IDS: u32 = 256;
const IDS_MIN: u64 = 64;
/// The step of regions that all stores must know.
const LEVEL: u32 = 1;

#[derive(Debug, Default)]
struct HeardStore {
    at_ms: u64,
    replicas: u64,
    disk_bytes: u64,
    free_bytes: u64,
}

#[derive(Debug)]
struct HeardRegion {
    at_ms: u64,
    leader: u64,
    region: Region,
    report: RegionReport,
    /// The plan leaves it alone until then.
    rests_until: u64,
    /// Operators wait until then.
    asked_until: u64,
    /// When it is told next from when on there are readers.
    forgets_at: u64,
}

/// What becomes of something that an operator asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Asked {
    /// It is as it should be.
    Done,
    /// It is under way, or cannot be begun yet: ask again.
    Later,
    /// It makes no sense.
    Never(&'static str),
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
}

impl Steer {
    /// Takes what a store says of itself.
    pub fn hear(&mut self, from: &StoreInfo, beat: &Beat, now_ms: u64) {
        self.since_ms.get_or_insert(now_ms);
        let Beat { replicas, disk_bytes, free_bytes, .. } = *beat;
        self.stores.insert(from.id, HeardStore { at_ms: now_ms, replicas, disk_bytes, free_bytes });
        for (region, report) in beat.led.iter().zip(&beat.reports) {
            let known = self.regions.get(&region.id);
            let age = |region: &Region| (region.version, region.members_version);
            if known.is_some_and(|known| age(&known.region) > age(region)) {
                continue;
            }
            let (rests_until, asked_until, forgets_at) =
                known.map_or((0, 0, 0), |known| (known.rests_until, known.asked_until, known.forgets_at));
            let heard = HeardRegion {
                at_ms: now_ms,
                leader: from.id,
                region: region.clone(),
                report: report.clone(),
                rests_until,
                asked_until,
                forgets_at,
            };
            self.regions.insert(region.id, heard);
        }
        for lost in &beat.lost {
            if let Some(order) = self.was_removed(lost) {
                self.orders.push((from.id, order));
            }
        }
    }

    /// A replica hears of no leader. Was it removed?
    fn was_removed(&self, lost: &LostPeer) -> Option<Order> {
        let region = lost.region.as_ref()?;
        let known = &self.regions.get(&region.id)?.region;
        // It may have seen how it was removed.
        let is_newer = (known.version, known.members_version) >= (region.version, region.members_version);
        let is_member = known.peers.iter().any(|peer| peer.id == lost.peer);
        let what = Some(What::Forget(lost.peer));
        (is_newer && !is_member).then(|| Order { region: region.id, what, ..Order::default() })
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
                sick: 0,
                free_bytes: heard.map_or(0, |heard| heard.free_bytes),
                silent_ms: now_ms
                    .saturating_sub(heard.map_or(self.since_ms.unwrap_or(now_ms), |heard| heard.at_ms)),
            }
        };
        let region = |heard: &HeardRegion| RegionOverview {
            region: Some(heard.region.clone()),
            report: Some(heard.report.clone()),
            leader: if now_ms.saturating_sub(heard.at_ms) < REPORT_MS { heard.leader } else { 0 },
        };
        let mut regions: Vec<RegionOverview> = self.regions.values().map(region).collect();
        regions.sort_by(|a, b| a.region.as_ref().map(|r| &r.start).cmp(&b.region.as_ref().map(|r| &r.start)));
        OverviewAnswer { stores: stores.into_iter().map(store).collect(), regions, replicas: 0 }
    }

    /// A region is to start at this key.
    pub fn split_at(&mut self, key: &Bytes, now_ms: u64) -> Asked {
        if key[..] <= [super::CONTROL_BYTE + 1][..] {
            return Asked::Never("the control region is not split");
        }
        let covers = |region: &Region| region.start <= *key && (region.end.is_empty() || *key < region.end);
        let Some(heard) = self.regions.values().find(|heard| covers(&heard.region)) else {
            return Asked::Later;
        };
        if heard.region.start == *key {
            return Asked::Done;
        }
        self.ask(heard.region.id, Wish::Split(key.clone()), now_ms)
    }

    /// One replica comes, one leaves.
    pub fn move_replica(&mut self, wanted: MoveReplica, now_ms: u64) -> Asked {
        let Some(heard) = self.regions.get(&wanted.region) else { return Asked::Later };
        let on = |store: u64| heard.region.peers.iter().find(|peer| peer.store == store).map(|peer| peer.id);
        let members = heard.report.members.clone().unwrap_or_default();
        let is_voter = |id: &u64| members.voters.contains(id);
        let others = |id: u64| {
            let can =
                |peer: &&Peer| peer.id != id && is_voter(&peer.id) && heard.report.ready.contains(&peer.id);
            heard.region.peers.iter().find(can).map(|peer| peer.id)
        };
        let wish = match (on(wanted.from_store), on(wanted.to_store)) {
            _ if wanted.from_store == wanted.to_store => return Asked::Never("the two stores are one"),
            _ if !members.voters_outgoing.is_empty() => return Asked::Later,
            (None, Some(to)) if is_voter(&to) => return Asked::Done,
            (None, _) => return Asked::Never("the region has no replica on that store"),
            (Some(_), None) if !members.learners.is_empty() => return Asked::Later,
            (Some(_), None) if !self.stores.contains_key(&wanted.to_store) => {
                return Asked::Never("no such store was heard of");
            }
            (Some(_), None) => Wish::Add(wanted.to_store),
            (Some(_), Some(to)) if !heard.report.ready.contains(&to) => return Asked::Later,
            (Some(from), Some(_)) if heard.leader == wanted.from_store => match others(from) {
                Some(next) => Wish::Leader(next),
                None => return Asked::Later,
            },
            // The plan gave the new one its vote already.
            (Some(from), Some(to)) if is_voter(&to) && members.voters.len().is_multiple_of(2) => {
                Wish::Members(Vec::new(), vec![from])
            }
            (Some(_), Some(to)) if is_voter(&to) => return Asked::Never("both stores have a replica"),
            (Some(from), Some(to)) => Wish::Members(vec![to], vec![from]),
        };
        self.ask(wanted.region, wish, now_ms)
    }

    /// Another store is to lead.
    pub fn move_leader(&mut self, wanted: MoveLeader, now_ms: u64) -> Asked {
        let Some(heard) = self.regions.get(&wanted.region) else { return Asked::Later };
        if heard.leader == wanted.to_store {
            return Asked::Done;
        }
        let members = heard.report.members.clone().unwrap_or_default();
        let peer = heard.region.peers.iter().find(|peer| peer.store == wanted.to_store);
        match peer.filter(|peer| members.voters.contains(&peer.id)) {
            Some(peer) => self.ask(wanted.region, Wish::Leader(peer.id), now_ms),
            None => Asked::Never("the region has no replica with a vote on that store"),
        }
    }

    /// Gives an order for what an operator wants. The plan leaves the region alone for a while, or it would undo it.
    fn ask(&mut self, region: u64, wish: Wish, now_ms: u64) -> Asked {
        if let Some(heard) =
            self.regions.get(&region).filter(|heard| self.level >= LEVEL && heard.asked_until <= now_ms)
        {
            let (leader, known) = (heard.leader, heard.region.clone());
            if let Some(what) = self.what(wish, &known) {
                self.order(leader, &known, what);
                if let Some(heard) = self.regions.get_mut(&region) {
                    heard.asked_until = now_ms + ORDER_MS / 2;
                    heard.rests_until = now_ms + REST_MS;
                }
            }
        }
        Asked::Later
    }

    fn order(&mut self, leader: u64, region: &Region, what: What) {
        let &Region { id, version, members_version, .. } = region;
        self.orders.push((leader, Order { region: id, version, members_version, what: Some(what) }));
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
            let is_full = heard.is_some_and(|heard| heard.free_bytes < heard.disk_bytes / 20);
            let state = match () {
                () if silent_ms >= GONE_MS || states.get(&info.id) == Some(&StoreState::Gone) => {
                    StoreState::Gone
                }
                () if is_full || states.contains_key(&info.id) => StoreState::Leaving,
                () => StoreState::Good,
            };
            views.insert(
                info.id,
                StoreView { state, zone: info.zone.clone(), no_data: info.no_data, bytes: 0, led: 0 },
            );
        }
        for heard in self.regions.values() {
            for peer in &heard.region.peers {
                if let Some(store) = views.get_mut(&peer.store) {
                    store.bytes += heard.report.bytes + REGION_BYTES;
                    store.led += u64::from(peer.store == heard.leader);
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
        now_ms: u64,
        replicas: u64,
    ) {
        self.regions.retain(|_, heard| now_ms.saturating_sub(heard.at_ms) < REPORT_MS);
        let is_given_up = |store: &StoreInfo| states.get(&store.id) == Some(&StoreState::Gone);
        self.level =
            stores.iter().filter(|store| !is_given_up(store)).map(|store| store.level).min().unwrap_or(0);
        // A new leader hears all the others first.
        if self.level < LEVEL || self.since_ms.is_none_or(|since| now_ms < since + REPORT_MS) {
            return;
        }
        let mut views = self.views(stores, states, now_ms);
        let is_moving = |heard: &&HeardRegion| {
            heard.report.members.as_ref().is_some_and(|members| !members.learners.is_empty())
        };
        let mut moving = self.regions.values().filter(is_moving).count();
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
                cut: &heard.report.cut,
                leader: heard.leader,
            };
            let replicas = if replicas == 0 { odd(members.voters.len()) } else { replicas as usize };
            let Some(wish) = plan(&view, &views, replicas, moving < MOVES_MAX) else { continue };
            let (leader, region) = (heard.leader, heard.region.clone());
            // Whoever comes next in this round sees what was decided.
            match &wish {
                Wish::Add(_) if moving >= MOVES_MAX => continue,
                Wish::Add(store) => {
                    moving += 1;
                    let bytes = heard.report.bytes + REGION_BYTES;
                    views.entry(*store).and_modify(|store| store.bytes += bytes);
                }
                Wish::Leader(peer) => {
                    let to = region.peers.iter().find(|other| other.id == *peer).map_or(0, |peer| peer.store);
                    views.entry(to).and_modify(|store| store.led += 1);
                    views.entry(leader).and_modify(|store| store.led = store.led.saturating_sub(1));
                }
                Wish::Split(_) | Wish::Members(..) => {}
            }
            let Some(what) = self.what(wish, &region) else { continue };
            self.order(leader, &region, what);
            if let Some(heard) = self.regions.get_mut(&id) {
                heard.rests_until = now_ms + ORDER_MS;
            }
        }
    }

    /// Tells regions from when on there are readers, each of them a few times in the time that a snapshot lives.
    pub fn forget_history(&mut self, readable_from: u64, now_ms: u64, history_ms: u64) {
        if self.level < LEVEL {
            return;
        }
        let due = self.regions.values_mut().filter(|heard| heard.forgets_at <= now_ms);
        for heard in due.filter(|heard| heard.region.id != super::REGION) {
            heard.forgets_at = now_ms + history_ms / 4;
            let &Region { id, version, members_version, .. } = &heard.region;
            let what = Some(What::ReadableFrom(readable_from));
            self.orders.push((heard.leader, Order { region: id, version, members_version, what }));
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
