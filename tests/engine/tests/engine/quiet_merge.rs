//! A quiet database merges a large level 0 once. What that costs is bounded by the bytes written since the
//! last time.

use nokv_core::vfs::{OpenMode, Vfs, VfsFile};
use nokv_db::Options;
use nokv_testkit::{Rng, TestDb, open_db};
use nokv_vfs_mem::MemFs;

const MEMTABLE_BYTES: usize = 256 << 10;
const ROW_BYTES: usize = 208;
/// More idle checks than the longest pause that the engine waits for.
const LONG_PAUSE: usize = 610;

fn open(fs: &MemFs) -> TestDb {
    let options =
        Options { background_threads: false, mem_table_bytes: MEMTABLE_BYTES, ..Options::new("db") };
    open_db(fs.clone(), options).unwrap()
}

/// Writes about `bytes` under new, scattered keys.
fn write(db: &TestDb, rng: &mut Rng, bytes: usize) {
    (0..bytes / ROW_BYTES).for_each(|_| db.set(rng.bytes(8), rng.bytes(ROW_BYTES - 8)).unwrap());
    db.run_background_work().unwrap();
}

/// One sorted run of about `bytes`.
fn compacted(fs: &MemFs, rng: &mut Rng, bytes: usize) -> TestDb {
    let db = open(fs);
    write(&db, rng, bytes);
    db.compact().unwrap();
    db
}

fn pause(db: &TestDb, checks: usize) {
    for _ in 0..checks {
        db.engine().look_when_idle();
        db.run_background_work().unwrap();
    }
}

/// Whether the memtable has keys, and the number of tables in level 0.
fn unmerged(db: &TestDb) -> (bool, usize) {
    let view = db.engine().view();
    (!view.active.is_empty(), view.tables.levels()[0].tables.len())
}

fn merged_bytes(db: &TestDb) -> u64 {
    db.stats().counter("compaction_written_bytes")
}

#[test]
fn a_quiet_database_merges_a_large_level_0_once_and_is_then_silent() {
    let mut rng = Rng::new(1);
    let db = compacted(&MemFs::new(), &mut rng, 1 << 20);
    write(&db, &mut rng, 2 * MEMTABLE_BYTES);
    pause(&db, 4);
    assert!(matches!(unmerged(&db), (true, 2..)), "{:?}", unmerged(&db));

    let compactions = db.stats().counter("compactions");
    pause(&db, 4);
    assert_eq!(unmerged(&db), (false, 0));
    assert_eq!(db.stats().counter("compactions"), compactions + 1);

    let view = db.engine().view().id;
    pause(&db, LONG_PAUSE);
    assert_eq!(db.engine().view().id, view);
}

#[test]
fn a_quiet_database_leaves_a_level_0_that_is_small_or_a_small_share() {
    for (stored_bytes, flushed_bytes) in [(4 << 20, MEMTABLE_BYTES / 2), (20 << 10, 20 << 10)] {
        let mut rng = Rng::new(1);
        let db = compacted(&MemFs::new(), &mut rng, stored_bytes);
        write(&db, &mut rng, flushed_bytes);
        db.flush().unwrap();
        write(&db, &mut rng, ROW_BYTES);
        pause(&db, LONG_PAUSE);
        assert_eq!(unmerged(&db), (true, 1), "{flushed_bytes} over {stored_bytes}");
    }
}

#[test]
fn pauses_between_bursts_rewrite_at_most_nine_times_the_written_bytes() {
    const BURSTS: usize = 30;
    for (stored_bytes, burst_bytes) in
        [(2 << 20, 2 << 10), (2 << 20, 30 << 10), (2 << 20, 250 << 10), (200 << 10, 25 << 10)]
    {
        let mut rng = Rng::new(1);
        let db = compacted(&MemFs::new(), &mut rng, stored_bytes);
        let before = merged_bytes(&db);
        for _ in 0..BURSTS {
            write(&db, &mut rng, burst_bytes);
            pause(&db, LONG_PAUSE);
        }
        let merged = merged_bytes(&db) - before;
        assert!(merged <= (9 * BURSTS * burst_bytes) as u64, "{merged} for bursts of {burst_bytes}");
    }
}

#[test]
fn a_reopened_database_does_not_take_the_time_before_its_first_write_for_a_pause() {
    let mut rng = Rng::new(1);
    let fs = MemFs::new();
    compacted(&fs, &mut rng, 1 << 20).close().unwrap();

    let db = open(&fs);
    pause(&db, 100);
    write(&db, &mut rng, 2 * MEMTABLE_BYTES);
    pause(&db, 8);
    assert_eq!(unmerged(&db), (false, 0));
}

#[test]
fn a_quiet_database_with_a_known_damaged_table_stays_writable() {
    let mut rng = Rng::new(1);
    let fs = MemFs::new();
    let db = compacted(&fs, &mut rng, 1 << 20);
    let path = db.engine().view().tables.tables().next().unwrap().path().to_owned();
    write(&db, &mut rng, 2 * MEMTABLE_BYTES);
    fs.open(&path, OpenMode::ReadWrite).unwrap().write_at(b"damage", 500_000).unwrap();
    assert!(!db.check_all().unwrap().is_clean());

    pause(&db, LONG_PAUSE);
    assert!(matches!(unmerged(&db), (true, 2..)), "{:?}", unmerged(&db));
    db.set(b"key", b"value").unwrap();
}
