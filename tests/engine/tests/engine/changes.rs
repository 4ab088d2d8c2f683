//! `changes_since` reads only the part of the WAL that it returns, and `retain_log` keeps that part.

use nokv_core::engine::ErasureStep;
use nokv_db::{CfId, Error, Options, Seq, WriteBatch, WriteOptions};
use nokv_testkit::open_db;
use nokv_vfs_mem::{CrashImage, CrashMode, FaultFs, MemFs};

#[test]
fn changes_since_reads_about_the_gap_also_after_recovery() {
    let options = Options { background_threads: false, ..Options::new("db") };
    let disk = MemFs::new();
    let fs = FaultFs::new(disk.clone());
    let db = open_db(fs.clone(), options.clone()).unwrap();
    (1..=3000u64).for_each(|seq| db.set(seq.to_be_bytes(), [1; 3000]).unwrap());
    db.sync().unwrap();
    let crashed = FaultFs::new(disk.crash_clone(1, CrashMode::Posix, CrashImage::None));
    for (db, fs) in [(db, fs), (open_db(crashed.clone(), options).unwrap(), crashed)] {
        for gap in (0..50).chain([1500, 3000]) {
            let before = fs.bytes_read();
            let changes = db.changes_since(Seq(3000 - gap)).unwrap();
            assert!(changes.iter().map(|(seq, _)| seq.0).eq(3001 - gap..=3000));
            assert!(fs.bytes_read() - before <= gap * 3200 + (68 << 10), "a gap of {gap}");
        }
    }
}

fn small() -> Options {
    Options {
        background_threads: false,
        mem_table_bytes: 64 << 10,
        wal_segment_bytes: 256 << 10,
        ..Options::new("db")
    }
}

#[test]
fn a_follower_within_the_retained_size_outlasts_flushes_and_reopens_but_no_erasure() {
    for (stated, lag) in [(None, 25), (Some(512 << 10), 400)] {
        let fs = MemFs::new();
        let open = || {
            let db = open_db(fs.clone(), small()).unwrap();
            stated
                .map_or_else(|| db.changes_since(Seq::MAX).map(drop), |bytes| db.retain_log(bytes))
                .unwrap();
            db
        };
        let mut db = open();
        for round in 1..=80_u64 {
            (0..25).for_each(|n| db.set([n], [n; 1000]).unwrap());
            db.flush().unwrap();
            if round % 30 == 0 {
                db.close().unwrap();
                db = open();
            }
            let since = (25 * round).saturating_sub(lag);
            assert!(
                db.changes_since(Seq(since)).unwrap().iter().map(|(seq, _)| seq.0).eq(since + 1..=25 * round)
            );
        }
        assert!(matches!(db.changes_since(Seq(2000 - lag - 400)), Err(Error::InvalidArgument(_))));
        let mut erasure = db.engine().begin_erasure().unwrap();
        while db.erase_step(&mut erasure, &|| false).unwrap() != ErasureStep::Done {
            db.wait_idle().unwrap();
        }
        assert!(matches!(db.changes_since(Seq(1999)), Err(Error::InvalidArgument(_))));
    }
}

#[test]
fn changes_since_fails_across_an_unlogged_write_once_the_log_is_retained() {
    let (db, mut batch) = (open_db(MemFs::new(), small()).unwrap(), WriteBatch::new());
    db.set(b"logged", b"").and_then(|()| batch.put(CfId::DEFAULT, b"unlogged", b"")).unwrap();
    db.write(batch, &WriteOptions { disable_wal: true, ..WriteOptions::default() }).unwrap();
    assert_eq!(db.changes_since(Seq(0)).unwrap().len(), 1);
    db.retain_log(1 << 20).unwrap();
    assert!(matches!(db.changes_since(Seq(0)), Err(Error::InvalidArgument(_))));
}

#[test]
fn a_retained_size_above_the_disk_does_not_stop_writes() {
    let fs = MemFs::new();
    fs.set_capacity(8 << 20);
    let db = open_db(fs, small()).unwrap();
    db.retain_log(u64::MAX).unwrap();
    (0..20_000).for_each(|_| db.set(b"key", [7; 1000]).unwrap());
    assert_eq!(db.changes_since(Seq(19_500)).unwrap().len(), 500);
    assert!(matches!(db.changes_since(Seq(20_001)), Err(Error::InvalidArgument(_))));
}
