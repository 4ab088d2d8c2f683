//! `storm FIRST [LAST]`: storms of these seeds, on all cores; the first that fails is printed, and ends it with 1.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a tool, not a simulation")]

use std::collections::BTreeMap;
use std::panic::catch_unwind;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use nokv_sim::storm::storm;

/// Operations of each storm.
const OPERATIONS: u64 = 1000;

fn main() -> ExitCode {
    let numbers: Vec<u64> = std::env::args().skip(1).filter_map(|arg| arg.parse().ok()).collect();
    let (Some(first), last) = (numbers.first().copied(), numbers.last().copied().unwrap_or(0)) else {
        eprintln!("storm FIRST [LAST]: runs the storms of these seeds");
        return ExitCode::from(2);
    };
    let (next, failed) = (AtomicU64::new(first), AtomicBool::new(false));
    let (totals, since) = (Mutex::new(BTreeMap::<&str, u64>::new()), Instant::now());
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while !failed.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed > last {
                        return;
                    }
                    let result = catch_unwind(|| storm(seed, OPERATIONS));
                    match result.unwrap_or_else(|_| Err(format!("seed {seed}: a panic"))) {
                        Ok(report) => {
                            let mut totals = totals.lock().expect("nobody fails with it");
                            let counts = report.counts;
                            for (what, count) in [
                                ("storms", 1),
                                ("operations", report.operations),
                                ("simulated seconds", report.ms / 1000),
                                ("deaths of stores", report.deaths),
                                ("splits", counts.splits),
                                ("merges begun", counts.freezes),
                                ("merges done", counts.merges),
                                ("changes of members", counts.changes),
                                ("snapshots", counts.snapshots),
                                ("reads at followers", counts.follower_reads),
                            ] {
                                *totals.entry(what).or_default() += count;
                            }
                            if first == last {
                                println!("{report:?}");
                            }
                        }
                        Err(what) => {
                            failed.store(true, Ordering::Relaxed);
                            println!("{what}");
                        }
                    }
                }
            });
        }
    });
    for (what, count) in totals.into_inner().expect("nobody failed with it") {
        println!("{count:>10} {what}");
    }
    println!("in {:.1} s", since.elapsed().as_secs_f64());
    ExitCode::from(u8::from(failed.load(Ordering::Relaxed)))
}
