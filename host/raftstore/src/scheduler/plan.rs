//! What is to be done with a region, as things stand: a pure function. What is wanted is never remembered, only looked at anew, so
//! that nothing is left half done when a leader goes.
//!
//! | as things stand | what is wanted |
//! |---|---|
//! | a change of members is under way | nothing |
//! | a learner's store is gone or leaving | the learner leaves |
//! | there are too few voters, and learners that have the data make the next odd number | they get their votes in one step |
//! | a learner that has the data is there to replace a voter | it gets a vote; the worst voter leaves in the same step |
//! | the leader is on a store that is leaving, or is the worst one | another one leads |
//! | the region is too large or too busy | it is split |
//! | there are too many voters, or an even number that cannot grow | one leaves or becomes a learner: see [`voters`] |
//! | a replica is on a store that is gone, or there are too few | a new one on the store with the least data |
//! | a store has much more data than another one, or two replicas share a zone without need | the same |
//! | it is to be merged with a region on other stores | a new one there |
//! | a store leads more regions than another one | another one leads |

use std::collections::BTreeMap;

use nokv_proto::Bytes;
use nokv_proto::v1::{Peer, RaftMembers, Region, Sickness, StoreState};

use self::voters::Roles;
use crate::group::control;
use crate::region::is_on;

mod voters;

/// A store as it was heard of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreView {
    /// What it is good for.
    pub state: StoreState,
    /// An operator has given it up: its votes go even if no other store can take them.
    pub is_removed: bool,
    /// Where it stands.
    pub zone: String,
    /// It takes no replicas but one of the control region.
    pub no_data: bool,
    /// It answers and is not sick: it may lead.
    pub is_healthy: bool,
    /// What it says of its disk.
    pub health: Sickness,
    /// Free bytes above its reserve.
    pub available_bytes: u64,
    /// Bytes of all its replicas, with [`REGION_BYTES`] for each.
    pub bytes: u64,
    /// Regions that it leads.
    pub led: u64,
}

impl StoreView {
    /// A replica of so many bytes is on its way.
    pub const fn expect(&mut self, bytes: u64) {
        self.available_bytes = self.available_bytes.saturating_sub(space_needed(bytes));
    }

    /// Can a replica come?
    fn takes(&self, view: &RegionView<'_>) -> bool {
        self.may_hold(view.region)
            && self.health != Sickness::Stalled
            && self.available_bytes >= space_needed(view.bytes)
    }

    /// May one come that has another place?
    fn invites(&self, view: &RegionView<'_>) -> bool {
        self.takes(view)
            && self.is_healthy
            && self.available_bytes / FREE_SPACE_FACTOR >= space_needed(view.bytes)
    }

    fn may_hold(&self, region: &Region) -> bool {
        self.state == StoreState::Good && (!self.no_data || region.id == control::REGION)
    }
}

/// A new replica takes its bytes twice for a while: as a file, and as data.
const fn space_needed(bytes: u64) -> u64 {
    bytes.saturating_mul(2).saturating_add(REGION_BYTES)
}

/// A region as its leader described it.
#[derive(Debug, Clone, PartialEq)]
pub struct RegionView<'a> {
    /// Range, versions and peers.
    pub region: &'a Region,
    /// Their roles.
    pub members: &'a RaftMembers,
    /// Members that can take over.
    pub ready: &'a [u64],
    /// Roughly what it takes.
    pub bytes: u64,
    /// The key that halves it, if it is too large.
    pub split_key: &'a Bytes,
    /// The store that leads it.
    pub leader: u64,
    /// It is to be merged: its replicas belong on the stores of this region.
    pub partner: Option<&'a Region>,
    /// The store that has the vote of every region with one voter and a learner.
    pub primary: Option<u64>,
}

/// What is wanted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// A region for everything from this key on.
    Split(Bytes),
    /// A replica on this store.
    Add(u64),
    /// These members get a vote, these leave.
    Members(Vec<u64>, Vec<u64>),
    /// This voter becomes a learner.
    Demote(Peer),
    /// This one is to lead.
    Leader(u64),
}

/// A region costs so much beside its data.
pub const REGION_BYTES: u64 = 1 << 20;
/// Nothing moves for a smaller difference than this many times what would move.
const MOVE_FACTOR: u64 = 2;
/// ... or to a store with less than this many times the room that it needs.
const FREE_SPACE_FACTOR: u64 = 4;

type Stores = BTreeMap<u64, StoreView>;

/// The largest odd number up to `count`: an even one fails no later.
pub const fn odd(count: usize) -> usize {
    if count.is_multiple_of(2) { count.saturating_sub(1) } else { count }
}

/// What is to be done with a region. `replicas`: how many it is to have. `moves`: may data move that does not have to?
pub fn plan(view: &RegionView<'_>, stores: &Stores, replicas: usize, moves: bool) -> Option<Action> {
    let &RegionView { region, members, ready, .. } = view;
    if !members.voters_outgoing.is_empty() {
        return None;
    }
    let state = |store: u64| stores.get(&store).map_or(StoreState::Gone, |store| store.state);
    let health = |store: u64| stores.get(&store).map_or(Sickness::Well, |store| store.health);
    let peers = |ids: &[u64]| -> Vec<Peer> {
        region.peers.iter().filter(|peer| ids.contains(&peer.id)).copied().collect()
    };
    let voters = peers(&members.voters);
    let leader = voters.iter().find(|peer| peer.store == view.leader)?;
    let learners = peers(&members.learners);
    let roles = Roles::new(view, stores, &voters, &learners, *leader, replicas);

    let is_useless =
        |peer: &&Peer| state(peer.store) != StoreState::Good || health(peer.store) == Sickness::Stalled;
    if let Some(learner) = learners.iter().find(is_useless) {
        return Some(Action::Members(Vec::new(), vec![learner.id]));
    }
    let to = target(view, &voters, stores);
    if let Some(action) = roles.promote(to) {
        return Some(action);
    }
    if learners.iter().any(|learner| !ready.contains(&learner.id)) {
        return None;
    }
    if state(leader.store) != StoreState::Good
        && let Some(next) = transferee(&voters, ready, leader, stores)
    {
        return Some(Action::Leader(next));
    }
    if !view.split_key.is_empty() {
        return Some(Action::Split(view.split_key.clone()));
    }
    let is_sound = |peer: &&Peer| state(peer.store) == StoreState::Good && ready.contains(&peer.id);
    let is_starved = |peer: &&Peer| health(peer.store) == Sickness::Exhausted && !ready.contains(&peer.id);
    if let Some(starved) = voters.iter().find(is_starved)
        && to.is_none()
        && voters.iter().filter(is_sound).count() * 2 > voters.len()
    {
        // It gets no deletes either. Only its removal makes room, and then it is made anew if it fits.
        return Some(Action::Members(Vec::new(), vec![starved.id]));
    }
    if let Some(action) = roles.demote(to) {
        return Some(action);
    }
    if roles.lacks_replica() {
        return to.map(Action::Add);
    }
    let bytes_on = |store: u64| stores.get(&store).map_or(0, |store| store.bytes);
    let lighter = |to: &u64| {
        let leaves =
            worst(view, &voters, &Peer { id: 0, store: *to }, stores).map_or(0, |peer| bytes_on(peer.store));
        bytes_on(*to) + MOVE_FACTOR * (view.bytes + REGION_BYTES) < leaves
    };
    let invites = |to: &u64| stores.get(to).is_some_and(|store| store.invites(view));
    let to = match view.partner {
        Some(partner) => {
            partner.peers.iter().map(|peer| peer.store).find(|to| !is_on(region, *to) && invites(to))
        }
        None => to.filter(|to| invites(to) && (lighter(to) || adds_zone(&voters, *to, stores))),
    };
    if let Some(to) = to.filter(|_| moves && voters.iter().all(|peer| ready.contains(&peer.id))) {
        return Some(Action::Add(to));
    }
    // A new leader there holds up every write of the cluster.
    if region.id == control::REGION {
        return None;
    }
    let led = |store: u64| stores.get(&store).map_or(0, |store| store.led);
    transferee(&voters, ready, leader, stores)
        .filter(|next| {
            let to = voters.iter().find(|peer| peer.id == *next).map_or(0, |peer| peer.store);
            led(to) + 1 < led(leader.store)
        })
        .map(Action::Leader)
}

/// Who leaves when `new` has come: who is on a store that is gone or leaving, who is in the way of a merge, who shares a
/// zone, who has the most data.
fn worst(view: &RegionView<'_>, voters: &[Peer], new: &Peer, stores: &Stores) -> Option<Peer> {
    let zone = |store: u64| stores.get(&store).map(|store| &store.zone[..]).unwrap_or_default();
    let shared = |peer: &Peer| {
        let others = voters.iter().chain([new]).filter(|other| other.id != peer.id);
        !zone(peer.store).is_empty() && others.into_iter().any(|other| zone(other.store) == zone(peer.store))
    };
    let badness = |peer: &Peer| {
        let store = stores.get(&peer.store);
        let state = store.map_or(2, |store| match store.state {
            StoreState::Good => 0,
            StoreState::Leaving => 1,
            StoreState::Gone => 2,
        });
        let blocks_merge = view.partner.is_some_and(|partner| !is_on(partner, peer.store));
        (state, blocks_merge, shared(peer), store.map_or(0, |store| store.bytes), peer.store)
    };
    voters.iter().copied().max_by_key(badness)
}

/// Do two voters share a zone, while that of store `to` has none?
fn adds_zone(voters: &[Peer], to: u64, stores: &Stores) -> bool {
    let zone = |store: u64| stores.get(&store).map(|store| &store.zone).filter(|zone| !zone.is_empty());
    let count = |of: &String| voters.iter().filter(|peer| zone(peer.store) == Some(of)).count();
    zone(to).is_some_and(|new| count(new) == 0)
        && voters.iter().filter_map(|peer| zone(peer.store)).any(|old| count(old) > 1)
}

/// Who takes over from the leader: the one whose store leads least.
fn transferee(voters: &[Peer], ready: &[u64], leader: &Peer, stores: &Stores) -> Option<u64> {
    let can = |peer: &&Peer| peer.id != leader.id && ready.contains(&peer.id);
    let led = |peer: &&Peer| {
        stores
            .get(&peer.store)
            .filter(|store| store.state == StoreState::Good && store.is_healthy)
            .map(|s| s.led)
    };
    voters.iter().filter(can).filter_map(|peer| Some((led(&peer)?, peer.id))).min().map(|(_, id)| id)
}

/// Where a new replica goes: to a zone without one, and there to the store with the least data.
fn target(view: &RegionView<'_>, voters: &[Peer], stores: &Stores) -> Option<u64> {
    let taken = |zone: &str| {
        let mut others = voters.iter().filter_map(|peer| stores.get(&peer.store));
        !zone.is_empty() && others.any(|other| other.zone == zone && other.state == StoreState::Good)
    };
    let free = stores.iter().filter(|(id, store)| store.takes(view) && !is_on(view.region, **id));
    free.min_by_key(|(id, store)| (!store.invites(view), taken(&store.zone), store.bytes, **id))
        .map(|(id, _)| *id)
}

#[cfg(test)]
mod tests;
