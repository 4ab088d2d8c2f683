//! Scans open only the tables of their range, and make the engine merge the sources that slow them.

use nokv_db::{CfId, IterOptions, Options};
use nokv_testkit::{TestDb, open_db};
use nokv_vfs_mem::MemFs;

const KEYS: usize = 1000;

fn key(n: usize) -> Vec<u8> {
    format!("key{n:05}").into_bytes()
}

fn open() -> TestDb {
    open_db(MemFs::new(), Options { background_threads: false, ..Options::new("db") }).unwrap()
}

/// Writes every third key from `first` on.
fn write(db: &TestDb, first: usize) {
    (first..KEYS).step_by(3).for_each(|n| db.set(key(n), key(n)).unwrap());
}

fn scan(db: &TestDb, times: usize) {
    for time in 0..times {
        let from = time % (KEYS / 2);
        let rows =
            db.iter(IterOptions { lower: Some(key(from)), ..IterOptions::default() }).unwrap().take(10);
        assert!(rows.map(|row| row.unwrap().0).eq((from..from + 10).map(key)));
    }
    db.run_background_work().unwrap();
}

/// Whether the memtable has keys, and the number of tables.
fn shape(db: &TestDb) -> (bool, usize) {
    let view = db.engine().view();
    (!view.active.is_empty(), view.tables.tables().count())
}

#[test]
fn a_range_that_is_scanned_often_becomes_one_sorted_run() {
    let db = open();
    write(&db, 0);
    db.compact_range(CfId::DEFAULT, None, None).unwrap();
    write(&db, 1);
    db.flush().unwrap();
    write(&db, 2);
    scan(&db, 1000);
    assert_eq!(shape(&db), (true, 2), "a few scans are not worth a merge");
    scan(&db, 16_000);
    assert_eq!(shape(&db), (true, 1));
    scan(&db, 6000);
    assert_eq!(shape(&db), (false, 2));
    scan(&db, 17_000);
    assert_eq!(shape(&db), (false, 1));
    let table = db.engine().view().tables.tables().next().unwrap().meta().id;
    scan(&db, 17_000);
    assert_eq!(db.engine().view().tables.tables().next().unwrap().meta().id, table);
}

#[test]
fn a_scan_does_not_open_tables_outside_its_range() {
    let db = open();
    for name in [b"a", b"m", b"z"] {
        db.set(name, b"").unwrap();
        db.flush().unwrap();
    }
    let options =
        IterOptions { lower: Some(b"b".to_vec()), upper: Some(b"z".to_vec()), ..IterOptions::default() };
    assert_eq!(db.iter(options).unwrap().map(|row| row.unwrap().0).collect::<Vec<_>>(), [b"m"]);
    assert_eq!(db.stats().engine.cache.open_files, 1);
}

#[test]
fn scans_merge_runs_sooner_after_a_pause_in_writes_but_not_between_bursts() {
    for (earlier_pause, idle_checks, writes, merges) in [
        (0, 6, false, true),
        (0, 2, false, false),
        (0, 6, true, false),
        (30, 40, false, false),
        (30, 61, false, true),
        (900, 601, false, true),
    ] {
        let db = open();
        // The time before the first write is no pause.
        (0..100).for_each(|_| db.engine().look_when_idle());
        write(&db, 0);
        db.compact_range(CfId::DEFAULT, None, None).unwrap();
        (0..earlier_pause).for_each(|_| db.engine().look_when_idle());
        for first in [1, 2] {
            write(&db, first);
            db.flush().unwrap();
        }
        (0..idle_checks).for_each(|_| db.engine().look_when_idle());
        scan(&db, 0);
        assert_eq!(shape(&db).1, 3, "an idle database is silent");
        if writes {
            db.set(b"other", b"").unwrap();
        }
        scan(&db, 9000);
        assert_eq!(shape(&db).1 < 3, merges, "{earlier_pause} {idle_checks} {writes}");
    }
}

#[test]
fn scans_that_miss_the_cache_merge_runs_sooner() {
    for (block_cache_bytes, tables) in [(0, 1), (1 << 20, 2)] {
        let options = Options { background_threads: false, block_cache_bytes, ..Options::new("db") };
        let db = open_db(MemFs::new(), options).unwrap();
        write(&db, 0);
        write(&db, 1);
        db.compact_range(CfId::DEFAULT, None, None).unwrap();
        write(&db, 2);
        db.flush().unwrap();
        scan(&db, 6000);
        assert_eq!(shape(&db).1, tables);
    }
}

#[test]
fn kept_rows_pin_one_block_and_dropped_rows_share_theirs() {
    let db = open();
    (0..KEYS).for_each(|n| db.set(key(n), [n as u8; 100]).unwrap());
    db.flush().unwrap();
    let values = || db.iter(IterOptions::default()).unwrap().map(|row| row.unwrap().1);
    assert!(values().filter(|value| value.is_pinned()).count() > KEYS * 3 / 4);
    assert!(!values().take(10).any(|value| value.is_pinned()));
    for step in [1, 7, 90] {
        let kept = Vec::from_iter(values().enumerate().step_by(step));
        assert!(kept.iter().all(|(n, value)| *value == [*n as u8; 100]));
        let pinned = Vec::from_iter(kept.iter().filter(|(_, value)| value.is_pinned()).map(|(n, _)| *n));
        assert!((pinned[pinned.len() - 1] - pinned[0]) * 100 <= 4096, "{pinned:?}");
    }
}

#[test]
fn compact_gives_back_the_segments_of_the_log() {
    let db = open();
    let log_bytes = || db.stats().engine.space.wal_bytes;
    (0..40_000).for_each(|n| db.set(key(n % 10), [0; 200]).unwrap());
    assert!(log_bytes() > 8_000_000);
    db.compact().unwrap();
    assert!(log_bytes() <= 2 << 20, "{}", log_bytes());
}
