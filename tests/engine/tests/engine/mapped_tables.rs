//! Gets and short scans take their blocks from a table's map. Everything that must not wait, or must see a
//! disk error, does not.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_core::engine::ReadMode;
use nokv_core::read::ReadBudget;
use nokv_db::{CfId, Error, IterOptions, Options, Vfs};
use nokv_testkit::{ColdFs, MappedFs, Rng, TestDb, open_db};
use nokv_vfs_mem::{FaultFs, MemFs, Op};

const KEYS: u32 = 20_000;

fn value(key: u32, round: u8) -> Vec<u8> {
    [Rng::new(key.into()).bytes(100), vec![round; 100]].concat()
}

fn write(db: &TestDb, round: u8) {
    (0..KEYS).for_each(|key| db.set(key.to_be_bytes(), value(key, round)).unwrap());
    db.compact().unwrap();
}

/// A database without a block cache, whose one table is open.
fn filled(fs: impl Vfs, dir: &str) -> TestDb {
    let options = Options { block_cache_bytes: 0, background_threads: false, ..Options::new(dir) };
    let db = open_db(fs, options).unwrap();
    write(&db, 0);
    assert_eq!(db.iter(IterOptions::default()).unwrap().count(), KEYS as usize);
    assert!(db.get(0_u32.to_be_bytes()).unwrap().is_some());
    db
}

/// Also returns a count of the read calls on tables from now on.
fn counted() -> (TestDb, Arc<AtomicU64>) {
    let fs = FaultFs::new(MemFs::new());
    let db = filled(MappedFs::new(fs.clone()), "db");
    let reads = Arc::new(AtomicU64::new(0));
    let count = reads.clone();
    fs.observe(move |op, path| {
        count.fetch_add(u64::from(op == Op::Read && path.ends_with(".sst")), Ordering::Relaxed);
    });
    (db, reads)
}

#[test]
fn gets_and_short_scans_make_no_read_call() {
    let (db, reads) = counted();
    for key in (100..KEYS - 100).step_by(97) {
        let bytes = key.to_be_bytes();
        assert_eq!(db.get(bytes).unwrap().unwrap(), value(key, 0));
        for reverse in [false, true] {
            let mut rows = db.iter(IterOptions { reverse, ..IterOptions::default() }).unwrap();
            rows.seek(bytes, CfId::DEFAULT).unwrap();
            let last = if reverse { key - 49 } else { key + 49 };
            assert_eq!(rows.nth(49).unwrap().unwrap().1, value(last, 0));
        }
    }
    assert_eq!(reads.load(Ordering::Relaxed), 0);
}

#[test]
fn a_long_scan_reads_ahead_in_large_calls() {
    let (db, reads) = counted();
    assert_eq!(db.iter(IterOptions::default()).unwrap().count(), KEYS as usize);
    let file_bytes: u64 = db.engine().view().tables.tables().map(|table| table.meta().file_bytes).sum();
    let reads = reads.load(Ordering::Relaxed);
    assert!((file_bytes / (64 << 10)..file_bytes / (16 << 10)).contains(&reads), "{reads} for {file_bytes}");
}

#[test]
fn a_long_reverse_scan_leaves_the_map() {
    let (db, reads) = counted();
    assert_eq!(
        db.iter(IterOptions { reverse: true, ..IterOptions::default() }).unwrap().count(),
        KEYS as usize
    );
    let blocks = u64::from(KEYS) * 200 / 4096;
    assert!(reads.load(Ordering::Relaxed) > blocks * 9 / 10);
}

#[test]
fn a_non_blocking_get_leaves_the_map_alone() {
    let disk = ColdFs::new(MemFs::new());
    let db = filled(MappedFs::new(disk.clone()), "db");
    let budget = Arc::new(ReadBudget::new(100, 1 << 20));
    let get = || db.get_stored_in(ReadMode::NonBlocking(&budget), CfId::DEFAULT, &7_u32.to_be_bytes());

    assert!(get().unwrap().is_some(), "its pages are in memory");
    disk.waits_of(|| assert!(matches!(get(), Err(Error::WouldBlock))));
}

#[cfg(target_os = "linux")]
#[test]
fn a_replaced_table_stays_mapped_and_charged_until_its_iterator_ends() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().canonicalize().unwrap();
    let db = filled(nokv_db::StdFs::new().with_mapped_tables(), dir.to_str().unwrap());
    let table = db.engine().view().tables.tables().next().map(|t| (t.path().to_owned(), t.meta().file_bytes));
    let (path, file_bytes) = table.unwrap();
    let is_mapped = || std::fs::read_to_string("/proc/self/maps").unwrap().contains(&path);
    let mut rows = db.iter(IterOptions::default()).unwrap();

    write(&db, 1);
    db.run_background_work().unwrap();
    for key in (0..KEYS).step_by(501) {
        rows.seek(key.to_be_bytes(), CfId::DEFAULT).unwrap();
        assert_eq!(rows.value().unwrap().unwrap(), value(key, 0));
    }
    assert!(is_mapped());
    assert_eq!(db.stats().engine.pins.retired_table_bytes, file_bytes);

    let kept = rows.value().unwrap().unwrap();
    drop(rows);
    db.run_background_work().unwrap();
    assert!(!is_mapped() && !std::fs::exists(&path).unwrap());
    assert_eq!(db.stats().engine.pins.retired_table_bytes, 0);
    assert_eq!(kept.len(), 200);
}
