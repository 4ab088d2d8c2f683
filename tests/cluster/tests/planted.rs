//! Mutation testing of the cluster's tests: every planted bug must be detected, and the same runs must pass
//! without the bug.
//!
//! A planted bug affects the whole process, so this is a single test. `NOKV_PLANTED=NAME` selects one bug. To
//! save time, the simulation runs for a bug enable only the parts that it needs. With `NOKV_SWARM=COUNT` they
//! are the first runs of `product_campaigns cluster` instead.
#![allow(missing_docs)]

use std::panic::{catch_unwind, set_hook, take_hook};

use nokv_raftstore::planted::{ALL, Bug, plant};
use nokv_sim::simulation::Part::{self, *};
use nokv_sim::simulation::{Failure, Plan};

#[path = "scenarios/cases.rs"]
#[allow(dead_code, unused_imports, reason = "some are for no single bug")]
mod cases;

/// Simulation runs that a bug may live through.
const RUNS: u64 = 40;

/// The scenario that is there for a bug; the others are for simulation runs.
const fn scenario_of(bug: Bug) -> Option<fn() -> cases::Outcome> {
    Some(match bug {
        Bug::LateCommitsPassTheFence => cases::a_delayed_write_or_commit_is_refused_for_good,
        Bug::StoresServeBehindTheFence => cases::a_store_serves_nobody_who_knows_a_newer_fence,
        Bug::TimeWithoutRound => cases::an_old_leader_hands_out_no_timestamps,
        Bug::NobodyPasses => cases::an_acknowledged_write_is_found_at_the_next_timestamp,
        Bug::AnyTimestampIsServed => cases::a_timestamp_that_nobody_handed_out_is_refused,
        Bug::AnswersAtOnce => cases::an_uncommitted_write_is_never_reported,
        Bug::TimestampsRunAhead => cases::a_timestamp_waits_until_cluster_time_reaches_it,
        Bug::TimeFollowsTheClock => cases::timestamps_do_not_jump_with_a_clock,
        Bug::NewLeadersTrustThemselves => cases::a_new_leader_commits_above_the_reads_of_the_old_one,
        Bug::OldLogJoinsSnapshot => cases::a_snapshot_leaves_no_old_log_behind_it,
        Bug::ResponsesPassTheLog => cases::a_write_is_acknowledged_only_after_a_followers_sync,
        Bug::AppliedBeforeSync => cases::an_entry_is_applied_only_after_the_local_sync,
        Bug::VotesAreNotStored => cases::a_vote_outlives_a_loss_of_power,
        Bug::OutcomesAreForgotten => cases::a_write_of_a_deposed_leader_is_sent_again,
        Bug::RollbacksAreForgotten => cases::a_lock_that_comes_after_its_rollback_is_refused,
        Bug::PushesAreForgotten => cases::a_reader_that_passed_a_lock_keeps_its_snapshot,
        Bug::StepsAreForgotten => cases::an_unflushed_split_survives_a_power_failure_and_a_parent_snapshot,
        Bug::EmptyDisksMayVote => cases::a_wiped_disk_does_not_count_for_a_quorum,
        Bug::FrozenRegionsAnswer => cases::a_region_frozen_for_a_merge_serves_no_requests,
        Bug::MergesForgetReaders => cases::a_merged_region_commits_above_the_reads_of_its_right_half,
        Bug::MergesDoNotWait => cases::a_merge_outlives_a_loss_of_power_at_any_moment,
        Bug::OutcomesGoBeforeLocks => cases::stores_resolve_the_locks_of_a_dead_client,
        Bug::ForgottenMeansRolledBack => cases::a_collected_transaction_status_is_not_reported_as_a_rollback,
        Bug::FollowersReadAtOnce => cases::a_lagging_follower_serves_no_stale_read,
        Bug::FollowersKeepTheirTimestamps => cases::a_leader_commits_above_the_reads_of_its_followers,
        Bug::OlderDisksMayVote | Bug::MarksAreForgotten => cases::a_stale_disk_does_not_count_for_a_quorum,
        Bug::OldLocksAreRolledBack => cases::stores_resolve_the_locks_of_a_dead_client,
        Bug::LostTablesGoUnseen => cases::a_store_with_a_truncated_manifest_does_not_count_for_a_quorum,
        Bug::ReadsPassProposals => cases::a_read_waits_for_a_write_below_its_timestamp,
        Bug::NewLeadersServeAtOnce => cases::a_new_leader_applies_before_it_evaluates,
        Bug::ReceiptsGoEarly => cases::a_receipt_outlives_a_short_gc_lifetime_and_then_goes,
        Bug::ProposedReceiptsAreUnseen => cases::two_attempts_in_one_raft_entry_commit_once,
        Bug::FeedsTrustANewIndex => cases::a_feed_that_pauses_misses_nothing,
        Bug::TimeLimitIsForgotten => cases::a_new_leader_hands_out_higher_timestamps,
        Bug::SnapshotsLackLocks | Bug::OldRowsStay => cases::a_snapshot_brings_all_rows_and_leaves_no_others,
        Bug::SnapshotFilesStay => cases::an_uninstalled_snapshot_is_deleted,
        Bug::LogGoesBeforeFlush => cases::entries_applied_during_a_flush_stall_survive_log_truncation,
        Bug::StepsHideRegions | Bug::MovingLeadersAreMiscounted => cases::leader_balancing_converges,
        Bug::LearnersDoNotCall => cases::a_learner_wakes_an_idle_group,
        Bug::EarlierWritesAreForgotten => cases::a_new_leader_finds_what_the_old_one_wrote,
        Bug::ReadsPassProposedUnlocks => cases::a_read_does_not_overtake_the_commit_of_a_lock,
        Bug::CommitsAreNoReads => cases::a_commit_counts_as_a_read,
        Bug::StaleStateIsAccepted => cases::a_read_under_a_new_version_stops_delayed_writes,
        Bug::NewLeadersForgetSharedVersion => cases::a_new_leader_learns_the_shared_version_before_it_writes,
        Bug::StaleRetriesLoseTheirOutcome => cases::a_retry_under_an_old_version_finds_its_outcome,
        Bug::ValidatedCommitsMove => cases::a_pushed_transaction_validates_again,
        Bug::ScansAreNoReaders => cases::nothing_commits_in_a_range_below_its_validation,
        Bug::ConfirmationsIgnoreTheTerm => cases::a_deposed_leader_is_not_confirmed,
        Bug::OverwrittenEntriesAreServed => cases::an_overwritten_entry_is_never_served,
        Bug::ReadsUseUnconfirmedTimestamps => {
            cases::a_deposed_tso_leader_answers_no_read_at_its_own_timestamp
        }
        Bug::WritesUseUnconfirmedTimestamps => {
            cases::a_deposed_tso_leader_commits_no_write_at_its_own_timestamp
        }
        Bug::SendersConfirmAnyTerm | Bug::LaterTermsAreNotPublished => {
            cases::a_sender_confirms_a_true_leader_and_no_deposed_one
        }
        Bug::AnySenderMakesAQuorum => cases::a_sender_and_a_leader_are_no_quorum_of_five,
        Bug::CopiesConfirm => cases::a_copy_of_a_node_confirms_no_leader,
        Bug::StoppedStoresConfirm => cases::a_store_that_has_stopped_confirms_no_leader,
        Bug::SendersConfirmSnapshots => cases::a_sender_confirms_no_snapshot_that_begins_after_its_terms,
        Bug::EarlierTimeAnswersCount => cases::a_get_takes_no_timestamp_that_an_earlier_run_has_fetched,
        Bug::SendersConfirmExpiries => cases::a_sender_confirms_nothing_that_depends_on_a_later_time,
        _ => return None,
    })
}

/// What a simulation run needs to show a bug.
const fn parts_for(bug: Bug) -> &'static [Part] {
    match bug {
        Bug::CommitsBelowReads | Bug::DeletesRemoveHistory => &[Keys, Delay, SlowSyncs],
        Bug::ReadsWithoutRound => &[Keys, Partition, Pause, LeaderMoves, Delay],
        Bug::AcknowledgedBeforeSync => &[Keys, Blackout],
        Bug::ConflictsAreIgnored | Bug::ProposedVersionsAreUnseen => &[Lists],
        Bug::LocksAreIgnored
        | Bug::ProposedLocksAreUnseen
        | Bug::ScansPassLocks
        | Bug::RangesAreNotChecked => &[Transfers, Splits, Delay],
        Bug::SnapshotsOverlap => &[Keys, LargeValues, Splits, ReplicaMoves, Partition, Delay, LostCalls],
        Bug::InstallsAreNotFlushed => &[Keys, PowerCut],
        Bug::SweepsTakeTheNewest | Bug::OldReadsAreServed => &[Transfers, ShortHistory, Backups],
        Bug::NewLeadersFollowWallClocks => &[Leases, LeaderMoves, Kill, ClockStep],
        Bug::ClockCorrectionsAreIgnored => &[Leases, ClockStep],
        Bug::PrewritesIgnoreReceipts => &[Keys, Splits],
        Bug::ExpiredKeysAreRenewed => &[Leases],
        _ => &[Keys, Feed, Delay],
    }
}

/// Which layer finds the bug, and what it says. The same run has to hold without the bug.
fn found(bug: Bug) -> Option<String> {
    plant(Some(bug));
    if let Some(scenario) = scenario_of(bug) {
        let what = catch_unwind(scenario).unwrap_or_else(|_| Err("a panic".to_owned())).err()?;
        plant(None);
        return scenario().is_ok().then(|| format!("scenario   {what}"));
    }
    let run = match bug {
        Bug::LeadersIgnoreFailedLinks | Bug::HeartbeatsQueueBehindEntries | Bug::HangingReadsGoUnseen => {
            Plan::run_with_lasting_faults
        }
        Bug::LateWritesPassTheFence | Bug::PartialDataIsRead | Bug::GetsAreUnordered => Plan::run_with_loads,
        Bug::PrewritesIgnoreReceipts => Plan::run_through_api,
        _ => Plan::run,
    };
    let swarm = std::env::var("NOKV_SWARM").ok().map(|count| count.parse().expect("a number"));
    let plan = |seed| match swarm {
        Some(_) => Plan::from_seed(seed, 2_000),
        None => Plan { seed, operations: 300, parts: parts_for(bug).to_vec() },
    };
    let Failure { plan, symptom, details } =
        (1..=swarm.unwrap_or(RUNS)).find_map(|seed| run(&plan(seed)).err())?;
    plant(None);
    run(&plan).is_ok().then(|| format!("seed {:<5} {symptom}: {details}", plan.seed))
}

#[allow(clippy::disallowed_methods, reason = "the test is left in a real file")]
fn a_failure_is_shrunk_to_what_it_needs() {
    plant(Some(Bug::InstallsAreNotFlushed));
    let plan = |seed| Plan { seed, operations: 100, parts: vec![Lists, Doubling, PowerCut, Feed] };
    // Leaving a part out changes the timing, so some seeds need one that has nothing to do with the bug.
    let failures = (1..=RUNS).filter_map(|seed| plan(seed).run().err());
    let mut all = failures.map(|failure| failure.shrunk(Plan::run));
    let shrunk = all.find(|shrunk| shrunk.plan.parts == [PowerCut]).expect("a failure of power cuts alone");
    assert_eq!(shrunk.plan.run().as_ref(), Err(&shrunk));
    assert!(shrunk.test().contains("fn a_panic_"), "{}", shrunk.test());
    let path = concat!(env!("CARGO_TARGET_TMPDIR"), "/found.rs");
    std::fs::write(path, "").expect("a file");
    (0..2).for_each(|_| shrunk.append_test(path).expect("it is appended"));
    assert_eq!(std::fs::read_to_string(path).expect("text"), shrunk.test());
}

#[test]
fn every_planted_bug_is_found() {
    let only = std::env::var("NOKV_PLANTED").ok();
    let is_meant = |bug: &&Bug| only.as_ref().is_none_or(|only| *only == format!("{bug:?}"));
    assert!(ALL.iter().any(|bug| is_meant(&bug)), "no bug is called {only:?}");
    let hook = take_hook();
    set_hook(Box::new(|_| {}));
    let mut escaped = Vec::new();
    for bug in ALL.iter().filter(is_meant) {
        match found(*bug) {
            Some(what) => {
                println!("{:<29} {:.120}", format!("{bug:?}"), what.lines().next().unwrap_or_default())
            }
            None => escaped.push(bug),
        }
    }
    set_hook(hook);
    assert!(escaped.is_empty(), "not found, or found without the bug: {escaped:?}");
    if only.is_none() {
        a_failure_is_shrunk_to_what_it_needs();
    }
}
