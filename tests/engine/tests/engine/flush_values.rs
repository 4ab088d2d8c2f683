//! Values that a flush moves to the value log, and their place in the block cache.

use std::sync::{Arc, Mutex};

use nokv_core::engine::GcTick;
use nokv_db::{CfId, Options};
use nokv_testkit::{Rng, TestDb, open_db};
use nokv_vfs_mem::{CrashImage, CrashMode, FaultFs, MemFs, Op};

const KEYS: u8 = 20;

fn options() -> Options {
    Options {
        background_threads: false,
        wal_segment_bytes: 256 << 10,
        value_log_max_entries: 3,
        ..Options::new("db")
    }
}

fn value(key: u8) -> Vec<u8> {
    Rng::new(key.into()).bytes(1000)
}

/// A database with each key written twice, and not flushed.
fn filled(fs: &FaultFs<MemFs>) -> TestDb {
    let db = open_db(fs.clone(), options()).unwrap();
    db.engine().separate_at_flush(CfId::DEFAULT, 512);
    (0..KEYS).for_each(|key| db.set([key], value(key + 1)).unwrap());
    (0..KEYS).for_each(|key| db.set([key], value(key)).unwrap());
    db.sync().unwrap();
    db
}

fn assert_whole(db: &TestDb) {
    assert!((0..KEYS).all(|key| db.get([key]).unwrap().unwrap() == value(key)));
}

#[test]
fn a_flush_separates_only_the_live_large_values_of_the_chosen_family() {
    let db = filled(&FaultFs::new(MemFs::new()));
    db.set(b"small", [1; 511]).unwrap();
    db.set_cf(CfId::LOCK, b"other", value(0)).unwrap();
    assert_eq!(db.engine().stats().counters.value_log_bytes, 0);
    db.flush().unwrap();
    let pointers: u64 = db.engine().view().tables.tables().map(|table| table.meta().props.pointers).sum();
    assert_eq!([pointers, db.engine().stats().counters.value_log_bytes / 1000], [u64::from(KEYS); 2]);
    assert_whole(&db);
}

#[test]
fn a_power_failure_at_any_step_of_a_separating_flush_loses_no_value() {
    let (mem, images) = (MemFs::new(), Arc::new(Mutex::new(Vec::new())));
    let fs = FaultFs::new(mem.clone());
    let (db, taken) = (filled(&fs), images.clone());
    fs.observe(move |_, _| {
        let mut taken = taken.lock().unwrap();
        let seed = taken.len() as u64;
        taken.extend(
            [CrashImage::None, CrashImage::Random]
                .map(|image| mem.crash_clone(seed, CrashMode::Posix, image)),
        );
    });
    db.flush().unwrap();
    db.set(b"after", b"the flush").unwrap();
    let images = std::mem::take(&mut *images.lock().unwrap());
    assert!(images.len() > 2 * usize::from(KEYS));
    images.into_iter().for_each(|image| assert_whole(&open_db(image, options()).unwrap()));
}

#[test]
fn automatic_gc_ignores_the_values_of_a_running_flush() {
    let (fs, ticks) = (FaultFs::new(MemFs::new()), Arc::new(Mutex::new(Vec::new())));
    let db = Arc::new(filled(&fs));
    let (weak, seen) = (Arc::downgrade(&db), ticks.clone());
    fs.observe(move |op, path| {
        if let Some(db) = weak.upgrade().filter(|_| op == Op::Write && path.ends_with(".sst")) {
            seen.lock().unwrap().push(db.engine().gc_tick().unwrap());
        }
    });
    db.flush().unwrap();
    assert_eq!(ticks.lock().unwrap().last(), Some(&GcTick::Nothing));
}

#[test]
fn repeated_reads_of_separated_values_read_no_file() {
    let fs = FaultFs::new(MemFs::new());
    let (db, reads) = (filled(&fs), Arc::new(Mutex::new(0)));
    db.flush().unwrap();
    (0..2).for_each(|_| assert_whole(&db));
    let seen = reads.clone();
    fs.observe(move |op, _| *seen.lock().unwrap() += u32::from(op == Op::Read));
    assert_whole(&db);
    assert_eq!(*reads.lock().unwrap(), 0);
}

#[test]
fn a_sync_of_the_wal_during_a_separating_flush_syncs_no_value_log() {
    let (fs, syncs) = (FaultFs::new(MemFs::new()), Arc::new(Mutex::new(Vec::new())));
    let db = Arc::new(filled(&fs));
    let (weak, seen) = (Arc::downgrade(&db), syncs.clone());
    fs.observe(move |op, path| {
        if op == Op::Sync {
            seen.lock().unwrap().push(path.rsplit('.').next().unwrap().to_owned());
        } else if let Some(db) = weak.upgrade().filter(|_| op == Op::Write && path.ends_with(".sst")) {
            db.engine().sync_log().unwrap();
        }
    });
    db.flush().unwrap();
    let first = |kind: &str| syncs.lock().unwrap().iter().position(|of| of == kind).unwrap();
    assert!(first("sst") < first("vlog"));
}
