//! Which calls lift the pace, and how files are deleted. `lifetime/pace.rs` tests the pace itself.

use std::sync::{Arc, Mutex};

use nokv_db::{CfId, Compression, Options, Result};
use nokv_testkit::{TestDb, open_db};
use nokv_vfs_mem::{CrashImage, CrashMode, FaultFs, MemFs, Op};

/// A database whose memtable overwrites all of its one table.
fn overwritten(fs: &FaultFs<MemFs>) -> TestDb {
    let db = open_db(fs.clone(), Options::new("db")).unwrap();
    let write = || (0..=u8::MAX).for_each(|key| db.set(&[key], b"value").unwrap());
    write();
    db.compact().unwrap();
    write();
    db
}

/// For each table that `call` causes, whether it is written without a limit.
fn urgency_of_tables(call: impl Fn(&TestDb) -> Result<()>) -> Vec<bool> {
    let fs = FaultFs::new(MemFs::new());
    let db = overwritten(&fs);
    let seen = Arc::new(Mutex::new(Vec::new()));
    let observed = db.clone();
    let list = seen.clone();
    fs.observe(move |op, path| {
        if op == Op::Create && path.contains("tables") {
            list.lock().unwrap().push(observed.engine().backlog().is_urgent);
        }
    });
    call(&db).unwrap();
    assert!(db.is_closed() || !db.engine().backlog().is_urgent);
    fs.observe(|_, _| {});
    seen.lock().unwrap().clone()
}

#[test]
fn calls_that_wait_for_background_work_lift_the_pace() {
    let calls: [fn(&TestDb) -> Result<()>; 5] = [
        TestDb::flush,
        TestDb::compact,
        TestDb::close,
        |db| db.compact_range(CfId::DEFAULT, None, None),
        |db| db.checkpoint("copy").map(drop),
    ];
    for (n, call) in calls.into_iter().enumerate() {
        let urgency = urgency_of_tables(call);
        assert!(urgency.contains(&true) && !urgency.contains(&false), "call {n}: {urgency:?}");
    }
}

#[test]
fn reclaiming_ranges_of_one_table_keeps_the_pace_and_rewrites_it_once() {
    let urgency = urgency_of_tables(|db| {
        let up_to = db.published_seq();
        for start in [0, 100, 200] {
            db.reclaim_range(CfId::DEFAULT, &[start], Some(&[start + 50]), up_to)?;
            db.set(&[start + 1], b"newer")?;
            assert!(db.engine().is_range_compacted(CfId::DEFAULT, &[], None, up_to));
        }
        Ok(())
    });
    assert_eq!(urgency, [false, false], "one flush and one compaction");
}

#[test]
fn low_disk_space_lifts_all_pacing() {
    let fs = FaultFs::new(MemFs::new());
    let db = overwritten(&fs);
    let runways = || {
        db.engine().look_when_idle();
        let backlog = db.engine().backlog();
        [backlog.flush, backlog.compaction, backlog.sweep].map(|debt| debt.runway_bytes > 0)
    };
    assert_eq!(runways(), [true; 3]);
    fs.inner().set_capacity(fs.inner().used() + (1 << 20));
    assert_eq!(runways(), [false; 3]);
}

/// A table of 10 MB has just been deleted by a background step.
fn with_deleted_table(fs: &MemFs, before_deletion: impl FnOnce(&TestDb)) -> TestDb {
    let options = Options { background_threads: false, compression: Compression::None, ..Options::new("db") };
    let db = open_db(fs.clone(), options).unwrap();
    assert_eq!(db.engine().shrink_deleted_file(), Ok(false));
    (0..5000u16).for_each(|key| db.set(&key.to_be_bytes(), &[7; 2000]).unwrap());
    db.flush().unwrap();
    before_deletion(&db);
    (0..5000u16).for_each(|key| db.del(&key.to_be_bytes()).unwrap());
    db.compact_range(CfId::DEFAULT, None, None).unwrap();
    while let Some(work) = db.engine().next_work(false) {
        db.engine().run_work(work).unwrap();
    }
    db
}

#[test]
fn deleted_table_is_freed_in_steps_and_no_crash_brings_it_back() {
    let fs = MemFs::new();
    let db = with_deleted_table(&fs, |_| {});
    let freed_mib = [(); 4].map(|()| {
        let before = fs.used();
        db.engine().shrink_deleted_file().unwrap();
        let image = fs.crash_clone(1, CrashMode::Posix, CrashImage::None);
        assert!(nokv_db::Vfs::list(&image, "db/tables").unwrap().iter().all(|file| file.size < 1 << 20));
        (before - fs.used()) >> 20
    });
    assert_eq!(freed_mib, [4, 4, 1, 0]);
}

#[test]
fn deleted_table_stays_whole_for_a_checkpoint() {
    let fs = MemFs::new();
    let db = with_deleted_table(&fs, |db| _ = db.checkpoint("copy").unwrap());
    assert_eq!(db.engine().shrink_deleted_file(), Ok(false));
    assert!(open_db(fs, Options::new("copy")).unwrap().check_all().unwrap().is_clean());
}
