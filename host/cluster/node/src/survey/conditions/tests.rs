use nokv_client::StoreState;
use nokv_proto::v1::{CertificateExpiry, Diagnostics};

use self::fixture::{four, region, stop};
use super::*;
use crate::survey::{ReplicaView, Totals};

#[path = "fixture.rs"]
mod fixture;

#[test]
fn a_problem_says_what_a_lagging_store_has_yet_to_receive() {
    let mut survey = four();
    let replica = &mut survey.regions[1].replicas[2];
    (replica.is_caught_up, replica.needs_snapshot, replica.missing_log_bytes) = (false, true, 3 << 20);
    survey.stores[1].totals.voters_behind = 1;
    assert_eq!(
        survey.problems()[0],
        "node 2 at 10.0.0.2:20160 has not caught up in 1 region; it needs 1 snapshot of 1.50 KiB and 3.00 MiB of log"
    );
}

#[test]
fn problem_reports_name_what_is_missing() {
    let mut survey = four();
    stop(&mut survey, 2);
    assert!(survey.problems()[0].contains("last heard of at least 0 s ago"));
    survey.stores[0].met.push(2);
    assert!(survey.problems()[0].contains("last heard of 0 s ago"));
    survey.stores[1].state = StoreState::Gone;
    assert_eq!(survey.problems().last().map(String::as_str), Some("3 regions with too few replicas"));

    let mut survey = four();
    stop(&mut survey, 4);
    survey.stores[3].state = StoreState::Leaving;
    assert_eq!((survey.problems().len(), survey.members().count()), (0, 3), "it was drained");
    survey.regions[1].leader = None;
    assert_eq!(survey.problems(), ["1 region without a leader"]);
    survey.regions.remove(1);
    assert_eq!(survey.problems(), ["some regions were not heard of yet"]);
    assert_eq!((survey.tolerated_failures(), survey.may_stop()), (0, vec![]));
    [1, 2].into_iter().for_each(|id| stop(&mut survey, id));
    let why = survey.why_unavailable();
    assert_eq!(why.as_deref(), Some("the control region has no majority: nodes 1, 2 are down"));
}

#[test]
fn a_store_that_is_stopping_or_takes_no_writes_does_not_count() {
    let tolerance = |survey: &Survey| (survey.tolerated_failures(), survey.may_stop());
    let mut survey = four();
    for (sick, expected) in [
        (DiskHealth::Slow, (1, vec![1, 2, 3, 4])),
        (DiskHealth::Stalled, (0, vec![2, 4])),
        (DiskHealth::Exhausted, (0, vec![2, 4])),
    ] {
        survey.stores[1].sick = sick;
        assert_eq!(tolerance(&survey), expected, "{sick:?}");
    }
    let mut survey = four();
    (survey.stores[1].is_stopping, survey.stores[3].is_stopping) = (true, true);
    survey.stores[3].state = StoreState::Leaving;
    assert_eq!(survey.problems(), ["node 2 at 10.0.0.2:20160 is shutting down"], "node 4 was drained");
    assert_eq!(tolerance(&survey), (0, vec![2, 4]));
}

#[test]
fn full_disks_are_unavailable_once_clients_are_refused() {
    let mut survey = four();
    survey.stores[0].sick = DiskHealth::Full;
    assert_eq!(survey.why_unavailable(), None);
    survey.stores[1].sick = DiskHealth::Exhausted;
    assert_eq!(survey.why_unavailable().as_deref(), Some("full disks refuse new data in 2 regions"));
}

#[test]
fn warnings_come_before_problems() {
    let with_certificate = |seconds_left| {
        let certificates = vec![CertificateExpiry { role: "Redis".to_owned(), seconds_left }];
        Some(Diagnostics { certificates, ..Diagnostics::default() })
    };
    let mut survey = four();
    survey.stores[0].recent = with_certificate(60);
    (survey.stores[1].free_bytes, survey.stores[1].reserve_bytes) = (Some(3 << 20), 1536 << 10);
    survey.stopped_followers_ms = vec![30_000];
    assert_eq!(
        survey.warnings(),
        [
            "node 1 at 10.0.0.1:20160: the Redis certificate expires within an hour",
            "node 2 at 10.0.0.2:20160 is low on disk space: 3.00 MiB free, and full below 1.50 MiB",
            "a backup --follow has stopped: its last stored change is 30 s old",
        ]
    );
    assert!(survey.problems().is_empty());
    survey.stores[0].recent = with_certificate(-1);
    assert_eq!(
        survey.problems(),
        ["node 1 at 10.0.0.1:20160 refuses connections: the Redis certificate has expired"]
    );
}

#[test]
fn a_joint_configuration_needs_both_majorities() {
    let mut survey = four();
    // Node 4 replaces node 2, and has not caught up.
    let mut view = region(2, (b"\x01", b"\x01m\n"), &[3, 1, 2, 4]);
    for (replica, votes) in
        view.replicas.iter_mut().zip([[true, true], [true, true], [false, true], [true, false]])
    {
        (replica.votes, replica.is_caught_up) = (votes, replica.store != 4);
    }
    survey.regions[1] = view;
    assert_eq!((survey.tolerated_failures(), survey.may_stop()), (0, vec![2, 4]));
}

#[test]
fn update_backup_warnings_keeps_a_warning_until_the_scheduler_answers() {
    let mut known = Vec::new();
    for (has_overview, stopped_followers_ms, count) in
        [(true, vec![30_000], 1), (false, vec![], 1), (true, vec![], 0)]
    {
        Survey { has_overview, stopped_followers_ms, ..Survey::default() }.update_backup_warnings(&mut known);
        assert_eq!(known.len(), count);
    }
}

#[test]
fn a_majority_in_one_of_three_zones_is_a_warning() {
    for (zones, count) in [("aabc", 1), ("abca", 0), ("aabb", 0)] {
        let mut survey = four();
        survey.stores.iter_mut().zip(zones.chars()).for_each(|(store, zone)| store.info.zone = zone.into());
        assert_eq!(survey.warnings(), vec!["3 regions with a majority in one zone"; count]);
    }
}

#[test]
fn a_lost_data_region_leaves_its_surviving_node_ready() {
    let mut survey = four();
    survey.regions[2] = RegionView { leader: None, ..region(1000, (b"\x01m\n", b""), &[1, 2, 4]) };
    [2, 4].into_iter().for_each(|id| stop(&mut survey, id));
    assert!(survey.why_unavailable().is_some());
    assert_eq!(survey.why_unready(1, false), None);
}

#[test]
fn regions_stay_under_replicated_after_a_removal_until_replicas_is_lowered() {
    let mut survey = four();
    survey.stores.truncate(3);
    survey.regions.iter_mut().for_each(|view| view.replicas.retain(|replica| replica.store == 1));
    for id in [2, 3] {
        stop(&mut survey, id);
        survey.stores[id as usize - 1].state = StoreState::Gone;
        survey.stores[id as usize - 1].totals = Totals::default();
    }
    survey.regions.iter_mut().for_each(|view| view.leader = Some(1));
    assert_eq!(survey.problems(), ["3 regions with too few replicas"]);
    assert_eq!(survey.why_unready(1, true), None, "the last node must keep serving");

    survey.replicas = 1;
    assert_eq!(survey.under_replicated_regions(), 0);

    survey.replicas = 3;
    survey.stores.truncate(1);
    assert_eq!(survey.under_replicated_regions(), 0, "a new cluster has lost nothing");
}

#[test]
fn outage_of_a_wiped_cluster_advises_a_restart_and_not_the_network() {
    let address = "10.0.0.1:20160".to_owned();
    for error in [
        nokv_client::ClusterError::NoCluster(address.clone()),
        nokv_client::ClusterError::OtherCluster { address, expected: 7, found: 8 },
    ] {
        let survey = Survey { error: Some(error), ..Survey::default() };
        let outage = survey.outage().expect("an outage");
        assert!(outage.cause.contains("10.0.0.1:20160") && outage.action.contains("restart this process"));
        assert!(survey.conditions_for_client().is_empty());
    }
}
