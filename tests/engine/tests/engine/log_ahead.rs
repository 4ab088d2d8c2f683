//! The next log segment is made in the background, not within a write.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};

use nokv_core::engine::{Environment, Member};
use nokv_core::heat::Signals;
use nokv_db::MemTableEngine;
use nokv_db::{CfId, Event, EventListener, Options, Vfs, WriteBatch};
use nokv_harness::crash::drive::{environment, tiny};
use nokv_testkit::{TestEngine, open_db, open_engine};
use nokv_vfs_mem::MemFs;

#[derive(Default)]
struct Told(AtomicBool);

impl Signals for Told {
    fn work_ready(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn put(engine: &TestEngine, key: u32) {
    let mut batch = WriteBatch::new();
    batch.put(CfId::DEFAULT, key.to_be_bytes(), [7; 100]).unwrap();
    let mut member = Member { batch: &batch, disable_wal: false, outcome: None };
    engine.log(core::slice::from_mut(&mut member));
    engine.apply(&batch, &member.outcome.unwrap().unwrap());
}

/// The host of this test looks for work only when it is told, and never flushes.
#[test]
fn timely_log_preparation_spares_writers_all_segment_creation() {
    let (fs, told) = (MemFs::new(), Arc::new(Told::default()));
    let mut options = tiny(MemTableEngine::Skiplist);
    (options.memtable_bytes, options.wal_segment_bytes) = (64 << 20, 256 << 10);
    let environment = Environment { signals: told.clone(), ..environment() };
    let engine = open_engine(fs.clone(), "db", options, environment).unwrap();
    let segments = || fs.list("db/wal").unwrap().len();
    // The open has made the reserve file itself.
    told.0.store(false, Ordering::Relaxed);
    for key in 0..10_000u32 {
        let before = segments();
        put(&engine, key);
        assert_eq!(segments(), before, "write {key} made a segment");
        if told.0.load(Ordering::Relaxed) {
            engine.run_work(engine.next_log_work().expect("it was told for a reason")).unwrap();
            told.0.store(false, Ordering::Relaxed);
        }
    }
    assert!(segments() > 5);
}

#[test]
fn a_log_step_that_a_writer_has_overtaken_makes_no_segment() {
    let fs = MemFs::new();
    let mut options = tiny(MemTableEngine::Skiplist);
    (options.memtable_bytes, options.wal_segment_bytes) = (64 << 20, 256 << 10);
    let engine = open_engine(fs.clone(), "db", options, environment()).unwrap();
    let segments = || fs.list("db/wal").unwrap().len();
    let mut writes = (0..10_000).map(|key| put(&engine, key));
    let step = writes.find_map(|()| engine.next_log_work()).expect("a segment is due");
    assert!(writes.any(|()| segments() == 2), "a writer makes the segment");
    engine.run_work(step).unwrap();
    assert_eq!(segments(), 2);
}

#[test]
fn the_log_does_not_take_back_the_space_that_it_gave_to_a_flush() {
    const DISK_BYTES: u64 = 1 << 40;
    let fs = MemFs::new();
    fs.set_capacity(DISK_BYTES);
    let mut options = tiny(MemTableEngine::Skiplist);
    (options.memtable_bytes, options.wal_segment_bytes) = (64 << 20, 256 << 10);
    let engine = open_engine(fs.clone(), "db", options, environment()).unwrap();
    let log_bytes = || {
        std::iter::from_fn(|| engine.next_log_work()).for_each(|work| engine.run_work(work).unwrap());
        fs.list("db/wal").unwrap().iter().map(|file| file.size).sum::<u64>()
    };
    assert!((0..10_000).map(|key| put(&engine, key)).any(|()| log_bytes() == 512 << 10));
    // The reserve file would hold the flush.
    fs.unlink("db/RESERVE").unwrap();
    engine.rotate_memtable().unwrap();
    // Another program fills the disk.
    fs.set_capacity(DISK_BYTES - fs.free_space("db").unwrap());
    let flush = || engine.run_work(engine.next_work(true).expect("a flush is due"));
    flush().unwrap();
    assert!(!engine.has_flush_work());
    assert!(log_bytes() <= (256 + 16) << 10, "only a segment that is sized for the rest may follow");
    fs.set_capacity(DISK_BYTES);
    engine.look_when_idle();
    assert!(
        (0..10_000).map(|key| put(&engine, key)).any(|()| log_bytes() >= 512 << 10),
        "there is room again"
    );
}

#[test]
fn marked_batches_leave_half_of_the_reserve_to_deletes() {
    const DISK_BYTES: u64 = 1 << 40;
    let fs = MemFs::new();
    fs.set_capacity(DISK_BYTES);
    let mut options = tiny(MemTableEngine::Skiplist);
    (options.memtable_bytes, options.wal_segment_bytes) = (64 << 20, 256 << 10);
    let engine = open_engine(fs.clone(), "db", options, environment()).unwrap();
    // No segment fits, however small. A host with its own reserve is not stopped at the floor.
    fs.set_foreign_bytes(DISK_BYTES);
    engine.set_host_reserve(1);
    let is_accepted = |batch: &WriteBatch| {
        for work in [engine.next_log_work(), engine.next_work(true)].into_iter().flatten() {
            assert!(engine.run_work(work).err().is_none_or(|error| error.is_no_space()));
        }
        assert_eq!(fs.list("db/wal").unwrap().len(), 1);
        let mut member = Member { batch, disable_wal: false, outcome: None };
        engine.log(core::slice::from_mut(&mut member));
        match member.outcome.unwrap() {
            Ok(logged) => {
                engine.apply(batch, &logged);
                true
            }
            Err(error) => {
                assert!(error.is_no_space(), "{error}");
                false
            }
        }
    };
    let mut batch = WriteBatch::new();
    batch.put(CfId::DEFAULT, b"key", [7; 100]).unwrap();
    for uses_reserve in [false, true] {
        batch.use_reserve(uses_reserve);
        let accepted = (0..10_000).take_while(|_| is_accepted(&batch)).count();
        assert!((1..10_000).contains(&accepted), "{uses_reserve}: {accepted}");
    }
    batch.clear();
    batch.delete(CfId::DEFAULT, b"key").unwrap();
    assert!(is_accepted(&batch));
}

/// Keeps each thread that can flush in its first step, as a long flush or compaction would. Counts the
/// segments that others make.
#[derive(Default)]
struct Busy {
    hold: RwLock<()>,
    made: AtomicUsize,
}

impl EventListener for Busy {
    fn on_event(&self, event: &Event) {
        let Event::StepDone { what, .. } = event else { return };
        let thread = std::thread::current();
        if thread.name().is_some_and(|name| name == "nokv-flush" || name.starts_with("nokv-compact")) {
            drop(self.hold.read().unwrap());
        } else if what == "prepare the log" {
            self.made.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[test]
fn segments_are_made_ahead_while_flushes_and_compactions_take_their_threads() {
    let busy = Arc::new(Busy::default());
    let options = Options {
        wal_segment_bytes: 256 << 10,
        num_compactors: 1,
        listener: Some(busy.clone()),
        ..Options::new("db")
    };
    let db = open_db(MemFs::new(), options).unwrap();
    let held = busy.hold.write().unwrap();
    // A hundred segments, and too little to fill a memtable.
    let is_made_ahead = (0..25_000u32).any(|key| {
        db.set(key.to_be_bytes(), [7; 1000]).unwrap();
        std::thread::yield_now();
        busy.made.load(Ordering::Relaxed) >= 3
    });
    drop(held);
    db.close().unwrap();
    assert!(is_made_ahead);
}
