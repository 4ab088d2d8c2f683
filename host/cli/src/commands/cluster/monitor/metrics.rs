//! Cluster-wide Prometheus metrics, rendered from a [`Survey`].
//!
//! Nodes, Redis gateways and `nokv cluster` all export the same values, as far as they reach the same nodes.

use std::cmp::Reverse;

use nokv_client::{Sickness as DiskHealth, StoreState};
use nokv_metrics::internal::gauge;
use nokv_node::internal::survey::{StoreView, Survey};

use super::table::boundary;

/// Name, HELP text and value of a metric about the whole cluster.
type ClusterMetric = (&'static str, &'static str, fn(&Survey) -> usize);
/// Name, HELP text and value of a per-store metric.
type StoreMetric = (&'static str, &'static str, fn(&StoreView) -> f64);

/// The number of regions whose load is exported. All regions would make too many time series.
const BUSIEST_REGIONS: usize = 10;

const CLUSTER_METRICS: [ClusterMetric; 8] = [
    ("nokv_cluster_available", "1 if every key belongs to a region that accepts new data.", |survey| {
        usize::from(survey.accepts_data())
    }),
    (
        "nokv_cluster_full_regions",
        "Regions that refuse new data because disks are full.",
        Survey::full_regions,
    ),
    (
        "nokv_cluster_stopped_backups",
        "Runs of backup --follow that have stopped in the last week.",
        |survey| survey.stopped_followers_ms.len(),
    ),
    (
        "nokv_cluster_tolerated_failures",
        "How many more nodes may fail without an outage. Only voters that have caught up count.",
        Survey::tolerated_failures,
    ),
    ("nokv_cluster_stores", "Nodes in the cluster, including removed ones.", |survey| survey.stores.len()),
    ("nokv_cluster_regions", "Regions in the cluster.", |survey| survey.regions.len()),
    (
        "nokv_cluster_leaderless_regions",
        "Regions without a leader; their keys cannot be written.",
        |survey| survey.regions.iter().filter(|view| view.leader.is_none()).count(),
    ),
    (
        "nokv_cluster_short_regions",
        "Under-replicated regions: fewer voters than required, not counting those on removed nodes.",
        Survey::under_replicated_regions,
    ),
];

const STORE_METRICS: [StoreMetric; 12] = [
    (
        "nokv_cluster_store_clock_skew_seconds",
        "Offset of the node's wall clock from that of the majority; 0 if less than one second.",
        |store| store.clock_skew_ms as f64 / 1000.0,
    ),
    ("nokv_cluster_store_sick", "1 if the node is degraded: its disk is slow, stalled or full.", |store| {
        flag(store.sick != DiskHealth::Well)
    }),
    ("nokv_cluster_store_free_bytes", "Free disk space of the node; NaN if unknown.", |store| {
        store.free_bytes.map_or(f64::NAN, |bytes| bytes as f64)
    }),
    ("nokv_cluster_store_low_space", "1 if less than four times the node's reserve is free.", |store| {
        flag(store.is_low_on_space())
    }),
    ("nokv_cluster_store_good", "1 if the node is in service, 0 if it is draining or removed.", |store| {
        flag(store.state == StoreState::Good)
    }),
    ("nokv_cluster_store_replicas", "Region replicas on the node.", |store| store.totals.replicas as f64),
    ("nokv_cluster_store_leaders", "Region leaders on the node.", |store| store.totals.leads as f64),
    ("nokv_cluster_store_bytes", "Approximate size of the replicas on the node.", |store| {
        store.totals.bytes as f64
    }),
    (
        "nokv_cluster_store_silent_seconds",
        "Time since another node last heard from the node; nodes send a heartbeat every second. NaN if unknown.",
        |store| store.silent_ms.map_or(f64::NAN, |ms| ms as f64 / 1000.0),
    ),
    (
        "nokv_cluster_store_behind_voters",
        "Voters on the node that are more than about a second behind their leader, or do not follow it.",
        |store| store.totals.voters_behind as f64,
    ),
    (
        "nokv_cluster_store_lag_entries",
        "Committed Raft entries that the node's slowest replica has yet to apply; 0 if all have caught up.",
        |store| store.totals.lag as f64,
    ),
    ("nokv_cluster_store_commands_per_second", "Commands that the node's replicas serve.", |store| {
        store.totals.commands_per_second as f64
    }),
];

fn flag(is_set: bool) -> f64 {
    f64::from(u8::from(is_set))
}

/// Appends the metrics to `text`.
pub(crate) fn render(survey: &Survey, text: &mut String) {
    let by_store = |number: &dyn Fn(&StoreView) -> f64| -> Vec<(u64, f64)> {
        survey.stores.iter().map(|store| (store.id(), number(store))).collect()
    };
    let is_up = survey.control_leader().is_some();
    gauge(
        text,
        "nokv_cluster_control_up",
        "1 if the control region has a leader. While 0, the other cluster metrics are absent, except for whether each node is up. All nodes export the same cluster metrics.",
        "",
        &[(0, flag(is_up))],
    );
    let answers = by_store(&|store| flag(store.is_up()));
    gauge(text, "nokv_cluster_store_up", "1 if the node answers this process.", "store", &answers);

    // A process that is cut off would otherwise add its wrong view to the aggregate of all.
    if !is_up {
        return;
    }

    if let Some(ms) = survey.backup_age_ms {
        let help = "Age of the last moment that a backup --follow has reported as stored.";
        gauge(text, "nokv_backup_age_seconds", help, "", &[(0, ms as f64 / 1000.0)]);
    }
    for (name, help, number) in CLUSTER_METRICS {
        gauge(text, name, help, "", &[(0, number(survey) as f64)]);
    }
    for (name, help, number) in STORE_METRICS {
        gauge(text, name, help, "store", &by_store(&number));
    }

    let may_stop = survey.may_stop();
    let may_stop = by_store(&|store| flag(may_stop.contains(&store.id())));
    gauge(
        text,
        "nokv_cluster_store_may_stop",
        "1 if stopping the node now causes no outage.",
        "store",
        &may_stop,
    );

    let mut loads: Vec<(u64, u64)> =
        survey.regions.iter().map(|view| (view.region.id, view.commands_per_second())).collect();
    loads.sort_by_key(|(_, rate)| Reverse(*rate));
    let busiest: Vec<(u64, f64)> =
        loads.iter().take(BUSIEST_REGIONS).map(|(id, rate)| (*id, *rate as f64)).collect();
    let help = "Commands that the region serves, for the ten busiest regions.";
    gauge(text, "nokv_cluster_region_commands_per_second", help, "region", &busiest);
}

/// Appends the metrics that name keys.
pub(crate) fn render_keys(survey: &Survey, text: &mut String) {
    if survey.control_leader().is_none() {
        return;
    }
    let keys = survey.busy_keys().into_iter().map(|busy| (boundary(&busy.key), busy.per_second as f64));
    let help = "An estimate of the accesses to the key, for up to ten keys with at least five per second; only with hot_ring_enabled.";
    gauge(text, "nokv_cluster_key_accesses_per_second", help, "key", &keys.collect::<Vec<_>>());
}
