//! `simulate [--copies | --lasting | --loads] FIRST [LAST]`: one simulation run for each seed in this range, on all
//! cores. Prints every failure, then the statistics of the runs that passed. `--copies` also starts copies of
//! the nodes beside the real ones. `--lasting` ends each run with the liveness check. `--loads` adds restores and
//! full syncs, and clients that stall.
//!
//! Unlike the test campaign (`product_campaigns cluster`), this program continues after a failure, changes no
//! file and builds much faster.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a tool, not a simulation")]

use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use nokv_sim::simulation::{Plan, Stats};

/// Successful client operations per run.
const OPERATIONS: u64 = 2_000;

pub(crate) fn main() -> ExitCode {
    let numbers: Vec<u64> = std::env::args().skip(1).filter_map(|arg| arg.parse().ok()).collect();
    let (Some(&first), Some(&last)) = (numbers.first(), numbers.last()) else {
        eprintln!(
            "usage: simulate [--copies | --lasting | --loads] FIRST [LAST]\nRuns one cluster simulation for each seed from FIRST to LAST."
        );
        return ExitCode::from(2);
    };
    let has = |flag: &str| std::env::args().any(|arg| arg == flag);
    let run = match () {
        () if has("--copies") => Plan::run_with_copies,
        () if has("--lasting") => Plan::run_with_lasting_faults,
        () if has("--loads") => Plan::run_with_loads,
        () => Plan::run,
    };
    let next = AtomicU64::new(first);
    let failed = AtomicU64::new(0);
    let tally = Mutex::new(Stats::default());
    let since = Instant::now();
    let work = || {
        while let seed = next.fetch_add(1, Ordering::Relaxed)
            && seed <= last
        {
            match run(&Plan::from_seed(seed, OPERATIONS)) {
                Ok(report) => {
                    tally.lock().expect("no thread panics while it holds the statistics").merge(&report.tally)
                }
                Err(failure) => {
                    failed.fetch_add(1, Ordering::Relaxed);
                    println!("{failure}");
                }
            }
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    let tally = tally.into_inner().expect("no thread panicked while it held the statistics");
    let failed = failed.into_inner();
    println!("{tally}{failed} failed, in {:.1} s", since.elapsed().as_secs_f64());
    ExitCode::from(u8::from(failed > 0))
}
