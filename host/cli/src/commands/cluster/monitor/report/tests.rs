use nokv_node::internal::survey::{ReplicaView, Totals};

use self::fixture::{four, region, stop};
use super::*;
use crate::commands::cluster::monitor::metrics;

#[path = "../../../../../../cluster/node/src/survey/conditions/fixture.rs"]
mod fixture;

fn text(print: impl Fn(&mut dyn Write) -> io::Result<()>) -> String {
    let mut out = Vec::new();
    print(&mut out).expect("memory takes it");
    String::from_utf8(out).expect("text")
}

#[test]
fn tables_are_aligned_and_keys_escaped() {
    let mut report = Report(four());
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
fn status_counts_voters_and_names_the_store_that_must_not_fail() {
    let mut report = Report(four());
    report.0.stores.truncate(2);
    report.0.regions = vec![region(1, (b"\0", b"\x01"), &[1, 2]), region(2, (b"\x01", b""), &[1, 2])];
    assert_eq!(report.0.caveats(), ["2 regions with two voters: both must run"]);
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
    stop(&mut report.0, 2);
    assert_eq!(report.0.why_unavailable(), None, "a learner is not needed");
}

#[test]
fn every_metric_is_exported_with_help() {
    let mut report = Report(four());
    report.0.regions[2].replicas[0].commands_per_second = 250;
    stop(&mut report.0, 2);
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
fn status_counts_a_stopped_store_unless_it_was_drained() {
    let mut report = Report(four());
    stop(&mut report.0, 2);
    report.0.stores[0].met.push(2);
    assert_eq!(
        text(|out| report.status(out)),
        "4 nodes (1 down), 3 regions with 3 replicas each, 4.50 KiB
0 more nodes may fail; only node 4 may be stopped now
node 2 at 10.0.0.2:20160 does not answer, and was last heard of 0 s ago: refused
"
    );
    assert_eq!(report.stores_json()["stores"][1]["state"], "down");
    stop(&mut report.0, 4);
    report.0.stores[3].state = StoreState::Leaving;
    assert_eq!(report.status_json()["stores"], 3);
}

#[test]
fn status_and_metrics_show_full_disks_as_unavailable() {
    let mut report = Report(four());
    report.0.stores[0].sick = DiskHealth::Full;
    report.0.stores[1].sick = DiskHealth::Exhausted;
    assert_eq!(report.status_json()["available"], false);
    let mut text = String::new();
    metrics::render(&report.0, &mut text);
    assert!(
        text.contains("\nnokv_cluster_available 0\n") && text.contains("\nnokv_cluster_full_regions 2\n")
    );
}

#[test]
fn status_shows_a_warning_instead_of_the_healthy_summary() {
    let mut report = Report(four());
    report.0.stopped_followers_ms = vec![30_000];
    assert!(!text(|out| report.status(out)).contains("all is well"));
}
