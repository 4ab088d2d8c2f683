//! A slow file system call stops only the threads that need it. Each call of one thread is held in turn,
//! until a second thread has done its own work.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::Duration;

use nokv_core::engine::{Member, ReadMode};
use nokv_core::formats::KeyRef;
use nokv_core::read::ReadBudget;
use nokv_db::{CfId, Error, MemTableEngine, RecordKind, TypedSection, Version, WriteBatch};
use nokv_harness::crash::drive::{environment, tiny};
use nokv_testkit::{TestEngine, open_engine};
use nokv_vfs_mem::{FaultFs, MemFs, Op};

/// Only a deadlock takes this long.
const DEADLOCK: Duration = Duration::from_secs(60);
const KEYS: u32 = 50;

/// Writes one key, unless the flushes are behind.
fn put(engine: &TestEngine, key: u32, bytes: usize, disable_wal: bool) {
    let mut batch = WriteBatch::new();
    batch.put(CfId::DEFAULT, key.to_be_bytes(), vec![7; bytes]).unwrap();
    let (batch, _guard) = engine.prepare(&batch).unwrap();
    let mut member = Member { batch: &batch, disable_wal, outcome: None };
    engine.log(core::slice::from_mut(&mut member));
    match member.outcome.unwrap() {
        Ok(ticket) => _ = engine.apply(&batch, &ticket),
        Err(error) => assert!(matches!(error, Error::Busy(_)), "{error}"),
    }
}

fn read(engine: &Arc<TestEngine>) {
    let _snapshot = engine.snapshot();
    for key in 0..KEYS {
        let key = key.to_be_bytes();
        assert!(engine.get(KeyRef::new(CfId::DEFAULT, &key), Version::MAX).unwrap().is_some());
    }
}

fn append(engine: &TestEngine) {
    let section = TypedSection { kind: RecordKind::RaftEntries, group: 1, bytes: &vec![7; 50 << 10] };
    engine.sync_log_to(engine.append_typed(&[section]).unwrap().end).unwrap();
}

fn background_work(engine: &TestEngine) {
    engine.rotate_memtable().unwrap_or_else(|error| assert!(matches!(error, Error::Busy(_))));
    // Bounded, because the other thread may keep writing.
    for work in std::iter::from_fn(|| engine.next_work(false)).take(8) {
        engine.run_work(work).unwrap();
    }
    engine.release_typed_before(engine.batch_log().unwrap().end()).unwrap();
    engine.watchdog_step().unwrap();
}

/// Runs `other` to its end inside each call of `slow` that `holds` selects. Returns the kinds of those calls.
fn hold_each(
    slow: fn(&TestEngine, u32),
    holds: fn(Op, &str) -> bool,
    other: fn(&Arc<TestEngine>),
) -> HashSet<Op> {
    let fs = FaultFs::new(MemFs::with_capabilities(nokv_core::vfs::Capabilities {
        maps: false,
        ..nokv_db::Vfs::capabilities(&MemFs::new())
    }));
    let mut options = tiny(MemTableEngine::Skiplist);
    (options.memtable_bytes, options.wal_segment_bytes) = (1 << 20, 256 << 10);
    let engine = Arc::new(open_engine(fs.clone(), "db", options, environment()).unwrap());
    (0..KEYS).for_each(|key| put(&engine, key, 10, false));
    let (held, slow_thread) = (Arc::new(Mutex::new(HashSet::new())), thread::current().id());
    let (seen, weak) = (held.clone(), Arc::downgrade(&engine));
    fs.observe(move |op, path| {
        if thread::current().id() == slow_thread
            && holds(op, path)
            && let Some(engine) = weak.upgrade()
        {
            let (done, ended) = mpsc::channel();
            let thread = thread::spawn(move || {
                other(&engine);
                done.send(()).unwrap();
            });
            assert_eq!(ended.recv_timeout(DEADLOCK), Ok(()), "while {op:?} of {path} was held");
            thread.join().unwrap();
            seen.lock().unwrap().insert(op);
        }
    });
    (0..30).for_each(|round| slow(&engine, round));
    held.lock().unwrap().clone()
}

const CHANGES: [Op; 7] = [Op::Create, Op::Allocate, Op::Write, Op::Sync, Op::Rename, Op::SyncDir, Op::Unlink];

#[test]
fn reads_wait_for_no_call_of_writers_flushes_or_compactions() {
    let slow = |engine: &TestEngine, round| {
        put(engine, round, 10, false);
        put(engine, round + 1, 5000, false);
        append(engine);
        engine.sync().unwrap();
        background_work(engine);
    };
    // A reader that needs an SSTable shares the opening of that file.
    let holds = |op, path: &str| !(path.ends_with(".sst") && [Op::Open, Op::Size, Op::Read].contains(&op));
    let held = hold_each(slow, holds, read);
    assert!(CHANGES.iter().all(|op| held.contains(op)), "{held:?}");
}

#[test]
fn the_event_loop_of_a_node_waits_for_no_call_of_the_log_writer_or_of_background_work() {
    let slow = |engine: &TestEngine, _| {
        (0..3).for_each(|_| append(engine));
        background_work(engine);
    };
    let event_loop = |engine: &Arc<TestEngine>| {
        let (budget, key) = (Arc::new(ReadBudget::new(1000, 1 << 20)), 2_u32.to_be_bytes());
        let key = KeyRef::new(CfId::DEFAULT, &key);
        let found = engine.get_with_expired_in(ReadMode::NonBlocking(&budget), key, Version::MAX);
        assert!(matches!(found, Ok(Some(_)) | Err(Error::WouldBlock)));
        drop(engine.snapshot());
        put(engine, 1, 10, true);
        assert!(engine.batch_log().unwrap().end().segment > 0);
    };
    let held = hold_each(slow, |_, _| true, event_loop);
    assert!(CHANGES.iter().all(|op| held.contains(op)), "{held:?}");
}

#[test]
fn the_log_is_appended_to_and_synced_while_old_segments_are_deleted() {
    let slow = |engine: &TestEngine, _| {
        append(engine);
        background_work(engine);
    };
    let held =
        hold_each(slow, |op, path| op == Op::Unlink && path.ends_with(".wal"), |engine| append(engine));
    assert!(held.contains(&Op::Unlink));
}
