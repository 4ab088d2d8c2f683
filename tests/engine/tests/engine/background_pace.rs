//! Which calls lift the pace, and how files are deleted. `lifetime/pace.rs` tests the pace itself.

use std::sync::{Arc, Mutex};

use nokv_core::engine::{Cadence, Engine, EngineOptions, Environment, Lane};
use nokv_core::heat::{NoHeat, NoSignals};
use nokv_core::table::TableShared;
use nokv_db::{BuiltinIndex, CfId, Compression, ManualClock, MemTableEngine, Options, Result, WriteBatch};
use nokv_testkit::{TestDb, open_db};
use nokv_vfs_mem::{CrashImage, CrashMode, FaultFs, MemFs, Op};

/// A database whose memtable overwrites all of its one table.
fn overwritten(fs: &FaultFs<MemFs>) -> TestDb {
    let db = open_db(fs.clone(), Options::new("db")).unwrap();
    let write = || (0..=u8::MAX).for_each(|key| db.set([key], b"value").unwrap());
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
            db.set([start + 1], b"newer")?;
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

/// A table of 10 MB has just been deleted by a background step. The host asks for work on time.
fn with_deleted_table(
    fs: &MemFs,
    clock: &Arc<ManualClock>,
    has_checkpoint: bool,
) -> Arc<Engine<MemFs, BuiltinIndex>> {
    let mut options = EngineOptions::new(MemTableEngine::default(), 1);
    options.memtable_bytes = 64 << 20;
    options.table.compression = Compression::None;
    let environment =
        Environment { clock: clock.clone(), heat: Arc::new(NoHeat), signals: Arc::new(NoSignals) };
    let cadence = Cadence { deletes_gradually: true, ..Cadence::new(clock.clone()) };
    let caches = Arc::new(TableShared::new(1 << 20, 16));
    let engine = Engine::open_with(fs.clone(), "db", options, environment, caches, &cadence).unwrap();

    let mut batch = WriteBatch::new();
    (0..5000u16).for_each(|key| batch.put(CfId::DEFAULT, key.to_be_bytes(), [7; 2000]).unwrap());
    engine.write(&batch).unwrap();
    engine.flush_all().unwrap();
    if has_checkpoint {
        engine.checkpoint("copy").unwrap();
    }

    let mut batch = WriteBatch::new();
    (0..5000u16).for_each(|key| batch.delete(CfId::DEFAULT, key.to_be_bytes()).unwrap());
    engine.write(&batch).unwrap();
    engine.flush_all().unwrap();
    while !engine.compact_range_step(CfId::DEFAULT, None, None).unwrap() {}
    while let Some(work) = engine.next_work_in(Lane::Backlog) {
        engine.run_work(work).unwrap();
    }
    engine
}

#[test]
fn deleted_table_is_freed_in_steps_and_no_crash_brings_it_back() {
    let (fs, clock) = (MemFs::new(), Arc::new(ManualClock::new(0)));
    let engine = with_deleted_table(&fs, &clock, false);
    let freed_mib = [(); 4].map(|()| {
        let before = fs.used();
        clock.advance_ms(engine.time_until_work().as_millis() as u64);
        engine.run_work(engine.next_work(false).unwrap()).unwrap();
        let image = fs.crash_clone(1, CrashMode::Posix, CrashImage::None);
        assert!(nokv_db::Vfs::list(&image, "db/tables").unwrap().iter().all(|file| file.size < 1 << 20));
        (before - fs.used()) >> 20
    });
    assert_eq!(freed_mib, [4, 4, 1, 0]);
}

#[test]
fn deleted_table_stays_whole_for_a_checkpoint() {
    let (fs, clock) = (MemFs::new(), Arc::new(ManualClock::new(0)));
    let engine = with_deleted_table(&fs, &clock, true);
    assert!(engine.next_work(false).is_none());
    assert!(open_db(fs, Options::new("copy")).unwrap().check_all().unwrap().is_clean());
}
