//! The cluster state for the web page: which nodes respond, and which regions they hold and lead.
//!
//! Used by [`super::page`]. Nodes are polled only when an HTTP request needs the data, all concurrently. A node that
//! does not respond within [`NODE_TIMEOUT_MS`] counts as down.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use nokv_client::{Cluster, StatusAnswer, StoreState, Wire, space};
use nokv_proto::v1::Region;
use parking_lot::Mutex;
use serde_json::{Value as Json, json};

use super::metrics;
use super::overview::Overview;
use crate::cli::remote::Endpoint;
use crate::cluster::{Client, ClusterError, ClusterOptions};
use crate::metrics::{HEALTH_KEY, STATS_KEY};
use crate::stats::HotKeyStat;

/// A node that does not respond within this time counts as down.
const NODE_TIMEOUT_MS: u64 = 1_000;

/// Lists the nodes in the format of `cluster.json`: `id`, `addr`, and optionally `pid`, `workdir` and `metrics`.
type Members = Box<dyn Fn() -> Vec<Json> + Send + Sync>;

/// The nodes of a cluster and the result of the last poll.
pub(super) struct View {
    client: Client,
    members: Members,
    nodes: Mutex<Vec<Node>>,
    /// The last overview from the control region, or `None` if the request failed.
    overview: Mutex<Option<Overview>>,
}

/// The result of polling one node.
struct Node {
    member: Json,
    status: Result<StatusAnswer, String>,
    /// The node's `/debug/vars`, if its metrics address is known.
    vars: Option<Json>,
}

impl Node {
    fn id(&self) -> u64 {
        self.member["id"].as_u64().unwrap_or(0)
    }

    fn to_json(&self) -> Json {
        let mut shown = self.member.clone();
        let status = self.status.as_ref().ok();
        shown["is_up"] = status.is_some().into();
        shown["why_down"] = self.status.as_ref().err().cloned().into();
        shown["regions"] = status.map(|s| s.regions.iter().map(|r| r.id).collect::<Vec<_>>()).into();
        shown["leads"] = status.map(|s| s.led.clone()).into();
        shown["vars"] = self.vars.clone().into();
        shown["hot"] = self.vars.as_ref().map(|vars| hot(&vars[STATS_KEY])).into();
        shown
    }
}

/// Returns the `hot` section of a node's statistics, translated to user keys. A node stores each key in several column
/// families and has internal keys too; only the cluster's `default` column family is shown.
pub(super) fn hot(stats: &Json) -> Json {
    let mut hot = stats["hot"].clone();
    for list in ["read_keys", "write_keys"] {
        let Some(keys) = hot.get_mut(list) else { continue };
        let keys_of_node: Vec<HotKeyStat> = serde_json::from_value(keys.take()).unwrap_or_default();
        let mut found: Vec<HotKeyStat> = Vec::new();
        for HotKeyStat { key, count } in keys_of_node {
            let Some(key) = space::default_key(&key) else { continue };
            // The list is sorted by count, so the first occurrence of a key is the one to keep.
            if found.iter().all(|known| known.key != key) {
                found.push(HotKeyStat { key: key.to_vec(), count });
            }
        }
        *keys = json!(found);
    }
    hot
}

async fn ask(cluster: Cluster<Wire>, member: Json) -> Node {
    let status = cluster.status(member["addr"].as_str().unwrap_or_default()).await;
    let vars = match member["metrics"].as_str() {
        Some(at) if status.is_ok() => {
            let asked = Endpoint::alone(at).vars();
            tokio::time::timeout(Duration::from_millis(NODE_TIMEOUT_MS), asked).await.ok().flatten()
        }
        _ => None,
    };
    Node { member, status: status.map_err(|error| error.to_string()), vars }
}

impl View {
    pub(super) fn new(addresses: &[String], members: Members) -> Result<Self, ClusterError> {
        let options = ClusterOptions {
            deadline_ms: NODE_TIMEOUT_MS,
            try_ms: NODE_TIMEOUT_MS,
            ..ClusterOptions::default()
        };
        Ok(Self {
            client: Client::new(addresses, options)?,
            members,
            nodes: Mutex::default(),
            overview: Mutex::default(),
        })
    }

    /// Polls all nodes concurrently.
    pub(super) async fn poll_nodes(&self) {
        let cluster = self.client.cluster();
        let mut members = (self.members)();
        if members.is_empty() {
            // Without a member list, get the members from the cluster.
            let stores = cluster.overview().await.unwrap_or_default().stores;
            let stores = stores
                .into_iter()
                .filter(|store| store.state() != StoreState::Gone)
                .filter_map(|store| store.store);
            members.extend(stores.map(|store| json!({"id": store.id, "addr": store.address})));
        }
        let asked = members.into_iter().map(|member| tokio::spawn(ask(cluster.clone(), member)));
        let mut nodes = Vec::new();
        for node in asked.collect::<Vec<_>>() {
            // The task is cancelled only when the server shuts down.
            nodes.extend(node.await);
        }
        *self.nodes.lock() = nodes;
    }

    /// Fetches the cluster overview from the control region.
    pub(super) async fn fetch_overview(&self) {
        let overview = self.client.cluster().overview().await.ok().map(Overview);
        *self.overview.lock() = overview;
    }

    /// Appends the cluster metrics from the last overview.
    pub(super) fn add_metrics(&self, text: &mut String) {
        metrics::render(self.overview.lock().as_ref(), text);
    }

    /// Returns the nodes and regions as JSON for the web page.
    pub(super) fn to_json(&self) -> Json {
        let nodes = self.nodes.lock();
        let regions = regions(&nodes).into_values().map(|(region, leader)| {
            let end = (!region.end.is_empty()).then(|| space::describe(&region.end));
            json!({
                "id": region.id,
                "start": space::describe(&region.start),
                "end": end,
                "nodes": region.peers.iter().map(|peer| peer.store).collect::<Vec<_>>(),
                "leader": leader,
            })
        });
        json!({
            "regions": regions.collect::<Vec<_>>(),
            "nodes": nodes.iter().map(Node::to_json).collect::<Vec<_>>(),
        })
    }

    /// Returns why some or all keys cannot be written, and any other problem such as a node that is down.
    pub(super) fn problem(&self) -> (Option<String>, Option<String>) {
        let nodes = self.nodes.lock();
        let down: Vec<u64> = nodes.iter().filter(|node| node.status.is_err()).map(Node::id).collect();
        let own = nodes.iter().find_map(|node| {
            let health = &node.vars.as_ref()?[HEALTH_KEY];
            let cause = health["cause"].as_str().or_else(|| health["hindrance"].as_str())?;
            Some(format!("node {}: {cause}", node.id()))
        });
        (halted(&nodes, &down), names(&down).or(own))
    }
}

/// `node 2 is down`, `nodes 1, 2 are down`.
fn names(down: &[u64]) -> Option<String> {
    match down {
        [] => None,
        [one] => Some(format!("node {one} is down")),
        many => {
            let many: Vec<String> = many.iter().map(u64::to_string).collect();
            Some(format!("nodes {} are down", many.join(", ")))
        }
    }
}

/// Returns the newest epoch of each region that any node reports, with the id of the leading node.
fn regions(nodes: &[Node]) -> BTreeMap<u64, (Region, Option<u64>)> {
    let age = |region: &Region| (region.version, region.members_version);
    let mut found: BTreeMap<u64, (Region, Option<u64>)> = BTreeMap::new();
    for (node, status) in nodes.iter().filter_map(|node| Some((node, node.status.as_ref().ok()?))) {
        // Version 0 marks an uninitialized replica.
        for region in status.regions.iter().filter(|region| region.version > 0) {
            let leader = status.led.contains(&region.id).then(|| node.id());
            let (known, leads) = found.entry(region.id).or_insert_with(|| (region.clone(), None));
            *leads = leads.or(leader);
            if age(region) > age(known) {
                known.clone_from(region);
            }
        }
    }
    found
}

/// Returns why some keys cannot be written: a region has lost its majority or has no leader.
fn halted(nodes: &[Node], down: &[u64]) -> Option<String> {
    if down.len() == nodes.len() {
        return Some("no node answers".to_owned());
    }
    let statuses = nodes.iter().filter_map(|node| node.status.as_ref().ok());
    let learners: BTreeSet<u64> = statuses.flat_map(|status| status.learners.iter().copied()).collect();
    regions(nodes).values().find_map(|(region, leader)| {
        let voters = || region.peers.iter().filter(|peer| !learners.contains(&peer.id));
        let lost = voters().filter(|peer| down.contains(&peer.store)).count();
        let what =
            if region.id == 1 { "the control region".to_owned() } else { format!("region {}", region.id) };
        match leader {
            _ if lost * 2 >= voters().count() => {
                Some(format!("{what} has no majority: {}", names(down).unwrap_or_default()))
            }
            None => Some(format!("{what} has no leader")),
            Some(_) => None,
        }
    })
}

#[cfg(test)]
mod tests {
    use nokv_proto::v1::Peer;

    use super::*;

    fn node(id: u64, leads: Option<&[u64]>) -> Node {
        let peers = (1..=3).map(|store| Peer { id: store, store }).collect::<Vec<_>>();
        let region = |id| Region { id, version: 1, peers: peers.clone(), ..Region::default() };
        let status = leads.map(|led| StatusAnswer {
            regions: vec![region(1), region(2)],
            led: led.to_vec(),
            ..StatusAnswer::default()
        });
        Node { member: json!({"id": id}), status: status.ok_or_else(|| "gone".to_owned()), vars: None }
    }

    fn problem(nodes: [Node; 3]) -> (Option<String>, Option<String>) {
        let view = View::new(&["127.0.0.1:1".to_owned()], Box::new(Vec::new)).expect("a client");
        *view.nodes.lock() = nodes.into();
        view.problem()
    }

    #[test]
    fn hot_keys_are_those_of_users() {
        let key = |key: &str, count: u32| json!({"key": key, "count": count});
        let keys = [key("p\0", 9), key("\u{1}a", 5), key("\u{1}a", 5), key("\u{1}b", 2)];
        let shown = hot(&json!({"hot": {"read_keys": keys, "read_ring": {"nodes": 3}}}));
        assert_eq!(shown, json!({"read_keys": [key("a", 5), key("b", 2)], "read_ring": {"nodes": 3}}));
    }

    #[test]
    fn a_learner_that_is_down_halts_nothing() {
        let mut first = node(1, Some(&[1, 2]));
        first.status.iter_mut().for_each(|status| status.learners = vec![2, 3]);
        let found = problem([first, node(2, None), node(3, None)]);
        assert_eq!(found, (None, Some("nodes 2, 3 are down".to_owned())));
    }

    #[test]
    fn a_cluster_is_as_well_as_its_worst_region() {
        let some = |text: &str| Some(text.to_owned());
        let well = problem([node(1, Some(&[1])), node(2, Some(&[2])), node(3, Some(&[]))]);
        assert_eq!(well, (None, None));
        let one = problem([node(1, Some(&[1, 2])), node(2, None), node(3, Some(&[]))]);
        assert_eq!(one, (None, some("node 2 is down")));
        // Who led before its majority went may not know it yet.
        let two = problem([node(1, Some(&[1, 2])), node(2, None), node(3, None)]);
        assert_eq!(two.0, some("the control region has no majority: nodes 2, 3 are down"));
        let none = problem([node(1, None), node(2, None), node(3, None)]);
        assert_eq!(none.0, some("no node answers"));
        let election = problem([node(1, Some(&[1])), node(2, Some(&[])), node(3, Some(&[]))]);
        assert_eq!(election, (some("region 2 has no leader"), None));
    }
}
