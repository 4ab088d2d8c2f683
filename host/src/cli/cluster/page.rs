//! Metrics sources for cluster processes: a node's own statistics, and the cluster state collected from the nodes.

use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use serde_json::{Value as Json, json};

use super::view::{View, hot};
use crate::BuiltinIndex;
use crate::cli::service::{ServiceArgs, not_served};
use crate::cli::store::{Failure, Result};
use crate::cluster::local::read_nodes;
use crate::cluster::{ClusterError, Node, SnapshotCounters, StoreInfo};
use crate::metrics::prometheus::total;
use crate::metrics::{
    CLUSTER_KEY, Condition, Handle, Listener, MetricsOptions, MetricsServer, Need, REDIS_KEY, Source, process,
};
use crate::stats::RedisMetrics;

/// Returns the counters of the Redis server, or `None` until it has started.
pub(super) type Counters = Box<dyn Fn() -> Option<Arc<dyn RedisMetrics>> + Send + Sync>;

/// Binds the metrics address. Called first, so that a port conflict leaves no files behind.
pub(super) fn listener(service: &ServiceArgs) -> Result<Option<Listener>> {
    let options = MetricsOptions { allow_remote: service.metrics_allow_remote };
    let bound = service.metrics_addr.as_ref().map(|addr| Listener::bind(addr, options));
    bound.transpose().map_err(|error| not_served(&error))
}

fn start(listener: Listener, source: impl Source + 'static) -> Result<MetricsServer> {
    MetricsServer::start(listener, Box::new(source)).map_err(|error| not_served(&error))
}

fn no_client(error: ClusterError) -> Failure {
    Failure::new(error.to_string(), "--metrics-addr", "leave it out")
}

/// Serves the metrics of a node. `others` are the other nodes that it was configured with.
pub(super) fn serve_node(
    listener: Listener,
    node: &Node,
    own: &StoreInfo,
    others: &[StoreInfo],
) -> Result<MetricsServer> {
    let member = |node: &StoreInfo| json!({"id": node.id, "addr": node.address});
    let mut members: Vec<Json> = others.iter().chain([own]).map(member).collect();
    members.sort_by_key(|member| member["id"].as_u64());
    let view = View::new(std::slice::from_ref(&own.address), Box::new(move || members.clone()))
        .map_err(no_client)?;
    start(
        listener,
        NodeSource {
            own: Handle::new(node.db().clone()),
            traffic: node.traffic(),
            snapshots: node.snapshots().clone(),
            view,
        },
    )
}

/// Serves the metrics of the local cluster whose `cluster.json` is in `dir`.
pub(super) fn serve_cluster(
    listener: Listener,
    dir: &Path,
    addresses: &[String],
    redis: Counters,
) -> Result<MetricsServer> {
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let name = dir.display().to_string();
    let view = View::new(addresses, Box::new(move || read_nodes(&dir))).map_err(no_client)?;
    start(listener, ClusterSource { view, dir: name, since: Instant::now(), redis })
}

/// Serves the metrics of a client of the cluster at `addresses`, such as a Redis gateway.
pub(super) fn serve_client(
    listener: Listener,
    addresses: &[String],
    redis: Counters,
) -> Result<MetricsServer> {
    let view = View::new(addresses, Box::new(Vec::new)).map_err(no_client)?;
    start(listener, ClusterSource { view, dir: addresses.join(","), since: Instant::now(), redis })
}

type Later<'a> = Pin<Box<dyn Future<Output = ()> + Send + 'a>>;

/// The metrics source of a node: its own database, plus its view of the cluster.
struct NodeSource {
    own: Handle<nokv_vfs_std::StdFs, BuiltinIndex>,
    traffic: nokv_raftstore::server::Traffic,
    snapshots: Arc<SnapshotCounters>,
    view: View,
}

impl Source for NodeSource {
    fn refresh(&self, need: Need) -> Later<'_> {
        match need {
            Need::Health => Box::pin(std::future::ready(())),
            Need::Metrics => Box::pin(self.view.fetch_overview()),
            Need::More => Box::pin(self.view.poll_nodes()),
        }
    }

    fn stats(&self) -> Option<Json> {
        let mut stats = self.own.stats()?;
        stats["transport"] = json!(self.traffic.snapshot());
        Some(stats)
    }

    fn condition(&self) -> Condition {
        self.own.condition()
    }

    fn process(&self) -> Json {
        self.own.process()
    }

    fn add_metrics(&self, text: &mut String) {
        self.view.add_metrics(text);
        let moved = &self.snapshots;
        total(
            text,
            "nokv_snapshot_sent_bytes_total",
            "Raft snapshot bytes sent, including retransmissions.",
            moved.sent_bytes(),
        );
        total(
            text,
            "nokv_snapshot_received_bytes_total",
            "Raft snapshot bytes received, including retransmissions.",
            moved.received_bytes(),
        );
        total(
            text,
            "nokv_snapshot_resumed_total",
            "Outgoing Raft snapshot transfers resumed after a broken connection.",
            moved.resumed(),
        );
    }

    fn more(&self) -> Vec<(&'static str, Json)> {
        let mut cluster = self.view.to_json();
        cluster["hot"] = self.own.stats().map(|stats| hot(&stats)).into();
        self.own.more().into_iter().chain([(CLUSTER_KEY, cluster)]).collect()
    }
}

/// The metrics source of a process that is a client of the cluster, not a node.
struct ClusterSource {
    view: View,
    dir: String,
    since: Instant,
    redis: Counters,
}

impl Source for ClusterSource {
    fn refresh(&self, need: Need) -> Later<'_> {
        Box::pin(async move {
            self.view.poll_nodes().await;
            if need == Need::Metrics {
                self.view.fetch_overview().await;
            }
        })
    }

    fn add_metrics(&self, text: &mut String) {
        self.view.add_metrics(text);
    }

    /// Only the Redis counters: this process has no database.
    fn stats(&self) -> Option<Json> {
        Some((self.redis)().map_or_else(|| json!({}), |redis| json!({"redis": redis.counts()})))
    }

    fn condition(&self) -> Condition {
        let (cause, hindrance) = self.view.problem();
        let health = json!({
            "writable": cause.is_none(),
            "cause": cause,
            "hindrance": hindrance,
            "closed": false,
            "read_only": false,
        });
        Condition { is_healthy: cause.is_none(), health }
    }

    fn process(&self) -> Json {
        process(&self.dir, self.since)
    }

    fn more(&self) -> Vec<(&'static str, Json)> {
        let redis = (self.redis)().map(|redis| (REDIS_KEY, json!(redis.commands())));
        redis.into_iter().chain([(CLUSTER_KEY, self.view.to_json())]).collect()
    }
}
