//! Chooses the next scheduling action for one region. It is a pure function of the current state, so a change
//! of scheduler leaves no half-finished plan.
//!
//! | state of the region, in order of priority | action |
//! |---|---|
//! | a membership change is in progress | none |
//! | a learner's store is gone or leaving | remove the learner |
//! | too few voters, and caught-up learners make the next odd number, or the wanted two | promote them in one change |
//! | a caught-up learner is there to replace a voter | promote it and remove the worst voter in one change |
//! | the leader is on a leaving store, or is the worst voter | transfer leadership |
//! | too large or too busy | split |
//! | too many voters, or an even number that cannot grow | remove or demote voters: see [`voters`] |
//! | a replica is on a store that is gone, or there are too few | add one on the store with the least data |
//! | two replicas needlessly share a zone, or a store has too much load or data | move one: see [`balance`] |
//! | to be merged with a region on other stores | add a replica there |
//! | the leader's store leads far more than its share of the load | transfer leadership |
//! | another store leads the regions that it belongs with: see `leaders.rs` and `crossings.rs` | transfer leadership there |
//! | it belongs with none, and the leader's store leads more regions than another | transfer leadership |

use std::collections::BTreeMap;

use nokv_proto::Bytes;
use nokv_proto::v1::{Peer, RaftMembers, Region, Sickness as DiskHealth, StoreState};

use self::voters::Roles;
use super::load::Heat;
use crate::group::control;
use crate::region::is_on;
use crate::work::Work;

mod balance;
mod voters;

pub use self::balance::leader_share;
pub use self::voters::keeps_two_voters;

/// The scheduler's view of a store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreView {
    /// Whether the store is in service, leaving or gone.
    pub state: StoreState,
    /// An administrator removed the store. Its voters are removed even if no other store can replace them.
    pub is_removed: bool,
    /// The store's failure zone. May be empty.
    pub zone: String,
    /// The store accepts only a replica of the control region.
    pub no_data: bool,
    /// The store sends heartbeats and is not degraded, so it may lead regions.
    pub is_healthy: bool,
    /// One of the store's links has recently failed, so it gets leaders only if they must move.
    pub lacks_links: bool,
    /// The disk health that the store reports.
    pub health: DiskHealth,
    /// Free disk bytes above the store's reserve.
    pub available_bytes: u64,
    /// Total size of the store's replicas, plus [`REGION_BYTES`] for each.
    pub bytes: u64,
    /// The number of regions that the store leads.
    pub led: u64,
    /// The work of serving the regions that it leads, and of applying the writes of all its replicas.
    pub load: Work,
    /// The store's event loop has been saturated, or the store does not measure that.
    pub is_busy: bool,
    /// The number of snapshots that the store is receiving for moves.
    pub incoming: usize,
    /// The number of snapshots that the store is sending for moves.
    pub outgoing: usize,
    /// The store has been silent for longer than a restart takes.
    pub is_absent: bool,
}

impl StoreView {
    /// Reserves disk space for an incoming replica of `bytes`.
    pub const fn expect(&mut self, bytes: u64) {
        self.available_bytes = self.available_bytes.saturating_sub(space_needed(bytes));
    }

    /// Whether the store can accept a replica of the region.
    fn takes(&self, view: &RegionView<'_>) -> bool {
        self.may_hold(view.region)
            && !self.is_absent
            && self.health != DiskHealth::Stalled
            && self.available_bytes >= space_needed(view.bytes)
    }

    /// Whether the store is a good target for an optional move: healthy, with ample free space.
    fn invites(&self, view: &RegionView<'_>) -> bool {
        self.takes(view)
            && self.is_healthy
            && self.available_bytes / FREE_SPACE_FACTOR >= space_needed(view.bytes)
    }

    fn may_hold(&self, region: &Region) -> bool {
        self.state == StoreState::Good && (!self.no_data || region.id == control::REGION)
    }
}

/// A new replica's data exists twice for a while: as a snapshot file and in the engine.
pub const SNAPSHOT_COPIES: u64 = 2;

/// Disk space needed to add a replica.
const fn space_needed(bytes: u64) -> u64 {
    bytes.saturating_mul(SNAPSHOT_COPIES).saturating_add(REGION_BYTES)
}

/// The scheduler's view of a region, from its leader's report.
#[derive(Debug, Clone, PartialEq)]
pub struct RegionView<'a> {
    /// The region's key range, epoch and peers.
    pub region: &'a Region,
    /// The Raft roles of the peers.
    pub members: &'a RaftMembers,
    /// Ids of the peers that are caught up.
    pub ready: &'a [u64],
    /// The region's approximate size.
    pub bytes: u64,
    /// The region's smoothed load.
    pub load: Work,
    /// How the region's load per byte compares with the cluster's.
    pub heat: Heat,
    /// The region has recently been split.
    pub was_split: bool,
    /// The store that the move in progress takes a replica from.
    pub source: Option<u64>,
    /// The mean load that a data store leads: see [`leader_share`]. `None` if load does not affect who leads
    /// this region.
    pub leader_share: Option<u64>,
    /// The key at which to split the region. Empty if it needs no split.
    pub split_key: &'a Bytes,
    /// The id of the leader's store.
    pub leader: u64,
    /// The neighbour that this region is to be merged with, if any. This region's replicas must first move to
    /// the neighbour's stores.
    pub partner: Option<&'a Region>,
    /// The preferred store for the voter of every region that has just one voter and a learner.
    pub primary: Option<u64>,
    /// The store that should lead the region. With `None`, leaders are balanced by count.
    pub wanted_leader: Option<u64>,
}

/// A scheduling action for one region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Split the region at this key.
    Split(Bytes),
    /// Add a learner on this store.
    Add(u64),
    /// Add a learner on the store `to`, which then replaces the voter on `from`.
    Move { from: u64, to: u64 },
    /// Promote the peers in the first list to voters, and remove those in the second.
    Members(Vec<u64>, Vec<u64>),
    /// Demote this voter to a learner.
    Demote(Peer),
    /// Transfer leadership to this peer.
    Leader(u64),
}

/// The fixed cost of a region for balancing, in bytes, added to its data size.
pub const REGION_BYTES: u64 = 1 << 20;
/// The maximum number of moves that one store sends at once, and that it receives at once.
pub const MOVES_MAX: usize = 4;
/// Rebalancing moves a replica only to a store with at least this multiple of the disk space that the replica
/// needs free.
const FREE_SPACE_FACTOR: u64 = 4;

pub type Stores = BTreeMap<u64, StoreView>;

/// Returns the largest odd number not above `count`. Voter counts are kept odd, because an even count
/// tolerates no more failures than the odd count below it.
pub const fn odd(count: usize) -> usize {
    if count.is_multiple_of(2) { count.saturating_sub(1) } else { count }
}

/// The next action for a region. `replicas` is the replication factor. `moves` allows optional replica moves,
/// for balance or merges.
pub fn plan(view: &RegionView<'_>, stores: &Stores, replicas: usize, moves: bool) -> Option<Action> {
    let &RegionView { region, members, ready, .. } = view;
    if !members.voters_outgoing.is_empty() {
        return None;
    }

    let state = |store: u64| stores.get(&store).map_or(StoreState::Gone, |store| store.state);
    let health = |store: u64| stores.get(&store).map_or(DiskHealth::Well, |store| store.health);
    let peers = |ids: &[u64]| -> Vec<Peer> {
        region.peers.iter().filter(|peer| ids.contains(&peer.id)).copied().collect()
    };
    let voters = peers(&members.voters);
    let leader = voters.iter().find(|peer| peer.store == view.leader)?;
    let learners = peers(&members.learners);
    let roles = Roles::new(view, stores, &voters, &learners, *leader, replicas);

    let is_abandoned = |store: u64| {
        stores.get(&store).is_some_and(|store| store.is_absent)
            && (voters.len() >= replicas || target(view, &voters, stores).is_some())
    };
    let is_useless = |peer: &&Peer| {
        state(peer.store) != StoreState::Good
            || health(peer.store) == DiskHealth::Stalled
            || is_abandoned(peer.store)
    };
    if let Some(learner) = learners.iter().find(is_useless) {
        return Some(Action::Members(Vec::new(), vec![learner.id]));
    }

    let is_sound = |peer: &&Peer| state(peer.store) == StoreState::Good && ready.contains(&peer.id);
    let is_whole = voters.iter().filter(is_sound).count() >= replicas;
    let to = if is_whole && region.peers.len() == replicas { None } else { target(view, &voters, stores) };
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

    let is_starved = |peer: &&Peer| health(peer.store) == DiskHealth::Exhausted && !ready.contains(&peer.id);
    if let Some(starved) = voters.iter().find(is_starved)
        && to.is_none()
        && voters.iter().filter(is_sound).count() * 2 > voters.len()
    {
        // A replica on a full disk receives no Raft entries, not even deletes, so only removing the replica
        // frees space. The scheduler adds it again later if the region fits.
        return Some(Action::Members(Vec::new(), vec![starved.id]));
    }

    if let Some(action) = roles.demote(to) {
        return Some(action);
    }
    if roles.lacks_replica() {
        return to.map(Action::Add);
    }

    if moves && voters.iter().all(|peer| ready.contains(&peer.id)) {
        let invites =
            |to: &u64| !is_on(region, *to) && stores.get(to).is_some_and(|store| store.invites(view));
        let action = match view.partner {
            Some(partner) => partner.peers.iter().map(|peer| peer.store).find(invites).map(Action::Add),
            None => balance::best_move(view, &voters, stores),
        };
        if action.is_some() {
            return action;
        }
    }

    // Do not balance the control region's leader: a leader change there stalls every write in the cluster.
    if region.id == control::REGION {
        return None;
    }
    if let Some(next) = balance::relieving_leader(view, &voters, stores) {
        return Some(Action::Leader(next));
    }

    let has_room = |store: u64| stores.get(&store).is_some_and(|store| balance::may_lead(view, store));
    if let Some(wanted) = voters.iter().find(|peer| Some(peer.store) == view.wanted_leader) {
        return (wanted.id != leader.id && ready.contains(&wanted.id) && has_room(wanted.store))
            .then_some(Action::Leader(wanted.id));
    }

    let led = |store: u64| stores.get(&store).map_or(0, |store| store.led);
    transferee(&voters, ready, leader, stores)
        .filter(|next| {
            let to = voters.iter().find(|peer| peer.id == *next).map_or(0, |peer| peer.store);
            led(to) + 1 < led(leader.store)
                && has_room(to)
                && stores.get(&to).is_some_and(|to| !to.lacks_links)
        })
        .map(Action::Leader)
}

/// The voter to remove once `new` has joined. In order of priority: one on a gone or leaving store, one that
/// blocks a merge, the source of the move, one that shares a zone, the one on the store with the most data.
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
        (
            state,
            blocks_merge,
            view.source == Some(peer.store),
            shared(peer),
            store.map_or(0, |store| store.bytes),
            peer.store,
        )
    };

    voters.iter().copied().max_by_key(badness)
}

/// The target of a leader transfer: the caught-up voter on the healthy store that leads the fewest regions.
fn transferee(voters: &[Peer], ready: &[u64], leader: &Peer, stores: &Stores) -> Option<u64> {
    let can = |peer: &&Peer| peer.id != leader.id && ready.contains(&peer.id);
    let led = |peer: &&Peer| {
        stores
            .get(&peer.store)
            .filter(|store| store.state == StoreState::Good && store.is_healthy)
            .map(|s| (s.lacks_links, s.led))
    };
    voters.iter().filter(can).filter_map(|peer| Some((led(&peer)?, peer.id))).min().map(|(_, id)| id)
}

/// The store for a new replica. Prefers a healthy store with ample space, then a zone without a voter, then
/// the least load for a hot region, and the least data.
fn target(view: &RegionView<'_>, voters: &[Peer], stores: &Stores) -> Option<u64> {
    let taken = |zone: &str| {
        let mut others = voters.iter().filter_map(|peer| stores.get(&peer.store));
        !zone.is_empty() && others.any(|other| other.zone == zone && other.state == StoreState::Good)
    };
    // A repair does not wait for the best store.
    let is_urgent =
        voters.iter().any(|peer| stores.get(&peer.store).is_none_or(|store| store.state == StoreState::Gone));
    let free = stores.iter().filter(|(id, store)| store.takes(view) && !is_on(view.region, **id));
    free.min_by_key(|(id, store)| {
        (
            !store.invites(view),
            taken(&store.zone),
            is_urgent && store.incoming >= MOVES_MAX,
            (view.heat == Heat::Hot).then_some(store.load.total()),
            store.bytes,
            **id,
        )
    })
    .map(|(id, _)| *id)
}

#[cfg(test)]
pub(super) mod tests;
