//! Cluster-wide Prometheus metrics, rendered from an [`Overview`].
//!
//! Nodes, Redis gateways and `nokv cluster` all export the same values, which come from the leader of the control
//! region.

use nokv_client::StoreState;
use nokv_proto::v1::StoreOverview;

use super::overview::{Overview, disk_problem, free, id_of};
use crate::metrics::prometheus::gauge;

/// Name, HELP text and value of a metric about the whole cluster.
type ClusterMetric = (&'static str, &'static str, fn(&Overview) -> usize);
/// Name, HELP text and value of a per-store metric.
type StoreMetric = (&'static str, &'static str, fn(&StoreOverview) -> f64);

const CLUSTER_METRICS: [ClusterMetric; 5] = [
    ("nokv_cluster_available", "1 if every key belongs to a region that has a leader.", |overview| {
        usize::from(overview.covers_all_keys() && overview.regions_without_leader() == 0)
    }),
    ("nokv_cluster_stores", "Stores in the cluster, including removed ones.", |overview| {
        overview.0.stores.len()
    }),
    ("nokv_cluster_regions", "Regions in the cluster.", |overview| overview.0.regions.len()),
    (
        "nokv_cluster_leaderless_regions",
        "Regions without a leader; their keys cannot be written.",
        Overview::regions_without_leader,
    ),
    (
        "nokv_cluster_short_regions",
        "Under-replicated regions: fewer voters than required, not counting those on removed stores.",
        Overview::under_replicated_regions,
    ),
];

const STORE_METRICS: [StoreMetric; 8] = [
    (
        "nokv_cluster_store_clock_skew_seconds",
        "Offset of the store's wall clock from that of the majority; 0 if less than one second.",
        |store| store.clock_skew_ms as f64 / 1000.0,
    ),
    ("nokv_cluster_store_sick", "1 if the store is degraded: its disk is slow, stalled or full.", |store| {
        f64::from(u8::from(disk_problem(store).is_some()))
    }),
    ("nokv_cluster_store_free_bytes", "Free disk space of the store; NaN if unknown.", |store| {
        free(store).map_or(f64::NAN, |bytes| bytes as f64)
    }),
    ("nokv_cluster_store_good", "1 if the store is in service, 0 if it is draining or removed.", |store| {
        f64::from(u8::from(store.state() == StoreState::Good))
    }),
    ("nokv_cluster_store_replicas", "Region replicas on the store.", |store| store.replicas as f64),
    ("nokv_cluster_store_leaders", "Region leaders on the store.", |store| store.led as f64),
    ("nokv_cluster_store_bytes", "Approximate size of the replicas on the store.", |store| {
        store.bytes as f64
    }),
    (
        "nokv_cluster_store_silent_seconds",
        "Time since the last store heartbeat; stores send one per second.",
        |store| store.silent_ms as f64 / 1000.0,
    ),
];

/// Appends the metrics to `text`. `overview` is `None` if the control region did not respond.
pub(super) fn render(overview: Option<&Overview>, text: &mut String) {
    let is_up = f64::from(u8::from(overview.is_some()));
    gauge(
        text,
        "nokv_cluster_control_up",
        "1 if the leader of the control region responds. While 0, the other cluster metrics are absent. All nodes export the same cluster metrics.",
        "",
        &[(0, is_up)],
    );
    let Some(overview) = overview else { return };
    for (name, help, number) in CLUSTER_METRICS {
        gauge(text, name, help, "", &[(0, number(overview) as f64)]);
    }
    for (name, help, number) in STORE_METRICS {
        let samples: Vec<(u64, f64)> =
            overview.0.stores.iter().map(|store| (id_of(store), number(store))).collect();
        gauge(text, name, help, "store", &samples);
    }
}

#[cfg(test)]
mod tests {
    use nokv_client::{OverviewAnswer, StoreInfo};

    use super::*;

    #[test]
    fn every_metric_is_exported_with_help() {
        let info = StoreInfo { id: 7, ..StoreInfo::default() };
        let store = StoreOverview { store: Some(info), led: 3, silent_ms: 1500, ..StoreOverview::default() };
        let mut text = String::new();
        render(
            Some(&Overview(OverviewAnswer { stores: vec![store], ..OverviewAnswer::default() })),
            &mut text,
        );
        for line in [
            "nokv_cluster_stores 1",
            "nokv_cluster_store_good{store=\"7\"} 1",
            "nokv_cluster_store_leaders{store=\"7\"} 3",
            "nokv_cluster_store_silent_seconds{store=\"7\"} 1.5",
        ] {
            assert!(text.lines().any(|l| l == line), "{line}\n{text}");
        }
        for name in
            text.lines().filter(|line| !line.starts_with('#')).filter_map(|l| l.split([' ', '{']).next())
        {
            let help = text.lines().find_map(|line| line.strip_prefix(&format!("# HELP {name} ")));
            assert!(help.is_some_and(|help| !help.trim().is_empty()), "{name} has no HELP line");
        }
    }
}
