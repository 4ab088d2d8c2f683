//! Joins a node with a new data directory to an existing cluster.
//!
//! [`super::Node`] calls this once its store is listening. An existing member skips it, because its directory lists the
//! other nodes.
//!
//! 1. The store contacts the nodes that were found, and becomes part of the first cluster that sends it Raft messages.
//! 2. If all of those nodes are new as well, the store waits with them for `nokv cluster init`.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use nokv_proto::v1::StatusAnswer;
use nokv_raftstore::server::Server;

use super::{Client, ClusterError, ClusterOptions, Credentials, NodeError, StoreInfo};

/// How long to wait for a seed address to answer, and then for admission. The cluster may still be starting.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The deadline for fetching the list of stores from the leader of the control region.
const OVERVIEW_MS: u64 = 10_000;
/// The interval between two status requests while joining.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A store counts as running if the cluster has heard from it within this time.
const ALIVE_MS: u64 = 5_000;

/// A node that is about to join.
struct Joiner<'a> {
    id: u64,
    server: &'a Server,
    /// The address at which the node can connect to itself.
    own: String,
    addresses: &'a [String],
    credentials: &'a Credentials,
}

/// Makes the store `id` of `server` part of the cluster of the nodes at `addresses`.
pub(super) fn join(
    server: &Server,
    id: u64,
    addresses: &[String],
    credentials: &Credentials,
) -> Result<(), NodeError> {
    let joiner =
        Joiner { id, server, own: super::node::self_address(server.address()), addresses, credentials };
    let client = joiner.client(addresses)?;
    let joined = joiner.run(&client);
    client.close();
    joined
}

impl Joiner<'_> {
    fn refused(&self, why: impl ToString) -> NodeError {
        NodeError::Join { addresses: self.addresses.join(","), why: why.to_string() }
    }

    fn client(&self, addresses: &[String]) -> Result<Client, NodeError> {
        let options = ClusterOptions { deadline_ms: OVERVIEW_MS, ..ClusterOptions::default() };
        Client::with_credentials(addresses, options, self.credentials.clone())
            .map_err(|error| self.refused(error))
    }

    /// The id of the cluster that this store belongs to, or 0 if it has none yet.
    fn own_cluster(&self, client: &Client) -> Result<u64, NodeError> {
        let status = client.wait(client.cluster().status(&self.own));
        Ok(status.map_err(|error| self.refused(error))?.cluster)
    }

    fn run(&self, client: &Client) -> Result<(), NodeError> {
        let members = self.find_members(client)?;
        if members.is_empty() {
            return Ok(());
        }
        let addresses: Vec<String> = members.iter().map(|member| member.address.clone()).collect();
        let cluster = self.client(&addresses)?;
        let entered = self.enter(&cluster, members);
        cluster.close();
        entered
    }

    /// Polls the seed addresses until a cluster member answers, and returns the members among them. The result is empty
    /// if there is nothing to join: all nodes are new, or this node has become a member in the meantime.
    fn find_members(&self, client: &Client) -> Result<Vec<StoreInfo>, NodeError> {
        let end = Instant::now() + JOIN_TIMEOUT;
        loop {
            let asked = self.addresses.iter().map(|address| async {
                let StatusAnswer { cluster, store, .. } = client.cluster().status(address).await?;
                Ok((cluster, StoreInfo { address: address.clone(), ..store.unwrap_or_default() }))
            });
            let answers = client.wait(async { Ok(join_all(asked).await) });
            let answers: Vec<Result<_, ClusterError>> = answers.map_err(|error| self.refused(error))?;
            let of_cluster = |wanted: u64| -> Vec<StoreInfo> {
                let nodes = answers.iter().flatten().filter(|(cluster, _)| *cluster == wanted);
                nodes.map(|(_, store)| store.clone()).collect()
            };
            if let Some((cluster, _)) = answers.iter().flatten().find(|(cluster, _)| *cluster != 0) {
                return Ok(of_cluster(*cluster));
            }
            self.server.add_hints(of_cluster(0).into_iter().filter(|store| store.id != self.id).collect());
            let errors: Vec<&ClusterError> =
                answers.iter().filter_map(|answer| answer.as_ref().err()).collect();
            let Some(error) = errors.last() else {
                tracing::warn!(
                    "the nodes to join belong to no cluster yet: create one with nokv cluster init"
                );
                return Ok(Vec::new());
            };
            if self.own_cluster(client)? != 0 {
                return Ok(Vec::new());
            }
            let denials = errors.iter().filter(|error| matches!(error, ClusterError::Denied { .. })).count();
            if Instant::now() >= end || denials == answers.len() {
                return Err(self.refused(error));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Contacts the cluster's stores, and waits until this store is a member.
    fn enter(&self, client: &Client, mut members: Vec<StoreInfo>) -> Result<(), NodeError> {
        // The store list is unavailable without a quorum. Continue anyway: this node may be needed to restore the
        // quorum.
        let overview = client.wait(client.cluster().overview()).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot fetch the cluster's list of nodes; joining through the seed addresses");
            Default::default()
        });
        for store in overview.stores {
            let Some(info) = store.store else { continue };
            // A live store with this id is a duplicate, unless it is this node, which the cluster has just admitted.
            if info.id == self.id && store.silent_ms < ALIVE_MS && self.own_cluster(client)? == 0 {
                return Err(NodeError::Taken { id: self.id, address: info.address });
            }
            members.push(info);
        }
        members.retain(|member| member.id != self.id);
        self.server.add_hints(members);
        let end = Instant::now() + JOIN_TIMEOUT;
        let cluster =
            loop {
                match self.own_cluster(client)? {
                    0 if Instant::now() >= end => return Err(self.refused(
                        "its nodes did not contact this node in time: check that they can reach its address",
                    )),
                    0 => std::thread::sleep(POLL_INTERVAL),
                    cluster => break cluster,
                }
            };
        if ![0, cluster].contains(&client.cluster().id()) {
            return Err(self.refused("this directory belongs to another cluster"));
        }
        // Wait until the store list includes this store. Stop if the list is unavailable: it cannot change without a
        // quorum.
        while let Ok(overview) = client.wait(client.cluster().overview()) {
            let mut stores = overview.stores.iter().flat_map(|store| &store.store);
            if stores.any(|store| store.id == self.id) || Instant::now() >= end {
                break;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}
