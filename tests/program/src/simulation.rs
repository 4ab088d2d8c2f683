//! The campaign of cluster simulation runs with fault injection. See [`nokv_sim`].

use std::sync::{Mutex, PoisonError};

use nokv_harness::campaign::{Scale, run_cases, say};
use nokv_sim::simulation::{Plan, Stats};

/// Operations of each simulation run.
const OPERATIONS: u64 = 2_000;
const FOUND: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/cluster/tests/scenarios/found.rs");

/// Runs the simulation runs of the first seeds, and prints what happened in them; gives their number.
///
/// # Panics
/// When something does not hold in one. It is shrunk first, and left as a test.
pub fn run_all(scale: Scale) -> u64 {
    let seeds: Vec<u64> =
        (1..=scale.pick(10, 10_000)).flat_map(|n| [n, Plan::TINY_LOG_CACHE_SEEDS + n]).collect();
    let stats = Mutex::new(Stats::default());
    let count =
        run_cases("cluster", &seeds, u64::to_string, |seed| match Plan::from_seed(*seed, OPERATIONS).run() {
            Ok(report) => stats.lock().unwrap_or_else(PoisonError::into_inner).merge(&report.tally),
            Err(failure) => {
                let failure = failure.shrunk(Plan::run);
                panic!("{failure}\nits test, in {FOUND}: {:?}", failure.append_test(FOUND));
            }
        });
    say(&stats.into_inner().unwrap_or_else(PoisonError::into_inner).to_string());
    count
}
