//! The one act that makes a cluster. It is sent to one store; the others get their replicas as anyone who lags does.
//!
//! That store is the *founder*. The client has it elected first (`nokv_client`'s `form.rs` has the protocol), so that stores
//! which name each other never form two clusters.
//!
//! | step | crash after it leaves |
//! |---|---|
//! | a. each store's vote for the founder, flushed | empty stores; the next `init` elects the same founder |
//! | b. all rows of the first replicas, the map and the store's identity, in one batch, flushed | a cluster |
//! | c. the replicas start | the same, at the next open |

use nokv_db::core::formats::key::KEY_BYTES_MAX;
use nokv_db::{MemIndex, Result, Vfs, WriteBatch};
use nokv_proto::Bytes;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{self, AppliedState, Peer, PeerState, RaftMembers, RaftVote, Region, StoreInfo};

use super::Store;
use crate::group::control::{self, CONTROL_BYTE, FIRST_ID};
use crate::group::raft::{LogPosition, Start};
use crate::refusal::refused;
use crate::rows;

/// Most replicas of a region: two may fail.
const REPLICAS_MAX: usize = 5;
/// A cluster that begins with fewer stores has so many replicas once others join.
const REPLICAS: usize = 3;
/// Where every log begins.
pub(super) const LOG_START: LogPosition = LogPosition { term: 1, index: 1 };

/// What is wrong with the request?
fn check(init: &v1::Init, own: u64) -> Option<&'static str> {
    let stores: std::collections::BTreeSet<u64> = init.stores.iter().map(|store| store.id).collect();
    let cuts_rise = init.cuts.is_sorted_by(|a, b| a < b);
    let highest = FIRST_ID as usize / REPLICAS_MAX;
    // Its row in the control region has a key of its own, which is a little longer.
    let is_long = |cut: &Bytes| cut.len() > KEY_BYTES_MAX - 16;
    if init.cluster == 0 {
        Some("0 is no number of a cluster")
    } else if !stores.contains(&own) || stores.contains(&0) || stores.len() != init.stores.len() {
        Some("the stores must have different numbers, and this one must be among them")
    } else if init.stores.iter().any(|store| store.id == own && store.no_data) {
        Some("the first store must be one that takes data")
    } else if !cuts_rise || init.cuts.first().is_some_and(|cut| cut[..] <= [CONTROL_BYTE + 1][..]) {
        Some("the cuts must rise, and leave the control region alone")
    } else if init.cuts.iter().any(is_long) {
        Some("a cut is too long")
    } else if init.cuts.len() + 2 > highest {
        Some("too many cuts")
    } else {
        None
    }
}

/// How many replicas a region is to have: an odd number.
fn replicas(init: &v1::Init) -> usize {
    let stores = init.stores.iter().filter(|store| !store.no_data).count();
    let wanted = if init.replicas == 0 { stores } else { init.replicas as usize };
    odd(REPLICAS_MAX.min(wanted).max(1))
}

/// The largest odd number up to `count`, which is at least 1.
const fn odd(count: usize) -> usize {
    (count - 1) | 1
}

/// The roles of the first replicas. The last of an even number is a learner: its vote would only add a store that must not fail.
fn roles(peers: &[Peer]) -> RaftMembers {
    let mut voters: Vec<u64> = peers.iter().map(|peer| peer.id).collect();
    let learners = voters.split_off(odd(voters.len()));
    RaftMembers { voters, learners, ..RaftMembers::default() }
}

/// As many stores as there are replicas, `own` first. Stores without data come next for the control region, and take no other.
fn members(init: &v1::Init, region: u64, own: u64, next: &mut u64) -> Vec<Peer> {
    let control = init.stores.iter().filter(|store| store.no_data && region == control::REGION);
    let others = control
        .chain(init.stores.iter().filter(|store| !store.no_data))
        .map(|store| store.id)
        .filter(|id| *id != own);
    let stores = std::iter::once(own).chain(others).take(replicas(init));
    stores
        .map(|store| {
            *next += 1;
            Peer { id: *next, store }
        })
        .collect()
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Answers with this store's vote for the founder, after changing it as asked.
    pub(super) fn form(&mut self, form: v1::Form) -> Result<Answer> {
        if self.identity.is_some() {
            return Ok(refused(Why::OtherCluster(self.cluster())));
        }
        let mut founder = rows::founder(&self.db)?;
        // Others may have moved their votes because this store gave way.
        let stands_again = form.founder == self.options.id && founder != 0;
        if form.founder != 0 && form.previous == founder && !stands_again {
            let mut batch = WriteBatch::new();
            rows::put_founder(&mut batch, form.founder)?;
            self.db.apply(batch)?;
            // ORDER: durable before anyone counts it.
            self.db.flush()?;
            founder = form.founder;
        }
        let peer = |(id, address): (u64, &str)| StoreInfo {
            id,
            address: address.to_owned(),
            ..StoreInfo::default()
        };
        Ok(Answer::FormAnswer(v1::FormAnswer {
            founder,
            peers: self.all_addresses().into_iter().map(peer).collect(),
        }))
    }

    /// Why this store must not found the cluster, if there is a reason.
    fn check_vote(&self, init: &v1::Init) -> Result<Option<Why>> {
        let left_out =
            self.others().filter(|(id, _)| init.stores.iter().all(|store| store.id != *id)).count();
        Ok(match rows::founder(&self.db)? {
            // Clients of earlier releases hold no election.
            0 if left_out >= init.stores.len() => {
                Some(Why::Invalid("this store names others that are not listed: list all of them".to_owned()))
            }
            founder if founder == 0 || founder == self.options.id => None,
            _ => Some(Why::Busy(100)),
        })
    }

    /// Makes a cluster of this store and the others that are named.
    pub(super) fn init(&mut self, init: &v1::Init) -> Result<Answer> {
        let own = self.options.id;
        if self.identity.is_some() {
            return Ok(refused(Why::OtherCluster(self.cluster())));
        }
        if let Some(what) = check(init, own) {
            return Ok(refused(Why::Invalid(what.to_owned())));
        }
        if let Some(why) = self.check_vote(init)? {
            return Ok(refused(why));
        }
        let mut peer = 0;
        let mut regions = Vec::new();
        let mut start = Bytes::from_static(&[CONTROL_BYTE]);
        let ends = std::iter::once(Bytes::from_static(&[CONTROL_BYTE + 1])).chain(init.cuts.iter().cloned());
        for end in ends.chain([Bytes::new()]) {
            let id = control::REGION + regions.len() as u64;
            let peers = members(init, id, own, &mut peer);
            regions.push(Region { id, start, end: end.clone(), version: 1, members_version: 1, peers });
            start = end;
        }
        self.write_cluster(init, regions)?;
        for store in init.stores.iter().filter(|store| store.id != own) {
            self.addresses.insert(store.id, store.address.clone());
        }
        Ok(Answer::Done(v1::Done {}))
    }

    fn write_cluster(&mut self, init: &v1::Init, regions: Vec<Region>) -> Result<()> {
        let vote = RaftVote { term: LOG_START.term, ..RaftVote::default() };
        let applied = AppliedState { index: LOG_START.index, term: LOG_START.term, vote: Some(vote) };
        let mut batch = WriteBatch::new();
        let wanted = if init.replicas == 0 { replicas(init).max(REPLICAS) } else { replicas(init) };
        control::map::first_rows(&init.stores, &regions, wanted as u64, &mut batch)?;
        let mut states = Vec::with_capacity(regions.len());
        for region in regions {
            let Some(peer) = region.peers.first().copied() else { continue };
            let members = Some(roles(&region.peers));
            let state = PeerState { region: Some(region), peer: Some(peer), members, ..PeerState::default() };
            rows::put_state(&mut batch, &state)?;
            rows::put_applied(&mut batch, peer.id, &applied)?;
            states.push((state, peer.id));
        }
        self.belong_to(init.cluster, batch)?;
        for (state, peer) in states {
            let members = state.members.clone().unwrap_or_default();
            let options = self.options.raft.clone();
            let start = Start { options, members, ..Start::of_new_group(peer, &[], self.options.seed) };
            let region = state.region.as_ref().map_or(0, |region| region.id);
            self.start_group(state, LOG_START, start)?;
            if let Some(group) = self.groups.get_mut(&region) {
                group.campaign();
            }
        }
        Ok(())
    }
}
