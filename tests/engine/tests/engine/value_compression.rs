//! Compressed values in the value log, and the format number that keeps earlier releases away from them.

use std::path::Path;
use std::sync::{Arc, Mutex};

use nokv_core::formats::current::Current;
use nokv_core::vfs::{OpenMode, Vfs, VfsFile};
use nokv_db::{CfId, Compression, Options, StdFs, repair};
use nokv_harness::small_db::files;
use nokv_testkit::{Rng, TestDb, open_db};
use nokv_vfs_mem::{FaultFs, MemFs, Op};

fn options(dir: &str) -> Options {
    Options { background_threads: false, seed: Some(1), wal_segment_bytes: 256 << 10, ..Options::new(dir) }
}

fn document(n: u8) -> Vec<u8> {
    let rows = if n == 0 { 10_000 } else { 300 };
    (0..rows)
        .flat_map(|row| format!(r#"{{"id":{n},"page":{},"status":"shipped"}}"#, row / 100).into_bytes())
        .collect()
}

fn fill(db: &TestDb, keys: std::ops::Range<u8>) {
    keys.for_each(|n| db.set([n], document(n)).unwrap());
}

fn assert_holds(db: &TestDb, keys: std::ops::Range<u8>) {
    keys.for_each(|n| assert!(db.get([n]).unwrap().as_deref() == Some(&document(n)[..]), "{n}"));
    assert!(db.check_all().unwrap().is_clean());
}

fn format_of(fs: &MemFs, dir: &str) -> u16 {
    Current::decode_with_format(&fs.contents(&format!("{dir}/CURRENT")).unwrap()).unwrap().1
}

fn log_bytes(db: &TestDb) -> u64 {
    db.engine().value_log().segments().iter().map(|segment| segment.size).sum()
}

#[test]
fn compressed_values_survive_a_kill_and_gc_after_compression_is_switched_off() {
    let fs = MemFs::new();
    let db = open_db(fs.clone(), options("db")).unwrap();
    (0..3).for_each(|_| fill(&db, 0..50));
    let before = log_bytes(&db);
    assert!(before < 10 * document(1).len() as u64, "{before}");
    let fs = fs.kill_clone();
    let db = open_db(fs.clone(), Options { compression: Compression::None, ..options("db") }).unwrap();
    db.compact_range(CfId::DEFAULT, None, None).unwrap();
    assert_eq!(db.run_value_log_gc(0.5).unwrap().refused, 0);
    assert!(log_bytes(&db) < before / 2);
    assert_holds(&db, 0..50);
    db.close().unwrap();
    assert_eq!(format_of(&fs, "db"), 2);
}

#[test]
fn the_format_number_rises_just_before_the_first_compressed_value_is_written() {
    let (mem, formats) = (MemFs::new(), Arc::new(Mutex::new(Vec::new())));
    let fs = FaultFs::new(mem.clone());
    let db = open_db(fs.clone(), options("db")).unwrap();
    db.set([1], Rng::new(1).bytes(9000)).unwrap();
    assert_eq!(format_of(&mem, "db"), 1);
    let seen = formats.clone();
    fs.observe(move |op, path| {
        if op == Op::Write && path.ends_with(".vlog") {
            seen.lock().unwrap().push(format_of(&mem, "db"));
        }
    });
    fill(&db, 1..2);
    assert_eq!(*formats.lock().unwrap(), [2]);
}

#[test]
fn a_checkpoint_and_a_repair_without_current_keep_the_format_number() {
    for is_flushed in [false, true] {
        let fs = MemFs::new();
        let db = open_db(fs.clone(), options("db")).unwrap();
        fill(&db, 0..5);
        if is_flushed {
            db.checkpoint("copy").unwrap();
            assert_eq!(format_of(&fs, "copy"), 2);
        }
        let fs = fs.kill_clone();
        fs.unlink("db/CURRENT").unwrap();
        repair::apply(&fs, "db", &repair::plan(&fs, "db").unwrap()).unwrap();
        assert_eq!(format_of(&fs, "db"), 2);
        assert_holds(&open_db(fs, options("db")).unwrap(), 0..5);
    }
}

#[test]
fn reading_a_compressed_record_with_any_damaged_byte_reports_corruption() {
    let fs = MemFs::new();
    let db = open_db(fs.clone(), options("db")).unwrap();
    fill(&db, 1..2);
    let path = files(&fs, "db").into_iter().find(|path| path.ends_with(".vlog")).unwrap();
    let file = fs.open(&path, OpenMode::ReadWrite).unwrap();
    for (at, byte) in (0..).zip(fs.contents(&path).unwrap()).skip(32) {
        file.write_at(&[!byte], at).unwrap();
        assert!(db.get([1]).is_err_and(|error| error.is_corrupt()), "{at}");
        file.write_at(&[byte], at).unwrap();
    }
    assert_holds(&db, 1..2);
}

/// The golden database was killed with pointers in a table and in the WAL. `NOKV_GOLDEN=write` creates a
/// missing one.
#[test]
fn the_golden_database_with_compressed_values_opens_whole() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("../compat/golden/v2/killed");
    if std::env::var("NOKV_GOLDEN").is_ok_and(|value| value == "write") && !golden.exists() {
        let fs = MemFs::new();
        let db = open_db(fs.clone(), options("db")).unwrap();
        fill(&db, 0..5);
        db.flush().unwrap();
        fill(&db, 5..10);
        for path in files(&fs, "db").iter().filter(|path| !path.ends_with("LOCK")) {
            let to = golden.join(path.strip_prefix("db/").unwrap());
            std::fs::create_dir_all(to.parent().unwrap()).unwrap();
            std::fs::write(to, crate::golden::trimmed(path, fs.contents(path).unwrap())).unwrap();
        }
    }
    let dir = tempfile::tempdir().unwrap();
    crate::golden::copy(&golden, dir.path());
    assert_holds(&open_db(StdFs::new(), options(dir.path().to_str().unwrap())).unwrap(), 0..10);
}
