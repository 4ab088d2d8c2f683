//! Effects of the options of levels, threads and background writes.

use std::sync::{Arc, RwLock, mpsc};
use std::time::{Duration, Instant};

use nokv_db::{CfId, Error, Event, EventListener, Options, WriteBatch, WriteOptions};
use nokv_testkit::TestDb;

use super::Case;
use super::support::{fill, open, small};

pub const CASES: &[Case] = &[
    ("num_compactors", num_compactors),
    ("level0_compaction_tables", level0_compaction_tables),
    ("level0_stop_tables", level0_stop_tables),
    ("level_base_bytes", level_base_bytes),
    ("level_multiplier", level_multiplier),
    ("background_bytes_per_second", background_bytes_per_second),
];

/// Reports each step, and then keeps its job busy until the lock is free.
struct Blocker(RwLock<()>, mpsc::Sender<String>);

impl EventListener for Blocker {
    fn on_event(&self, event: &Event) {
        if matches!(event, Event::StepDone { .. }) {
            self.1.send(std::thread::current().name().unwrap().to_owned()).unwrap();
            drop(self.0.read());
        }
    }
}

fn num_compactors() {
    let (sender, steps) = mpsc::channel();
    let blocker = Arc::new(Blocker(RwLock::new(()), sender));
    let listener = Some(blocker.clone() as Arc<dyn EventListener>);
    let (_, db) = open(Options { num_compactors: 6, sealed_mem_tables_max: 9, listener, ..small() });
    let _held = blocker.0.write().unwrap();
    // Each job takes one step, and more steps are due than there are jobs.
    for _ in 0..9 {
        db.set(b"k", b"v").and_then(|()| db.engine().rotate_memtable()).unwrap();
    }
    let names: Vec<_> = (0..7).map(|_| steps.recv_timeout(Duration::from_secs(120)).unwrap()).collect();
    assert_eq!(names.iter().filter(|name| *name == "nokv-compact").count(), 6);
    assert!(db.engine().has_flush_work() && steps.try_recv().is_err());
}

/// Flushes `count` tables with the same keys.
fn flush(db: &TestDb, count: u8) {
    for round in 0..count {
        for k in 0..20u8 {
            db.set([k], [round; 50]).unwrap();
        }
        db.flush().unwrap();
    }
}

fn level0_compaction_tables() {
    let left = |tables| {
        let (_, db) = open(Options { level0_compaction_tables: tables, ..small() });
        flush(&db, 5);
        db.wait_idle().unwrap();
        db.engine().stats().levels[0].tables
    };
    assert_eq!(left(6), 5);
    assert!(left(2) < 2);
}

fn level0_stop_tables() {
    for stop in [3, 5] {
        let (_, db) = open(Options {
            level0_stop_tables: stop,
            num_level_zero_tables: stop,
            level0_compaction_tables: stop,
            ..small()
        });
        // Flushes go on, merges do not.
        db.engine().stop_merges();
        let write = || {
            let mut batch = WriteBatch::new();
            batch.put(CfId::DEFAULT, b"k", b"v").unwrap();
            let deadline = Some(Instant::now() + Duration::from_millis(20));
            db.write(batch, &WriteOptions { deadline, ..Default::default() })
        };
        for _ in 0..stop {
            db.set(b"k", b"v").unwrap();
            db.flush().unwrap();
        }
        assert_eq!(db.engine().stats().levels[0].tables, stop as u64);
        assert_eq!(write(), Err(Error::DeadlineExceeded));
    }
}

/// Level that level 0 merges into, with about 300 KiB in the tree.
fn base_level(options: Options) -> u8 {
    let (_, db) = open(options);
    fill(&db, 3000, 100);
    db.compact_range(CfId::DEFAULT, None, None).unwrap();
    db.wait_idle().unwrap();
    db.engine().scores().base_level
}

fn level_base_bytes() {
    let none = nokv_db::Compression::None;
    let wide = base_level(Options { level_base_bytes: 64 << 20, compression: none, ..small() });
    let narrow = base_level(Options { level_base_bytes: 8 << 10, compression: none, ..small() });
    assert!(narrow < wide, "{narrow} and {wide}");
}

fn level_multiplier() {
    let base = Options { level_base_bytes: 8 << 10, compression: nokv_db::Compression::None, ..small() };
    let steep = base_level(Options { level_multiplier: 100, ..base.clone() });
    let flat = base_level(Options { level_multiplier: 2, ..base });
    assert!(flat < steep, "{flat} and {steep}");
}

fn background_bytes_per_second() {
    let waits = |limit| {
        let (_, db) = open(Options { background_bytes_per_second: limit, ..small() });
        flush(&db, 1);
        db.background_limit_waits()
    };
    assert_eq!(waits(0), 0);
    assert!(waits(1 << 20) >= 1);
    // The limit does not hold a close up: this flush would take a minute.
    let options = Options { background_bytes_per_second: 64 << 10, mem_table_bytes: 16 << 20, ..small() };
    let (_, db) = open(Options { compression: nokv_db::Compression::None, ..options });
    fill(&db, 4000, 1000);
    db.close().unwrap();
}
