//! A change of expiry shares the value-log record of the old entry.

use nokv_core::engine::{GcStep, ReadMode};
use nokv_core::formats::KeyRef;
use nokv_core::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile};
use nokv_db::{CfId, Error, Options, WriteBatch, WriteOptions};
use nokv_testkit::{Rng, TestDb, open_db};
use nokv_vfs_mem::{CrashImage, CrashMode, FaultFs, MemFs, Op, Rule};

const FUTURE_MS: u64 = 1 << 50;

fn options() -> Options {
    Options {
        background_threads: false,
        value_log_segment_bytes: 64 << 10,
        value_log_bucket_count: 1,
        value_log_gc_sample_size_ratio: 1.0,
        wal_segment_bytes: 256 << 10,
        ..Options::new("db")
    }
}

/// Runs `meanwhile` between the lookup of the pointer and its write.
fn set_expiry(db: &TestDb, key: u8, at: u64, meanwhile: impl FnOnce()) {
    let (reuse, mut batch) = (db.engine().reuse_values(), WriteBatch::new());
    reuse.set_expiry(&mut batch, ReadMode::Latest, KeyRef::new(CfId::DEFAULT, &[key]), at).unwrap();
    meanwhile();
    db.write(batch, &WriteOptions::default()).unwrap();
}

#[test]
fn changes_of_expiry_touch_no_value_and_recovery_reads_it_once() {
    let fs = FaultFs::new(MemFs::new());
    let db = open_db(fs.clone(), options()).unwrap();
    db.set([0], vec![7; 1 << 20]).unwrap();
    // The reserve file would grow with the memtable, and note that in its record.
    fs.add_rule(Rule::new(Op::Open, IoErrorKind::Other).path("RESERVE").sticky());
    let before = (fs.bytes_read(), fs.bytes_written());
    (0..1000).for_each(|n| set_expiry(&db, 0, FUTURE_MS + n, || {}));
    assert_eq!((fs.bytes_read(), fs.bytes_written()), before, "the WAL is mapped");
    let fs = FaultFs::new(fs.inner().kill_clone());
    let db = open_db(fs.clone(), options()).unwrap();
    assert!(fs.bytes_read() < 4 << 20, "{}", fs.bytes_read());
    assert_eq!(db.get_entry(CfId::DEFAULT, [0]).unwrap().unwrap().expires_at, Some(FUTURE_MS + 999));
}

#[test]
fn shared_records_survive_gc_snapshots_and_power_cuts() {
    for seed in 0..30 {
        let (mut rng, fs) = (Rng::new(seed), MemFs::new());
        let db = open_db(fs.clone(), options()).unwrap();
        let (mut model, mut job, mut _snapshot) = ([(0, None); 8], None, None);
        (0..8).for_each(|key| db.set([key], [0; 5000]).unwrap());
        let mut collect = |steps| {
            for _ in 0..steps {
                job = match job.take() {
                    None => {
                        db.engine().gc_start(0.1).map_err(|e| assert_eq!(e, Error::NothingToCollect)).ok()
                    }
                    Some(mut gc) => {
                        (!matches!(db.engine().gc_step(&mut gc).unwrap(), GcStep::Done(_))).then_some(gc)
                    }
                };
                db.engine().run_all_work().unwrap();
            }
        };
        for round in 1..=150 {
            let key = rng.below(8) as u8;
            match rng.below(8) {
                0 => db.flush().unwrap(),
                1 => _snapshot = Some(db.snapshot().unwrap()),
                2 => collect(rng.below(4)),
                3 | 4 => {
                    model[usize::from(key)] = db.set([key], [round; 5000]).map(|()| (round, None)).unwrap()
                }
                _ => {
                    let at = FUTURE_MS + u64::from(round);
                    set_expiry(&db, key, at, || collect(rng.below(3) * 5));
                    model[usize::from(key)].1 = Some(at);
                    assert!(db.get([key]).unwrap().is_some());
                }
            }
        }
        assert!(db.engine().gc_stats().gc_runs > 0 && db.engine().gc_refusals().is_empty(), "seed {seed}");
        db.sync().unwrap();
        let db = open_db(fs.crash_clone(seed, CrashMode::Posix, CrashImage::Random), options()).unwrap();
        db.compact().unwrap();
        for (key, (byte, expiry)) in (0..).zip(model) {
            let entry = db.get_entry(CfId::DEFAULT, [key]).unwrap().unwrap();
            assert!(*entry.value == [byte; 5000] && entry.expires_at == expiry, "seed {seed}, key {key}");
        }
        assert!(db.stats().engine.space.value_log_bytes < 9 * 5000, "seed {seed}");
    }
}

#[test]
fn recovery_keeps_the_writes_after_a_reused_value_that_is_damaged() {
    let fs = MemFs::new();
    let db = open_db(fs.clone(), options()).unwrap();
    db.set([0], nokv_testkit::Rng::new(1).bytes(5000)).and_then(|()| db.flush()).unwrap();
    let first_in = |dir: &str| format!("{dir}/{}", fs.list(dir).unwrap()[0].name);
    fs.open(&first_in(&first_in("db/vlog")), OpenMode::ReadWrite).unwrap().write_at(&[8], 2500).unwrap();
    set_expiry(&db, 0, FUTURE_MS, || {});
    db.set(b"later", b"write").unwrap();
    let db = open_db(fs.kill_clone(), options()).unwrap();
    assert!(db.get(b"later").unwrap().is_some() && db.get([0]).unwrap_err().is_corrupt());
}
