//! Random operations on the database equal a naive model: on memory and on files, with each index.

use nokv_db::{BuiltinIndex, MemTableEngine, Options};
use nokv_harness::campaign::Scale;
use nokv_harness::model::{Setup, run};
use nokv_testkit::sampled;
use nokv_vfs_mem::MemFs;
use nokv_vfs_std::StdFs;

fn mem(name: &'static str, index: fn(&Options) -> MemTableEngine, seed: u64, ops: u64) {
    let fs = MemFs::new();
    run::<_, BuiltinIndex>(Setup {
        name,
        fs,
        dir: "m".into(),
        index,
        kill: Some(MemFs::kill_clone),
        seed,
        option_set: seed,
        ops,
    });
}

fn files(name: &'static str, index: fn(&Options) -> MemTableEngine, seed: u64, ops: u64) {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().to_str().expect("text").to_owned();
    run::<_, BuiltinIndex>(Setup {
        name,
        fs: StdFs::new(),
        dir: path,
        index,
        kill: None,
        seed,
        option_set: seed,
        ops,
    });
}

#[cfg(feature = "skiplist")]
#[test]
fn skiplist_in_memory_matches_the_model() {
    mem(
        "skiplist in memory",
        |_| MemTableEngine::Skiplist,
        1,
        Scale::of_suite(sampled(120, 8)).share(200_000),
    );
}

#[cfg(feature = "art")]
#[test]
fn radix_tree_in_memory_matches_the_model() {
    mem("radix tree in memory", |_| MemTableEngine::Art, 2, Scale::of_suite(sampled(120, 8)).share(200_000));
}

#[test]
fn either_index_in_memory_matches_the_model() {
    // From 100,000 operations on, a run also checks that flushes, kills, conflicts and the like have all
    // happened.
    mem(
        "either index in memory",
        |options| options.mem_table_engine,
        3,
        Scale::of_suite(sampled(100, 2)).share(200_000),
    );
}

#[cfg(feature = "skiplist")]
#[test]
fn skiplist_on_files_matches_the_model() {
    files(
        "skiplist on files",
        |_| MemTableEngine::Skiplist,
        4,
        Scale::of_suite(sampled(120, 8)).share(120_000),
    );
}

#[cfg(feature = "art")]
#[test]
fn radix_tree_on_files_matches_the_model() {
    files("radix tree on files", |_| MemTableEngine::Art, 5, Scale::of_suite(sampled(120, 8)).share(120_000));
}

#[test]
fn one_history_gives_the_same_results_under_many_option_sets() {
    nokv_harness::model::metamorphic::run_all(sampled(Scale::Sample(8), Scale::Slice));
}

#[test]
fn histories_with_crashes_errors_repairs_and_races_match_the_model() {
    nokv_harness::model::stress::run_all(Scale::of_suite(sampled(48, 4)));
}
