//! A file system and an index from outside of the project: they keep the laws, and the database on them
//! equals the model. The foreign index needs its own instantiation of the engine.

use nokv_core::MemIndex;
use nokv_core::vfs::Vfs;
use nokv_db::BuiltinIndex;
use nokv_harness::campaign::Scale;
use nokv_harness::foreign::{MapFs, TreeIndex};
use nokv_harness::laws::index::check_index;
use nokv_harness::laws::vfs::check_vfs;
use nokv_harness::model::{Setup, run};
use nokv_testkit::sampled;
use nokv_vfs_mem::MemFs;

#[test]
fn the_file_system_passes_the_conformance_checks() {
    check_vfs(|| {
        let fs = MapFs::new();
        fs.create_dir_all("some/dir").expect("a directory");
        (fs, "some/dir".to_owned())
    });
}

#[test]
#[ignore = "slow: .ci/full slow"]
fn the_index_passes_the_conformance_checks() {
    check_index(|| TreeIndex::new(&(), 1 << 20));
}

#[test]
fn the_engine_matches_the_model_with_a_foreign_file_system_and_index() {
    let kill = Some(MapFs::kill_clone as fn(&MapFs) -> MapFs);
    let (fs, dir) = (MapFs::new(), "m".to_owned());
    let name = "foreign file system and index";
    run::<_, TreeIndex>(Setup {
        name,
        fs,
        dir,
        index: |_| (),
        kill,
        seed: 6,
        option_set: 6,
        ops: Scale::of_suite(sampled(80, 8)).share(150_000),
    });
}

#[test]
fn the_engine_matches_the_model_with_a_foreign_file_system() {
    let kill = Some(MapFs::kill_clone as fn(&MapFs) -> MapFs);
    let (fs, dir) = (MapFs::new(), "m".to_owned());
    let index = |options: &nokv_db::Options| options.mem_table_engine;
    run::<_, BuiltinIndex>(Setup {
        name: "foreign file system",
        fs,
        dir,
        index,
        kill,
        seed: 7,
        option_set: 7,
        ops: Scale::of_suite(sampled(80, 8)).share(100_000),
    });
}

#[test]
fn the_engine_matches_the_model_with_a_foreign_index() {
    let kill = Some(MemFs::kill_clone as fn(&MemFs) -> MemFs);
    let (fs, dir) = (MemFs::new(), "m".to_owned());
    run::<_, TreeIndex>(Setup {
        name: "foreign index",
        fs,
        dir,
        index: |_| (),
        kill,
        seed: 8,
        option_set: 8,
        ops: Scale::of_suite(sampled(80, 8)).share(100_000),
    });
}
