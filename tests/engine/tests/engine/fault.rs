//! Every call fails, every sync fails, the disk is full at every call: a slice of each.
#![cfg(feature = "skiplist")]

use nokv_harness::campaign::Scale;
use nokv_harness::faults::{calls, space, syncs};
use nokv_testkit::sampled;

#[test]
fn the_database_survives_a_failure_of_any_file_system_call() {
    let scale = Scale::of_suite(sampled(35, 5));
    assert!(calls::run_all(scale) > scale.share(500));
}

#[test]
fn a_full_disk_fails_writes_cleanly_until_space_returns() {
    let scale = Scale::of_suite(5);
    assert!(space::run_all(scale) > scale.share(100));
}

#[test]
fn a_failed_sync_is_a_permanent_error() {
    let scale = Scale::of_suite(5);
    assert!(syncs::run_all(scale) > scale.share(100));
}

/// The header of a value-log segment went with a failed sync when the first value in it had no log record:
/// the next process wrote the named values again and not the header, and a power cut took what it had synced.
#[test]
#[ignore = "slow: .ci/full slow"]
fn a_header_before_unlogged_values_is_written_again() {
    assert!(syncs::run_named("lazy-unlogged", Scale::Full) > 500);
}
