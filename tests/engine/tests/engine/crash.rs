//! Crash at every call of every workload, on one disk after another.
#![cfg(feature = "skiplist")]

use nokv_db::MemTableEngine;
use nokv_harness::campaign::Scale;
use nokv_harness::crash::drive::{Drive, tiny};
use nokv_harness::crash::suite::{all, run_named};
use nokv_harness::crash::trace::TracedFs;
use nokv_harness::crash::track::Track;
use nokv_harness::crash::{points, workloads};
use nokv_testkit::sampled;
use nokv_vfs_mem::MemFs;

/// The strides are primes, so that every kind of image has its turn.
fn scale_of(workload: &str) -> Scale {
    let is_long = ["collection", "levels", "log", "reclaim"].iter().any(|name| workload.starts_with(*name));
    Scale::of_suite(if is_long { sampled(79, 17) } else { 17 })
}

/// One test for each workload, so that they run side by side.
macro_rules! workloads {
    ($($test:ident $name:literal),* $(,)?) => {
        $(#[test]
        fn $test() {
            run_named($name, scale_of($name));
        })*

        #[test]
        fn every_workload_has_a_test() {
            let names: Vec<_> = all().iter().map(|workload| workload.name).collect();
            assert_eq!(names, [$($name),*]);
        }
    };
}

workloads! {
    writes "writes",
    writes_on_a_plain_hostile_disk "writes-hostile",
    writes_on_a_hostile_disk_with_maps "writes-hostile-maps",
    writes_without_maps "writes-without-maps",
    levels "levels",
    reclaim "reclaim",
    collection "collection",
    collection_on_a_plain_hostile_disk "collection-hostile",
    compressed_writes_survive_each_crash "writes-compressed",
    collected_compressed_values_survive_each_crash "collection-compressed",
    numbers "numbers",
    families "families",
    log "log",
    log_with_a_lazy_manifest "log-lazy",
    log_on_a_hostile_disk_with_maps "log-hostile-maps",
    log_that_recycles_segments "recycling",
    checkpoint "checkpoint",
    checkpoint_on_a_plain_hostile_disk "checkpoint-hostile",
    ingest "ingest",
    unlogged "unlogged",
    unlogged_on_a_hostile_disk_with_maps "unlogged-hostile-maps",
    writes_on_the_smallest_port_survive_each_crash "writes-smallest-port",
    collected_values_on_the_smallest_port_survive_each_crash "collection-smallest-port",
    checkpoints_on_the_smallest_port_survive_each_crash "checkpoint-smallest-port",
}

#[test]
fn a_kill_before_any_call_of_a_wal_workload_loses_nothing() {
    let scale = Scale::of_suite(4);
    let points = points::run_all(scale);
    assert!(points > scale.share(1_000), "{points}");
}

/// Every call with its arguments, of a history of this seed.
fn trace_of(seed: u64) -> (u64, u64) {
    let fs = TracedFs::new(MemFs::with_capabilities(points::capabilities(seed)));
    points::history(fs.clone(), seed, 60, Track::new(), points::SharedRecords::default());
    fs.trace()
}

#[test]
fn the_same_seed_makes_the_same_calls() {
    let mut traces = Vec::new();
    for seed in 0..8 {
        let (hash, calls) = trace_of(seed);
        assert_eq!((hash, calls), trace_of(seed), "seed {seed}");
        assert!(calls > 150, "seed {seed}: {calls} calls");
        assert!(!traces.contains(&hash), "seed {seed} did what another one did");
        traces.push(hash);
    }
}

#[test]
fn the_same_workload_makes_the_same_calls() {
    for run in [workloads::writes, workloads::log, workloads::collection] {
        let trace = || {
            let fs = TracedFs::new(MemFs::new());
            run(Drive::new(fs.clone(), tiny(MemTableEngine::Skiplist), Track::new()));
            fs.trace()
        };
        assert_eq!(trace(), trace());
    }
}
