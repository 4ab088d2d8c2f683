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
    (first..KEYS).step_by(3).for_each(|n| db.set(&key(n), &key(n)).unwrap());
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
