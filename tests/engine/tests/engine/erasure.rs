//! An erasure leaves no deleted or overwritten data in any file, and loses nothing else.

use std::sync::{Arc, Mutex};

use nokv_core::engine::{Erasure, ErasureStep};
use nokv_db::{CfId, Compression, Options, Vfs};
use nokv_testkit::{TestDb, open_db, sampled};
use nokv_vfs_mem::{CrashImage, CrashMode, FaultFs, MemFs};

const SECRET: &[u8] = b"personal data";
const KEYS: u32 = 300;

fn open(fs: impl Vfs) -> TestDb {
    let options = Options {
        seed: Some(1),
        background_threads: false,
        compression: Compression::None,
        mem_table_bytes: 256 << 10,
        wal_segment_bytes: 256 << 10,
        ..Options::new("db")
    };
    open_db(fs, options).unwrap()
}

/// Every third value goes to the value log.
fn value(number: u32, text: &[u8]) -> Vec<u8> {
    [text, &vec![number as u8; if number.is_multiple_of(3) { 8000 } else { 200 }]].concat()
}

/// Syncs often, so that the log recycles its segments.
fn write_all(db: &TestDb, text: &[u8]) {
    for number in 0..KEYS {
        db.set(number.to_be_bytes(), value(number, text)).unwrap();
        db.sync().unwrap();
    }
    db.run_background_work().unwrap();
}

fn write_and_delete_secrets(db: &TestDb) {
    write_all(db, SECRET);
    write_all(db, SECRET);
    // The highest key of a table is in the manifest too.
    db.set([b"\xff", SECRET].concat(), b"").unwrap();
    db.set(b"range", SECRET).unwrap();
    db.flush().unwrap();
    db.del([b"\xff", SECRET].concat()).unwrap();
    db.del_range(b"r"..b"s").unwrap();
    write_all(db, b"kept");
    db.set(b"recent", SECRET).unwrap();
    db.del(b"recent").unwrap();
    db.sync().unwrap();
}

fn files_with_secrets(fs: &MemFs, dir: &str) -> Vec<String> {
    let of = |entry: nokv_core::vfs::DirEntry| {
        let path = format!("{dir}/{}", entry.name);
        if entry.is_dir {
            return files_with_secrets(fs, &path);
        }
        let has_secret = fs.contents(&path).unwrap().windows(SECRET.len()).any(|bytes| bytes == SECRET);
        Vec::from_iter(has_secret.then_some(path))
    };
    fs.list(dir).unwrap().into_iter().flat_map(of).collect()
}

/// Returns the last of at most 100 steps. A writer goes on meanwhile.
fn erase(db: &TestDb, erasure: &mut Erasure) -> ErasureStep {
    let mut step = ErasureStep::Again;
    for _ in 0..100 {
        db.set(b"busy", [1; 5000]).unwrap();
        step = db.erase_step(erasure, &|| false).unwrap();
        match step {
            ErasureStep::Done => break,
            ErasureStep::Wait(_) => db.run_background_work().unwrap(),
            ErasureStep::Again => {}
        }
    }
    step
}

fn assert_kept(db: &TestDb) {
    for number in 0..KEYS {
        assert_eq!(db.get(number.to_be_bytes()).unwrap().as_deref(), Some(&value(number, b"kept")[..]));
    }
    assert!(db.get(b"recent").unwrap().is_none() && db.get(b"range").unwrap().is_none());
}

#[test]
fn an_erasure_waits_for_an_older_snapshot_and_then_leaves_no_deleted_byte() {
    let fs = MemFs::new();
    let db = open(fs.clone());
    write_all(&db, SECRET);
    let snapshot = db.snapshot().unwrap();
    write_and_delete_secrets(&db);
    let mut erasure = db.engine().begin_erasure().unwrap();
    assert_eq!(erase(&db, &mut erasure), ErasureStep::Wait("an older snapshot is open"));
    assert!(db.engine().bytes_to_erase(&erasure) > 0 && !files_with_secrets(&fs, "db").is_empty());
    drop(snapshot);
    assert_eq!(erase(&db, &mut erasure), ErasureStep::Done);
    assert_eq!((files_with_secrets(&fs, "db"), db.engine().bytes_to_erase(&erasure)), (Vec::new(), 0));
    assert_kept(&db);
}

#[test]
fn a_power_failure_during_an_erasure_loses_nothing_and_the_next_erasure_completes() {
    let disk = MemFs::new();
    let fs = FaultFs::new(disk.clone());
    let db = open(fs.clone());
    write_and_delete_secrets(&db);
    let images = Arc::new(Mutex::new((0_u64, Vec::new())));
    let shared = images.clone();
    fs.observe(move |_, _| {
        let (calls, images) = &mut *shared.lock().unwrap();
        *calls += 1;
        // Each of the first calls, which replace the log's files, and some of the later ones.
        if *calls < 25
            || calls.is_multiple_of(if std::env::var_os("NOKV_WHOLE_SLICES").is_some() { 1 } else { 13 })
        {
            images.push(disk.crash_clone(*calls, CrashMode::Posix, CrashImage::Random));
        }
    });
    assert_eq!(erase(&db, &mut db.engine().begin_erasure().unwrap()), ErasureStep::Done);
    let images = std::mem::take(&mut images.lock().unwrap().1);
    assert!(images.len() > 25);
    for image in images.into_iter().step_by(sampled(9, 1)) {
        let db = open(image.clone());
        assert_kept(&db);
        assert_eq!(erase(&db, &mut db.engine().begin_erasure().unwrap()), ErasureStep::Done);
        assert_eq!(files_with_secrets(&image, "db"), [""; 0]);
    }
}

#[test]
fn an_erasure_removes_deleted_values_that_a_collection_has_moved_since_it_began() {
    let fs = MemFs::new();
    let db = open(fs.clone());
    write_all(&db, SECRET);
    (0..KEYS / 2).for_each(|number| db.del(number.to_be_bytes()).unwrap());
    db.flush().unwrap();
    db.compact_range(CfId::DEFAULT, None, None).unwrap();
    // The collector does not know of these deletes yet.
    (KEYS / 2..KEYS).for_each(|number| db.del(number.to_be_bytes()).unwrap());
    let mut erasure = db.engine().begin_erasure().unwrap();
    let before = files_with_secrets(&fs, "db/vlog");
    db.run_value_log_gc(0.1).unwrap();
    assert!(
        files_with_secrets(&fs, "db/vlog").iter().any(|file| !before.contains(file)),
        "nothing has moved"
    );
    assert_eq!(erase(&db, &mut erasure), ErasureStep::Done);
    assert_eq!(files_with_secrets(&fs, "db"), [""; 0]);
}

#[test]
fn erasure_removes_the_old_value_of_a_key_that_is_rewritten_at_every_step() {
    let old = b"the value before the erasure";
    for deletes in [false, true] {
        let fs = MemFs::new();
        let compression = nokv_db::Compression::None;
        let db =
            open_db(fs.clone(), Options { background_threads: false, compression, ..Options::new("db") })
                .unwrap();
        (0..10_000u32).for_each(|n| db.set(n.to_be_bytes(), [7; 100]).unwrap());
        db.set(b"session", old).and_then(|()| db.compact()).unwrap();
        let rewrite = || if deletes { db.del(b"session") } else { db.set(b"session", b"new") }.unwrap();
        rewrite();
        let mut erasure = db.engine().begin_erasure().unwrap();
        rewrite();
        while db.erase_step(&mut erasure, &|| false).unwrap() != ErasureStep::Done {
            rewrite();
            db.wait_idle().unwrap();
        }
        for path in nokv_harness::small_db::files(&fs, "db") {
            assert!(!fs.contents(&path).unwrap().windows(old.len()).any(|part| part == old), "{path}");
        }
        assert!(db.engine().open_snapshots().is_empty());
    }
}

#[test]
fn a_failed_log_switch_of_an_erasure_makes_the_database_read_only() {
    use nokv_vfs_mem::{Op, Rule};
    let fs = FaultFs::new(MemFs::new());
    let db = open(fs.clone());
    db.set(b"key", SECRET).unwrap();
    fs.add_rule(Rule::new(Op::SyncDir, nokv_core::vfs::IoErrorKind::Other).path("wal"));
    assert!(db.engine().begin_erasure().is_err() && !db.health().writable);
}
