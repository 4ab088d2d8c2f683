//! Finds the regions that have not changed since they were read, with one request to each store. Decision 47
//! has the safety argument.
//!
//! A poll only saves work. Whatever it cannot confirm is read from the region's leader, which reports any
//! lasting error.

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Peer, Poll, RegionMark, ReplicaMark, Request};
use parking_lot::Mutex;

use crate::cluster::Cluster;
use crate::cluster::routing::send::run_all;
use crate::net::{Net, within};

/// A poll's timeout is that of an attempt divided by this, because the reads that replace a failed poll need
/// time too.
const TIMEOUT_DIVISOR: u64 = 4;

/// A store's replicas, as of one of its answers.
#[derive(Clone, Default)]
struct Replicas {
    life: u64,
    serial: u64,
    by_region: BTreeMap<u64, ReplicaMark>,
}

#[derive(Clone, Default)]
pub(in crate::cluster) struct PolledStore {
    replicas: Arc<Replicas>,
    /// The time at which a poll of this store last failed.
    failed_ms: Option<u64>,
}

pub(in crate::cluster) type PolledStores = Mutex<BTreeMap<u64, PolledStore>>;

/// Whether the leader is still at `mark`, and a quorum is still in its term.
fn holds(mark: &RegionMark, answers: &BTreeMap<u64, Arc<Replicas>>) -> bool {
    let in_term = |peer: &Peer| {
        let replica = answers.get(&peer.store)?.by_region.get(&mark.region)?;
        (replica.peer == peer.id && replica.term == mark.term).then_some(replica.index)
    };
    mark.voters.split_first().is_some_and(|(leader, followers)| {
        mark.index != 0
            && in_term(leader) == Some(mark.index)
            && followers.iter().filter_map(in_term).count() >= mark.voters.len() / 2
    })
}

impl<N: Net> Cluster<N> {
    /// Returns for each mark whether its answer also holds at `poll.at`. Their regions must overlap the
    /// poll's range.
    pub(in crate::cluster) async fn unchanged(&self, poll: Poll, marks: &[&RegionMark]) -> Vec<bool> {
        let mut stores = self.stores_to_poll(marks);
        // Polling saves nothing unless it takes fewer requests than reading the regions.
        if stores.len() >= marks.len() {
            stores.clear();
        }
        let addresses = self.inner.region_cache.lock().stores();
        let mut polls = Vec::new();
        let poll = &poll;
        for (store, known) in stores {
            let address = addresses.get(&store).cloned();
            polls.push(async move {
                let replicas = self.poll_store(address, poll, known).await;
                let mut polled = self.inner.polled.lock();
                let state = polled.entry(store).or_default();
                match &replicas {
                    Some(replicas) => state.replicas = replicas.clone(),
                    None => state.failed_ms = Some(self.inner.net.now_ms()),
                }
                Some((store, replicas?))
            });
        }
        let answers = run_all(polls).await.into_iter().flatten().collect();
        marks.iter().map(|mark| holds(mark, &answers)).collect()
    }

    /// Chooses the stores to poll: each region's leader, and as many followers as make a quorum. It prefers
    /// the followers that have failed least recently.
    fn stores_to_poll(&self, marks: &[&RegionMark]) -> BTreeMap<u64, Arc<Replicas>> {
        let polled = self.inner.polled.lock();
        let mut stores = BTreeMap::new();
        let mut voters = Vec::new();
        for mark in marks.iter().filter(|mark| !mark.voters.is_empty()) {
            voters.clone_from(&mark.voters);
            voters[1..].sort_unstable_by_key(|peer| {
                (polled.get(&peer.store).and_then(|state| state.failed_ms), peer.store)
            });
            for peer in &voters[..=voters.len() / 2] {
                stores
                    .entry(peer.store)
                    .or_insert_with(|| polled.get(&peer.store).cloned().unwrap_or_default().replicas);
            }
        }
        stores
    }

    async fn poll_store(
        &self,
        address: Option<Arc<str>>,
        poll: &Poll,
        mut known: Arc<Replicas>,
    ) -> Option<Arc<Replicas>> {
        let request = Request {
            cluster: self.id(),
            command: Some(Command::Poll(Poll { life: known.life, serial: known.serial, ..poll.clone() })),
            ..self.with_versions(Request::default())
        };

        let address = address?;
        let backoff = self.backoff();
        let answer = within(
            &self.inner.net,
            self.inner.options.try_ms / TIMEOUT_DIVISOR,
            self.call(&address, request, &backoff),
        )
        .await;
        let Some(Ok(Answer::Polled(polled))) = answer else { return None };

        if polled.is_whole {
            known = Arc::default();
        } else if polled.replicas.is_empty() {
            return Some(known);
        }
        let replicas = Arc::make_mut(&mut known);
        replicas.life = polled.life;
        replicas.serial = polled.serial;
        replicas.by_region.extend(polled.replicas.into_iter().map(|replica| (replica.region, replica)));
        Some(known)
    }
}
