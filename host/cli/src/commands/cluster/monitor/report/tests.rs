use nokv_client::StoreInfo;
use nokv_node::internal::survey::{ReplicaView, Totals};
use nokv_proto::v1::{CertificateExpiry, Diagnostics, Region};

use super::*;
use crate::commands::cluster::monitor::metrics;

fn store(id: u64) -> StoreView {
    StoreView {
        info: StoreInfo { id, address: format!("10.0.0.{id}:20160"), ..StoreInfo::default() },
        silent_ms: Some(300),
        totals: Totals { replicas: 2, leads: 1, bytes: 3 << 20, ..Totals::default() },
        ..StoreView::default()
    }
}

/// A healthy region that the first of `stores` leads.
fn region(id: u64, (start, end): (&[u8], &[u8]), stores: &[u64]) -> RegionView {
    let replica = |store: &u64| ReplicaView {
        store: *store,
        votes: [true, false],
        is_up: true,
        has_log: true,
        is_caught_up: true,
        ..ReplicaView::default()
    };
    RegionView {
        region: Region { id, start: start.to_vec().into(), end: end.to_vec().into(), ..Region::default() },
        leader: stores.first().copied(),
        replicas: stores.iter().map(replica).collect(),
        bytes: 1536,
        ..RegionView::default()
    }
}

/// Three stores with everything, and a fourth one without.
fn four() -> Report {
    let regions = vec![
        region(1, (b"\0", b"\x01"), &[3, 1, 2]),
        region(2, (b"\x01", b"\x01m\n"), &[3, 1, 2]),
        region(1000, (b"\x01m\n", b""), &[1, 2, 3]),
    ];
    let mut stores: Vec<StoreView> = (1..=4).map(store).collect();
    stores[3].totals = Totals::default();
    Report(Survey { cluster: 7, stores, regions, replicas: 3, ..Survey::default() })
}

fn stop(report: &mut Report, id: u64) {
    report.0.stores[id as usize - 1].why_down = Some("refused".to_owned());
    for replica in report.0.regions.iter_mut().flat_map(|view| &mut view.replicas).filter(|r| r.store == id) {
        *replica = ReplicaView { store: id, votes: replica.votes, ..ReplicaView::default() };
    }
}

fn text(print: impl Fn(&mut dyn Write) -> io::Result<()>) -> String {
    let mut out = Vec::new();
    print(&mut out).expect("memory takes it");
    String::from_utf8(out).expect("text")
}

#[test]
fn tables_are_aligned_and_keys_escaped() {
    let mut report = four();
    assert_eq!(
        text(|out| report.status(out)),
        "4 nodes, 3 regions with 3 replicas each, 4.50 KiB
1 more node may fail; any one of nodes 1, 2, 3, 4 may be stopped now
all is well
"
    );
    report.0.regions[2].replicas[0].commands_per_second = 250;
    (report.0.regions[1].replicas[2].is_caught_up, report.0.regions[1].replicas[2].lag) = (false, 40);
    assert_eq!(
        text(|out| report.regions(out)),
        "region  start    end      size  leader  stores  cmd/s  lag  note
     1  control  -    1.50 KiB       3  3,1,2       0    0
     2  -        m\\n  1.50 KiB       3  3,1,2       0   40  behind: 2
  1000  m\\n      -    1.50 KiB       1  1,2,3     250    0
"
    );
    assert!(text(|out| report.busiest(1, out)).lines().nth(1).is_some_and(|line| line.contains("1000")));
    assert_eq!(
        text(|out| report.stores(out)).lines().take(2).collect::<Vec<_>>(),
        [
            "store  address         zone  state  replicas  leads      size    heard  free  note",
            "    1  10.0.0.1:20160  -     good          2      1  3.00 MiB  0 s ago  -",
        ]
    );
    let regions = report.regions_json();
    assert_eq!(
        regions["regions"][1],
        json!({"id": 2, "start": "", "end": "m\\n", "bytes": 1536, "leader": 3, "stores": [3, 1, 2],
               "down": [], "behind": [2], "lag": 40, "commands_per_second": 0})
    );
    assert_eq!(regions["regions"][2]["end"], Json::Null);
    assert_eq!((report.0.tolerated_failures(), report.0.may_stop()), (0, vec![2, 4]));
}

#[test]
fn status_shows_what_a_lagging_store_has_yet_to_receive() {
    let mut report = four();
    let replica = &mut report.0.regions[1].replicas[2];
    (replica.is_caught_up, replica.needs_snapshot, replica.missing_log_bytes) = (false, true, 3 << 20);
    report.0.stores[1].totals.voters_behind = 1;
    assert_eq!(
        report.problems()[0],
        "node 2 at 10.0.0.2:20160 has not caught up in 1 region; it needs 1 snapshot of 1.50 KiB and 3.00 MiB of log"
    );
}

#[test]
fn troubles_name_what_is_missing() {
    let mut report = four();
    stop(&mut report, 2);
    assert!(report.problems()[0].contains("last heard of at least 0 s ago"));
    report.0.stores[0].met.push(2);
    assert_eq!(
        text(|out| report.status(out)),
        "4 nodes (1 down), 3 regions with 3 replicas each, 4.50 KiB
0 more nodes may fail; only node 4 may be stopped now
node 2 at 10.0.0.2:20160 does not answer, and was last heard of 0 s ago: refused
"
    );
    assert_eq!(report.stores_json()["stores"][1]["state"], "down");
    report.0.stores[1].state = StoreState::Gone;
    assert_eq!(report.problems().last().map(String::as_str), Some("3 regions with too few replicas"));

    let mut report = four();
    stop(&mut report, 4);
    report.0.stores[3].state = StoreState::Leaving;
    assert_eq!((report.problems().len(), &report.status_json()["stores"]), (0, &json!(3)), "it was drained");
    report.0.regions[1].leader = None;
    assert_eq!(report.problems(), ["1 region without a leader"]);
    report.0.regions.remove(1);
    assert_eq!(report.problems(), ["some regions were not heard of yet"]);
    assert_eq!((report.0.tolerated_failures(), report.0.may_stop()), (0, vec![]));
    [1, 2].into_iter().for_each(|id| stop(&mut report, id));
    let why = report.why_unavailable();
    assert_eq!(why.as_deref(), Some("the control region has no majority: nodes 1, 2 are down"));
}

#[test]
fn a_store_that_is_stopping_or_takes_no_writes_does_not_count() {
    let tolerance = |report: &Report| (report.0.tolerated_failures(), report.0.may_stop());
    let mut report = four();
    for (sick, expected) in [
        (Sickness::Slow, (1, vec![1, 2, 3, 4])),
        (Sickness::Stalled, (0, vec![2, 4])),
        (Sickness::Exhausted, (0, vec![2, 4])),
    ] {
        report.0.stores[1].sick = sick;
        assert_eq!(tolerance(&report), expected, "{sick:?}");
    }
    let mut report = four();
    (report.0.stores[1].is_stopping, report.0.stores[3].is_stopping) = (true, true);
    report.0.stores[3].state = StoreState::Leaving;
    assert_eq!(report.problems(), ["node 2 at 10.0.0.2:20160 is shutting down"], "node 4 was drained");
    assert_eq!(tolerance(&report), (0, vec![2, 4]));
}

#[test]
fn full_disks_are_unavailable_once_clients_are_refused() {
    let mut report = four();
    report.0.stores[0].sick = Sickness::Full;
    assert_eq!(report.why_unavailable(), None);
    report.0.stores[1].sick = Sickness::Exhausted;
    assert_eq!(report.why_unavailable().as_deref(), Some("full disks refuse new data in 2 regions"));
    assert_eq!(report.status_json()["available"], false);
    let mut text = String::new();
    metrics::render(&report.0, &mut text);
    assert!(
        text.contains("\nnokv_cluster_available 0\n") && text.contains("\nnokv_cluster_full_regions 2\n")
    );
}

#[test]
fn warnings_come_before_problems() {
    let with_certificate = |seconds_left| {
        let certificates = vec![CertificateExpiry { role: "Redis".to_owned(), seconds_left }];
        Some(Diagnostics { certificates, ..Diagnostics::default() })
    };
    let mut report = four();
    report.0.stores[0].recent = with_certificate(60);
    (report.0.stores[1].free_bytes, report.0.stores[1].reserve_bytes) = (Some(3 << 20), 1536 << 10);
    report.0.stopped_followers_ms = vec![30_000];
    assert_eq!(
        report.warnings(),
        [
            "node 1 at 10.0.0.1:20160: the Redis certificate expires within an hour",
            "node 2 at 10.0.0.2:20160 is low on disk space: 3.00 MiB free, and full below 1.50 MiB",
            "a backup --follow has stopped: its last stored change is 30 s old",
        ]
    );
    assert!(report.problems().is_empty() && !text(|out| report.status(out)).contains("all is well"));
    report.0.stores[0].recent = with_certificate(-1);
    assert_eq!(
        report.problems(),
        ["node 1 at 10.0.0.1:20160 refuses connections: the Redis certificate has expired"]
    );
}

#[test]
fn a_joint_configuration_needs_both_majorities() {
    let mut report = four();
    // Node 4 replaces node 2, and has not caught up.
    let mut view = region(2, (b"\x01", b"\x01m\n"), &[3, 1, 2, 4]);
    for (replica, votes) in
        view.replicas.iter_mut().zip([[true, true], [true, true], [false, true], [true, false]])
    {
        (replica.votes, replica.is_caught_up) = (votes, replica.store != 4);
    }
    report.0.regions[1] = view;
    assert_eq!((report.0.tolerated_failures(), report.0.may_stop()), (0, vec![2, 4]));
}

#[test]
fn status_counts_voters_and_names_the_store_that_must_not_fail() {
    let mut report = four();
    report.0.stores.truncate(2);
    report.0.regions = vec![region(1, (b"\0", b"\x01"), &[1, 2]), region(2, (b"\x01", b""), &[1, 2])];
    assert_eq!(report.caveats(), ["2 regions with two voters: both must run"]);
    report.0.regions.iter_mut().for_each(|view| view.replicas[1].votes = [false; 2]);
    assert_eq!(
        text(|out| report.status(out)),
        "2 nodes, 2 regions with 1 replica each, 3.00 KiB
0 more nodes may fail; only node 2 may be stopped now
the cluster depends on node 1: the learners on node 2 get a vote when three nodes can hold a region
all is well
"
    );
    assert_eq!(report.status_json()["voters"], 1);
    assert_eq!(report.regions_json()["regions"][1]["learners"], json!([2]));
    stop(&mut report, 2);
    assert_eq!(report.why_unavailable(), None, "a learner is not needed");
}

#[test]
fn every_metric_is_exported_with_help() {
    let mut report = four();
    report.0.regions[2].replicas[0].commands_per_second = 250;
    stop(&mut report, 2);
    let mut text = String::new();
    metrics::render(&report.0, &mut text);
    for line in [
        "nokv_cluster_stores 4",
        "nokv_cluster_tolerated_failures 0",
        "nokv_cluster_store_up{store=\"2\"} 0",
        "nokv_cluster_store_may_stop{store=\"1\"} 0",
        "nokv_cluster_store_may_stop{store=\"4\"} 1",
        "nokv_cluster_store_leaders{store=\"1\"} 1",
        "nokv_cluster_store_silent_seconds{store=\"1\"} 0.3",
        "nokv_cluster_region_commands_per_second{region=\"1000\"} 250",
    ] {
        assert!(text.lines().any(|l| l == line), "{line}\n{text}");
    }
    for name in text.lines().filter(|line| !line.starts_with('#')).filter_map(|l| l.split([' ', '{']).next())
    {
        let help = text.lines().find_map(|line| line.strip_prefix(&format!("# HELP {name} ")));
        assert!(help.is_some_and(|help| !help.trim().is_empty()), "{name} has no HELP line");
    }
}

#[test]
fn update_backup_warnings_keeps_a_warning_until_the_scheduler_answers() {
    let mut known = Vec::new();
    for (has_overview, stopped_followers_ms, count) in
        [(true, vec![30_000], 1), (false, vec![], 1), (true, vec![], 0)]
    {
        Report(Survey { has_overview, stopped_followers_ms, ..Survey::default() })
            .update_backup_warnings(&mut known);
        assert_eq!(known.len(), count);
    }
}

#[test]
fn a_majority_in_one_of_three_zones_is_a_warning() {
    for (zones, count) in [("aabc", 1), ("abca", 0), ("aabb", 0)] {
        let mut report = four();
        report.0.stores.iter_mut().zip(zones.chars()).for_each(|(store, zone)| store.info.zone = zone.into());
        assert_eq!(report.warnings(), vec!["3 regions with a majority in one zone"; count]);
    }
}

#[test]
fn a_lost_data_region_leaves_its_surviving_node_ready() {
    let mut report = four();
    report.0.regions[2] = RegionView { leader: None, ..region(1000, (b"\x01m\n", b""), &[1, 2, 4]) };
    [2, 4].into_iter().for_each(|id| stop(&mut report, id));
    assert!(report.why_unavailable().is_some());
    assert_eq!(report.0.why_unready(1, false), None);
}
