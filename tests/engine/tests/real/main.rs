//! Real processes on real files: a slice of each campaign.
#![allow(missing_docs)]

use std::sync::{Mutex, PoisonError};

use nokv_harness::campaign::Scale;
use nokv_harness::real;
use nokv_testkit::sampled;

#[path = "../budget/counting.rs"]
#[allow(dead_code, reason = "the suite `budget` uses the rest")]
mod counting;

/// One campaign at a time: what one leaves open, another would count.
static TURN: Mutex<()> = Mutex::new(());

/// The process that dies: the other tests run this program again, with this test alone.
#[test]
#[ignore = "the other tests run it"]
fn child() -> std::process::ExitCode {
    real::process::child_is_test("child");
    real::child_main().unwrap_or_default()
}

fn slice(run: fn(Scale) -> u64) -> u64 {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    real::process::child_is_test("child");
    run(Scale::Slice)
}

#[test]
fn what_was_acknowledged_survives_sigkill() {
    let cases = slice(|whole| real::kills(sampled(Scale::Sample(4), whole)));
    assert!(cases >= sampled(3, 12), "{cases}");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs SIGSTOP")]
fn what_was_acknowledged_is_in_the_files_of_a_stopped_process() {
    let cases = slice(|whole| real::images(sampled(Scale::Sample(6), whole)));
    assert!(cases >= sampled(10, 60), "{cases}");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs to mount a tmpfs")]
fn a_full_disk_fails_writes_cleanly_until_space_returns() {
    // 0 where nothing may be mounted: that is printed.
    let cases = slice(real::tmpfs_full);
    assert!(matches!(cases, 0 | 2), "{cases}");
}

#[test]
#[cfg(target_os = "linux")]
fn kill_and_reopen_leave_nothing_behind() {
    let cases = slice(|scale| real::resources::resources_and_heap(scale, counting::heap_bytes));
    assert!(cases >= 10, "{cases}");
}
