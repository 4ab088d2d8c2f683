//! Each scenario ends well with the code as it is; `planted.rs` shows that it would not otherwise.
#![allow(missing_docs)]

mod cases;
mod found;
mod phantoms;
mod round_trips;
mod serializable;

use nokv_sim::simulation::{Part, Plan};
use nokv_testkit::sampled;

macro_rules! scenarios {
    ($($name:ident)*) => {
        $(#[test]
        fn $name() {
            if let Err(what) = cases::$name() {
                panic!("{what}");
            }
        })*
    };
}

scenarios! {
    an_old_leader_hands_out_no_timestamps
    a_deposed_tso_leader_answers_no_read_at_its_own_timestamp
    a_deposed_tso_leader_commits_no_write_at_its_own_timestamp
    an_acknowledged_write_is_found_at_the_next_timestamp
    a_timestamp_that_nobody_handed_out_is_refused
    an_uncommitted_write_is_never_reported
    a_write_of_a_deposed_leader_is_sent_again
    a_vote_outlives_a_loss_of_power
    a_write_is_acknowledged_only_after_a_followers_sync
    an_entry_is_applied_only_after_the_local_sync
    a_sync_delays_no_read
    a_long_sync_delays_no_reader_of_a_recent_write
    a_new_safe_point_delays_no_read
    a_transfer_completes_the_writes_that_wait_for_the_log
    a_hanging_disk_loses_its_leaders_and_then_falls_silent
    a_hanging_store_that_cannot_hand_over_stops_its_heartbeats
    a_restarted_store_receives_only_what_it_missed
    a_store_with_a_slow_disk_receives_no_entry_twice
    a_new_leader_serves_the_log_that_it_retained_as_a_follower
    a_restarted_leader_serves_its_log_without_loading_it
    an_empty_store_receives_the_data_once
    a_log_larger_than_its_region_is_released
    disk_pressure_releases_the_retained_log
    a_failed_log_read_falls_back_to_a_snapshot
    a_crash_while_the_retained_log_is_released_loses_nothing
    a_leader_that_is_short_of_space_sends_the_data_once
    a_failed_log_read_keeps_the_later_entries
    an_overwritten_entry_is_never_served
    a_wiped_disk_does_not_count_for_a_quorum
    a_stale_disk_does_not_count_for_a_quorum
    a_refused_disk_stays_refused_until_all_are_trusted
    an_older_disk_votes_only_before_witnesses
    a_witness_that_has_moved_stops_two_older_disks
    a_store_with_a_truncated_manifest_does_not_count_for_a_quorum
    a_damaged_disk_gives_no_wrong_answer
    copies_neither_stop_nor_capture_the_real_stores
    copies_that_ran_on_cannot_accuse_the_real_stores
    a_copy_of_a_running_store_exits
    an_old_copy_at_a_new_address_exits
    timestamps_do_not_jump_with_a_clock
    a_timestamp_waits_until_cluster_time_reaches_it
    timestamps_do_not_jump_with_a_new_leader
    applied_entries_survive_log_truncation
    entries_applied_during_a_flush_stall_survive_log_truncation
    a_new_leader_commits_above_the_reads_of_the_old_one
    a_snapshot_leaves_no_old_log_behind_it
    an_unflushed_split_survives_a_power_failure_and_a_parent_snapshot
    a_lock_that_comes_after_its_rollback_is_refused
    a_reader_that_passed_a_lock_keeps_its_snapshot
    a_region_frozen_for_a_merge_serves_no_requests
    a_merged_region_commits_above_the_reads_of_its_right_half
    a_merge_outlives_a_loss_of_power_at_any_moment
    a_merge_that_a_store_misses_is_given_up
    a_store_that_skips_a_merge_catches_up
    stores_resolve_the_locks_of_a_dead_client
    a_collected_transaction_status_is_not_reported_as_a_rollback
    a_lagging_follower_serves_no_stale_read
    a_leader_commits_above_the_reads_of_its_followers
    a_read_waits_for_a_write_below_its_timestamp
    a_new_leader_applies_before_it_evaluates
    a_new_leader_hands_out_higher_timestamps
    a_deposed_leader_is_not_confirmed
    a_learner_confirms_no_leader
    a_sender_confirms_a_true_leader_and_no_deposed_one
    a_sender_and_a_leader_are_no_quorum_of_five
    a_copy_of_a_node_confirms_no_leader
    a_store_that_has_stopped_confirms_no_leader
    a_sender_confirms_no_snapshot_that_begins_after_its_terms
    a_sender_confirms_nothing_that_depends_on_a_later_time
    one_exchange_fetches_a_timestamp_and_confirms_both_leaders
    a_deposed_leader_shows_nothing_at_a_fetched_timestamp
    a_get_returns_to_its_client_if_its_leader_cannot_reach_the_oracle
    a_get_takes_no_timestamp_that_an_earlier_run_has_fetched
    a_snapshot_brings_all_rows_and_leaves_no_others
    an_uninstalled_snapshot_is_deleted
    a_snapshot_continues_from_any_store_after_restarts_of_both_sides
    a_power_failure_at_any_call_of_a_transfer_leaves_a_file_that_continues_or_starts_over
    a_snapshot_starts_over_if_its_leader_stays_behind_the_partial_file
    a_snapshot_starts_over_after_a_split_or_without_the_log
    leader_balancing_converges
    a_learner_wakes_an_idle_group
    a_lock_outlasts_a_new_control_leader
    corrected_clocks_move_absolute_times_and_no_expiry
    one_wrong_clock_changes_nothing_and_is_reported
    cluster_downtime_is_measured_by_a_majority_of_clocks
    no_request_moves_the_time
    an_invented_timestamp_does_not_count_as_handed_out
    a_lone_voter_does_not_go_by_its_own_clock
    an_expired_key_is_not_renewed
    a_commit_counts_as_a_read
    a_blind_write_needs_no_lookup_and_a_read_one
    a_settled_leader_finds_its_own_conflicts_and_outcomes
    a_new_leader_finds_what_the_old_one_wrote
    a_read_does_not_overtake_the_commit_of_a_lock
    commands_finish_once_although_the_cache_admits_nothing
    parked_requests_are_redirected_when_the_leader_steps_down
    a_removed_replica_answers_its_waiting_reads
    a_merged_replica_answers_its_waiting_reads
    a_paused_replica_answers_its_waiting_reads
    a_range_check_sees_the_changes_that_count
    a_range_is_compared_with_the_snapshot_that_was_read
    a_validated_commit_keeps_its_deadline
    a_pushed_transaction_validates_again
    nothing_commits_in_a_range_below_its_validation
    the_older_of_two_validating_transactions_wins
    readers_do_not_starve_a_validating_transaction
    a_serializable_transaction_checks_the_pages_that_it_read
    a_lease_lets_a_transaction_commit_on_a_busy_range
    a_lease_delays_only_younger_work_in_its_ranges
    renewing_a_lease_does_not_starve_a_write
    a_lease_without_ranges_is_refused
    a_deferral_binds_only_its_own_primary_key
    a_compare_only_request_leaves_the_shared_version_alone
    resolving_by_region_spares_locks_with_another_primary_key
    the_shared_version_comes_with_timestamps_and_survives_restarts
    a_read_under_a_new_version_stops_delayed_writes
    a_new_leader_learns_the_shared_version_before_it_writes
    a_reading_coprocessor_request_is_refused_by_a_new_leader
    a_retry_under_an_old_version_finds_its_outcome
    a_snapshot_does_not_see_a_write_that_a_later_get_has_missed
    gets_request_timestamps_only_while_their_region_is_written
    a_get_does_not_wait_for_the_stalled_log_of_its_leaders_oracle
    a_get_does_not_wait_for_a_window_that_only_the_followers_have
    a_get_needs_no_timestamp_oracle_once_its_region_is_quiet
    a_restore_or_a_master_stops_other_clients
    a_snapshot_is_judged_by_its_own_state
    an_idle_client_learns_of_a_sync
    a_polling_client_learns_that_a_restore_has_ended
    a_write_that_waits_for_a_lock_does_not_commit_in_a_sync
    a_delayed_write_or_commit_is_refused_for_good
    a_write_whose_response_was_lost_keeps_its_outcome_behind_the_fence
    a_region_refuses_clients_that_know_nothing_of_the_fence
    a_store_serves_nobody_who_knows_a_newer_fence
    a_store_remembers_the_fence_without_the_control_region
    a_feed_waits_for_the_end_of_a_restore
    an_announcement_without_a_reading_is_doubted
    a_get_waits_only_for_the_proposed_write_of_its_own_key
    untimed_gets_do_not_starve_a_slow_writer
    untimed_reads_end_with_a_write
    an_untimed_read_obeys_the_shared_version_and_expiry
    a_delayed_write_commits_above_what_preceded_an_untimed_read
    an_invented_version_spares_plain_clients_and_lapses
    a_deadline_binds_an_operation_but_not_its_background_work
    locks_of_a_dead_client_are_resolved_by_region
    locks_of_an_expired_transaction_are_rolled_back_by_region
    a_client_knows_the_status_of_its_own_commits
    locks_of_different_transactions_are_checked_concurrently
    a_writer_yields_to_an_older_transaction_whose_primary_key_it_holds
    concurrent_commits_share_timestamps_and_send_two_requests_per_region
    a_failed_commit_rolls_back_all_regions_at_once
    a_receipt_outlives_a_short_gc_lifetime_and_then_goes
    the_first_commit_at_a_new_leader_is_not_taken_for_a_repeat
    two_attempts_in_one_raft_entry_commit_once
    a_feed_that_pauses_misses_nothing
    a_waiting_feed_gets_a_change_at_once_and_costs_little_while_idle
    idle_watchers_cost_no_more_requests_than_one
    a_wait_that_is_dropped_still_ends_in_time
    a_watcher_gets_its_changes_while_the_range_of_another_does_not_answer
}

#[test]
fn simulations_pass_and_repeat_exactly() {
    let operations = sampled(100, 400);
    let simulate = |seed| Plan::from_seed(seed, operations).run().unwrap_or_else(|what| panic!("{what}"));
    let reports: Vec<_> =
        (1..=sampled(1, 6)).chain((Plan::TINY_LOG_CACHE_SEEDS..).take(sampled(1, 2))).map(simulate).collect();
    assert!(reports.iter().all(|report| report.tally.get("all: operations") >= operations));
    assert_eq!(simulate(1), reports[0]);
}

#[test]
fn simulations_refuse_older_disks() {
    let plan = Plan { seed: 1, operations: 400, parts: vec![Part::OlderDisk] };
    let report = plan.run().unwrap_or_else(|what| panic!("{what}"));
    assert!(report.tally.get("cluster: older disks refused") > 0);
}

#[test]
fn simulations_pass_while_cloned_nodes_run() {
    let run = |seed| Plan::from_seed(seed, 400).run_with_copies().unwrap_or_else(|what| panic!("{what}"));
    let seeds = sampled(1, 4);
    let copies: u64 = (1..=seeds).map(|seed| run(seed).tally.get("fault: Copy")).sum();
    assert!(seeds == 1 || copies > 0);
}

/// `NOKV_LOADS` sets the number of seeds.
#[test]
fn simulations_keep_other_clients_out_of_restores_and_syncs() {
    let seeds = std::env::var("NOKV_LOADS").map_or(sampled(1, 4), |seeds| seeds.parse().expect("a number"));
    let run = |seed| {
        Plan::from_seed(seed, sampled(200, 600)).run_with_loads().unwrap_or_else(|what| panic!("{what}"))
    };
    let reports = Vec::from_iter((1..=seeds).map(run));
    for counter in ["restores", "full syncs", "reads refused", "writes refused", "feeds refused"] {
        let counter = format!("loads: {counter}");
        assert!(seeds == 1 || reports.iter().any(|report| report.tally.get(&counter) > 0), "{counter}");
    }
}

/// `NOKV_API` sets the number of seeds.
#[test]
fn simulations_pass_through_the_grpc_api() {
    let seeds = std::env::var("NOKV_API").map_or(sampled(1, 6), |seeds| seeds.parse().expect("a number"));
    let run = |seed| {
        Plan::from_seed(seed, sampled(200, 500)).run_through_api().unwrap_or_else(|what| panic!("{what}"))
    };
    let reports = Vec::from_iter((1..=seeds).map(run));
    for counter in
        ["commits that were refused", "commits that were repeated", "watches that changed their node"]
    {
        assert!(reports.iter().any(|report| report.tally.get(&format!("api: {counter}")) > 0), "{counter}");
    }
}

/// `NOKV_WRITE_LIMITS` sets the number of seeds.
#[test]
fn simulations_pass_under_a_write_limit() {
    let seeds =
        std::env::var("NOKV_WRITE_LIMITS").map_or(sampled(1, 3), |seeds| seeds.parse().expect("a number"));
    let run = |seed| {
        Plan::from_seed(seed, sampled(100, 400))
            .run_with_write_limit()
            .unwrap_or_else(|what| panic!("{what}"))
    };
    let delayed = |seed| run(seed).tally.get("cluster: attempts refused since the last start");
    let refused: u64 = (1..=seeds).map(delayed).sum();
    assert!(seeds == 1 || refused > 0);
}

#[test]
fn locks_hold_through_new_leaders_restarts_and_clock_steps() {
    use Part::{ClockJump, ClockStep, Delay, Kill, LeaderMoves, Leases, Pause};
    for seed in 1..=sampled(1, 4) {
        let parts = vec![Leases, LeaderMoves, Kill, Pause, ClockJump, ClockStep, Delay];
        let report = Plan { seed, operations: 600, parts }.run().unwrap_or_else(|what| panic!("{what}"));
        assert!(report.tally.get("clients: locks taken or renewed") > 0);
    }
}

#[test]
fn simulations_recover_from_cold_starts() {
    for seed in 1..=sampled(1, 4) {
        let plan = Plan { seed, operations: 400, parts: vec![Part::ColdStart, Part::ReplicaMoves] };
        let report = plan.run().unwrap_or_else(|what| panic!("{what}"));
        assert!(report.tally.get("fault: ColdStart") > 0);
    }
}
