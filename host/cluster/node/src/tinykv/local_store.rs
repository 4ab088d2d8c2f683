//! Routes the Go original's requests to the node's own store: validates the region epoch, and retries
//! commands after transient errors.
//!
//! 1. A request is rejected if its epoch differs from the region's. The store checks the region version again
//!    when it executes the command.
//! 2. A client never receives a region descriptor older than its own: a lagging store redirects it to the
//!    leader.
//! 3. During an election the request waits here, because the client would exhaust its retries at once.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nokv_client::space::default_key;
use nokv_client::{Cluster, ClusterError, Net, Wire};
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

/// The deadline of a request.
pub const REQUEST_TIMEOUT_MS: u64 = 3_000;
/// How long a request waits for a leader election, or for a lagging replica to catch up.
pub const ELECTION_MS: u64 = 1_000;
/// How long the cached list of regions is used, unless a request contradicts it.
const MAP_MS: u64 = 1_000;
/// A request stops waiting for a lock when less than this time remains until its deadline.
const LOCK_LEFT_MS: u64 = 1_000;
/// The backoff between two attempts.
const PAUSE_MS: u64 = 5;

/// A cached list of the local store's regions, and of those that it leads.
struct Map {
    read_ms: u64,
    cluster: u64,
    store: u64,
    regions: BTreeMap<u64, Region>,
    led: BTreeSet<u64>,
}

/// The entry point of `pb.TinyKv` requests to the node's own store.
pub struct LocalStore {
    cluster: Cluster<Wire>,
    address: String,
    rows: Rows,
    map: Mutex<Option<Arc<Map>>>,
    recent: Mutex<RecentReads>,
}

/// A request that has passed the permission and epoch checks, with its caller, region and deadline.
pub struct RequestContext<'a> {
    store: &'a LocalStore,
    caller: Caller,
    cluster: u64,
    region: Region,
    until_ms: u64,
}

/// Returns a key that orders region epochs from old to new.
fn age_of(epoch: RegionEpoch) -> (u64, u64) {
    (epoch.version, epoch.conf_ver)
}

impl LocalStore {
    /// Creates the entry point for the store at `address`, a member of `cluster`.
    pub fn new(cluster: Cluster<Wire>, address: String, rows: Rows) -> Self {
        Self { cluster, address, rows, map: Mutex::default(), recent: Mutex::default() }
    }

    /// Returns the local store's regions, from the cache if that is younger than `age_ms`.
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
        Ok(response.answer.ok_or_else(|| Status::internal("the node's response is empty"))?)
    }

    /// Returns the leader of a region, if the local store knows it.
    async fn leader(&self, map: &Map, region: &Region) -> Option<Peer> {
        let own = region.peers.iter().find(|peer| peer.store == map.store).copied();
        if map.led.contains(&region.id) {
            return own;
        }
        // Probe with an empty read: a follower responds with a leader hint.
        match self.call(map, region, Command::Get(Get::default()), ELECTION_MS).await {
            Ok(Answer::Refusal(refusal)) => match refusal.why {
                Some(Why::NotLeader(hint)) => hint.leader,
                _ => None,
            },
            Ok(_) => own,
            Err(_) => None,
        }
    }

    /// Looks up a region that is not on this store. In the Go original's client, a write fails unless the
    /// error includes its region's descriptor.
    async fn elsewhere(&self, caller: &Caller, map: &Map, id: u64) -> Option<RegionMeta> {
        if map.cluster == 0 {
            return None;
        }
        self.cluster.overview().await.ok()?.regions.into_iter().find_map(|found| {
            let mut region = found.region.filter(|region| region.id == id)?;
            region.peers.sort_by_key(|peer| (peer.store == map.store, peer.store != found.leader));
            keys::meta_for(caller, &region, 0)
        })
    }

    /// Builds the `EpochNotMatch` error for a stale client. It holds the current descriptors of the region
    /// and of its right neighbour, which may have been split from it.
    async fn changed(&self, caller: &Caller, id: u64) -> RequestError {
        let map = match self.map(0).await {
            Ok(map) => map,
            Err(stop) => return stop,
        };
        let Some(region) = map.regions.get(&id).filter(|region| keys::span(region).is_some()) else {
            return errors::epoch_not_match(
                None,
                self.elsewhere(caller, &map, id).await.into_iter().collect(),
            )
            .into();
        };
        let next = map.regions.values().find(|next| !region.end.is_empty() && next.start == region.end);
        let mut regions: Vec<RegionMeta> = Vec::new();
        for shown in std::iter::once(region).chain(next) {
            let leader = self.leader(&map, shown).await.map_or(0, |peer| peer.id);
            regions.extend(keys::meta_for(caller, shown, leader));
        }
        errors::epoch_not_match(Some(region), regions).into()
    }

    /// Admits a request if its region epoch is current, all its keys are in the region, and the caller has
    /// the permission `level` for them.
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
                            return Err(self.changed(&caller, id).await);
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
                // The cached region list may be stale, so refresh it and check again.
                _ if age_ms != 0 => age_ms = 0,
                // The client's epoch is newer, so this replica lags. Redirect to the leader, or wait to catch
                // up.
                (Some(region), Some(Ordering::Greater)) if !map.led.contains(&id) => {
                    let leader = self.leader(&map, region).await.filter(|peer| peer.store != map.store);
                    if leader.is_some() || net.now_ms() > begun_ms + ELECTION_MS {
                        return Err(errors::not_leader(id, leader.as_ref()).into());
                    }
                    net.sleep(PAUSE_MS).await;
                }
                _ => return Err(self.changed(&caller, id).await),
            }
        }
    }

    /// Fetches a fresh timestamp.
    pub async fn now(&self) -> RequestResult<u64> {
        Ok(self.cluster.timestamps(1).await?)
    }

    /// Reads a key with the native client, which resolves the lock of a finished transaction. Returns whether
    /// the read succeeded.
    async fn clean(&self, key: Bytes) -> bool {
        self.cluster.get(key).await.is_ok()
    }
}

impl RequestContext<'_> {
    /// Direct read access to the local store's database.
    pub const fn rows(&self) -> &Rows {
        &self.store.rows
    }

    /// A cluster client with the node's own permissions, for keys in other regions.
    pub const fn client(&self) -> &Cluster<Wire> {
        &self.store.cluster
    }

    /// Records a read by this connection, to detect lost updates. See [`RecentReads::note_read`].
    pub fn note_read(&self, key: &[u8], at: u64) {
        self.store.recent.lock().note_read(key, super::unary::connection(), at, self.client().net().now_ms());
    }

    /// Records a prewrite by this connection, to detect lost updates. See [`RecentReads::note_lock`].
    pub fn note_lock(&self, key: &[u8]) -> Option<u64> {
        self.store.recent.lock().note_lock(key, super::unary::connection(), self.client().net().now_ms())
    }

    /// The authenticated sender of the request.
    pub const fn caller(&self) -> &Caller {
        &self.caller
    }

    /// The region that the request addresses.
    pub const fn region(&self) -> &Region {
        &self.region
    }

    /// Fetches a fresh timestamp.
    pub async fn now(&self) -> RequestResult<u64> {
        self.store.now().await
    }

    /// Makes sure that this store leads the region.
    pub async fn confirm(&self) -> RequestResult<()> {
        self.ask(&Command::Get(Get::default())).await.map(drop)
    }

    /// Waits for a lock's transaction to end, and resolves the lock. Returns false if time runs out. The
    /// transaction's commit timestamp is not pushed.
    async fn wait_for_lock(&self, lock: &Lock) -> bool {
        let cluster = &self.store.cluster;
        let mut pause_ms = PAUSE_MS;
        // An empty primary means that `ask` has hidden it from the caller, and has already waited for the
        // lock.
        while !lock.primary.is_empty() && cluster.net().now_ms() + LOCK_LEFT_MS < self.until_ms {
            if cluster.resolve_lock(lock.clone()).await.is_ok() {
                return true;
            }
            cluster.net().sleep(pause_ms).await;
            pause_ms += PAUSE_MS;
        }
        false
    }

    /// Lets a reader at timestamp `at` proceed past a lock: first waits for the lock, then pushes its commit
    /// timestamp above `at`.
    pub async fn read_past(&self, lock: Lock, at: u64, pushed: &mut Vec<u64>) -> RequestResult<()> {
        if self.wait_for_lock(&lock).await {
            return Ok(());
        }
        // Read the primary from the stored lock, because `ask` may have hidden it.
        let Some(row) = self.rows().lock_of(&lock.key, lock.start)? else { return Ok(()) };
        if self.client().push_lock(Lock { primary: row.primary.into(), ..lock }, at).await? {
            pushed.push(row.start);
        }
        Ok(())
    }

    /// Sends a command to the local store, and retries after transient errors until the deadline. The command
    /// must be idempotent. The inner error is a rejection by the transaction protocol.
    pub async fn ask(&self, command: &Command) -> RequestResult<Result<Answer, Refused>> {
        self.send(command, false).await
    }

    /// Like [`RequestContext::ask`], for a key of a transaction that has committed. It passes the fence, which
    /// would take a key that is committed as its own primary for a new commit.
    pub async fn ask_decided(&self, command: &Command) -> RequestResult<Result<Answer, Refused>> {
        self.send(command, true).await
    }

    async fn send(&self, command: &Command, unfenced: bool) -> RequestResult<Result<Answer, Refused>> {
        let net = self.store.cluster.net();
        let leaderless_ms = net.now_ms() + ELECTION_MS;
        let mut why_not = "the node is busy";

        loop {
            let left_ms = self.until_ms.saturating_sub(net.now_ms());
            if left_ms == 0 {
                let what = format!("deadline exceeded, and a write may still be applied: {why_not}");
                return Err(Status::internal(what).into());
            }

            let request = Request {
                cluster: self.cluster,
                region: self.region.id,
                region_version: self.region.version,
                timeout_ms: u32::try_from(left_ms).unwrap_or(u32::MAX),
                command: Some(command.clone()),
                unfenced,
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
                    why_not = "the region has no leader";
                }
                Some(Why::RegionChanged(_) | Why::UnknownRegion(_) | Why::OtherCluster(_)) => {
                    return Err(self.store.changed(&self.caller, self.region.id).await);
                }
                // The client cannot resolve a lock whose primary is in another key space or beyond its
                // permissions, so wait for that lock here.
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
                    return Err(Status::out_of_range(
                        "the transaction is older than the GC safe point (set by the GC lifetime)",
                    )
                    .into());
                }
                Some(Why::DisksFull(_)) => {
                    return Err(Status::resource_exhausted("the disks of the region are full").into());
                }
                Some(Why::Fenced(mode)) => return Err(ClusterError::of_fence(mode).into()),
                Some(Why::Failed(why)) => return Err(Status::internal(why).into()),
                Some(Why::Busy(ms)) => pause_ms = u64::from(ms),
                // The store may not know the latest issued timestamp yet, so this error is final only after a
                // wait.
                Some(Why::TimeAhead(limit)) if net.now_ms() > leaderless_ms => {
                    let what = format!("the timestamp is above {limit}, the highest that was issued");
                    return Err(Status::invalid_argument(what).into());
                }
                Some(Why::TimeAhead(_) | Why::Deadline(_) | Why::StaleTime(_)) => {}
                Some(Why::UnknownOutcome(_)) => why_not = "the region has no majority",
                Some(Why::StaleState(_) | Why::Repeated(_)) | None => {
                    return Err(Status::internal("unexpected response from the node").into());
                }
            }

            net.sleep(pause_ms.min(left_ms)).await;
        }
    }
}
