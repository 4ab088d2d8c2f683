//! What operators ask for. They ask again until it is done, so each request only takes the next step.

use nokv_proto::Bytes;
use nokv_proto::v1::{MoveLeader, MoveReplica, Peer};

use super::{LEVEL, ORDER_MS, Steer};
use crate::group::control::CONTROL_BYTE;
use crate::group::control::plan::Wish;
use crate::limits::{BORDER_BYTES_MAX, REGIONS_MAX};

/// The plan leaves a region alone for so long after an order that an operator wanted.
const REST_MS: u64 = 10_000;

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

impl Steer {
    /// A region is to start at this key.
    pub fn split_at(&mut self, key: &Bytes, now_ms: u64) -> Asked {
        if key[..] <= [CONTROL_BYTE + 1][..] {
            return Asked::Never("the control region is not split");
        }
        if key.len() > BORDER_BYTES_MAX {
            return Asked::Never("the key is too long for a border");
        }
        let Some(heard) = self.region_of(key) else {
            return Asked::Later;
        };
        if heard.region.start == *key {
            return Asked::Done;
        }
        if self.regions.len() >= REGIONS_MAX {
            return Asked::Never("the cluster has as many regions as it can have");
        }
        self.ask(heard.region.id, Wish::Split(key.clone()), now_ms)
    }

    /// A region is to join its left neighbour.
    pub fn merge(&mut self, region: u64, now_ms: u64) -> Asked {
        if self.level == 1 {
            return Asked::Never("regions are merged only when all stores know level 2: finish the upgrade");
        }
        let Some(heard) = self.regions.get_mut(&region) else {
            return if self.knows_all() { Asked::Done } else { Asked::Later };
        };
        if heard.region.start[..] <= [CONTROL_BYTE + 1][..] {
            return Asked::Never("this region has no left neighbour to join: name the right one of two");
        }
        heard.merge_until = now_ms + ORDER_MS;
        Asked::Later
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
            (Some(from), Some(to)) if heard.leader == wanted.from_store => match others(from) {
                Some(next) => Wish::Leader(next),
                // The only voter needs a successor.
                None if members.voters.len() == 1 => Wish::Members(vec![to], Vec::new()),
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
                self.orders.push((leader, super::order(&known, what)));
                if let Some(heard) = self.regions.get_mut(&region) {
                    heard.asked_until = now_ms + ORDER_MS / 2;
                    heard.rests_until = now_ms + REST_MS;
                }
            }
        }
        Asked::Later
    }
}
