//! An entry that expires during a commit or a read: no reader sees it expired, and then renewed in time.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use nokv_core::engine::Member;
use nokv_core::vfs::IoErrorKind;
use nokv_db::{CfId, Clock, Error, Expiry, ManualClock, Options, WriteBatch, WriteOptions};
use nokv_testkit::{TestDb, open_db};
use nokv_vfs_mem::{FaultFs, MemFs, Op, Rule};

const CF: CfId = CfId::DEFAULT;
const EXPIRES_AT: u64 = 1100;

type Step = Box<dyn FnOnce() + Send>;

/// A clock that can run a step before its next reading, or between that and its return.
#[derive(Default)]
struct SteppingClock {
    time: ManualClock,
    step: Mutex<Option<Step>>,
    stall: Mutex<Option<Step>>,
}

impl Clock for SteppingClock {
    fn unix_ms(&self) -> u64 {
        let run = |slot: &Mutex<Option<Step>>| {
            let step = slot.lock().unwrap().take();
            step.into_iter().for_each(|step| step());
        };
        run(&self.step);
        let unix_ms = self.time.unix_ms();
        run(&self.stall);
        unix_ms
    }

    fn monotonic_ns(&self) -> u64 {
        self.time.monotonic_ns()
    }
}

/// A database with the key `lease`, which expires in 100 ms.
fn open(fs: &FaultFs<MemFs>) -> (Arc<TestDb>, Arc<SteppingClock>) {
    let clock = Arc::<SteppingClock>::default();
    clock.time.set_unix_ms(EXPIRES_AT - 100);
    let options = Options {
        background_threads: false,
        mem_table_bytes: 1 << 20,
        wal_segment_bytes: 256 << 10,
        clock: Some(clock.clone()),
        ..Options::new("db")
    };
    let db = open_db(fs.clone(), options).unwrap();
    db.set_with_ttl(b"lease", b"held", Expiry::At(EXPIRES_AT)).unwrap();
    (Arc::new(db), clock)
}

/// Whether `key` exists, which all kinds of reads must agree on.
fn exists(db: &TestDb, key: &str) -> bool {
    let found = [
        db.get(key).unwrap().is_some(),
        db.multi_get(CF, &[key.as_bytes()]).unwrap()[0].is_some(),
        db.prefix(key).unwrap().next().is_some(),
        db.snapshot().unwrap().get(CF, key).unwrap().is_some(),
    ];
    assert!(found.iter().all(|one| *one == found[0]), "{key}: {found:?}");
    found[0]
}

fn work_before_expiry() -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(CF, b"work", b"done").unwrap();
    batch.require_before(EXPIRES_AT);
    batch
}

#[test]
fn no_read_sees_the_expiry_between_a_commit_and_its_publication() {
    let (db, clock) = open(&FaultFs::new(MemFs::new()));
    let batch = work_before_expiry();
    let mut group = [Member { batch: &batch, disable_wal: false, outcome: None }];
    db.engine().log(&mut group);
    let ticket = group[0].outcome.take().unwrap().unwrap();

    clock.time.advance_ms(500);
    assert!(exists(&db, "lease") && !exists(&db, "work"));

    // The ticket outlives the publication, as it does during a sync.
    db.engine().apply(&batch, &ticket);
    assert!(!exists(&db, "lease") && exists(&db, "work"));
    assert_eq!(db.write(work_before_expiry(), &WriteOptions::default()), Err(Error::Conflict));
    assert!(!exists(&db, "lease"));
}

#[test]
fn a_failed_commit_does_not_delay_the_expiry() {
    let fs = FaultFs::new(MemFs::new());
    let (db, clock) = open(&fs);
    fs.add_rule(Rule::any(IoErrorKind::Other).path("wal").sticky());
    // This needs a new segment, and so the file system, also if the log is mapped.
    let mut batch = work_before_expiry();
    (0..900u32).for_each(|at| batch.put(CF, at.to_be_bytes(), [0; 900]).unwrap());
    db.write(batch, &WriteOptions::default()).unwrap_err();

    clock.time.advance_ms(100);
    assert!(!exists(&db, "lease"));
}

#[test]
fn a_large_transaction_conflicts_if_its_key_expires_while_its_tables_are_written() {
    let fs = FaultFs::new(MemFs::new());
    let (db, clock) = open(&fs);
    db.flush().unwrap();
    let mut tx = db.begin().unwrap();
    assert!(tx.get(CF, b"lease").unwrap().is_some());
    (0..20_000).for_each(|at| tx.set(CF, format!("work/{at}"), [0; 100]).unwrap());

    let has_written = Arc::new(AtomicBool::new(false));
    let noted = has_written.clone();
    fs.observe(move |op, path| {
        if op == Op::Create && path.contains(".sst") && !noted.swap(true, Ordering::Relaxed) {
            clock.time.advance_ms(100);
        }
    });
    assert_eq!(tx.commit(&WriteOptions::default()), Err(Error::Conflict));
    assert!(has_written.load(Ordering::Relaxed) && !exists(&db, "work/1"));
    db.set("later", "").unwrap();
}

#[test]
fn a_read_finds_a_key_that_was_renewed_just_before_it_took_the_time() {
    let reads: [fn(&TestDb) -> bool; 3] = [
        |db| db.get("lease").unwrap().is_some(),
        |db| db.multi_get(CF, &[b"lease"]).unwrap()[0].is_some(),
        |db| db.prefix("lease").unwrap().next().is_some(),
    ];
    for (index, read) in reads.into_iter().enumerate() {
        let (db, clock) = open(&FaultFs::new(MemFs::new()));
        let (writer, later) = (db.clone(), clock.clone());
        *clock.step.lock().unwrap() = Some(Box::new(move || {
            writer.set("lease", "renewed").unwrap();
            later.time.advance_ms(100);
        }));
        assert!(read(&db), "read {index}");
        assert!(clock.step.lock().unwrap().is_none());
    }
}

#[test]
fn a_stalled_read_does_not_show_an_expired_key_beside_its_successor() {
    let reads: [fn(&TestDb) -> usize; 3] = [
        |db| db.multi_get(CF, &[b"lease", b"lease 2"]).unwrap().iter().flatten().count(),
        |db| db.prefix("lease").unwrap().count(),
        |db| db.snapshot().unwrap().prefix(CF, "lease").unwrap().count(),
    ];
    for (index, read) in reads.into_iter().enumerate() {
        let (db, clock) = open(&FaultFs::new(MemFs::new()));
        let (writer, later) = (db.clone(), clock.clone());
        *clock.stall.lock().unwrap() = Some(Box::new(move || {
            later.time.advance_ms(100);
            writer.set("lease 2", "taken over").unwrap();
        }));
        assert_eq!(read(&db), 1, "read {index}");
        assert!(clock.stall.lock().unwrap().is_none());
    }
}
