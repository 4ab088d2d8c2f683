//! A net is measured by what it catches: every planted bug is found, and the same runs find nothing where nothing is planted.
//!
//! One test, for a plant is for the whole process. `NOKV_PLANTED=NAME` plants that one alone.
#![allow(missing_docs)]

use std::panic::{catch_unwind, set_hook, take_hook};

use nokv_raftstore::planted::{ALL, Bug, plant};
use nokv_sim::storm::storm;

#[path = "scenarios/cases.rs"]
#[allow(dead_code, reason = "some are for no single bug")]
mod cases;

/// Storms that a bug may live through.
const STORMS: u64 = 12;

/// The scenario that is there for a bug; the others are for storms.
const fn scenario_of(bug: Bug) -> Option<fn() -> cases::Outcome> {
    Some(match bug {
        Bug::TimeWithoutRound => cases::an_old_leader_hands_out_no_timestamps,
        Bug::NobodyPasses => cases::an_acknowledged_write_is_found_at_the_next_timestamp,
        Bug::AnyTimestampIsServed => cases::a_timestamp_that_nobody_handed_out_is_refused,
        Bug::AnswersAtOnce => cases::nobody_is_told_of_a_write_that_may_never_commit,
        Bug::TimeFollowsTheClock => cases::timestamps_do_not_jump_with_a_clock,
        Bug::NewLeadersTrustThemselves => cases::a_new_leader_respects_what_the_old_one_served,
        Bug::OldLogJoinsSnapshot => cases::a_snapshot_leaves_no_old_log_behind_it,
        Bug::VotesAreNotStored => cases::a_vote_outlives_a_loss_of_power,
        Bug::OutcomesAreForgotten => cases::a_write_of_a_deposed_leader_is_sent_again,
        Bug::RollbacksAreForgotten => cases::a_lock_that_comes_after_its_rollback_is_refused,
        Bug::PushesAreForgotten => cases::a_reader_that_passed_a_lock_keeps_its_snapshot,
        Bug::StepsAreForgotten => cases::a_split_is_not_forgotten,
        Bug::EmptyDisksMayVote => cases::an_emptied_disk_makes_no_majority,
        Bug::FrozenRegionsAnswer => cases::a_frozen_region_answers_nobody,
        Bug::MergesForgetReaders => cases::a_merged_region_respects_what_the_right_one_served,
        Bug::MergesDoNotWait => cases::a_merge_outlives_a_loss_of_power_at_any_moment,
        Bug::OutcomesGoBeforeLocks => cases::stores_finish_what_a_dead_client_left,
        Bug::ForgottenMeansRolledBack => cases::a_removed_outcome_is_not_called_a_rollback,
        Bug::FollowersReadAtOnce => cases::a_follower_that_lags_serves_nothing_old,
        Bug::FollowersKeepTheirTimestamps => cases::a_leader_respects_what_its_followers_served,
        _ => return None,
    })
}

/// What finds the planted bug, and what it says.
fn found(bug: Bug) -> Option<String> {
    let run = |what: &dyn Fn() -> Result<(), String>| {
        catch_unwind(std::panic::AssertUnwindSafe(what)).unwrap_or_else(|_| Err("a panic".to_owned())).err()
    };
    if let Some(scenario) = scenario_of(bug) {
        return run(&scenario);
    }
    (1..=STORMS).find_map(|seed| Some(format!("storm {seed}: {}", run(&|| storm(seed, 1000).map(drop))?)))
}

#[test]
fn every_planted_bug_is_found() {
    let only = std::env::var("NOKV_PLANTED").ok();
    let is_meant = |bug: &&Bug| only.as_ref().is_none_or(|only| *only == format!("{bug:?}"));
    assert!(ALL.iter().any(|bug| is_meant(&bug)), "no bug is called {only:?}");
    // What is found without any bug tells nothing of one.
    for scenario in ALL.iter().filter_map(|bug| scenario_of(*bug)) {
        assert_eq!(scenario(), Ok(()));
    }
    for seed in 1..=STORMS {
        storm(seed, 1000).unwrap_or_else(|what| panic!("{what}"));
    }
    let hook = take_hook();
    set_hook(Box::new(|_| {}));
    let mut escaped = Vec::new();
    for bug in ALL.iter().filter(is_meant) {
        plant(Some(*bug));
        match found(*bug) {
            Some(what) => {
                let what: String = what.lines().next().unwrap_or_default().chars().take(150).collect();
                println!("{bug:?}: {what}");
            }
            None => escaped.push(bug),
        }
    }
    plant(None);
    set_hook(hook);
    assert!(escaped.is_empty(), "not found: {escaped:?}");
}
