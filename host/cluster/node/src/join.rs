//! Joins a node with a new data directory to a cluster. An existing member skips this, because its directory
//! lists the other nodes.
//!
//! A thread polls the seed addresses until the node is a member:
//!
//! | the seeds that answer | action |
//! |---|---|
//! | include a member | get a store id from its cluster if the node has none, and contact the cluster's stores |
//! | belong to different clusters | join the one that has most of the seeds; fail if none has |
//! | are all new | contact them, and wait with them for `nokv cluster init` |
//! | none | wait |
//!
//! A node never founds a cluster by itself, so nodes that have lost their disks cannot form a second one.

use std::pin::pin;
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use futures_util::future::{join_all, select};
use nokv_client::{Client, ClusterError, ClusterOptions, Net};
use nokv_net::Credentials;
use nokv_proto::v1::{StatusAnswer, StoreInfo};
use nokv_raftstore::server::StartError;
use tokio::sync::oneshot;

use super::{NodeError, NodeOptions};

/// How long to wait for a seed address to answer, and then for admission. The cluster may still be starting.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The deadline of a request to the leader of the control region.
const REQUEST_MS: u64 = 10_000;
/// The interval between two status requests while joining.
const POLL_MS: u64 = 100;
/// A store counts as running if the cluster has heard from it within this time.
const ALIVE_MS: u64 = 5_000;

/// The channel for the result of the node's start.
type Report = mpsc::Sender<Result<(), NodeError>>;

/// The result of one attempt to join.
enum Attempt {
    Joined,
    /// All seeds that answered are new, or a cluster was found that cannot allocate an id now. Holds the
    /// reason.
    Waiting(String),
    /// No seed answered.
    Unanswered(NodeError),
    Refused(NodeError),
}

/// What a new node needs for joining.
pub(super) struct Seeds {
    addresses: Vec<String>,
    /// Whether the node was started with a store id, which another node may have too.
    has_chosen_id: bool,
    /// Whether the start of the node fails if no seed answers.
    must_answer: bool,
}

impl Seeds {
    /// Collects the seed addresses from `options`. Returns `None` if the node needs none: stores contact each
    /// other once they know their ids and addresses.
    pub fn of(options: &NodeOptions) -> Option<Self> {
        let has_chosen_id = options.id != 0;
        let peers = options.others.iter().filter(|peer| peer.id == 0 || !has_chosen_id);
        let addresses: Vec<String> =
            options.join.iter().chain(peers.map(|peer| &peer.address)).cloned().collect();
        let must_answer = has_chosen_id && !options.join.is_empty();
        (!addresses.is_empty()).then_some(Self { addresses, has_chosen_id, must_answer })
    }

    fn refused(&self, why: impl ToString) -> NodeError {
        NodeError::Join { addresses: self.addresses.join(","), why: why.to_string() }
    }
}

/// The thread that joins a cluster. Dropping it ends the thread.
pub(super) struct Joining(Option<(oneshot::Sender<()>, JoinHandle<()>)>);

impl Joining {
    /// Starts joining the node that can be reached at `own`. Returns when it is a member, or has to wait for
    /// other nodes or for `init`.
    pub fn start(seeds: Seeds, own: String, credentials: Credentials) -> Result<Self, NodeError> {
        let options = ClusterOptions { deadline_ms: REQUEST_MS, ..ClusterOptions::default() };
        let client = Client::with_credentials(&seeds.addresses, options, credentials)
            .map_err(|error| seeds.refused(error))?;
        let ended = seeds.refused("the node has stopped");
        let (stop, stopped) = oneshot::channel();
        let (report, started) = mpsc::channel();
        let run = move || {
            let joiner = Joiner { seeds, own, client: &client };
            let until_stopped = async {
                select(pin!(joiner.run(report)), stopped).await;
                Ok(())
            };
            if let Err(error) = client.wait(until_stopped) {
                tracing::error!(%error, "cannot join a cluster");
            }
            client.close();
        };
        let thread = std::thread::Builder::new().name("nokv-join".to_owned()).spawn(run);
        let joining = Self(Some((stop, thread.map_err(StartError::Threads)?)));
        started.recv().unwrap_or(Err(ended)).map(|()| joining)
    }
}

impl Drop for Joining {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            // A panic of the thread has already been reported.
            let _ = thread.join();
        }
    }
}

/// Reports the result of the node's start, unless that has been done.
fn send(report: Option<Report>, result: Result<(), NodeError>) {
    if let Some(report) = report {
        // The receiver waits for this result, so sending cannot fail.
        let _ = report.send(result);
    }
}

struct Joiner<'a> {
    seeds: Seeds,
    /// The address at which the node can connect to itself.
    own: String,
    client: &'a Client,
}

impl Joiner<'_> {
    /// Tries to join until the node is a member. Sends the result of the node's start to `report`.
    async fn run(&self, report: Report) {
        let mut report = Some(report);
        let mut logged = String::new();
        let end = Instant::now() + JOIN_TIMEOUT;

        loop {
            let is_starting = report.is_some();
            let attempt = self.attempt().await.unwrap_or_else(Attempt::Refused);
            let why = match attempt {
                Attempt::Joined => return send(report, Ok(())),
                Attempt::Refused(error) if is_starting => return send(report, Err(error)),
                Attempt::Unanswered(error) if is_starting && self.seeds.must_answer => {
                    if Instant::now() >= end {
                        return send(report, Err(error));
                    }
                    self.pause().await;
                    continue;
                }
                Attempt::Refused(error) | Attempt::Unanswered(error) => error.to_string(),
                Attempt::Waiting(why) => why,
            };

            if why != logged {
                tracing::warn!("{why}");
                logged = why;
            }

            // The start succeeds although the node is no member yet. Later attempts continue in the
            // background.
            send(report.take(), Ok(()));
            self.pause().await;
        }
    }

    async fn pause(&self) {
        self.client.cluster().net().sleep(POLL_MS).await;
    }

    async fn own_status(&self) -> Result<StatusAnswer, NodeError> {
        self.client.cluster().status(&self.own).await.map_err(|error| self.seeds.refused(error))
    }

    /// Offers the store an id (0 = none), and has it contact `peers`. Returns the id that it has now.
    async fn enlist(&self, id: u64, peers: Vec<StoreInfo>) -> Result<u64, NodeError> {
        self.client.cluster().enlist(&self.own, id, peers).await.map_err(|error| self.seeds.refused(error))
    }

    async fn attempt(&self) -> Result<Attempt, NodeError> {
        let asked = self.seeds.addresses.iter().map(|address| async {
            let StatusAnswer { cluster, store, .. } = self.client.cluster().status(address).await?;
            Ok((cluster, StoreInfo { address: address.clone(), ..store.unwrap_or_default() }))
        });
        let answers: Vec<Result<_, ClusterError>> = join_all(asked).await;

        // ORDER: ask this store last. `init` assigns all ids before it founds the cluster, so a store that
        // has no id after a member was found is not one of that cluster's first stores.
        let own = self.own_status().await?;
        if own.cluster != 0 {
            return Ok(Attempt::Joined);
        }

        let clusters: Vec<u64> = answers.iter().flatten().map(|(of, _)| *of).filter(|of| *of != 0).collect();
        let is_chosen = |cluster: &u64| {
            let votes = clusters.iter().filter(|of| *of == cluster).count();
            votes == clusters.len() || votes * 2 > answers.len()
        };
        let cluster = clusters.iter().copied().find(is_chosen);
        if cluster.is_none() && !clusters.is_empty() {
            return Err(self
                .seeds
                .refused("they belong to different clusters, so list the nodes of only one"));
        }

        let nodes = answers.iter().flatten().filter(|(of, _)| *of == cluster.unwrap_or(0));
        let nodes: Vec<StoreInfo> = nodes.map(|(_, store)| store.clone()).collect();
        if cluster.is_some() {
            return self.enter(own.store.map_or(0, |store| store.id), nodes).await;
        }

        let errors = || answers.iter().filter_map(|answer| answer.as_ref().err());
        if let Some(error) = errors().next_back()
            && nodes.is_empty()
        {
            // Retrying does not help if every seed refuses the credentials.
            let is_denied = errors().all(|error| matches!(error, ClusterError::Denied { .. }));
            let error = self.seeds.refused(error);
            return Ok(if is_denied { Attempt::Refused(error) } else { Attempt::Unanswered(error) });
        }

        self.enlist(0, nodes).await?;
        Ok(Attempt::Waiting(match errors().next() {
            Some(error) => format!("waiting for a member of a cluster, or for nokv cluster init: {error}"),
            None => {
                "the nodes to join belong to no cluster yet: create one with nokv cluster init".to_owned()
            }
        }))
    }

    /// Contacts the stores of the cluster of `members`, and waits until this store is a member. `id` is 0 if
    /// the store has none yet.
    async fn enter(&self, mut id: u64, mut members: Vec<StoreInfo>) -> Result<Attempt, NodeError> {
        let cluster = self.client.cluster();
        if id == 0 {
            id = match cluster.new_store_id().await {
                // The control region allocates an id only once, so the store can announce itself at once.
                Ok(new) => self.enlist(new, members.clone()).await?,
                Err(ClusterError::Invalid(why)) => {
                    let why = format!("it cannot assign a node id ({why}), so pass --store-id");
                    return Err(self.seeds.refused(why));
                }
                Err(error) => {
                    return Ok(Attempt::Waiting(format!(
                        "waiting for the cluster to assign a node id: {error}"
                    )));
                }
            };
        }

        // The store list is unavailable without a quorum, which this node may be needed for.
        let overview = cluster.overview().await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot fetch the cluster's list of nodes; joining through the seed addresses");
            Default::default()
        });
        for store in overview.stores {
            let Some(info) = store.store else { continue };
            // A live store with this id is a duplicate, unless it is this node, which the cluster has just
            // admitted.
            let is_twin = self.seeds.has_chosen_id && info.id == id && store.silent_ms < ALIVE_MS;
            if is_twin && self.own_status().await?.cluster == 0 {
                return Err(NodeError::Taken { id, address: info.address });
            }
            members.push(info);
        }

        if !self.seeds.has_chosen_id
            && let Some(address) = self.other_member_with(id, &members).await?
        {
            cluster.withdraw_store_id(&self.own, id).await.map_err(|error| self.seeds.refused(error))?;
            return Ok(Attempt::Waiting(format!(
                "node id {id} was also assigned to the node at {address}: asking the cluster for another"
            )));
        }

        members.retain(|member| member.id != id);
        self.enlist(0, members).await?;
        self.await_admission(id).await.map(|()| Attempt::Joined)
    }

    /// Returns the address of another node that answers as the member `id`. The store list alone proves
    /// nothing: it may hold an earlier address of this node.
    async fn other_member_with(&self, id: u64, stores: &[StoreInfo]) -> Result<Option<String>, NodeError> {
        for StoreInfo { address, .. } in stores.iter().filter(|store| store.id == id) {
            // A node that does not answer is asked again by the next attempt.
            let Ok(found) = self.client.cluster().status(address).await else { continue };
            let is_member = found.cluster != 0 && found.store.is_some_and(|store| store.id == id);
            // ORDER: ask this store last. If it is no member even then, the answer came from another node.
            if is_member && self.own_status().await?.cluster == 0 {
                return Ok(Some(address.clone()));
            }
        }
        Ok(None)
    }

    async fn await_admission(&self, id: u64) -> Result<(), NodeError> {
        let cluster = self.client.cluster();
        let end = Instant::now() + JOIN_TIMEOUT;
        let joined = loop {
            match self.own_status().await?.cluster {
                0 if Instant::now() >= end => {
                    let why =
                        "its nodes did not contact this node in time: check that they can reach its address";
                    return Err(self.seeds.refused(why));
                }
                0 => self.pause().await,
                joined => break joined,
            }
        };

        if ![0, joined].contains(&cluster.id()) {
            return Err(self.seeds.refused("this directory belongs to another cluster"));
        }

        // Wait until the store list includes this store. Stop if the list is unavailable: it cannot change
        // without a quorum.
        while let Ok(overview) = cluster.overview().await {
            let mut stores = overview.stores.iter().flat_map(|store| &store.store);
            if stores.any(|store| store.id == id) || Instant::now() >= end {
                break;
            }
            self.pause().await;
        }
        Ok(())
    }
}
