//! The three promises of a full disk, on every kind of file system: it opens and can be read, deletes make it
//! writable, and no accepted write is lost.
//!
//! `NOKV_DISK_SEEDS=300` runs more seeds, and `NOKV_DISK_SEEDS=17..18` one of them.

use std::ops::Range;
use std::sync::{Arc, Mutex};

use nokv_core::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile};
use nokv_db::{Compression, Options};
use nokv_testkit::{AnyFs, Rng, sampled};
use nokv_vfs_mem::{CrashImage, CrashMode, FaultFs, MemFs, Op, Rule, SpaceRules};

use crate::hosts::Host;
use crate::life::key;
use crate::trial::{MIB, Setup, Trial};

/// A database that has much of its disk.
fn run(host: Host, seed: u64) {
    let mut rng = Rng::new(seed);
    let mut trial = Trial::new(Setup::draw(host, &mut rng));
    trial.story += &format!(", seed {seed}");
    for _ in 0..2 {
        let percent = rng.choose(&[30, 45, 60, 100]);
        let is_shared = percent < 100 || rng.below(2) == 0;
        let restart = rng.choose(&["no restart", "killed", "closed"]);
        trial.story += &format!("\nfilled to {percent} %, others take the rest: {is_shared}; {restart}");

        trial.fs.set_foreign_bytes(0);
        trial.fill(trial.setup.disk_bytes * percent / 100);
        let take_the_rest = |trial: &Trial| {
            if is_shared {
                trial.let_others_take_the_rest();
            }
        };
        // Others may not take the part of the reserve that a step has borrowed.
        trial.pass_a_second();
        if restart == "no restart" {
            take_the_rest(&trial);
        } else {
            trial.restart(restart == "killed", take_the_rest);
        }
        if rng.below(2) == 0 {
            trial.story += "; written to until it refuses";
            trial.fill(u64::MAX);
        }
        trial.assert_whole();

        let deleted = trial.delete_a_share(&mut rng);
        trial.refill(deleted / 8);
        trial.assert_whole();
    }
    trial.restart(true, |_| {});
    trial.assert_whole();
}

/// A number of rows from none to a few MiB of them, with each order of magnitude equally likely.
fn draw_rows(setup: Setup, rng: &mut Rng) -> u64 {
    let rows_max = (3 * MIB / setup.value_bytes).min(4096);
    let halvings = rng.below(u64::from(rows_max.ilog2()));
    rng.below(1 + (rows_max >> halvings))
}

/// A database of any smaller size, whose disk another program fills.
fn run_small(host: Host, seed: u64) {
    let mut rng = Rng::new(seed);
    let setup = Setup::draw(host, &mut rng);
    let setup = Setup { value_bytes: rng.choose(&[16, 300, setup.value_bytes, setup.value_bytes]), ..setup };
    let mut trial = Trial::new(setup);
    trial.story += &format!(", small, seed {seed}");
    for round in 0..2 {
        let rows = draw_rows(setup, &mut rng);
        let restart = rng.choose(&["no restart", "killed", "closed"]);
        // A database that has been short of space needs a moment to take its reserve back.
        let pauses = round > 0 || rng.below(2) == 0;
        trial.story += &format!("\nfilled to {rows} rows, pauses: {pauses}; {restart}");

        trial.fs.set_foreign_bytes(0);
        trial.fill(rows * setup.value_bytes);
        if pauses {
            trial.pass_a_second();
            trial.pass_a_second();
        }
        if restart == "no restart" {
            trial.handle().wait_for_threads().unwrap();
            trial.let_others_take_the_rest();
        } else {
            trial.restart(restart == "killed", Trial::let_others_take_the_rest);
        }
        if rng.below(2) == 0 {
            trial.story += "; written to until it refuses";
            trial.fill(u64::MAX);
        }
        trial.assert_whole();

        let deleted = trial.delete_a_share(&mut rng);
        trial.refill(deleted / 8);
        trial.assert_whole();
    }
    trial.restart(true, |_| {});
    trial.assert_whole();
}

/// Databases of different sizes that fill one disk together. Each in turn loses half of its data.
fn run_several(host: Host, seed: u64) {
    let mut rng = Rng::new(seed);
    let setup = Setup::draw(host, &mut rng);
    let disk = setup.disk();
    let dirs = &["a", "b", "c", "d"][..2 + rng.below(3) as usize];
    let mut trials = Vec::from_iter(dirs.iter().map(|dir| Trial::on(disk.clone(), Setup { dir, ..setup })));

    let (small, large) = trials.split_first_mut().unwrap();
    small.fill(draw_rows(setup, &mut rng) * setup.value_bytes);
    let mut is_full = false;
    while !is_full {
        is_full = true;
        for trial in &mut *large {
            is_full &= trial.put().inspect_err(|error| assert!(error.is_no_space(), "{error}")).is_err();
        }
    }
    trials.iter().for_each(Trial::pass_a_second);

    for trial in &mut trials {
        trial.story += &format!(", one of {}, seed {seed}", dirs.len());
        let deleted = trial.delete_a_share(&mut rng);
        trial.refill(deleted / 8);
        trial.assert_whole();
    }
}

fn seeds() -> Range<u64> {
    let Ok(text) = std::env::var("NOKV_DISK_SEEDS") else { return 0..sampled(2, 12) };
    let (first, end) = text.split_once("..").unwrap_or(("0", &text));
    first.parse().unwrap()..end.parse().unwrap()
}

fn assert_seeds_pass(run: fn(Host, u64), host: Host) {
    let has_failed = |seed: &u64| std::panic::catch_unwind(|| run(host, *seed)).is_err();
    assert_eq!(Vec::from_iter(seeds().filter(has_failed)), [0u64; 0], "failed seeds");
}

#[test]
fn deletes_free_any_full_disk_of_the_bare_engine() {
    assert_seeds_pass(run, Host::Bare);
}

#[test]
fn deletes_free_any_full_disk_of_a_db_without_threads() {
    assert_seeds_pass(run, Host::Inline);
}

#[test]
fn deletes_free_a_small_database_of_the_bare_engine() {
    assert_seeds_pass(run_small, Host::Bare);
}

#[test]
fn deletes_free_a_small_db_without_threads() {
    assert_seeds_pass(run_small, Host::Inline);
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn deletes_free_a_small_db_with_threads() {
    assert_seeds_pass(run_small, Host::Threads);
}

#[test]
fn deletes_free_each_of_several_databases_on_one_disk() {
    assert_seeds_pass(run_several, Host::Inline);
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn a_failing_merge_or_a_refused_reserve_does_not_leave_the_disk_stuck() {
    for (host, seed) in [(Host::Bare, 76), (Host::Bare, 290), (Host::Inline, 65), (Host::Inline, 195)] {
        run(host, seed);
    }
}

/// Threads pause in real time after a step has failed.
#[test]
#[ignore = "long: .ci/run runs it"]
fn deletes_free_any_full_disk_of_a_db_with_threads() {
    assert_seeds_pass(run, Host::Threads);
}

#[test]
fn a_database_opens_without_any_space_and_takes_writes_when_some_returns() {
    for host in crate::hosts::HOSTS {
        for is_killed in [false, true] {
            let rules = SpaceRules { overwrites_need_space: true, ..SpaceRules::default() };
            let mut trial = Trial::new(Setup { rules, ..Setup::plain(host) });
            trial.fill(2 * MIB);
            // Others also take whatever the database frees.
            trial.restart(is_killed, |trial| trial.fs.set_foreign_bytes(u64::MAX));
            trial.assert_whole();
            assert!(trial.put().unwrap_err().is_no_space());
            let engine = trial.handle().engine();
            assert_eq!(engine.sync(), Ok(engine.published()));
            assert!(engine.write_refusal().is_some_and(|error| error.is_no_space()));

            trial.restart(false, |_| {});
            trial.assert_whole();
            trial.fs.set_foreign_bytes(0);
            trial.put().unwrap();
            trial.restart(true, |_| {});
            trial.assert_whole();
        }
    }
}

/// Takes what a kill and a power failure would leave before each chosen call, until the result is called.
fn take_images(fs: &MemFs, is_chosen: fn(&str) -> bool) -> impl FnOnce() -> Vec<MemFs> + use<> {
    let images = Arc::new(Mutex::new(Vec::new()));
    let (disk, taken, fs) = (fs.clone(), images.clone(), fs.clone());
    fs.set_call_hook(Box::new(move |n, op, _| {
        if is_chosen(op) {
            let crashed = disk.crash_clone(n, CrashMode::Posix, CrashImage::Random);
            taken.lock().unwrap().extend([disk.kill_clone(), crashed]);
        }
    }));
    move || {
        fs.clear_call_hook();
        std::mem::take(&mut *images.lock().unwrap())
    }
}

#[test]
fn a_crash_at_any_step_of_a_resumed_open_loses_nothing() {
    let rules = SpaceRules { overwrites_need_space: true, ..SpaceRules::default() };
    let mut trial = Trial::new(Setup { rules, has_default_sizes: false, ..Setup::plain(Host::Bare) });
    trial.fill(MIB / 4);
    trial.handle().engine().sync().unwrap();
    trial.restart(true, |trial| trial.fs.set_foreign_bytes(u64::MAX));

    trial.fs.set_foreign_bytes(0);
    let images = take_images(&trial.fs, |_| true);
    trial.pass_a_second();
    let images = images();
    assert_eq!(trial.handle().engine().transient_error(), None);

    assert!(images.len() >= 10, "{}", images.len());
    for image in images {
        trial.handle = Some(trial.setup.open(&image, &trial.clock));
        trial.assert_whole();
    }
}

#[test]
fn deletes_free_tables_although_no_flush_fits() {
    for as_range in [true, false] {
        let mut trial = Trial::new(Setup { disk_bytes: 1 << 40, ..Setup::plain(Host::Inline) });
        trial.fill(4 * MIB);
        trial.handle().db().flush().unwrap();
        trial.fill(6 * MIB);
        // The reserve would hold the flush.
        trial.restart(true, |trial| {
            trial.fs.unlink("db/RESERVE").unwrap();
            trial.let_others_take_the_rest();
        });
        trial.fs.set_foreign_bytes(trial.setup.disk_bytes - trial.fs.used() - MIB / 2);

        // A power failure at any step keeps a prefix of the deletes.
        let all = Vec::from_iter(trial.live.iter().copied());
        let images = take_images(&trial.fs, |op| op != "write_at" && op != "store");
        for keys in all.chunks(1000) {
            trial.insist("a delete", |trial| trial.delete(keys, as_range));
        }
        trial.refill(1);
        let images = images();
        trial.refill(2000);
        trial.restart(true, |_| {});
        trial.assert_whole();

        for image in images.iter().skip(1).step_by(sampled(16, 2)) {
            image.set_foreign_bytes(0);
            let handle = trial.setup.open(image, &trial.clock);
            let is_there = |n: &u64| handle.db().get(key(*n)).unwrap().is_some();
            assert!(all.iter().map(is_there).is_sorted());
        }
    }
}

#[test]
fn a_reserve_that_a_copy_has_made_a_hole_is_allocated_again() {
    for allocation_reserves_nothing in [false, true] {
        let rules = SpaceRules { allocation_reserves_nothing, ..SpaceRules::default() };
        let mut trial = Trial::new(Setup { rules, ..Setup::plain(Host::Inline) });
        trial.fill(4 * MIB);
        let reserve = |trial: &Trial| trial.fs.open("db/RESERVE", OpenMode::ReadWrite).unwrap();
        trial.restart(false, |trial| {
            let len = reserve(trial).size().unwrap();
            reserve(trial).set_len(64).and(reserve(trial).set_len(len)).unwrap();
        });
        trial.restart(false, |_| {});
        let (len, held) = (reserve(&trial).size().unwrap(), reserve(&trial).allocated_bytes().unwrap());
        assert!(len >= MIB / 2 && held >= len, "{held} of {len}");
    }
}

#[test]
fn a_full_compaction_returns_the_reserve_of_a_burst() {
    let mut trial = Trial::new(Setup { disk_bytes: 1 << 40, ..Setup::plain(Host::Inline) });
    trial.fill(8 * MIB);
    assert!(trial.fs.size("db/RESERVE").unwrap() > 8 * MIB);
    trial.handle().db().compact().unwrap();
    assert!(trial.fs.size("db/RESERVE").unwrap() <= 2 * MIB);
}

#[test]
fn a_refused_write_leaves_the_database_writable_but_an_io_error_does_not() {
    for path in [".wal", ".vlog", ".sst", "MANIFEST"] {
        for (kind, stays_writable) in [(IoErrorKind::WouldBlock, true), (IoErrorKind::Other, false)] {
            let disk = MemFs::new();
            disk.set_space_rules(SpaceRules { overwrites_need_space: true, ..SpaceRules::default() });
            let fs = FaultFs::new(disk.clone());
            let setup = Setup { value_bytes: 8000, has_default_sizes: false, ..Setup::plain(Host::Inline) };
            let mut trial = Trial::new(setup);
            trial.handle = Some(setup.host.open(AnyFs::new(fs.clone()), "db", &trial.clock, true));
            trial.fs = disk;
            trial.fill(MIB / 8);

            fs.add_rule(Rule::new(Op::Write, kind).path(path));
            let failed = trial.put().and_then(|()| trial.handle().db().flush());
            assert_eq!(fs.failures(), 1, "{path}, {kind:?}: {failed:?}");
            let next = trial.put().and_then(|()| trial.handle().db().flush());
            assert_eq!(next.is_ok(), stays_writable, "{path}, {kind:?}: {next:?}");
            if stays_writable {
                trial.restart(true, |_| {});
                trial.assert_whole();
            }
        }
    }
}

#[test]
fn a_rollback_that_finds_no_space_either_is_repeated() {
    for written_bytes in [0, 100] {
        let disk = MemFs::new();
        disk.set_space_rules(SpaceRules { overwrites_need_space: true, ..SpaceRules::default() });
        let fs = FaultFs::new(disk.clone());
        let mut trial = Trial::new(Setup::plain(Host::Inline));
        trial.handle = Some(Host::Inline.open(AnyFs::new(fs.clone()), "db", &trial.clock, false));
        trial.fs = disk;
        trial.fill(MIB / 64);

        fs.add_rule(Rule::new(Op::Write, IoErrorKind::NoSpace).path(".wal").short(written_bytes).sticky());
        fs.add_rule(Rule::new(Op::SetLen, IoErrorKind::NoSpace).sticky());
        (0..3).for_each(|_| assert!(trial.put().unwrap_err().is_no_space()));
        fs.clear();
        trial.fill(MIB / 2);
        assert!(trial.live.len() > 500);
        trial.restart(true, |_| {});
        trial.assert_whole();
    }
}

#[test]
fn a_log_that_cannot_be_allocated_again_still_takes_deletes() {
    let mut trial = Trial::new(Setup::plain(Host::Inline));
    trial.fill(MIB / 2);
    let fs = FaultFs::new(trial.fs.kill_clone());
    fs.add_rule(Rule::new(Op::Allocate, IoErrorKind::NoSpace).path("001.wal").sticky());
    let options = Options { compression: Compression::None, ..Options::new("db") };
    trial.handle = Some(Host::Inline.open_with(AnyFs::new(fs.clone()), &trial.clock, options));

    assert!(fs.failures() > 0);
    trial.delete(&[0], false).unwrap();
    trial.assert_whole();
}
