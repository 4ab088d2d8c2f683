//! A value log of which 70 % is dead shrinks by automatic collection, while writers write, and no value is
//! lost or comes back. The model is a map from key to the number of its last write.
#![allow(missing_docs)]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use nokv_core::formats::vlog::record_len;
use nokv_db::{CfId, Db, IterOptions, Options, WriteBatch, WriteOptions};
use nokv_testkit::Rng;

const VALUE_BYTES: usize = 4 << 10;
const WRITERS: u64 = 2;

struct Setup {
    /// Bytes of values that the log has before most of them die.
    log_bytes: u64,
    segment_bytes: u64,
    mem_table_bytes: usize,
    gc_interval: Duration,
}

impl Setup {
    fn options(&self, dir: &Path) -> Options {
        Options {
            value_log_segment_bytes: self.segment_bytes,
            mem_table_bytes: self.mem_table_bytes,
            wal_segment_bytes: 8 << 20,
            value_log_gc_interval: self.gc_interval,
            ..Options::new(dir)
        }
    }
}

fn key(n: u64) -> Vec<u8> {
    format!("key{n:012}").into_bytes()
}

/// The value of the write with this number; no two are equal.
fn value(write: u64) -> Vec<u8> {
    [write.to_le_bytes().to_vec(), Rng::new(write).bytes(VALUE_BYTES - 8)].concat()
}

/// Bytes of value-log files.
fn log_bytes(dir: &Path) -> u64 {
    let Ok(buckets) = std::fs::read_dir(dir.join("vlog")) else { return 0 };
    let files = buckets.flatten().flat_map(|bucket| std::fs::read_dir(bucket.path()).into_iter().flatten());
    // A file may go while it is looked at.
    files.flatten().filter_map(|file| file.metadata().ok()).map(|m| m.len()).sum()
}

/// The same between two collections. While one runs, the values that it moves are there twice.
fn log_bytes_at_rest(db: &Db, dir: &Path, deadline: Instant) -> u64 {
    let ended_jobs = || {
        let stats = db.engine().gc_stats();
        (stats.gc_active == 0 && stats.pending_deletes == 0).then_some(stats.gc_runs)
    };
    loop {
        let (before, bytes, after) = (ended_jobs(), log_bytes(dir), ended_jobs());
        if before.is_some() && before == after {
            return bytes;
        }
        assert!(Instant::now() < deadline, "collection does not end: {:?}", db.engine().gc_stats());
        std::thread::yield_now();
    }
}

type Model = BTreeMap<Vec<u8>, u64>;

fn live_bytes(model: &Model) -> u64 {
    model.keys().map(|key| record_len(key.len(), VALUE_BYTES as u32)).sum()
}

fn verify(db: &Db, model: &Model, keys: u64) {
    for n in 0..keys {
        let found = db.get(key(n)).unwrap();
        match model.get(&key(n)) {
            Some(write) => {
                assert!(found.as_deref() == Some(&value(*write)[..]), "key {n} is not write {write}")
            }
            None => assert!(found.is_none(), "key {n} came back"),
        }
    }
    let mut expected = model.iter();
    for entry in db.iter(IterOptions::default()).unwrap() {
        let (found, bytes) = entry.unwrap();
        let (key, write) = expected.next().expect("no more keys than in the model");
        assert!(*found == key[..] && bytes[..] == value(*write)[..], "{}", String::from_utf8_lossy(key));
    }
    assert_eq!(expected.next(), None);
}

/// Gives the files' bytes, divided by what lives, at the end.
fn shrink(setup: &Setup, dir: &Path) -> f64 {
    let keys = setup.log_bytes / VALUE_BYTES as u64;
    let db = Db::open(setup.options(dir)).unwrap();
    let models: Vec<Mutex<Model>> = (0..WRITERS).map(|_| Mutex::default()).collect();
    let next = AtomicU64::new(1);
    let put = |n: u64, sync: bool| {
        let number = next.fetch_add(1, Ordering::Relaxed);
        let mut batch = WriteBatch::new();
        batch.put(CfId::DEFAULT, key(n), value(number)).unwrap();
        db.write(batch, &WriteOptions { sync: Some(sync), ..WriteOptions::default() }).unwrap();
        models[(n % WRITERS) as usize].lock().unwrap().insert(key(n), number);
    };
    // Each writer has keys of its own, so that the model knows which write is the last.
    std::thread::scope(|scope| {
        for writer in 0..WRITERS {
            let put = &put;
            scope.spawn(move || (writer..keys).step_by(WRITERS as usize).for_each(|n| put(n, false)));
        }
    });
    let started = Instant::now();
    let full = log_bytes(dir);
    assert!(full >= setup.log_bytes);
    // 70 % die, scattered; the others are overwritten now and then, all the time.
    let stays = |n: u64| n % 10 < 3;
    let stop = AtomicBool::new(false);
    let live = keys.div_ceil(10) * 3 * record_len(key(0).len(), VALUE_BYTES as u32);
    let ratio = || log_bytes(dir) as f64 / live as f64;
    let deadline = started + Duration::from_secs(300);
    std::thread::scope(|scope| {
        for writer in 0..WRITERS {
            let (db, models, stop, put, ratio) = (&db, &models, &stop, &put, &ratio);
            scope.spawn(move || {
                for n in (writer..keys).step_by(WRITERS as usize).filter(|n| !stays(*n)) {
                    db.del(key(n)).unwrap();
                    models[writer as usize].lock().unwrap().remove(&key(n));
                }
                let (mut turn, mut shown) = (writer, Instant::now());
                while !stop.load(Ordering::Relaxed) {
                    turn = (turn + WRITERS * 7919) % keys;
                    let n = turn - turn % WRITERS + writer;
                    if n < keys && stays(n) {
                        // At the pace of the disk, not flat out: collection is what is measured.
                        put(n, true);
                    }
                    if writer != 0 {
                        continue;
                    }
                    if shown.elapsed() >= Duration::from_secs(1) {
                        shown = Instant::now();
                        eprintln!("{:6.1} s {:.3} of live", started.elapsed().as_secs_f64(), ratio());
                    }
                    if ratio() < 1.29 || Instant::now() > deadline {
                        stop.store(true, Ordering::Relaxed);
                    }
                }
            });
        }
    });
    let at_end = log_bytes_at_rest(&db, dir, deadline) as f64 / live as f64;
    eprintln!(
        "from {:.1} MiB to {:.3} of live after {:.1} s; {:?}",
        full as f64 / f64::from(1 << 20),
        at_end,
        started.elapsed().as_secs_f64(),
        db.engine().gc_stats()
    );
    let model: Model = models.into_iter().flat_map(|m| m.into_inner().unwrap()).collect();
    verify(&db, &model, keys);
    let seen = log_bytes_at_rest(&db, dir, deadline) as f64 / live_bytes(&model) as f64;
    assert!(db.check_all().unwrap().is_clean());
    assert!(db.engine().gc_refusals().is_empty());
    db.close().unwrap();
    let db = Db::open(setup.options(dir)).unwrap();
    verify(&db, &model, keys);
    db.close().unwrap();
    at_end.max(seen)
}

#[test]
fn a_log_of_64_mib_shrinks_below_1_3_times_its_live_bytes() {
    let dir = tempfile::tempdir().unwrap();
    let setup = Setup {
        log_bytes: 64 << 20,
        segment_bytes: 2 << 20,
        mem_table_bytes: 1 << 20,
        gc_interval: Duration::from_millis(50),
    };
    let ratio = shrink(&setup, dir.path());
    assert!(ratio < 1.3, "{ratio}");
}

fn gib(options: &Options) -> Setup {
    Setup {
        log_bytes: 1 << 30,
        segment_bytes: options.value_log_segment_bytes,
        mem_table_bytes: options.mem_table_bytes,
        gc_interval: options.value_log_gc_interval,
    }
}

#[test]
#[ignore = "writes 2 GiB: run it by itself, in release"]
fn a_log_of_1_gib_shrinks_below_1_3_times_its_live_bytes() {
    let dir = tempfile::tempdir().unwrap();
    let setup = Setup {
        segment_bytes: 16 << 20,
        mem_table_bytes: 16 << 20,
        gc_interval: Duration::from_secs(1),
        ..gib(&Options::new(dir.path()))
    };
    let ratio = shrink(&setup, dir.path());
    assert!(ratio < 1.3, "{ratio}");
}

#[test]
#[ignore = "writes 2 GiB and waits for collections minutes apart: run it by itself, in release"]
fn a_log_of_1_gib_shrinks_under_default_options() {
    let dir = tempfile::tempdir().unwrap();
    let ratio = shrink(&gib(&Options::new(dir.path())), dir.path());
    assert!(ratio < 1.3, "{ratio}");
}
