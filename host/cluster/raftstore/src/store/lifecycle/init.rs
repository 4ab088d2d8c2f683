//! Cluster bootstrap. `Init` is sent to one store, the *founder*; the others receive their replicas as Raft
//! snapshots.
//!
//! The client first has the founder elected, so that stores which list each other never form two clusters.
//! `bootstrap.rs` in `nokv_client` describes that protocol.
//!
//! | step | state after a crash |
//! |---|---|
//! | a. each store flushes its vote for the founder | empty stores; the next `init` elects the same founder |
//! | b. the founder flushes one batch: first replicas, region map, cluster version, and cluster, store and disk ids | the cluster exists |
//! | c. the replicas start | the cluster exists; the replicas start at the next open |

use nokv_db::{MemIndex, Result, Vfs, WriteBatch};
use nokv_proto::Bytes;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{self, AppliedState, Peer, PeerState, RaftMembers, RaftVote, Region, StoreInfo};

use crate::group::control::{self, CONTROL_BYTE, FIRST_ID};
use crate::group::raft::{LogPosition, Start};
use crate::refusal::refused;
use crate::rows;
use crate::store::Store;

/// Maximum replication factor, which tolerates two failures.
const REPLICAS_MAX: usize = 5;
/// The default replication factor. A cluster that starts with fewer stores adds replicas up to this number as
/// stores join.
const REPLICAS: usize = 3;
/// The term and index at which every new region's Raft log begins.
pub(in crate::store) const LOG_START: LogPosition = LogPosition { term: 1, index: 1 };

/// Validates an `Init` request. Returns the error message if it is invalid.
fn check(init: &v1::Init, own: u64) -> Option<&'static str> {
    let stores: std::collections::BTreeSet<u64> = init.stores.iter().map(|store| store.id).collect();
    let cuts_rise = init.cuts.is_sorted_by(|a, b| a < b);
    let highest = FIRST_ID as usize / REPLICAS_MAX;
    let is_long = |cut: &Bytes| cut.len() > crate::limits::BOUNDARY_BYTES_MAX;
    if init.cluster == 0 {
        Some("the cluster id must not be 0")
    } else if !stores.contains(&own) || stores.contains(&0) || stores.len() != init.stores.len() {
        Some("node ids must be distinct and non-zero, and must include this node")
    } else if init.stores.iter().any(|store| store.id == own && store.no_data) {
        Some("the first node must be one that holds data")
    } else if !cuts_rise || init.cuts.first().is_some_and(|cut| cut[..] <= [CONTROL_BYTE + 1][..]) {
        Some("split keys must be ascending and outside the control region")
    } else if init.cuts.iter().any(is_long) {
        Some("a split key is too long")
    } else if init.cuts.len() + 2 > highest {
        Some("too many split keys")
    } else {
        None
    }
}

/// Returns the initial replication factor, which is always odd.
fn replicas(init: &v1::Init) -> usize {
    let stores = init.stores.iter().filter(|store| !store.no_data).count();
    let wanted = if init.replicas == 0 { stores } else { init.replicas as usize };
    odd(REPLICAS_MAX.min(wanted).max(1))
}

/// Returns the largest odd number not above `count`, which must be at least 1.
const fn odd(count: usize) -> usize {
    (count - 1) | 1
}

/// Assigns roles to a region's initial peers. With an even number, the last is a learner: its vote would
/// enlarge the quorum without tolerating more failures.
fn roles(peers: &[Peer]) -> RaftMembers {
    let mut voters: Vec<u64> = peers.iter().map(|peer| peer.id).collect();
    let learners = voters.split_off(odd(voters.len()));
    RaftMembers { voters, learners, ..RaftMembers::default() }
}

/// Chooses a region's initial peers, starting with `own`, the store that bootstraps the cluster. Stores
/// configured to hold no user data are preferred for the control (cluster metadata) region, and get no other
/// region.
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
    /// Handles a bootstrap vote request: changes this store's vote if allowed, and returns the current vote.
    pub(in crate::store) fn form(&mut self, form: v1::Form) -> Result<Answer> {
        if self.identity.is_some() {
            return Ok(refused(Why::OtherCluster(self.cluster())));
        }

        let vote = rows::founder_vote(&self.db)?;
        let mut founder = vote.founder;
        // In the election of the store that bootstraps the cluster, a store that has already voted may not
        // vote for itself again. It may have withdrawn as a candidate, and other stores may have changed
        // their votes as a result.
        let stands_again = form.founder == self.options.id && founder != 0;
        if form.founder != 0 && form.previous == founder && !stands_again {
            let mut batch = WriteBatch::new();
            rows::put_founder_vote(&mut batch, v1::FounderVote { founder: form.founder, ..vote })?;
            self.db.apply(batch)?;
            // ORDER: the vote must be durable before the client counts it.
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

    /// Returns the reason why this store may not found the cluster, if there is one.
    fn check_vote(&self, init: &v1::Init) -> Result<Option<Why>> {
        let leaves_out = self.others().any(|(id, _)| init.stores.iter().all(|store| store.id != id));
        Ok(match rows::founder_vote(&self.db)?.founder {
            // Without an election, the stores that are left out could found another cluster.
            0 if leaves_out => {
                Some(Why::Invalid("this node has peers that are not listed: list all of them".to_owned()))
            }
            founder if founder == 0 || founder == self.options.id => None,
            _ => Some(Why::retry_after_ms(100)),
        })
    }

    /// Creates a cluster from this store and the others listed in `init`.
    pub(in crate::store) fn init(&mut self, init: &v1::Init) -> Result<Answer> {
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
            self.directory.addresses.set(store.id, store.address.clone());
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

        let version = self.initial_cluster_version(&init.stores);
        control::map::first_cluster_version(version, &mut batch)?;
        self.belong_to(init.cluster, version, batch)?;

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
