//! The cluster as a process with a metrics endpoint sees it: for the web page, the health endpoints and the
//! metrics.
//!
//! Used by [`super::page`]. The nodes are asked only when an HTTP request needs the data. A node that does
//! not respond within [`NODE_TIMEOUT_MS`] counts as down. Concurrent requests for one endpoint share a
//! survey. Different endpoints do not, so that a probe never waits for the longer survey of a scrape.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use nokv_client::{Client, ClusterError, ClusterOptions, Wire, space};
use nokv_core::formats::redis::FAMILY_KEYS;
use nokv_core::formats::shown::Shown;
use nokv_db::internal::conditions::Condition;
use nokv_db::stats::HotKeyStat;
use nokv_metrics::internal::{BACKUP_KEY, Need, conditions_json};
use nokv_metrics::{CLUSTER_KEY, HEALTH_KEY, STATS_KEY};
use nokv_node::internal::survey::{RegionView, StoreView, Survey, Surveyor, restore_condition};
use parking_lot::Mutex;
use serde_json::{Value as Json, json};

use super::metrics;
use super::report::activity::recent_json;
use super::report::{Report, state};
use crate::commands::monitor::remote::Endpoint;

mod shared;

use shared::Shared;

/// A node that does not respond within this time counts as down.
const NODE_TIMEOUT_MS: u64 = 1_000;
const RESTORE_CHECK_MS: u64 = 300;
/// The time that a node's `/health` spends on other nodes at most: half of the default timeout of a
/// Kubernetes probe.
pub(super) const GLANCE: Duration = Duration::from_millis(500);

/// Lists nodes in the format of `cluster.json`: `addr`, and optionally `id`, `pid`, `workdir` and `metrics`.
/// They are asked besides those that the cluster names, and the page shows their other keys.
type Members = Box<dyn Fn() -> Vec<Json> + Send + Sync>;

/// What only the process of a node knows about it.
pub(crate) struct OwnNode {
    /// 0 until it has joined a cluster.
    pub id: u64,
    /// The result of [`hot`].
    pub hot: Option<Json>,
}

/// A cluster and the result of its last survey.
pub(crate) struct View {
    surveyor: Surveyor<Wire>,
    /// Owns the thread that drives the surveyor's connections.
    client: Client,
    /// As of the last answer.
    is_restoring: Mutex<bool>,
    restore_checks: Shared<()>,
    members: Members,
    /// Whether the operator has asked for keys with `hot_ring_enabled`. The endpoint has no credentials.
    pub(super) shows_keys: bool,
    /// The surveys of each [`Need`].
    surveys: [Shared<Arc<Report>>; 4],
    glances: Shared<Json>,
    report: Mutex<Option<Arc<Report>>>,
    /// The result of the last [`View::glance`].
    summary: Mutex<Json>,
    /// From the last survey of any kind that found a leader of the control region.
    backup_warnings: Mutex<Vec<Condition>>,
    /// From the same survey: the age of the last moment that a `backup --follow` had stored, and when that was.
    backup_age: Mutex<Option<(Duration, Instant)>>,
    /// The `/debug/vars` of each node whose metrics address is known.
    vars: Mutex<BTreeMap<u64, Json>>,
}

/// Adds a cluster's key to `entry`, in the form of a standalone server's hot keys.
fn with_key(mut entry: Json, key: &[u8]) -> Json {
    match key.split_first() {
        Some((first, name)) if space::front::KEYS.key(&[]).is_ok_and(|prefix| prefix[..] == [*first]) => {
            entry["cf"] = FAMILY_KEYS.into();
            entry["key"] = Shown(name).to_string().into();
        }
        _ => entry["key"] = space::describe(key).into(),
    }
    entry
}

/// Returns the `hot` section of a node's statistics, for the web page.
pub(crate) fn hot(stats: &Json) -> Json {
    let mut hot = stats["hot"].clone();
    for list in ["read_keys", "write_keys"] {
        for entry in hot.get_mut(list).and_then(Json::as_array_mut).into_iter().flatten() {
            if let Ok(HotKeyStat { key, count }) = serde_json::from_value(entry.clone()) {
                *entry = with_key(json!({"count": count}), &key);
            }
        }
    }
    hot
}

async fn vars_of(id: u64, address: String) -> Option<(u64, Json)> {
    let asked = Endpoint::alone(&address).vars();
    Some((id, tokio::time::timeout(Duration::from_millis(NODE_TIMEOUT_MS), asked).await.ok()??))
}

fn region_json(view: &RegionView, shows_keys: bool) -> Json {
    let region = &view.region;
    let behind = view.replicas.iter().filter(|replica| view.is_behind(replica));
    let mut shown = json!({
        "id": region.id,
        "nodes": region.peers.iter().map(|peer| peer.store).collect::<Vec<_>>(),
        "leader": view.leader,
        "commands_per_second": view.commands_per_second(),
        "behind": behind.map(|replica| replica.store).collect::<Vec<_>>(),
        "lag": view.lag(),
    });
    if shows_keys {
        shown["start"] = space::describe(&region.start).into();
        shown["end"] = (!region.end.is_empty()).then(|| space::describe(&region.end)).into();
    }
    shown
}

impl View {
    /// `cluster` is the cluster id, or 0 for that of the first of `addresses` to answer.
    pub(crate) fn new(
        addresses: &[String],
        cluster: u64,
        members: Members,
        shows_keys: bool,
    ) -> Result<Self, ClusterError> {
        let client = Client::new(addresses, ClusterOptions { cluster, ..ClusterOptions::default() })?;
        Ok(Self {
            surveyor: Surveyor::new(client.cluster().clone(), NODE_TIMEOUT_MS),
            client,
            is_restoring: Mutex::default(),
            restore_checks: Shared::default(),
            members,
            shows_keys,
            surveys: Default::default(),
            glances: Shared::default(),
            report: Mutex::default(),
            summary: Mutex::default(),
            backup_warnings: Mutex::default(),
            backup_age: Mutex::default(),
            vars: Mutex::default(),
        })
    }

    async fn survey(&self, is_enough: impl Fn(&Survey) -> bool + Send) -> Report {
        let hints =
            (self.members)().iter().filter_map(|member| member["addr"].as_str().map(str::to_owned)).collect();
        let report = Report(self.surveyor.survey_until(hints, is_enough).await);
        report.0.update_backup_warnings(&mut self.backup_warnings.lock());
        if report.0.has_overview {
            *self.backup_age.lock() =
                report.0.backup_age_ms.map(|ms| (Duration::from_millis(ms), Instant::now()));
        }
        report
    }

    /// Takes a new survey, or awaits the one that is running for the same `need`. It ends early once
    /// `is_enough` holds.
    pub(crate) async fn refresh_until(&self, need: Need, is_enough: impl Fn(&Survey) -> bool + Send) {
        let report = self.surveys[need as usize].get(async { Arc::new(self.survey(is_enough).await) });
        let (report, ()) = futures_util::future::join(report, self.look_for_restore(need)).await;
        *self.report.lock() = Some(report);
    }

    /// A region without a leader changes nothing here, and delays the answer only briefly.
    async fn look_for_restore(&self, need: Need) {
        let look = async {
            let cluster = self.client.cluster();
            if let Ok(mark) = cluster
                .until(nokv_client::Net::now_ms(cluster.net()) + RESTORE_CHECK_MS)
                .get(space::RESTORE_MARK)
                .await
            {
                *self.is_restoring.lock() = mark.is_some();
            }
        };
        // Any endpoint can end the condition.
        if need == Need::Ready || self.unfinished_restore().is_some() {
            self.restore_checks.get(look).await;
        }
    }

    /// Says so if the cluster holds only a part of a backup.
    pub(crate) fn unfinished_restore(&self) -> Option<Condition> {
        self.is_restoring.lock().then(restore_condition)
    }

    /// The same, and also fetches the statistics of the nodes whose metrics address is known.
    pub(crate) async fn refresh_with_vars(&self, need: Need, is_enough: impl Fn(&Survey) -> bool + Send) {
        let report = self.surveys[need as usize].get(self.survey_with_vars(is_enough));
        let (report, ()) = futures_util::future::join(report, self.look_for_restore(need)).await;
        *self.report.lock() = Some(report);
    }

    async fn survey_with_vars(&self, is_enough: impl Fn(&Survey) -> bool + Send) -> Arc<Report> {
        let report = self.survey(is_enough).await;
        let mut asked = Vec::new();
        for member in (self.members)() {
            let store = member["id"].as_u64().and_then(|id| report.0.store(id)).filter(|store| store.is_up());
            asked.extend(
                store.zip(member["metrics"].as_str()).map(|(store, at)| vars_of(store.id(), at.to_owned())),
            );
        }
        let vars = join_all(asked).await.into_iter().flatten().collect();
        *self.vars.lock() = vars;
        Arc::new(report)
    }

    /// Updates [`View::summary`] within [`GLANCE`], so that a node that hangs cannot fail the health checks
    /// of others.
    pub(crate) async fn glance(&self) {
        let summarize = async {
            let report = tokio::time::timeout(GLANCE, self.survey(Survey::is_available)).await;
            report.map_or(Json::Null, |report| {
                let cause = report.0.why_unavailable();
                json!({"available": cause.is_none(), "cause": cause, "down": report.0.down(), "warnings": report.0.warnings()})
            })
        };
        let summary = self.glances.get(summarize).await;
        *self.summary.lock() = summary;
    }

    /// Whether all keys can be written, and which nodes are down. `null` if the nodes took too long to
    /// answer.
    pub(crate) fn summary(&self) -> Json {
        self.summary.lock().clone()
    }

    /// Describes each `backup --follow` that was last known to have stopped.
    pub(crate) fn backup_warnings(&self) -> Vec<Condition> {
        self.backup_warnings.lock().clone()
    }

    /// The last survey.
    pub(crate) fn report(&self) -> Arc<Report> {
        self.last_report().unwrap_or_default()
    }

    /// `None` before the first survey.
    pub(crate) fn last_report(&self) -> Option<Arc<Report>> {
        self.report.lock().clone()
    }

    /// Appends the cluster metrics from the last survey.
    pub(crate) fn add_metrics(&self, text: &mut String) {
        let report = self.report();
        metrics::render(&report.0, text);
        if self.shows_keys {
            metrics::render_keys(&report.0, text);
        }
    }

    fn node_json(&self, survey: &Survey, store: &StoreView, members: &[Json]) -> Json {
        let id = store.id();
        let ids = |is_listed: &dyn Fn(&RegionView) -> bool| {
            let regions = survey.regions.iter().filter(|view| is_listed(view));
            store.is_up().then(|| regions.map(|view| view.region.id).collect::<Vec<_>>())
        };
        let vars = self.vars.lock().get(&id).cloned();
        let mut shown = members.iter().find(|member| member["id"] == id).cloned().unwrap_or_default();
        shown["id"] = id.into();
        shown["addr"] = store.info.address.clone().into();
        shown["is_up"] = store.is_up().into();
        shown["why_down"] = store.why_down.clone().into();
        shown["state"] = state(store).into();
        shown["regions"] = ids(&|view| view.replica_on(id).is_some()).into();
        shown["leads"] = ids(&|view| view.leader == Some(id)).into();
        shown["behind"] = (store.totals.voters_behind + store.totals.learners_behind).into();
        shown["recent"] = recent_json(store);
        shown["hot"] = vars.as_ref().map(|vars| hot(&vars[STATS_KEY])).into();
        shown["vars"] = vars.into();
        shown
    }

    /// Returns the cluster's keys of `/debug/vars`. During an outage, the backup has its last known state.
    pub(crate) fn vars(&self, own: Option<OwnNode>) -> impl Iterator<Item = (&'static str, Json)> {
        let mut cluster = self.to_json();
        if let Some(OwnNode { id, hot }) = own {
            cluster["own_node"] = id.into();
            cluster["hot"] = hot.into();
        }
        let status = if self.backup_warnings().is_empty() { "ok" } else { "err" };
        let age = self.backup_age.lock().map(|(age, at)| age + at.elapsed());
        let backup = age.map(|age| json!({"status": status, "age_seconds": age.as_secs()}));
        [(CLUSTER_KEY, cluster)].into_iter().chain(backup.map(|backup| (BACKUP_KEY, backup)))
    }

    fn to_json(&self) -> Json {
        let report = self.report();
        let members = (self.members)();
        let survey = &report.0;
        let busy_keys = survey
            .busy_keys()
            .into_iter()
            .map(|busy| with_key(json!({"region": busy.region, "per_second": busy.per_second}), &busy.key));
        json!({
            "regions": survey.regions.iter().map(|view| region_json(view, self.shows_keys)).collect::<Vec<_>>(),
            "nodes": survey.members().filter(|store| store.id() != 0).map(|store| self.node_json(survey, store, &members)).collect::<Vec<_>>(),
            "busy_keys": self.shows_keys.then(|| busy_keys.collect::<Json>()),
            "unavailable": survey.why_unavailable(),
            "outage": conditions_json(survey.outage().as_slice())[0],
            "implied": survey.implied_by_outage(),
            "knows_backups": survey.has_overview,
            "troubles": survey.problems(),
            "conditions": conditions_json(&survey.conditions()),
            "tolerated_failures": survey.tolerated_failures(),
            "may_stop": survey.may_stop(),
        })
    }

    /// Returns why some or all keys cannot be written, and any other problem such as a node that is down.
    pub(crate) fn problem(&self) -> (Option<String>, Option<String>) {
        let report = self.report();
        let own = self.vars.lock().iter().find_map(|(id, vars)| {
            let health = &vars[HEALTH_KEY];
            let cause = health["cause"].as_str().or_else(|| health["hindrance"].as_str())?;
            Some(format!("node {id}: {cause}"))
        });
        (report.0.why_unavailable(), report.0.down_text().or(own))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hot_names_the_keys_of_every_family() {
        let key = |key: &str, count: u32| json!({"key": key, "count": count});
        let keys = [key("\u{1}a", 5), key("\u{2}a", 2)];
        let shown = hot(&json!({"hot": {"read_keys": keys, "read_ring": {"nodes": 3}}}));
        assert_eq!(
            shown,
            json!({"read_keys": [key("a", 5), key("family 1: a", 2)], "read_ring": {"nodes": 3}})
        );
    }
}
