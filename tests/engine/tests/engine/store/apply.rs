//! `Db::apply` and `Db::try_apply`, for writes already committed by Raft: no WAL record, no throttling, and
//! no blocking in `try_apply`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;

use nokv_db::core::engine::Member;
use nokv_db::{CfId, Compression, Error, Options, TableWriter, WriteBatch};
use nokv_testkit::TestDb;
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs};

use super::{LONG, open, options};

fn batch(key: &str, value: &[u8]) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(CfId::DEFAULT, key.as_bytes(), value).unwrap();
    batch
}

#[test]
fn an_applied_batch_is_visible_unlogged_and_lost_unless_flushed() {
    let fs = MemFs::new();
    let db = open(&fs, options());
    let end = db.wal().end();
    let seq = db.apply(batch("flushed", b"1")).unwrap();
    assert_eq!((db.published_seq(), db.wal().end()), (seq, end));
    assert_eq!(db.get(b"flushed").unwrap().as_deref(), Some(&b"1"[..]));
    db.flush().unwrap();
    db.try_apply(&batch("in memory", b"2")).unwrap();
    assert!(db.get(b"in memory").unwrap().is_some());
    let db = open(&fs.crash_clone(1, CrashMode::Posix, CrashImage::All), options());
    assert_eq!((db.get(b"flushed").unwrap().is_some(), db.get(b"in memory").unwrap()), (true, None));
}

#[test]
fn apply_ignores_hot_key_and_user_batch_limits() {
    let limits = Options {
        hot_ring_enabled: true,
        write_hot_key_limit: 3,
        max_batch_count: 2,
        max_batch_bytes: 100,
        ..options()
    };
    let db = open(&MemFs::new(), limits);
    let refused = (0..10).find_map(|_| db.set(b"hot", b"v").err());
    assert_eq!(refused, Some(Error::HotKeyWriteThrottle));
    for i in 0..10u8 {
        db.apply(batch("hot", &[i; 200])).unwrap();
        db.try_apply(&batch("hot", &[i; 300])).unwrap();
    }
    let mut many = WriteBatch::new();
    (0..10u8).for_each(|i| many.put(CfId::DEFAULT, [i], b"v").unwrap());
    db.apply(many).unwrap();
    assert_eq!(db.get(b"hot").unwrap().as_deref(), Some(&[9; 300][..]));
}

#[test]
fn a_batch_with_preconditions_or_above_the_memtable_is_refused() {
    let db = open(&MemFs::new(), options());
    let mut conditional = batch("k", b"v");
    conditional.require_unchanged(CfId::DEFAULT, b"k", db.published_seq());
    assert!(matches!(db.try_apply(&conditional), Err(Error::InvalidArgument(_))));
    assert!(matches!(db.apply(conditional), Err(Error::InvalidArgument(_))));
    let mut large = WriteBatch::new();
    (0..100u8).for_each(|i| large.put(CfId::DEFAULT, [i], [0; 1000]).unwrap());
    assert!(matches!(db.apply(large), Err(Error::BatchTooLarge { limit: 65_536, .. })));
    let mut unknown = WriteBatch::new();
    unknown.put(CfId(77), b"k", b"v").unwrap();
    assert!(matches!(db.apply(unknown), Err(Error::UnknownFamily(_))));
    assert_eq!(db.get(b"k").unwrap(), None);
}

#[test]
fn apply_with_full_memtables_fails_at_once_and_writes_nothing() {
    let db = open(&MemFs::new(), options());
    let write = |i: u32| db.try_apply(&batch(&format!("key {i}"), &[7; 1000]));
    let mut i = 0;
    while write(i).is_ok() {
        i += 1;
        assert!(i < 1000, "nobody flushes");
    }
    let before = db.published_seq();
    assert!(matches!(write(i), Err(Error::Busy(_))));
    let large = batch("large", &[1; 10_000]);
    let value_bytes = || db.engine().value_log().segments().iter().map(|s| s.size).sum::<u64>();
    let values = value_bytes();
    assert!(matches!(db.try_apply(&large), Err(Error::Busy(_))));
    assert_eq!((db.published_seq(), value_bytes()), (before, values));
    // The blocking `apply` runs the background work itself, since there are no background threads.
    db.apply(large.clone()).unwrap();
    db.run_background_work().unwrap();
    write(i).unwrap();
    assert_eq!(db.get(b"large").unwrap().as_deref(), Some(&[1; 10_000][..]));
    assert!((0..=i).all(|i| db.get(format!("key {i}").as_bytes()).unwrap().is_some()));
}

/// The maximum number of batches is logged but not yet inserted. Background work cannot end that state, so
/// the writer must wait for the inserts.
#[test]
fn writers_that_are_still_inserting_are_waited_for() {
    let db = open(&MemFs::new(), options());
    let tiny = batch("k", b"v");
    let mut logged = Vec::new();
    let is_full = loop {
        let mut group = [Member { batch: &tiny, disable_wal: true, outcome: None }];
        db.engine().log(&mut group);
        let [member] = group;
        match member.outcome.unwrap() {
            Ok(ticket) => logged.push(ticket),
            Err(error) => break error,
        }
    };
    assert!(matches!(is_full, Error::Busy(_)), "{is_full}");
    let (began, begun) = channel();
    std::thread::scope(|scope| {
        let applied = scope.spawn(|| {
            began.send(()).unwrap();
            db.try_apply(&batch("late", b"v"))
        });
        begun.recv_timeout(LONG).unwrap();
        (0..10_000).for_each(|_| std::thread::yield_now());
        for ticket in &logged {
            db.engine().apply(&tiny, ticket);
        }
        assert_eq!(applied.join().unwrap(), Ok(db.published_seq()));
    });
}

#[test]
fn apply_at_the_level_0_stop_trigger_fails_at_once() {
    let stop =
        Options { level0_compaction_tables: 2, num_level_zero_tables: 2, level0_stop_tables: 2, ..options() };
    let db = open(&MemFs::new(), stop);
    for i in 0..2 {
        db.try_apply(&batch("k", &[i])).unwrap();
        db.flush().unwrap();
    }
    assert!(matches!(db.try_apply(&batch("k", b"2")), Err(Error::Busy(_))));
    db.run_background_work().unwrap();
    db.try_apply(&batch("k", b"3")).unwrap();
}

/// The commit leader waits for an ingest and another writer is queued behind it. `try_apply` must still
/// return `Busy` immediately.
#[test]
fn apply_during_an_ingest_fails_at_once_even_behind_a_waiting_writer() {
    let fs = MemFs::new();
    let db = open(&fs, Options { background_threads: true, ..options() });
    let mut table = TableWriter::create_on(&fs, "foreign", Compression::None).unwrap();
    table.put(CfId::DEFAULT, b"foreign", b"v").unwrap();
    table.finish().unwrap();
    let (began, begun) = channel();
    let (go_on, may_go_on) = channel::<()>();
    let may_go_on = std::sync::Mutex::new(may_go_on);
    let armed = Arc::new(AtomicBool::new(false));
    let (is_armed, engine) = (armed.clone(), db.engine().clone());
    fs.set_call_hook(Box::new(move |_, op, path| {
        let is_paused = path.contains("tables") && engine.is_paused();
        assert!(!(is_paused && op == "create"), "writers wait for the copy");
        if is_paused && is_armed.swap(false, Ordering::SeqCst) {
            began.send(()).unwrap();
            let _ = may_go_on.lock().unwrap().recv_timeout(LONG);
        }
    }));
    let run = |what: fn(&TestDb)| {
        let db = db.clone();
        std::thread::spawn(move || what(&db))
    };
    armed.store(true, Ordering::SeqCst);
    let ingest = run(|db| assert!(db.ingest(&["foreign"], None).is_ok()));
    begun.recv_timeout(LONG).unwrap();
    let writers = [run(|db| db.set(b"a", b"1").unwrap()), run(|db| db.set(b"b", b"2").unwrap())];
    // Wait until one writer is the leader and the other is queued.
    while db.write_snapshot().queue_depth < 1 {
        std::thread::yield_now();
    }
    let told = run(|db| assert!(matches!(db.try_apply(&batch("c", b"3")), Err(Error::Busy(_)))));
    told.join().unwrap();
    go_on.send(()).unwrap();
    ingest.join().unwrap();
    writers.into_iter().for_each(|writer| writer.join().unwrap());
    db.try_apply(&batch("c", b"3")).unwrap();
    let found = [&b"a"[..], b"b", b"c", b"foreign"].map(|key| db.get(key).unwrap().is_some());
    assert_eq!(found, [true; 4]);
    fs.clear_call_hook();
}
