//! Metrics sources for cluster processes: a node's own statistics, and the cluster state collected from the
//! nodes.

use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use nokv_client::{Client, ClusterError};
use nokv_db::BuiltinIndex;
use nokv_db::internal::conditions::{Condition, Severity};
use nokv_db::stats::RedisMetrics;
use nokv_metrics::internal::{Handle, Listener, Need, Source, process, render_redis, total};
use nokv_metrics::{MetricsOptions, MetricsServer, REDIS_KEY};
use nokv_node::Node;
use nokv_node::internal::survey::Survey;
use nokv_node::local::read_nodes;
use nokv_raftstore::server::SnapshotCounters;
use nokv_server::monitor::{WithCertificates, not_served};
use serde_json::{Value as Json, json};

use super::diagnostics;
use super::view::{GLANCE, OwnNode, View, hot};
use crate::process::service::ServiceArgs;
use crate::store::{Failure, Result};

/// Returns the counters of the Redis server, or `None` until it has started.
pub(crate) type Counters = Box<dyn Fn() -> Option<Arc<dyn RedisMetrics>> + Send + Sync>;

/// Binds the metrics address. Called first, so that a port conflict leaves no files behind.
pub(crate) fn listener(service: &ServiceArgs) -> Result<Option<Listener>> {
    let options = MetricsOptions { allow_remote: service.metrics_allow_remote };
    let bound = service.metrics_addr.as_ref().map(|addr| Listener::bind(addr, options));
    bound.transpose().map_err(|error| not_served(&error).into())
}

fn start(listener: Listener, source: impl Source + 'static) -> Result<MetricsServer> {
    MetricsServer::start(listener, Box::new(WithCertificates(source)))
        .map_err(|error| not_served(&error).into())
}

fn no_client(error: ClusterError) -> Failure {
    Failure::new(error.to_string(), "--metrics-addr", "leave it out").about_flag("metrics-addr")
}

/// What `/ready` needs to know from the thread that runs a node.
#[derive(Default)]
pub(crate) struct Progress {
    /// The store id; 0 until one has been assigned, and before the first update.
    id: AtomicU64,
    has_gateway: AtomicBool,
    lacks_gateway: AtomicBool,
}

impl Progress {
    /// Call it periodically. `gateway`: whether the node's Redis gateway is serving, if it is configured with
    /// one.
    pub(crate) fn update(&self, node: &Node, gateway: Option<bool>) {
        self.has_gateway.store(gateway == Some(true), Ordering::Relaxed);
        self.lacks_gateway.store(gateway == Some(false), Ordering::Relaxed);
        self.id.store(node.id(), Ordering::Release);
    }
}

/// Serves the metrics of `node`.
pub(crate) fn serve_node(listener: Listener, node: &Node, progress: Arc<Progress>) -> Result<MetricsServer> {
    let shows_keys = node.db().options().hot_ring_enabled;
    let view = View::new(&[node.own_address()], 0, Box::new(Vec::new), shows_keys).map_err(no_client)?;
    start(
        listener,
        NodeSource {
            own: Handle::beside_log(node.db().clone()),
            traffic: node.traffic(),
            diagnostics: node.diagnostics(),
            snapshots: node.snapshots().clone(),
            view,
            progress,
            was_ready: AtomicBool::new(false),
        },
    )
}

/// Serves the metrics of the local cluster whose `cluster.json` is in `dir`.
pub(crate) fn serve_cluster(
    listener: Listener,
    dir: &Path,
    addresses: &[String],
    redis: Counters,
    shows_keys: bool,
) -> Result<MetricsServer> {
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let name = dir.display().to_string();
    let view = View::new(addresses, 0, Box::new(move || read_nodes(&dir)), shows_keys).map_err(no_client)?;
    start(listener, ClusterSource { view, dir: name, since: Instant::now(), redis })
}

/// Serves the metrics of `client`, such as that of a Redis gateway, which was started with `addresses`.
pub(crate) fn serve_client(
    listener: Listener,
    client: &Client,
    addresses: &str,
    redis: Counters,
    shows_keys: bool,
) -> Result<MetricsServer> {
    // The client follows the cluster as its nodes are replaced, also while nobody asks for metrics.
    let cluster = client.cluster().clone();
    let known = client.cluster().store_addresses();
    let members = move || cluster.store_addresses().into_iter().map(|at| json!({"addr": at})).collect();
    let view = View::new(&known, client.cluster().id(), Box::new(members), shows_keys).map_err(no_client)?;
    start(listener, ClusterSource { view, dir: addresses.to_owned(), since: Instant::now(), redis })
}

type Later<'a> = Pin<Box<dyn Future<Output = ()> + Send + 'a>>;

/// The metrics source of a node: its own database, plus its view of the cluster.
struct NodeSource {
    own: Handle<nokv_vfs_std::StdFs, BuiltinIndex>,
    traffic: nokv_raftstore::server::Traffic,
    diagnostics: nokv_raftstore::internal::Diagnostics,
    snapshots: Arc<SnapshotCounters>,
    view: View,
    progress: Arc<Progress>,
    /// Whether any survey since the start has found the store ready.
    was_ready: AtomicBool,
}

impl NodeSource {
    fn why_unready_in(&self, survey: &Survey) -> Option<String> {
        let why = match self.progress.id.load(Ordering::Acquire) {
            0 => Some("this node belongs to no cluster yet".to_owned()),
            id => survey.why_unready(id, !self.was_ready.load(Ordering::Relaxed)),
        };
        self.was_ready.fetch_or(why.is_none(), Ordering::Relaxed);
        why
    }

    /// Returns a condition that ends a survey once the store is ready if `may_end`, and otherwise never.
    /// Either way the survey shows whether the store has finished starting.
    fn ends_when_ready(&self, may_end: bool) -> impl Fn(&Survey) -> bool + Send {
        move |survey| self.why_unready_in(survey).is_none() && may_end
    }
}

impl Source for NodeSource {
    fn refresh(&self, need: Need) -> Later<'_> {
        match need {
            Need::Health => Box::pin(async {
                let readiness = tokio::time::timeout(
                    GLANCE,
                    self.view.refresh_until(Need::Health, self.ends_when_ready(true)),
                );
                // After a timeout, the last verdict on readiness stands.
                let _ = futures_util::future::join(self.view.glance(), readiness).await;
            }),
            Need::Ready => Box::pin(self.view.refresh_until(need, self.ends_when_ready(true))),
            Need::Metrics => Box::pin(self.view.refresh_until(need, self.ends_when_ready(false))),
            Need::More => Box::pin(self.view.refresh_with_vars(need, self.ends_when_ready(false))),
        }
    }

    fn cluster(&self) -> Option<Json> {
        Some(self.view.summary())
    }

    fn conditions(&self) -> Vec<Condition> {
        let unready = |name, cause: String, action| Condition::new(name, Severity::Unready, cause, action);
        // Established connections outlast the node certificate, so a gateway keeps working. All nodes usually
        // expire at once, and must not take their gateways out of service.
        let has_gateway = self.progress.has_gateway.load(Ordering::Relaxed);
        let expired = nokv_net::expiry::seconds_left()
            .into_iter()
            .find(|(role, left)| *role == "node" && *left < 0 && !has_gateway);
        let expired = expired.and_then(|(role, left)| nokv_net::expiry::warning(role, left));
        let membership = self.view.last_report().and_then(|report| {
            let action = report.0.outage().map(|outage| outage.action);
            let action = action.as_deref().unwrap_or("run nokv cluster status");
            Some(Condition::new("membership", Severity::Unready, self.why_unready_in(&report.0)?, action))
        });
        let lacks_gateway = self.progress.lacks_gateway.load(Ordering::Relaxed);
        let mut all = self.own.conditions();
        all.extend(expired.map(|cause| unready("connections", cause, "renew it")));
        all.extend(self.view.unfinished_restore());
        all.extend(membership);
        all.extend(lacks_gateway.then(|| {
            unready("gateway", "the Redis gateway of this node is not serving".to_owned(), "see the log")
        }));
        all.extend(self.view.backup_warnings());
        all
    }

    fn stats(&self) -> Option<Json> {
        let mut stats = self.own.stats()?;
        stats["transport"] = json!(self.traffic.snapshot());
        Some(stats)
    }

    fn health(&self) -> Json {
        let mut health = self.own.health();
        // Regions refuse new data long before the engine would.
        if self.view.last_report().is_some_and(|report| report.0.full_regions() > 0) {
            health["writable"] = false.into();
        }
        health
    }

    fn process(&self) -> Json {
        self.own.process()
    }

    fn add_metrics(&self, text: &mut String) {
        self.view.add_metrics(text);
        self.own.add_metrics(text);
        diagnostics::render(&self.diagnostics, text);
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
        let own = OwnNode {
            id: self.progress.id.load(Ordering::Acquire),
            hot: self.own.stats().map(|stats| hot(&stats)),
        };
        self.own.more().into_iter().chain(self.view.vars(Some(own))).collect()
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
        match need {
            Need::Health => Box::pin(self.view.refresh_with_vars(need, Survey::is_available)),
            Need::Ready => Box::pin(self.view.refresh_until(need, |survey| {
                survey.is_available() || survey.regions.iter().any(|view| view.leader.is_none())
            })),
            Need::Metrics | Need::More => Box::pin(self.view.refresh_with_vars(need, |_| false)),
        }
    }

    /// None fails `/live`: a restart of a client repairs nothing in its cluster.
    fn conditions(&self) -> Vec<Condition> {
        let Some(report) = self.view.last_report() else { return Vec::new() };
        let own = report.0.outage().into_iter().chain(self.view.unfinished_restore());
        own.chain(report.0.conditions_for_client()).chain(self.view.backup_warnings()).collect()
    }

    fn add_metrics(&self, text: &mut String) {
        self.view.add_metrics(text);
        render_redis(text, (self.redis)().as_deref());
    }

    /// Only the Redis counters: this process has no database.
    fn stats(&self) -> Option<Json> {
        Some((self.redis)().map_or_else(|| json!({}), |redis| json!({"redis": redis.counts()})))
    }

    fn health(&self) -> Json {
        let (cause, transient_error) = self.view.problem();
        json!({"writable": cause.is_none(), "cause": cause, "hindrance": transient_error, "closed": false, "read_only": false})
    }

    fn process(&self) -> Json {
        process(&self.dir, self.since)
    }

    fn more(&self) -> Vec<(&'static str, Json)> {
        let redis = (self.redis)()
            .map(|redis| (REDIS_KEY, nokv_metrics::internal::redis_json(&*redis, self.view.shows_keys)));
        redis.into_iter().chain(self.view.vars(None)).collect()
    }
}
