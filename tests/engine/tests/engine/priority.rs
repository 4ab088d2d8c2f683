//! A transaction that keeps conflicting gets priority, and priority never deadlocks.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;
use std::time::Instant;

use nokv_db::{CfId, CoreApi, Error, Options, Result, WriteBatch, WriteOptions};
use nokv_testkit::{TestDb, open_db};
use nokv_vfs_mem::MemFs;

const CF: CfId = CfId::DEFAULT;

fn open() -> TestDb {
    open_db(MemFs::new(), Options { wal_segment_bytes: 1 << 20, ..Options::new("db") }).unwrap()
}

/// Writes the key `k` from another thread.
fn interfere(db: &TestDb, deadline: Option<Instant>) -> Result<()> {
    let mut batch = WriteBatch::new();
    batch.put(CF, b"k", b"other")?;
    let write = || db.write(batch, &WriteOptions { deadline, ..WriteOptions::default() }).map(drop);
    thread::scope(|scope| scope.spawn(write).join().unwrap())
}

#[test]
fn every_increment_of_a_contended_counter_commits() {
    let db = open();
    let increment = || {
        db.transaction(|tx| {
            let count = tx.get(CF, b"k")?.map_or(0, |value| value.len());
            thread::yield_now();
            tx.set(CF, b"k", vec![0; count + 1])
        })
    };
    thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| (0..200).for_each(|_| increment().unwrap()));
        }
    });
    assert_eq!(db.get(b"k").unwrap().unwrap().len(), 1600);
}

#[test]
fn a_writer_that_interferes_with_every_attempt_is_held_back() {
    let (db, mut writes) = (open(), Vec::new());
    CoreApi::transaction(&db, &mut |tx| {
        tx.get(CF, b"k")?;
        writes.push(interfere(&db, Some(Instant::now())));
        tx.set(CF, b"k", b"ours")
    })
    .unwrap();
    assert_eq!(writes.pop(), Some(Err(Error::DeadlineExceeded)));
    assert!((3..9).contains(&writes.len()) && writes.iter().all(Result::is_ok), "{writes:?}");
    interfere(&db, Some(Instant::now())).unwrap();
}

/// Runs `with_priority` in the first attempt that has priority, which then commits unless that fails.
fn after_three_conflicts(db: &TestDb, with_priority: impl Fn() -> Result<()>) -> Result<()> {
    let mut attempts = 0;
    db.transaction(|tx| {
        attempts += 1;
        if attempts <= 3 { tx.get(CF, b"k").and_then(|_| db.set(b"k", b"")) } else { with_priority() }?;
        tx.set(CF, b"done", b"")
    })
}

#[test]
fn a_closure_with_priority_can_nest_and_can_wait_for_another_writer() {
    let db = open();
    after_three_conflicts(&db, || after_three_conflicts(&db, || db.set(b"own", b""))).unwrap();
    after_three_conflicts(&db, || interfere(&db, None)).unwrap();
    assert_eq!(db.get(b"k").unwrap().as_deref(), Some(&b"other"[..]));
}

#[test]
fn an_error_or_a_panic_ends_the_priority() {
    let db = open();
    assert_eq!(after_three_conflicts(&db, || Err(Error::WouldBlock)), Err(Error::WouldBlock));
    interfere(&db, Some(Instant::now())).unwrap();
    assert!(catch_unwind(AssertUnwindSafe(|| after_three_conflicts(&db, || panic!("expected")))).is_err());
    interfere(&db, Some(Instant::now())).unwrap();
}
