//! The WAL's size follows the free space and the data.

use std::sync::{Arc, Mutex};

use nokv_core::VfsFile;
use nokv_core::vfs::IoErrorKind;
use nokv_db::{Options, Seq, Vfs};
use nokv_testkit::{Rng, TestDb, open_db, sampled};
use nokv_vfs_mem::{CrashImage, CrashMode, FaultFs, MemFs, Op, Rule};

const MIB: u64 = 1 << 20;

fn volume(bytes: u64) -> MemFs {
    let fs = MemFs::new();
    fs.set_capacity(bytes);
    fs
}

fn inline() -> Options {
    Options { background_threads: false, ..Options::new("db") }
}

/// Overwrites `keys` incompressible values in turn.
fn overwrite(db: &TestDb, keys: u64, value_bytes: u64, total_bytes: u64) {
    let mut rng = Rng::new(1);
    let noise = rng.bytes(value_bytes as usize + 100_000);
    for n in 0..total_bytes / value_bytes {
        let value = &noise[rng.below(100_000) as usize..][..value_bytes as usize];
        let written = db.set((n * 7919 % keys).to_be_bytes(), value);
        written.unwrap_or_else(|error| panic!("write {n} of {total_bytes} bytes in {keys} keys: {error}"));
    }
}

fn log_bytes(fs: &MemFs) -> u64 {
    fs.list("db/wal").unwrap().iter().map(|entry| entry.size).sum()
}

#[test]
fn overwrites_on_a_small_volume_are_never_refused() {
    for bytes in sampled(vec![8 * MIB], vec![8 * MIB, 16 * MIB, 64 * MIB]) {
        for options in [inline(), Options::new("db")] {
            overwrite(&open_db(volume(bytes), options).unwrap(), 100, 3000, 2 * bytes);
        }
    }
}

#[test]
fn overwrites_of_a_quarter_of_a_small_volume_are_never_refused() {
    overwrite(&open_db(volume(16 * MIB), Options::new("db")).unwrap(), 1400, 3000, sampled(20, 64) * MIB);
}

#[test]
fn overwrites_of_separated_values_on_a_small_volume_are_never_refused() {
    let db = open_db(volume(16 * MIB), inline()).unwrap();
    for _ in 0..48 {
        overwrite(&db, 50, 20_000, MIB);
        db.run_background_work().unwrap();
    }
}

#[test]
fn overwrites_continue_if_the_free_space_is_unknown() {
    let fs = FaultFs::new(volume(16 * MIB));
    fs.add_rule(Rule::new(Op::FreeSpace, IoErrorKind::Unsupported).sticky());
    overwrite(&open_db(fs, inline()).unwrap(), 100, 3000, 48 * MIB);
}

#[test]
fn segments_shrink_after_another_file_takes_the_space() {
    let fs = volume(2048 * MIB);
    let db = open_db(fs.clone(), inline()).unwrap();
    overwrite(&db, 100, 3000, 6 * MIB);
    fs.set_capacity(fs.used() + 12 * MIB);
    fs.create("other").unwrap().allocate(0, 4 * MIB).unwrap();
    overwrite(&db, 100, 3000, 48 * MIB);
    db.flush().unwrap();
    assert!(log_bytes(&fs) <= 4 * MIB);
}

fn stay_quiet(db: &TestDb) {
    for _ in 0..10 {
        db.engine().look_when_idle();
        db.run_background_work().unwrap();
    }
}

#[test]
fn close_compact_and_a_quiet_period_shrink_the_log_and_a_power_cut_in_them_loses_nothing() {
    let flush_first = |db: &TestDb| db.flush().map(|()| stay_quiet(db)).unwrap();
    for trim in [
        |db: &TestDb| db.close().unwrap(),
        |db: &TestDb| db.compact().map(drop).unwrap(),
        stay_quiet,
        flush_first,
    ] {
        let (disk, images) = (MemFs::new(), Arc::new(Mutex::new(Vec::new())));
        let fs = FaultFs::new(disk.clone());
        let db = open_db(fs.clone(), inline()).unwrap();
        overwrite(&db, 10, 3000, 5 * MIB);
        db.set(b"last", b"write").and_then(|()| db.sync()).unwrap();
        assert_eq!(log_bytes(&disk), 21 * MIB);
        let (observed, taken) = (disk.clone(), images.clone());
        fs.observe(move |op, _| {
            if matches!(op, Op::Sync | Op::Flush | Op::SyncDir) {
                let kinds = [CrashImage::None, CrashImage::All];
                taken
                    .lock()
                    .unwrap()
                    .extend(kinds.map(|kind| observed.crash_clone(1, CrashMode::Posix, kind)));
            }
        });
        trim(&db);
        assert_eq!(log_bytes(&disk), if db.is_closed() { 4096 } else { MIB });
        drop(db);
        for image in images.lock().unwrap().drain(..).chain([disk]) {
            let db = open_db(image, inline()).unwrap();
            assert_eq!(db.iter(Default::default()).unwrap().map(Result::unwrap).count(), 11);
        }
    }
}

#[test]
fn quiet_period_keeps_the_log_for_a_follower() {
    let db = open_db(MemFs::new(), inline()).unwrap();
    db.changes_since(Seq(0)).unwrap();
    overwrite(&db, 10, 3000, 6_000_000);
    stay_quiet(&db);
    assert_eq!(db.changes_since(Seq(0)).unwrap().len(), 2000);
}
