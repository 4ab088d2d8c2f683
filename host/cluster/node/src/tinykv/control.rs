//! Region lookup, timestamps and id allocation for the `pb.PD` service, backed by the control region.
//!
//! Any store with a replica of the control region can locate a region. Only the leader allocates ids.

use std::pin::pin;

use futures_util::future::{Either, select};
use futures_util::stream::{FuturesUnordered, StreamExt};
use nokv_client::{Cluster, ClusterError, Net, Wire};
use nokv_net::Caller;
use nokv_proto::Bytes;
use nokv_proto::pb::RegionMeta;
use nokv_proto::tonic::Status;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Get, IdRange, Ids, Locate, Location, Refusal, Request};
use nokv_raftstore::internal::VisibleKeys;

use super::errors::status_of;
use super::keys;
use super::local_store::{ELECTION_MS, REQUEST_TIMEOUT_MS};

/// The timeout of one request to one store.
const TRY_MS: u64 = 500;
/// The backoff between two attempts.
const PAUSE_MS: u64 = 20;
/// A key of the control region.
const OWN_KEY: Bytes = Bytes::from_static(&[0]);

/// A client of the control region.
pub struct Control {
    cluster: Cluster<Wire>,
    addresses: Vec<String>,
    first_id: u64,
}

impl Control {
    /// Creates a client. `addresses` lists known stores, the local one first. No id below `first_id` is
    /// allocated.
    pub const fn new(cluster: Cluster<Wire>, addresses: Vec<String>, first_id: u64) -> Self {
        Self { cluster, addresses, first_id }
    }

    async fn ask(&self, address: &str, request: Request) -> Option<Answer> {
        let net = self.cluster.net();
        let request = Request { timeout_ms: TRY_MS as u32, ..request };
        match select(pin!(net.call(address, request)), pin!(net.sleep(TRY_MS))).await {
            Either::Left((response, _)) => response.ok()?.answer,
            Either::Right(_) => None,
        }
    }

    /// The cluster id, or 0 if the cluster is not initialised yet.
    async fn id(&self) -> Result<u64, Status> {
        let own = self.addresses.first().map_or("", String::as_str);
        Ok(self.cluster.status(own).await.map_err(|error| status_of(&error))?.cluster)
    }

    /// Looks up the region that contains a cluster key.
    async fn locate(&self, cluster: u64, key: &Bytes) -> Result<Location, Status> {
        let net = self.cluster.net();
        let until_ms = net.now_ms() + REQUEST_TIMEOUT_MS;
        while net.now_ms() < until_ms {
            let command = Some(Command::Locate(Locate { key: key.clone() }));
            let request = Request { cluster, command, ..Request::default() };

            for address in &self.addresses {
                let mut answer = self.ask(address, request.clone()).await;
                // A store without a replica of the control region redirects to a store that has one.
                if let Some(Answer::Refusal(Refusal { why: Some(Why::NotLeader(hint)) })) = &answer
                    && let Some(store) = &hint.store
                {
                    answer = self.ask(&store.address, request.clone()).await;
                }
                // Just after a split, the region map may still lack one of the two halves.
                if let Some(Answer::Location(location)) = answer
                    && location.region.as_ref().is_some_and(|region| keys::covers(region, key))
                {
                    return Ok(location);
                }
            }

            net.sleep(PAUSE_MS).await;
        }
        Err(Status::internal("cannot locate the region: no replica of the control region responds"))
    }

    /// Looks up the region that contains a client's key. Returns `None` if the cluster is not initialised
    /// yet.
    pub async fn region(&self, caller: &Caller, key: &Bytes) -> Result<Option<RegionMeta>, Status> {
        let cluster = self.id().await?;
        if cluster == 0 {
            return Ok(None);
        }
        let net = self.cluster.net();
        let mut key = keys::to_cluster_key(key)?;
        if let Some(visible) = VisibleKeys::of(caller) {
            key = visible.next(&key);
        }

        let until_ms = net.now_ms() + ELECTION_MS;
        loop {
            let location = self.locate(cluster, &key).await?;
            let leader = self.leader(cluster, &location).await;
            if leader.is_some() || net.now_ms() >= until_ms {
                return Ok(location
                    .region
                    .and_then(|region| keys::meta_for(caller, &region, leader.unwrap_or(location.leader))));
            }
            net.sleep(PAUSE_MS).await;
        }
    }

    /// Probes a region's peers to find the current leader. The Go original's clients fail if the first listed
    /// peer is on a dead store.
    async fn leader(&self, cluster: u64, location: &Location) -> Option<u64> {
        let region = location.region.as_ref()?;
        let command = Some(Command::Get(Get::default()));
        let request = Request {
            cluster,
            region: region.id,
            region_version: region.version,
            command,
            ..Request::default()
        };
        let mut asked = FuturesUnordered::new();
        for peer in &region.peers {
            let Some(store) = location.stores.iter().find(|store| store.id == peer.store) else { continue };
            let id = peer.id;
            let answer = self.ask(&store.address, request.clone());
            asked.push(async move { (id, answer.await) });
        }
        loop {
            if let (peer, Some(Answer::Values(_))) = asked.next().await? {
                return Some(peer);
            }
        }
    }

    /// Allocates `count` consecutive timestamps and returns the first.
    pub async fn timestamps(&self, count: u32) -> Result<u64, Status> {
        self.cluster.timestamps(count).await.map_err(|error: ClusterError| status_of(&error))
    }

    /// Allocates `count` consecutive unique ids.
    pub async fn ids(&self, count: u32) -> Result<IdRange, Status> {
        loop {
            let range = self.next_ids(count).await?;
            if range.first >= self.first_id {
                return Ok(range);
            }
            // Skip the ids below `first_id` by allocating them. This happens once in the life of a cluster.
            let missing = self.first_id.saturating_sub(range.first + u64::from(count));
            if missing > 0 {
                self.next_ids(missing.min(super::pd::COUNT_MAX) as u32).await?;
            }
        }
    }

    async fn next_ids(&self, count: u32) -> Result<IdRange, Status> {
        let net = self.cluster.net();
        let until_ms = net.now_ms() + REQUEST_TIMEOUT_MS;
        let cluster = self.id().await?;

        while cluster != 0 && net.now_ms() < until_ms {
            let Location { region, stores, leader } = self.locate(cluster, &OWN_KEY).await?;
            let region = region.unwrap_or_default();
            let mut leader = region.peers.iter().find(|peer| peer.id == leader).copied();
            // Follow the leader hints of peers that no longer lead.
            while let Some(peer) = leader.take() {
                let Some(store) = stores.iter().find(|store| store.id == peer.store) else { break };

                let request = Request {
                    cluster,
                    region: region.id,
                    region_version: region.version,
                    command: Some(Command::Ids(Ids { count })),
                    ..Request::default()
                };

                match self.ask(&store.address, request).await {
                    Some(Answer::IdRange(range)) if range.count == count => return Ok(range),
                    Some(Answer::Refusal(refusal)) => {
                        if let Some(Why::NotLeader(hint)) = refusal.why {
                            leader = hint.leader.filter(|other| other.store != peer.store);
                        }
                    }
                    _ => {}
                }
                if net.now_ms() >= until_ms {
                    break;
                }
            }

            net.sleep(PAUSE_MS).await;
        }
        Err(Status::internal("cannot allocate ids: the control region has no leader"))
    }
}
