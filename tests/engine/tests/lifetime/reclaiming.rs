//! Sweeps that are interrupted, and writers that wait for them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use nokv_core::engine::{GcTick, Stall};
use nokv_db::{CfId, Error, Options, WriteBatch, WriteOptions};
use nokv_testkit::{Rng, TestDb, open_db, sampled};
use nokv_vfs_mem::{CrashImage, CrashMode, FaultFs, MemFs, Op};

use crate::life::{Life, Mix, Plan, key};

const KEYS: u64 = 600;
const VALUE_BYTES: u64 = 5000;

fn options() -> Options {
    Options {
        background_threads: false,
        mem_table_bytes: 256 << 10,
        wal_segment_bytes: 256 << 10,
        value_log_segment_bytes: 64 << 10,
        table_bytes: 4 << 10,
        block_bytes: 256,
        level0_compaction_tables: 1,
        ..Options::new("db")
    }
}

fn value(n: u64) -> Vec<u8> {
    Rng::new(n).bytes(VALUE_BYTES as usize)
}

/// Every third value is alive, and each segment has values of all tables.
fn mostly_dead() -> (FaultFs<MemFs>, TestDb) {
    let fs = FaultFs::new(MemFs::new());
    let db = open_db(fs.clone(), options()).unwrap();
    (0..KEYS).map(|n| n * 7919 % KEYS).for_each(|n| db.set(key(n), value(n)).unwrap());
    db.flush().unwrap();
    (0..KEYS).filter(|n| n % 3 != 0).for_each(|n| db.del(key(n)).unwrap());
    db.compact_range(CfId::DEFAULT, None, None).unwrap();
    (fs, db)
}

fn assert_whole(db: &TestDb) {
    assert!((0..KEYS).step_by(3).all(|n| db.get(key(n)).unwrap().unwrap() == value(n)));
}

#[test]
fn a_sweep_with_a_crash_after_each_step_moves_each_value_once() {
    let ((mut fs, mut db), mut moved, mut crashes) = (mostly_dead(), 0, 0);
    while db.engine().gc_tick().unwrap() != GcTick::Nothing {
        while db.engine().has_collections() && db.engine().gc_stats().moved_bytes == 0 {
            db.engine().run_work(db.engine().next_collection().unwrap()).unwrap();
        }
        (moved, crashes) = (moved + db.engine().gc_stats().moved_bytes, crashes + 1);
        fs = FaultFs::new(fs.inner().crash_clone(crashes, CrashMode::Posix, CrashImage::Random));
        db = open_db(fs.clone(), options()).unwrap();
    }
    let live = KEYS / 3 * VALUE_BYTES;
    assert!(crashes > 4 && moved <= live, "{moved} bytes moved, {crashes} crashes");
    assert!(db.stats().engine.space.value_log_bytes < live * 13 / 10);
    assert_whole(&db);
}

#[test]
fn a_power_failure_at_any_sync_of_a_compaction_that_moves_values_loses_none() {
    let (fs, db) = mostly_dead();
    assert!(matches!(db.engine().gc_tick().unwrap(), GcTick::Started(_)));
    [0, KEYS - 3].into_iter().for_each(|n| db.set(key(n), value(n)).unwrap());
    db.flush().unwrap();
    let disk = fs.inner().clone();
    let (stride, images) = (sampled(11, 1), AtomicU64::new(0));
    fs.observe(move |op, _| {
        for image in [CrashImage::None, CrashImage::Random]
            .into_iter()
            .filter(|_| matches!(op, Op::Sync | Op::SyncDir | Op::Unlink))
            .filter(|_| images.fetch_add(1, Ordering::Relaxed).is_multiple_of(stride))
        {
            assert_whole(
                &open_db(disk.crash_clone(disk.calls(), CrashMode::Posix, image), options()).unwrap(),
            );
        }
    });
    while let Some(work) = db.engine().next_work(false) {
        db.engine().run_work(work).unwrap();
    }
    assert!(db.engine().gc_stats().moved_bytes > 0);
}

#[test]
fn a_write_that_waits_for_space_ends_at_its_deadline_and_stores_nothing() {
    let fs = mostly_dead().0.inner().kill_clone();
    let db = open_db(fs.clone(), Options { background_threads: true, ..options() }).unwrap();
    let blocks_the_sweep = db.engine().reuse_values();
    db.wait_idle().unwrap();
    fs.set_capacity(fs.used() + (400 << 10));
    db.engine().gc_tick().unwrap();
    let mut batch = WriteBatch::new();
    batch.put(CfId::DEFAULT, b"new", value(1)).unwrap();
    let impatient = WriteOptions { deadline: Some(Instant::now()), ..WriteOptions::default() };
    assert_eq!(db.write(batch, &impatient), Err(Error::DeadlineExceeded));
    assert_eq!((db.get(b"new").unwrap(), db.engine().stats().counters.value_log_bytes), (None, 0));
    drop(blocks_the_sweep);
    (0..KEYS / 3).for_each(|n| db.set(key(KEYS + n), value(n)).unwrap());
}

#[test]
fn a_write_does_not_wait_for_ever_for_a_sweep_that_waits_for_it() {
    let (fs, db) = mostly_dead();
    fs.inner().set_capacity(fs.inner().used() + (400 << 10));
    let _blocks_the_sweep = db.engine().reuse_values();
    assert!(matches!(db.engine().gc_tick().unwrap(), GcTick::Started(_)));
    assert_eq!(db.engine().stall_after_flushes(), Stall::Stop);
    assert_eq!(db.set(b"new", value(1)), Ok(()));
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn writes_that_an_iterator_has_stopped_resume_when_it_ends() {
    let mut life = Life::loaded(crate::on_tight_disk(Mix::Pages));
    let rows = life.db().iter(Default::default()).unwrap();
    assert!((0..2000).find_map(|_| life.overwrite().err()).unwrap().is_no_space());
    assert!(!life.db().health().writable);
    drop(rows);
    life.turn_over();
    life.assert_whole();
}

#[test]
fn garbage_leaves_the_reserve_of_the_host_free() {
    const RESERVE: u64 = 8 << 20;
    let mut life = Life::loaded(Plan { disk_percent: Some(50), ..Plan::new(Mix::Pages, 10 << 20) });
    life.engine().set_host_reserve(RESERVE);
    let peak = life.watch_peak();
    (0..2000).for_each(|_| assert!(life.overwrite().is_ok()));
    assert!(peak.load(Ordering::Relaxed) + RESERVE / 2 < 20 << 20);
    assert!(life.fs.inner().used() + RESERVE < 20 << 20);
}

#[test]
fn a_database_that_garbage_has_filled_accepts_writes_after_a_restart() {
    let fs = MemFs::new();
    fs.set_capacity(16 << 20);
    let db = open_db(fs.clone(), Options { value_log_gc_interval: Duration::ZERO, ..options() }).unwrap();
    (0..2400).for_each(|n| db.set(key(n), value(n)).unwrap());
    let overwrite = |db: &TestDb, n: u64| db.set(key(n * 7919 % 2400), value(n));
    assert!((0..2400).find_map(|n| overwrite(&db, n).err()).unwrap().is_no_space());
    drop(db);
    let db = open_db(fs.clone(), options()).unwrap();
    for n in 0..2400 {
        assert_eq!(
            overwrite(&db, n),
            Ok(()),
            "write {n}, {} bytes in use: {:?}",
            fs.used(),
            db.stats().engine.space
        );
    }
}

#[test]
fn a_value_larger_than_the_spare_space_waits_for_gc() {
    let (fs, db) = mostly_dead();
    fs.inner().set_capacity(fs.inner().used() + (2 << 20));
    db.engine().look_when_idle();
    assert!(db.set(b"hopeless", Rng::new(1).bytes(8 << 20)).unwrap_err().is_no_space());
    assert_eq!(db.set(b"large", Rng::new(1).bytes(2 << 20)), Ok(()));
}

#[test]
fn writes_that_a_snapshot_has_stopped_resume_when_it_ends() {
    for separates in sampled(vec![true], vec![true, false]) {
        let mut life = Life::loaded(Plan { separates, ..crate::on_tight_disk(Mix::Pages) });
        let snapshot = life.db().snapshot().unwrap();
        assert!((0..2000).find_map(|_| life.overwrite().err()).unwrap().is_no_space());
        drop(snapshot);
        (0..500).for_each(|n| assert_eq!(life.overwrite().err(), None, "write {n}, separation {separates}"));
        life.assert_whole();
    }
}
