//! A database without background threads is deterministic: callers run the background work, and the same
//! calls produce the same files.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nokv_db::stats::LsmLevelStats;
use nokv_db::{
    CfId, Compression, Error, IterOptions, ManualClock, Options, RecordKind, TableWriter, Version,
    WriteBatch, WriteOptions,
};
use nokv_testkit::{Rng, TestDb};
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs};

use super::{open, options};

/// The trace of one run: its file system calls, the results it got, and the files that it left.
#[derive(Debug, PartialEq, Eq)]
struct Run {
    calls: Vec<String>,
    answers: Vec<String>,
    files: BTreeMap<String, Vec<u8>>,
}

fn files(fs: &MemFs, dir: &str, found: &mut BTreeMap<String, Vec<u8>>) {
    use nokv_db::Vfs;
    for entry in fs.list(dir).unwrap() {
        let path = format!("{dir}/{}", entry.name);
        if entry.is_dir {
            files(fs, &path, found);
        } else {
            found.insert(path.clone(), fs.contents(&path).unwrap());
        }
    }
}

/// Runs a random mix of all kinds of calls, with reopens and simulated power failures in between.
fn run(seed: u64) -> Run {
    let mut fs = MemFs::new();
    let calls = Arc::new(Mutex::new(Vec::new()));
    let clock = Arc::new(ManualClock::new(1_000_000));
    let options = Options {
        seed: Some(seed),
        clock: Some(clock.clone()),
        // Enable every option that could sleep or read a clock.
        background_bytes_per_second: 64 << 10,
        write_batch_wait: Duration::from_secs(1),
        hot_ring_enabled: true,
        wal_auto_gc_interval: Duration::from_secs(2),
        value_log_gc_interval: Duration::from_secs(3),
        ..options()
    };
    let watch = |fs: &MemFs| {
        let calls = calls.clone();
        fs.set_call_hook(Box::new(move |_, op, path| calls.lock().unwrap().push(format!("{op} {path}"))));
    };
    watch(&fs);
    let (mut rng, mut answers) = (Rng::new(7), Vec::new());
    for life in 0..3 {
        let db = open(&fs, options.clone());
        for step in 0..1500 {
            clock.advance_ms(rng.below(10));
            answers.push(call(&fs, &db, &mut rng, life * 10_000 + step));
        }
        if life == 1 {
            db.close().unwrap();
        }
        let next = fs.crash_clone(life, CrashMode::Posix, CrashImage::Random);
        drop(db);
        fs.clear_call_hook();
        fs = next;
        watch(&fs);
    }
    drop(open(&fs, options));
    fs.clear_call_hook();
    let mut found = BTreeMap::new();
    files(&fs, "db", &mut found);
    let calls = std::mem::take(&mut *calls.lock().unwrap());
    Run { calls, answers, files: found }
}

fn call(fs: &MemFs, db: &TestDb, rng: &mut Rng, step: u64) -> String {
    let key = format!("key {:03}", rng.below(300)).into_bytes();
    let len = if rng.below(10) == 0 { 3000 } else { 50 + rng.below(300) };
    let value = vec![step as u8; len as usize];
    match rng.below(200) {
        0..50 => format!("{:?}", db.set(&key, &value)),
        50..100 => {
            let mut batch = WriteBatch::new();
            batch.put_versioned(CfId::WRITE, &key, Version(step + 1), &value, 1).unwrap();
            batch.put(CfId::DEFAULT, &key, &value).unwrap();
            format!("{:?}", db.apply(batch))
        }
        100..130 => {
            let mut batch = WriteBatch::new();
            batch.put(CfId::LOCK, &key, &value).unwrap();
            let told = db.try_apply(&batch);
            if matches!(told, Err(Error::Busy(_))) {
                db.run_background_work().unwrap();
            }
            format!("{told:?}")
        }
        130..145 => format!("{:?}", db.del(&key)),
        145..150 => format!("{:?}", db.del_range(&key[..]..&b"key 150"[..])),
        150..165 => {
            let group = rng.below(5);
            let at = db.wal().append_typed(RecordKind::RaftEntries, group, &value, rng.below(3) == 0);
            if rng.below(4) == 0 {
                db.wal().release_typed_before(at.clone().unwrap()).unwrap();
            }
            format!("{at:?}")
        }
        165..170 => {
            let options = WriteOptions { sync: Some(true), ..WriteOptions::default() };
            let mut batch = WriteBatch::new();
            batch.put(CfId::DEFAULT, &key, &value).unwrap();
            format!("{:?}", db.write(batch, &options))
        }
        170..180 => {
            let found = db.iter(IterOptions::default()).unwrap().map(|entry| entry.unwrap().1.len());
            format!("{:?} {:?}", found.sum::<usize>(), db.get(&key).unwrap())
        }
        180..185 => format!("{:?}", db.run_background_work()),
        185..187 => format!("{:?}", db.flush()),
        187..188 => format!("{:?}", db.compact_range(CfId::DEFAULT, None, None)),
        188..190 => format!("{:?}", db.run_value_log_gc(0.3)),
        190..192 => format!("{:?}", db.wait_idle()),
        192..194 => {
            let path = format!("table {step}");
            let mut table = TableWriter::create_seeded(fs, &path, Compression::None, Some(step)).unwrap();
            table.put(CfId::DEFAULT, &key, &value).unwrap();
            table.finish().unwrap();
            format!("{:?}", db.ingest(&[&path], None))
        }
        _ => {
            let told = db.transaction(|tx| {
                let old = tx.get(CfId::DEFAULT, &key)?;
                tx.set(CfId::DEFAULT, &key, old.map_or(0, |old| old.len()).to_le_bytes())
            });
            format!("{told:?}")
        }
    }
}

#[test]
fn the_same_calls_give_the_same_files_byte_by_byte() {
    let (first, second) = (run(5), run(5));
    let many = |what: &str| first.calls.iter().filter(|call| call.starts_with(what)).count();
    assert!(many("create db/tables/") > 50, "flushes and compactions: {}", many("create db/tables/"));
    assert!(many("unlink db/tables/") > 30, "{}", many("unlink db/tables/"));
    assert!(many("unlink db/wal/") > 3, "{}", many("unlink db/wal/"));
    assert!(many("unlink db/vlog/") > 3, "{}", many("unlink db/vlog/"));
    let differ = first.calls.iter().zip(&second.calls).position(|(a, b)| a != b);
    assert_eq!(differ.map(|at| (at, &first.calls[at], &second.calls[at])), None);
    let differ = first.answers.iter().zip(&second.answers).position(|(a, b)| a != b);
    assert_eq!(differ.map(|at| (at, &first.answers[at], &second.answers[at])), None);
    assert!(first == second, "files differ");
    assert!(first.files != run(6).files, "the seed is in the files");
}

#[test]
fn writers_do_the_work_that_they_would_wait_for() {
    let db = open(&MemFs::new(), options());
    for i in 0..3000u32 {
        db.set(i.to_be_bytes(), [i as u8; 300]).unwrap();
    }
    assert!(db.engine().view().sealed.len() <= 1);
    let levels = db.stats().lsm.levels;
    let has_tables = |level: &LsmLevelStats| level.table_count + level.ingest_tables > 0;
    assert!(levels[1..].iter().any(has_tables), "compactions ran without being asked for: {levels:?}");
    db.wait_idle().unwrap();
    assert!((0..3000u32).all(|i| db.get(i.to_be_bytes()).unwrap().as_deref() == Some(&[i as u8; 300][..])));
    db.close().unwrap();
    assert_eq!(db.run_background_work(), Err(Error::Closed));
}

#[test]
fn a_full_disk_is_reported_to_writers_until_space_returns() {
    let fs = MemFs::new();
    let db = open(&fs, options());
    let write = |i: u32| {
        db.apply({
            let mut batch = WriteBatch::new();
            batch.put(CfId::DEFAULT, i.to_be_bytes(), nokv_testkit::Rng::new(i.into()).bytes(500)).unwrap();
            batch
        })
    };
    fs.set_capacity(fs.used());
    // After the first failed flush, the memtable may still grow to its full size.
    let (mut i, error) = (0..).find_map(|i| Some((i, write(i).or_else(|_| write(i)).err()?))).unwrap();
    assert!(error.is_no_space(), "{error}");
    assert!(write(i).unwrap_err().is_no_space());
    assert!(db.run_background_work().unwrap_err().is_no_space());
    fs.set_capacity(u64::MAX);
    for _ in 0..500 {
        write(i).unwrap();
        i += 1;
    }
    assert!((0..i).all(|i| db.get(i.to_be_bytes()).unwrap().is_some()));
    assert_eq!(db.health().cause, None);
}

/// The WAL watchdog and value-log GC are scheduled by the database's clock.
#[test]
fn periodic_tasks_follow_the_injected_clock() {
    let clock = Arc::new(ManualClock::new(1_000_000));
    let options = Options {
        clock: Some(clock.clone()),
        wal_auto_gc_interval: Duration::from_secs(15),
        value_log_gc_interval: Duration::from_secs(30),
        compression: nokv_db::Compression::None,
        ..options()
    };
    let fs = MemFs::new();
    let db = open(&fs, Options { value_log_gc_interval: Duration::ZERO, ..options.clone() });
    for i in 0..100u8 {
        db.set([i % 10], [i; 4000]).unwrap();
    }
    db.flush().unwrap();
    // The garbage of an earlier run is no growth, which would start GC at once.
    let db = open(&fs.kill_clone(), options);
    let wal = db.wal();
    while wal.active_segment() < 5 {
        wal.append_typed(RecordKind::RaftEntries, 1, &[0; 9000], false).unwrap();
    }
    wal.release_typed_before(wal.end().unwrap()).unwrap();
    let state = |db: &TestDb| {
        db.run_background_work().unwrap();
        (db.wal_status().auto_gc_runs > 0, db.stats().value_log.gc.gc_runs > 0)
    };
    assert_eq!(state(&db), (false, false));
    clock.advance_ms(15_000);
    assert_eq!(state(&db), (true, false));
    clock.advance_ms(15_000);
    assert_eq!(state(&db), (true, true));
}
