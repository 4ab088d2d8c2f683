//! Chooses which replicas of a region are voters.
//!
//! 1. In steady state the number of voters is odd. An even number tolerates no more failures than one fewer,
//!    and has one more store that can fail. So learners are promoted in pairs, and a second or fourth replica
//!    stays a learner. When the replication factor is lowered, voters are removed in pairs too.
//! 2. The exception is a cluster that has shrunk to two stores: it [keeps two voters](keeps_two_voters),
//!    because a single one would acknowledge writes that only one disk has.
//! 3. If regions have one voter and one learner, all those voters are on the same store. Otherwise the
//!    cluster would need both stores.
//! 4. A voter on a failed store is never removed without a replacement, because the store may return. Only an
//!    administrator's removal of the store does that.

use nokv_proto::v1::{Peer, Region, StoreState};

use super::{Action, RegionView, Stores, odd, transferee, worst};
use crate::group::control;

/// Whether the region needs two voters where it cannot have three. That holds once the cluster has had three
/// stores for it, whatever has become of them. Before, its first store must not depend on the second.
pub fn keeps_two_voters(region: &Region, stores: &Stores, replicas: usize) -> bool {
    let is_control = region.id == control::REGION;
    replicas > 1 && stores.values().filter(|store| is_control || !store.no_data).nth(2).is_some()
}

/// A region's current voters and learners, and its target replica count.
pub(super) struct Roles<'a> {
    view: &'a RegionView<'a>,
    stores: &'a Stores,
    voters: &'a [Peer],
    learners: &'a [Peer],
    leader: Peer,
    /// The replication factor, and the number of replicas that the stores in service can hold.
    replicas: usize,
    copies: usize,
    keeps_two: bool,
}

impl<'a> Roles<'a> {
    pub fn new(
        view: &'a RegionView<'a>,
        stores: &'a Stores,
        voters: &'a [Peer],
        learners: &'a [Peer],
        leader: Peer,
        replicas: usize,
    ) -> Self {
        let good = stores.values().filter(|store| store.may_hold(view.region)).take(replicas).count();
        let copies = replicas.min(good).max(1);
        let keeps_two = keeps_two_voters(view.region, stores, replicas);
        Self { view, stores, voters, learners, leader, replicas, copies, keeps_two }
    }

    fn is_good(&self, peer: &Peer) -> bool {
        self.stores.get(&peer.store).is_some_and(|store| store.state == StoreState::Good)
    }

    fn is_ready(&self, peer: &Peer) -> bool {
        self.view.ready.contains(&peer.id)
    }

    /// The number of voters that the stores in service allow.
    const fn wanted(&self) -> usize {
        if self.keeps_two && self.copies == 2 { 2 } else { odd(self.copies) }
    }

    /// The store that should hold the only voter, if the region is to have one voter and one learner.
    const fn primary(&self) -> Option<u64> {
        if self.copies == 2 && !self.keeps_two { self.view.primary } else { None }
    }

    /// How many learners to promote to reach the next odd number of voters, or the wanted two. `None` if the
    /// region should have no more voters.
    fn step(&self) -> Option<usize> {
        let count = self.voters.len();
        (count < self.wanted()).then(|| (1 + count % 2).min(self.wanted() - count))
    }

    /// Whether the region has too few replicas, or a voter on a store that is leaving or gone.
    pub fn lacks_replica(&self) -> bool {
        self.voters.len() + self.learners.len() < self.copies
            || !self.voters.iter().all(|peer| self.is_good(peer))
    }

    /// Returns the next scheduling action that adds voters to the region, or replaces a voter with a promoted
    /// learner. `to` is a store that can accept a new replica.
    pub fn promote(&self, to: Option<u64>) -> Option<Action> {
        let ready: Vec<&Peer> = self.learners.iter().filter(|peer| self.is_ready(peer)).collect();
        if let Some(step) = self.step() {
            if ready.len() >= step {
                return Some(Action::Members(ready[..step].iter().map(|peer| peer.id).collect(), Vec::new()));
            }
            if (1..step).contains(&self.learners.len()) && to.is_some() {
                return to.map(Action::Add);
            }
            if self.learners.len() >= step && self.voters.len() == 1 {
                return None;
            }
        }

        let new = ready.iter().find(|peer| Some(peer.store) == self.primary()).or(ready.first())?;
        let is_surplus = self.voters.len() + self.learners.len() > self.copies;
        let may_lead = self.stores.get(&new.store).is_some_and(|store| store.is_healthy);
        let takes_over = may_lead && Some(new.store) == self.primary();
        if !is_surplus && !takes_over && self.voters.iter().all(|peer| self.is_good(peer)) {
            return None;
        }

        let worst = worst(self.view, self.voters, new, self.stores)?;
        if worst.id != self.leader.id {
            return Some(Action::Members(vec![new.id], vec![worst.id]));
        }
        // The voter to replace is the leader, which cannot be removed. Transfer leadership, or if no voter
        // can take over, promote the new peer first.
        Some(self.transfer_leader().unwrap_or_else(|| Action::Members(vec![new.id], Vec::new())))
    }

    fn transfer_leader(&self) -> Option<Action> {
        transferee(self.voters, self.view.ready, &self.leader, self.stores).map(Action::Leader)
    }

    /// Returns the next scheduling action that reduces the region's number of voters. `to` is a store that
    /// can accept a new replica.
    pub fn demote(&self, to: Option<u64>) -> Option<Action> {
        let count = self.voters.len();
        let has_replacement = to.is_some() && (self.step().is_some() || self.lacks_replica() && count > 2);
        let is_removed = |peer: &Peer| self.stores.get(&peer.store).is_some_and(|store| store.is_removed);
        let loses_voter = to.is_none() && self.voters.iter().any(is_removed);
        let is_too_many = if count == 2 && self.keeps_two {
            // Only a removal that leaves a single store takes the second vote.
            loses_voter && self.copies == 1
        } else {
            count > self.replicas
                || count.is_multiple_of(2) && !has_replacement
                || count > self.wanted() && loses_voter
        };
        if !is_too_many {
            return None;
        }

        if count % 2 == 1 && count >= self.replicas + 2 {
            return self.remove_pair();
        }

        // When going from two voters to one, the leader may be chosen for removal too, because the remaining
        // voter must be on the preferred store.
        let extra = self.most_dispensable(self.voters, count == 2)?;
        if extra.id == self.leader.id {
            return self.transfer_leader();
        }

        let left = self.voters.iter().filter(|peer| peer.id != extra.id && self.is_ready(peer)).count();
        if left * 2 < count {
            // Keep the voter: without it, the caught-up voters would not be a majority.
            return None;
        }

        let stays = self.is_good(&extra) && count + self.learners.len() <= self.copies;
        Some(if stays { Action::Demote(extra) } else { Action::Members(Vec::new(), vec![extra.id]) })
    }

    /// Removes two voters in one change, unless the caught-up voters would not be a majority of the rest.
    fn remove_pair(&self) -> Option<Action> {
        let mut rest = self.voters.to_vec();
        let mut removed = Vec::new();
        for _ in 0..2 {
            let extra = self.most_dispensable(&rest, false)?;
            rest.retain(|peer| peer.id != extra.id);
            removed.push(extra.id);
        }
        let ready = rest.iter().filter(|peer| self.is_ready(peer)).count();
        (ready * 2 > rest.len()).then_some(Action::Members(Vec::new(), removed))
    }

    /// The one of `voters` that the region needs least.
    fn most_dispensable(&self, voters: &[Peer], may_be_leader: bool) -> Option<Peer> {
        let zone =
            |peer: &Peer| self.stores.get(&peer.store).map(|store| &store.zone).filter(|z| !z.is_empty());
        let badness = |peer: &&Peer| {
            let store = self.stores.get(&peer.store);
            let blocks_merge = self.view.partner.is_some_and(|partner| !super::is_on(partner, peer.store));
            let is_second = self.primary().is_some_and(|primary| primary != peer.store);
            let in_zone = voters.iter().filter(|other| zone(other).is_some() && zone(other) == zone(peer));
            (
                store.is_some_and(|store| store.is_removed),
                !self.is_good(peer),
                is_second,
                !self.is_ready(peer),
                blocks_merge,
                self.view.source == Some(peer.store),
                in_zone.count().max(1),
                store.map(|store| store.bytes),
                peer.store,
            )
        };
        voters.iter().filter(|peer| peer.id != self.leader.id || may_be_leader).max_by_key(badness).copied()
    }
}
