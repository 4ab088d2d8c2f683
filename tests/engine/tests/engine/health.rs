//! The problems that the engine reports, from their cause to its end.

use std::sync::Arc;

use nokv_core::engine::{Member, Problem};
use nokv_core::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile};
use nokv_db::{CfId, Error, IterOptions, ManualClock, Options, Result, WriteBatch};
use nokv_harness::small_db::{self, files};
use nokv_testkit::{TestDb, open_db};
use nokv_vfs_mem::{FaultFs, MemFs, Op, Rule};

const KEYS: u32 = 30;
/// The length of a value, and the kind of file that holds it.
const PLACES: [(usize, &str); 2] = [(100, ".sst"), (1000, ".vlog")];
const READS: [fn(&TestDb) -> Result<()>; 3] = [
    |db| (0..KEYS).try_for_each(|n| db.get(n.to_be_bytes()).map(drop)),
    |db| db.iter(IterOptions::default())?.try_for_each(|item| item.map(drop)),
    |db| db.engine().check(&mut |_| {})?.problems.pop().map_or(Ok(()), Err),
];

struct Fixture {
    disk: MemFs,
    fs: FaultFs<MemFs>,
    clock: Arc<ManualClock>,
    db: TestDb,
}

/// A database whose values of `len` bytes are in files, and in no cache.
fn stored(len: usize) -> Result<Fixture> {
    let (disk, clock) = (MemFs::new(), Arc::new(ManualClock::new(1)));
    let fs = FaultFs::new(disk.clone());
    let options = || Options {
        background_threads: false,
        value_log_bucket_count: 1,
        clock: Some(clock.clone()),
        ..small_db::options("db")
    };
    let db = open_db(fs.clone(), options())?;
    (0..KEYS).try_for_each(|n| db.set(n.to_be_bytes(), vec![1; len]))?;
    db.flush()?;
    db.close()?;
    Ok(Fixture { db: open_db(fs.clone(), options())?, disk, fs, clock })
}

/// Flips a bit in the first file of a kind, and returns its path. A second call undoes that.
fn flip(disk: &MemFs, suffix: &str) -> String {
    let path = files(disk, "db").into_iter().find(|path| path.ends_with(suffix)).unwrap();
    let byte = disk.contents(&path).unwrap()[1500];
    disk.open(&path, OpenMode::ReadWrite).unwrap().write_at(&[byte ^ 1], 1500).unwrap();
    path
}

#[test]
fn a_read_of_damaged_data_reports_corruption_until_the_file_is_gone() -> Result<()> {
    for (len, suffix) in PLACES {
        for read in READS {
            let Fixture { disk, clock, db, .. } = stored(len)?;
            let path = flip(&disk, suffix);
            assert_eq!(db.engine().problems(), []);
            let error = read(&db).unwrap_err();
            clock.advance_ms(3_600_000);
            assert_eq!(db.engine().problems(), [Problem::Corruption(error)]);
            assert!(db.health().writable);

            // The compaction reads the file.
            flip(&disk, suffix);
            db.del_range([0]..[1])?;
            db.compact()?;
            db.run_background_work()?;
            assert!(!files(&disk, "db").contains(&path), "{path}");
            assert_eq!(db.engine().problems(), []);
        }
    }
    Ok(())
}

#[test]
fn a_failed_read_is_reported_until_no_read_has_failed_for_a_while() -> Result<()> {
    for (len, suffix) in PLACES {
        for read in READS {
            let Fixture { fs, clock, db, .. } = stored(len)?;
            fs.add_rule(Rule::new(Op::Read, IoErrorKind::Other).path(suffix).sticky());
            for _ in 0..2 {
                let error = read(&db).unwrap_err();
                clock.advance_ms(29_999);
                assert_eq!(db.engine().problems(), [Problem::ReadError(error)]);
            }
            clock.advance_ms(1);
            assert_eq!(db.engine().problems(), []);
        }
    }
    Ok(())
}

#[test]
fn a_full_disk_is_unwritable_until_space_returns_without_a_write() -> Result<()> {
    for (len, _) in PLACES {
        let Fixture { disk, clock, db, .. } = stored(len)?;
        disk.set_capacity(disk.used() + (2 << 20));
        assert!(matches!(db.engine().problems()[..], [Problem::LowSpace(_)]) && db.health().writable);
        let filled = (0..100_000u32).try_for_each(|n| db.set(n.to_be_bytes(), vec![2; len]));
        assert!(filled.unwrap_err().is_no_space());
        db.del(b"absent")?;
        clock.advance_ms(3_600_000);
        assert!(matches!(db.engine().problems()[0], Problem::WritesRefused(_)) && !db.health().writable);

        disk.set_capacity(u64::MAX);
        db.run_background_work()?;
        assert_eq!(db.engine().problems(), []);
        assert!(db.health().writable);
    }
    Ok(())
}

#[test]
fn a_refusal_despite_free_space_ends_with_a_write_or_after_a_while() -> Result<()> {
    for writes in [false, true] {
        let Fixture { fs, clock, db, .. } = stored(100)?;
        fs.add_rule(Rule::new(Op::Write, IoErrorKind::NoSpace).path(".vlog"));
        let error = db.set(b"key", [1; 1000]).unwrap_err();
        assert_eq!(db.engine().problems(), [Problem::WritesRefused(error)]);
        assert!(!db.health().writable);
        if writes {
            db.set(b"key", [1; 1000])?
        } else {
            clock.advance_ms(30_000)
        }
        assert_eq!(db.engine().problems(), []);
    }
    Ok(())
}

#[test]
fn a_stall_is_reported_once_it_is_long_and_ends_with_the_flush() -> Result<()> {
    let Fixture { clock, db, .. } = stored(100)?;
    let (engine, mut batch) = (db.engine(), WriteBatch::new());
    batch.put(CfId::DEFAULT, b"key", [1; 200])?;
    let stall = || {
        let stopped = (0..100_000).try_for_each(|_| {
            let mut group = [Member { batch: &batch, disable_wal: true, outcome: None }];
            engine.log(&mut group);
            group[0].outcome.take().unwrap().map(|ticket| _ = engine.apply(&batch, &ticket))
        });
        assert!(matches!(stopped, Err(Error::Busy(_))));
    };
    // No poll sees the end of the first stall.
    for _ in 0..2 {
        stall();
        assert_eq!(engine.problems(), []);
        clock.advance_ms(5000);
        assert_eq!(engine.problems(), [Problem::WriteStall(5000)]);
        engine.run_all_work()?;
    }
    assert_eq!(engine.problems(), []);
    Ok(())
}
