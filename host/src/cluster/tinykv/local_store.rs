//! The node's own store: which region a request is meant for, and one command until it is answered.
//!
//! 1. A request is refused if its epoch is not that of the region. The store compares the version once more when the command
//!    comes to its turn.
//! 2. A client never hears of a region as it was before the client's own description: a store that lags sends it to the leader.
//! 3. While nobody leads, the client waits here: it would use up its tries at once.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nokv_client::space::default_key;
use nokv_client::{Cluster, Net, Wire};
use nokv_net::{Caller, Level};
use nokv_proto::pb::{Context, RegionEpoch, RegionMeta};
use nokv_proto::tonic::Status;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Get, Lock, Peer, Region, Request};
use nokv_proto::{Bytes, Message};
use parking_lot::Mutex;

use super::errors::{self, Refused, RequestError, RequestResult};
use super::keys;
use super::recent_reads::RecentReads;
use super::rows::Rows;

/// How long a request may take.
pub const REQUEST_TIMEOUT_MS: u64 = 3_000;
/// How long a new leader, or news of a region, is waited for.
pub const ELECTION_MS: u64 = 1_000;
/// How long the list of regions is good for, unless something speaks against it.
const MAP_MS: u64 = 1_000;
/// A request that has no more time than this no longer waits for a lock.
const LOCK_LEFT_MS: u64 = 1_000;
/// Between two tries.
const PAUSE_MS: u64 = 5;

/// The regions of the store.
struct Map {
    read_ms: u64,
    cluster: u64,
    store: u64,
    regions: BTreeMap<u64, Region>,
    led: BTreeSet<u64>,
}

/// See the module.
pub struct LocalStore {
    cluster: Cluster<Wire>,
    address: String,
    rows: Rows,
    map: Mutex<Option<Arc<Map>>>,
    recent: Mutex<RecentReads>,
}

/// A request that was let in: its region, and how long it may take.
pub struct RequestContext<'a> {
    store: &'a LocalStore,
    caller: Caller,
    cluster: u64,
    region: Region,
    until_ms: u64,
}

fn age_of(epoch: RegionEpoch) -> (u64, u64) {
    (epoch.version, epoch.conf_ver)
}

impl LocalStore {
    /// The store at `address`, which is one of `cluster`.
    pub fn new(cluster: Cluster<Wire>, address: String, rows: Rows) -> Self {
        Self { cluster, address, rows, map: Mutex::default(), recent: Mutex::default() }
    }

    /// The regions as they were at most so long ago.
    async fn map(&self, age_ms: u64) -> RequestResult<Arc<Map>> {
        let now = self.cluster.net().now_ms();
        let known = self.map.lock().clone();
        if let Some(map) = known.filter(|map| now.saturating_sub(map.read_ms) < age_ms) {
            return Ok(map);
        }
        let status = self.cluster.status(&self.address).await?;
        let map = Arc::new(Map {
            read_ms: now,
            cluster: status.cluster,
            store: status.store.unwrap_or_default().id,
            regions: status.regions.into_iter().map(|region| (region.id, region)).collect(),
            led: status.led.into_iter().collect(),
        });
        *self.map.lock() = Some(map.clone());
        Ok(map)
    }

    async fn call(
        &self,
        map: &Map,
        region: &Region,
        command: Command,
        timeout_ms: u64,
    ) -> RequestResult<Answer> {
        let request = Request {
            cluster: map.cluster,
            region: region.id,
            region_version: region.version,
            timeout_ms: u32::try_from(timeout_ms).unwrap_or(u32::MAX),
            command: Some(command),
            ..Request::default()
        };
        let response = self.cluster.net().call(&self.address, request).await;
        let response = response.map_err(|error| Status::internal(error.to_string()))?;
        Ok(response.answer.ok_or_else(|| Status::internal("the store gave no answer"))?)
    }

    /// The peer that leads a region, as far as it is known here.
    async fn leader(&self, map: &Map, region: &Region) -> Option<Peer> {
        let own = region.peers.iter().find(|peer| peer.store == map.store).copied();
        if map.led.contains(&region.id) {
            return own;
        }
        // A read of nothing: who does not lead says who does.
        match self.call(map, region, Command::Get(Get::default()), ELECTION_MS).await {
            Ok(Answer::Refusal(refusal)) => match refusal.why {
                Some(Why::NotLeader(hint)) => hint.leader,
                _ => None,
            },
            Ok(_) => own,
            Err(_) => None,
        }
    }

    /// A region that is not on this store, or no longer. A write of these clients fails unless it is told of its region again.
    async fn elsewhere(&self, map: &Map, id: u64) -> Option<RegionMeta> {
        if map.cluster == 0 {
            return None;
        }
        self.cluster.overview().await.ok()?.regions.into_iter().find_map(|found| {
            let mut region = found.region.filter(|region| region.id == id)?;
            region.peers.sort_by_key(|peer| (peer.store == map.store, peer.store != found.leader));
            keys::meta(&region, 0)
        })
    }

    /// What a client is told whose description of a region is not right: the region as it is now, and the one behind it, which
    /// may have been a part of it.
    async fn changed(&self, id: u64) -> RequestError {
        let map = match self.map(0).await {
            Ok(map) => map,
            Err(stop) => return stop,
        };
        let Some(region) = map.regions.get(&id).filter(|region| keys::span(region).is_some()) else {
            return errors::epoch_not_match(None, self.elsewhere(&map, id).await.into_iter().collect())
                .into();
        };
        let next = map.regions.values().find(|next| !region.end.is_empty() && next.start == region.end);
        let mut regions: Vec<RegionMeta> = Vec::new();
        for shown in std::iter::once(region).chain(next) {
            let leader = self.leader(&map, shown).await.map_or(0, |peer| peer.id);
            regions.extend(keys::meta(shown, leader));
        }
        errors::epoch_not_match(Some(region), regions).into()
    }

    /// Lets a request in that names its region as it is, and only keys in it for which the caller has `level`.
    pub async fn enter(
        &self,
        caller: Caller,
        level: Level,
        context: &Context,
        keys: &[&Bytes],
    ) -> RequestResult<RequestContext<'_>> {
        keys::require(&caller, level, keys)?;
        let net = self.cluster.net();
        let begun_ms = net.now_ms();
        let id = context.region_id;
        let mut age_ms = MAP_MS;
        loop {
            let map = self.map(age_ms).await?;
            let region = map.regions.get(&id).filter(|region| keys::span(region).is_some());
            let wanted = context.region_epoch.map(age_of);
            let order = region.and_then(|region| Some(wanted?.cmp(&age_of(keys::epoch(region)))));
            match (region, order) {
                (Some(region), Some(Ordering::Equal)) => {
                    for key in keys.iter().filter(|key| !key.is_empty()) {
                        if !keys::covers(region, &keys::to_cluster_key(key)?) {
                            return Err(self.changed(id).await);
                        }
                    }
                    let until_ms = begun_ms + REQUEST_TIMEOUT_MS;
                    return Ok(RequestContext {
                        store: self,
                        caller,
                        cluster: map.cluster,
                        region: region.clone(),
                        until_ms,
                    });
                }
                // What is known here may be old.
                _ if age_ms != 0 => age_ms = 0,
                (Some(region), Some(Ordering::Greater)) if !map.led.contains(&id) => {
                    let leader = self.leader(&map, region).await.filter(|peer| peer.store != map.store);
                    if leader.is_some() || net.now_ms() > begun_ms + ELECTION_MS {
                        return Err(errors::not_leader(id, leader.as_ref()).into());
                    }
                    net.sleep(PAUSE_MS).await;
                }
                _ => return Err(self.changed(id).await),
            }
        }
    }

    /// A timestamp from now.
    pub async fn now(&self) -> RequestResult<u64> {
        Ok(self.cluster.timestamps(1).await?)
    }

    /// Reads a key as clients of this release do: the lock of a transaction that is over goes by that.
    async fn clean(&self, key: Bytes) -> bool {
        self.cluster.get(key).await.is_ok()
    }
}

impl RequestContext<'_> {
    /// The rows of the store.
    pub const fn rows(&self) -> &Rows {
        &self.store.rows
    }

    /// A client with the node's own rights, for keys in other regions.
    pub const fn client(&self) -> &Cluster<Wire> {
        &self.store.cluster
    }

    /// See [`RecentReads::note_read`].
    pub fn note_read(&self, key: &[u8], at: u64) {
        self.store.recent.lock().note_read(key, super::unary::connection(), at, self.client().net().now_ms());
    }

    /// See [`RecentReads::note_lock`].
    pub fn note_lock(&self, key: &[u8]) -> Option<u64> {
        self.store.recent.lock().note_lock(key, super::unary::connection(), self.client().net().now_ms())
    }

    /// Who asks.
    pub const fn caller(&self) -> &Caller {
        &self.caller
    }

    /// The region that was asked.
    pub const fn region(&self) -> &Region {
        &self.region
    }

    /// A timestamp from now.
    pub async fn now(&self) -> RequestResult<u64> {
        self.store.now().await
    }

    /// Makes sure that this store leads the region.
    pub async fn confirm(&self) -> RequestResult<()> {
        self.ask(&Command::Get(Get::default())).await.map(drop)
    }

    /// Waits until the transaction of a lock is over, and removes the lock. False: the time is up.
    /// The transaction is not pushed: at a node of an earlier release, the commit of a Go client would fail.
    async fn wait_for_lock(&self, lock: &Lock) -> bool {
        let cluster = &self.store.cluster;
        let mut pause_ms = PAUSE_MS;
        // `ask` has waited for a lock whose first key it hides.
        while !lock.primary.is_empty() && cluster.net().now_ms() + LOCK_LEFT_MS < self.until_ms {
            if cluster.resolve_lock(lock.clone()).await.is_ok() {
                return true;
            }
            cluster.net().sleep(pause_ms).await;
            pause_ms += PAUSE_MS;
        }
        false
    }

    /// Gets a lock out of the way of a reader at `at`: waits for it, and then pushes its transaction above the reader.
    pub async fn read_past(&self, lock: Lock, at: u64, pushed: &mut Vec<u64>) -> RequestResult<()> {
        if self.wait_for_lock(&lock).await {
            return Ok(());
        }
        // `ask` may have hidden the primary.
        let Some(row) = self.rows().lock_of(&lock.key, lock.start)? else { return Ok(()) };
        if self.client().push_lock(Lock { primary: row.primary.into(), ..lock }, at).await? {
            pushed.push(row.start);
        }
        Ok(())
    }

    /// Sends a command, which may be carried out twice, until it is answered or refused by the rules of transactions.
    pub async fn ask(&self, command: &Command) -> RequestResult<Result<Answer, Refused>> {
        let net = self.store.cluster.net();
        let leaderless_ms = net.now_ms() + ELECTION_MS;
        let mut why_not = "the store is busy";
        loop {
            let left_ms = self.until_ms.saturating_sub(net.now_ms());
            if left_ms == 0 {
                let what = format!("no answer in time, and a write may still happen: {why_not}");
                return Err(Status::internal(what).into());
            }
            let request = Request {
                cluster: self.cluster,
                region: self.region.id,
                region_version: self.region.version,
                timeout_ms: u32::try_from(left_ms).unwrap_or(u32::MAX),
                command: Some(command.clone()),
                ..Request::default()
            };
            let response = net.call(&self.store.address, request).await;
            super::unary::count(response.as_ref().map_or(0, Message::encoded_len));
            let why = match response.map(|response| response.answer) {
                Ok(Some(Answer::Refusal(refusal))) => refusal.why,
                Ok(Some(answer)) => return Ok(Ok(answer)),
                Ok(None) => None,
                Err(error) => return Err(Status::internal(error.to_string()).into()),
            };
            let mut pause_ms = PAUSE_MS;
            match why {
                Some(Why::NotLeader(hint)) => {
                    if hint.leader.is_some() || net.now_ms() > leaderless_ms {
                        return Err(errors::not_leader(self.region.id, hint.leader.as_ref()).into());
                    }
                    why_not = "nobody leads the region";
                }
                Some(Why::RegionChanged(_) | Why::UnknownRegion(_) | Why::OtherCluster(_)) => {
                    return Err(self.store.changed(self.region.id).await);
                }
                // The client cannot ask about a transaction that began in another space, or beyond its rights: it is waited for.
                Some(Why::Locked(mut lock)) => {
                    if !self.caller.may_resolve(&lock.key, &lock.primary) {
                        lock.primary.clear();
                    }
                    let can_ask = default_key(&lock.primary).is_some();
                    if can_ask || left_ms < LOCK_LEFT_MS || !self.store.clean(lock.key.clone()).await {
                        return Ok(Err(Refused::Locked(lock)));
                    }
                }
                Some(Why::Conflict(conflict)) => return Ok(Err(Refused::Conflict(conflict))),
                Some(Why::RolledBack(_)) => return Ok(Err(Refused::RolledBack)),
                Some(Why::Committed(at)) => return Ok(Err(Refused::Committed(at))),
                Some(Why::CommitTooLow(least)) => return Ok(Err(Refused::CommitTooLow(least))),
                Some(Why::TooLarge(_)) => return Err(errors::too_large(self.region.id).into()),
                Some(Why::Invalid(why)) => return Err(Status::invalid_argument(why).into()),
                Some(Why::Denied(why)) => return Err(Status::internal(why).into()),
                Some(Why::Forgotten(_)) => {
                    return Err(
                        Status::out_of_range("the transaction is older than the cluster's history").into()
                    );
                }
                Some(Why::DisksFull(_)) => {
                    return Err(Status::resource_exhausted("the disks of the region are full").into());
                }
                Some(Why::Failed(why)) => return Err(Status::internal(why).into()),
                Some(Why::Busy(ms)) => pause_ms = u64::from(ms),
                // The store may not have heard of the newest timestamps yet.
                Some(Why::TimeAhead(limit)) if net.now_ms() > leaderless_ms => {
                    let what = format!("a timestamp above {limit}, the highest that was handed out");
                    return Err(Status::invalid_argument(what).into());
                }
                Some(Why::TimeAhead(_) | Why::Deadline(_) | Why::StaleTime(_)) => {}
                Some(Why::UnknownOutcome(_)) => why_not = "the region has no majority",
                None => return Err(Status::internal("the store gave an answer without sense").into()),
            }
            net.sleep(pause_ms.min(left_ms)).await;
        }
    }
}
