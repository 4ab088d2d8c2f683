//! Non-blocking reads, snapshot reads, and the overlap of cold reads.
//!
//! [`FaultFs`] counts every call and declines reads from memory, as a user's own wrapper does. [`MemFs`]
//! serves them.

use std::sync::Arc;
use std::time::Duration;

use nokv_core::engine::ReadMode;
use nokv_core::read::ReadBudget;
use nokv_db::{CfId, Error, IterOptions, Options, Result, Seq, Vfs, WriteBatch, WriteOptions};
use nokv_testkit::{TestDb, open_db};
use nokv_vfs_mem::{FaultFs, MemFs, Op};
use parking_lot::{Condvar, Mutex};

const CF: CfId = CfId::DEFAULT;
const KEYS: usize = 1000;
/// Long enough for the value log.
const LARGE: [u8; 5000] = [7; 5000];

fn key(n: usize) -> Vec<u8> {
    format!("key{n:05}").into_bytes()
}

fn options() -> Options {
    Options {
        background_threads: false,
        mem_table_bytes: 4 << 20,
        wal_segment_bytes: 4 << 20,
        block_bytes: 512,
        ..Options::new("db")
    }
}

fn uncached() -> Options {
    Options { block_cache_bytes: 0, ..options() }
}

/// A database whose keys are all in one table.
fn flushed<V: Vfs>(fs: V, options: Options) -> TestDb {
    let db = open_db(fs, options).unwrap();
    (0..KEYS).for_each(|n| db.set(key(n), key(n)).unwrap());
    db.flush().unwrap();
    db
}

fn unlimited() -> Arc<ReadBudget> {
    Arc::new(ReadBudget::new(u64::MAX, u64::MAX))
}

fn get(db: &TestDb, budget: &Arc<ReadBudget>, key: &[u8]) -> Result<Option<Vec<u8>>> {
    Ok(db.get_stored_in(ReadMode::NonBlocking(budget), CF, key)?.map(|entry| entry.value.into_vec()))
}

fn count(db: &TestDb, budget: &Arc<ReadBudget>, reverse: bool) -> Result<usize> {
    let options = IterOptions { reverse, ..IterOptions::default() };
    db.iter_stored_in(ReadMode::NonBlocking(budget), options)?.try_fold(0, |n, row| row.map(|_| n + 1))
}

#[track_caller]
fn assert_all_reads_would_block(db: &TestDb, fs: &FaultFs<MemFs>) {
    let (budget, calls, key) = (unlimited(), fs.calls(), key(500));
    let mode = ReadMode::NonBlocking(&budget);
    assert_eq!(get(db, &budget, &key), Err(Error::WouldBlock));
    assert_eq!(db.expiry_of_in(mode, CF, &key), Err(Error::WouldBlock));
    assert_eq!(db.measure_in(mode, CF, &key), Err(Error::WouldBlock));
    assert_eq!(db.changed_since_in(mode, CF, &key, Seq(1)), Err(Error::WouldBlock));
    assert_eq!(count(db, &budget, false), Err(Error::WouldBlock));
    assert_eq!(count(db, &budget, true), Err(Error::WouldBlock));
    assert_eq!(fs.calls(), calls);
    assert_eq!(db.engine().failure(), None);
}

#[test]
fn a_miss_never_reaches_the_file_system_and_a_blocking_read_cures_it() {
    for (compacted, range_deleted) in [(false, false), (true, false), (false, true)] {
        let fs = FaultFs::new(MemFs::new());
        let db = flushed(fs.clone(), options());
        if compacted {
            db.compact_range(CF, None, None).unwrap();
        }
        if range_deleted {
            db.del_range(b"a"..b"b").unwrap();
        }
        db.close().unwrap();
        let db = open_db(fs.clone(), options()).unwrap();
        // No table is open.
        assert_all_reads_would_block(&db, &fs);
        // The index and the first block are in memory, the other blocks are not.
        db.get(key(0)).unwrap();
        assert_eq!(get(&db, &unlimited(), &key(0)), Ok(Some(key(0))));
        assert_all_reads_would_block(&db, &fs);

        assert_eq!(db.iter(IterOptions::default()).unwrap().count(), KEYS);
        let (budget, calls) = (unlimited(), fs.calls());
        assert_eq!(get(&db, &budget, &key(500)), Ok(Some(key(500))));
        assert_eq!(db.changed_since_in(ReadMode::NonBlocking(&budget), CF, &key(500), Seq(1)), Ok(true));
        assert_eq!((count(&db, &budget, false), count(&db, &budget, true)), (Ok(KEYS), Ok(KEYS)));
        assert_eq!(fs.calls(), calls);
    }
}

#[test]
fn the_value_log_is_not_read_but_its_values_are_measured() {
    let fs = FaultFs::new(MemFs::new());
    let db = open_db(fs.clone(), options()).unwrap();
    db.set(b"large", LARGE).unwrap();
    let check = |db: &TestDb| {
        let (budget, calls) = (unlimited(), fs.calls());
        assert_eq!(get(db, &budget, b"large"), Err(Error::WouldBlock));
        assert_eq!(count(db, &budget, false), Err(Error::WouldBlock));
        assert_eq!(db.measure_in(ReadMode::NonBlocking(&budget), CF, b"large"), Ok(Some((0, 0, 5000))));
        assert_eq!(fs.calls(), calls);
    };
    check(&db);
    db.close().unwrap();
    // Now the segment is sealed and not open.
    let db = open_db(fs.clone(), options()).unwrap();
    db.measure(CF, b"large").unwrap();
    check(&db);
}

#[test]
fn a_miss_is_served_by_an_open_file_that_has_the_bytes_in_memory() {
    let db = flushed(MemFs::new(), uncached());
    db.set(b"large", LARGE).unwrap();
    db.get(key(0)).unwrap();
    let budget = unlimited();
    (0..KEYS).for_each(|n| assert_eq!(get(&db, &budget, &key(n)), Ok(Some(key(n)))));
    assert_eq!(get(&db, &budget, b"large"), Ok(Some(LARGE.to_vec())));
    assert_eq!((count(&db, &budget, false), count(&db, &budget, true)), (Ok(KEYS + 1), Ok(KEYS + 1)));
}

#[test]
fn a_closed_table_file_is_not_reopened() {
    let db = flushed(MemFs::new(), Options { open_files_max: 1, ..uncached() });
    db.set(b"other", b"table").unwrap();
    db.flush().unwrap();
    db.get(key(0)).unwrap();
    db.get(b"other").unwrap();
    assert_eq!(get(&db, &unlimited(), &key(0)), Err(Error::WouldBlock));
    db.get(key(0)).unwrap();
    assert_eq!(get(&db, &unlimited(), &key(0)), Ok(Some(key(0))));
}

#[test]
fn a_nonblocking_read_returns_would_block_for_an_evicted_filter() {
    let fs = FaultFs::new(MemFs::new());
    // Only one of the two filters fits.
    let db = flushed(fs.clone(), Options { bloom_cache_bytes: 2000, ..options() });
    (KEYS..2 * KEYS).for_each(|n| db.set(key(n), b"").unwrap());
    db.flush().unwrap();
    // A search in vain makes the next one read the filter.
    for n in [0, KEYS, KEYS, 0] {
        db.get([&key(n)[..], b"x"].concat()).unwrap();
    }
    let calls = fs.calls();
    assert_eq!(get(&db, &unlimited(), &key(0)), Err(Error::WouldBlock));
    assert_eq!(fs.calls(), calls);
    db.get(key(0)).unwrap();
    assert_eq!(get(&db, &unlimited(), &key(0)), Ok(Some(key(0))));
}

#[test]
fn the_budget_counts_reads_steps_and_tombstones() {
    let db = flushed(MemFs::new(), options());
    db.get(key(0)).unwrap();
    let budget = Arc::new(ReadBudget::new(100, u64::MAX));
    assert_eq!((0..KEYS).take_while(|n| get(&db, &budget, &key(*n)).is_ok()).count(), 100);
    budget.refill();
    let rows = db.iter_stored_in(ReadMode::NonBlocking(&budget), IterOptions::default()).unwrap();
    assert_eq!(rows.take_while(Result::is_ok).count(), 99, "creating the iterator is a row");
    assert_eq!(get(&db, &budget, b"absent"), Err(Error::WouldBlock));

    for reverse in [false, true] {
        let db = flushed(MemFs::new(), options());
        db.get(key(0)).unwrap();
        (0..KEYS).for_each(|n| db.del(key(n)).unwrap());
        budget.refill();
        assert_eq!(count(&db, &budget, reverse), Err(Error::WouldBlock));
        assert_eq!(count(&db, &unlimited(), reverse), Ok(0));
    }
}

#[test]
fn the_budget_counts_values_wherever_they_are() {
    for (len, is_flushed) in [(2000, false), (2000, true), (5000, false), (5000, true)] {
        let db = open_db(MemFs::new(), options()).unwrap();
        (0..3).for_each(|n| db.set(key(n), &LARGE[..len]).unwrap());
        if is_flushed {
            db.flush().unwrap();
            (0..3).for_each(|n| drop(db.get(key(n)).unwrap()));
        }
        let budget = Arc::new(ReadBudget::new(u64::MAX, 5 * len as u64 / 2));
        assert_eq!(
            [0, 1, 2].map(|n| get(&db, &budget, &key(n)).err()),
            [None, None, Some(Error::WouldBlock)]
        );
        budget.refill();
        assert_eq!(count(&db, &budget, false), Err(Error::WouldBlock));
        budget.refill();
        let mut iter = db.iter_stored_in(ReadMode::NonBlocking(&budget), IterOptions::default()).unwrap();
        iter.rewind().unwrap();
        assert_eq!(
            [(); 3].map(|()| iter.with_value(&mut |_| ())),
            [Ok(true), Ok(true), Err(Error::WouldBlock)]
        );
    }
}

/// Holds the threads that enter it until it is opened.
#[derive(Default)]
struct Gate {
    /// The number of threads that have entered, and whether it is open.
    state: Mutex<(usize, bool)>,
    changed: Condvar,
}

impl Gate {
    /// Holds the calls `op` on paths that contain `part`.
    fn before(fs: &FaultFs<MemFs>, op: Op, part: &'static str) -> Arc<Self> {
        let gate = Arc::new(Self::default());
        let held = gate.clone();
        fs.observe(move |called, path| {
            if called == op && path.contains(part) {
                held.state.lock().0 += 1;
                held.changed.notify_all();
                held.wait_for(|(_, is_open)| is_open);
            }
        });
        gate
    }

    /// The deadline only turns a deadlock into a failure.
    fn wait_for(&self, done: impl Fn((usize, bool)) -> bool) {
        let wait =
            self.changed.wait_while_for(&mut self.state.lock(), |s| !done(*s), Duration::from_secs(60));
        assert!(!wait.timed_out(), "a thread waits for another's I/O");
    }

    fn open(&self) {
        self.state.lock().1 = true;
        self.changed.notify_all();
    }
}

#[test]
fn cold_reads_of_one_table_and_one_segment_overlap() {
    const READERS: usize = 8;
    for part in ["tables", "vlog"] {
        let fs = FaultFs::new(MemFs::new());
        let db = flushed(fs.clone(), Options { block_cache_bytes: 1024, ..options() });
        db.get(key(0)).unwrap();
        db.set(b"large", LARGE).unwrap();
        let gate = Gate::before(&fs, Op::Read, part);
        let (db, snapshot) = (&db, &db.snapshot().unwrap());
        std::thread::scope(|scope| {
            for n in 1..=READERS {
                let key = if part == "vlog" { b"large".to_vec() } else { key(100 * n) };
                scope.spawn(move || db.get_stored_in(snapshot.read_mode(), CF, &key).unwrap().unwrap());
            }
            gate.wait_for(|(entered, _)| entered == READERS);
            assert_eq!(get(db, &unlimited(), &key(100)), Err(Error::WouldBlock));
            assert_eq!(get(db, &unlimited(), b"large"), Err(Error::WouldBlock));
            db.set(b"writes", b"go on").unwrap();
            gate.open();
        });
    }
}

#[test]
fn a_non_blocking_read_does_not_wait_for_the_load_of_an_index() {
    let fs = FaultFs::new(MemFs::new());
    flushed(fs.clone(), options()).close().unwrap();
    let db = open_db(fs.clone(), options()).unwrap();
    let gate = Gate::before(&fs, Op::Read, "tables");
    std::thread::scope(|scope| {
        scope.spawn(|| db.get(key(0)).unwrap());
        gate.wait_for(|(entered, _)| entered == 1);
        assert_all_reads_would_block(&db, &fs);
        gate.open();
    });
}

#[test]
fn reads_do_not_wait_while_a_value_log_segment_is_created_or_settled() {
    for op in [Op::Create, Op::Size] {
        let fs = FaultFs::new(MemFs::new());
        let one_bucket = Options { value_log_bucket_count: 1, value_log_hot_bucket_count: 0, ..options() };
        let db = open_db(fs.clone(), Options { value_log_max_entries: 1, ..one_bucket }).unwrap();
        db.set(b"first", LARGE).unwrap();
        let gate = Gate::before(&fs, op, "vlog");
        std::thread::scope(|scope| {
            scope.spawn(|| db.set(b"second", LARGE).and_then(|()| db.sync()).unwrap());
            gate.wait_for(|(entered, _)| entered == 1);
            assert_eq!(get(&db, &unlimited(), b"first"), Err(Error::WouldBlock));
            assert_eq!(db.get(b"first").unwrap().unwrap(), LARGE);
            gate.open();
        });
    }
}

#[test]
fn changes_since_an_open_snapshot_are_known_exactly() {
    let db = flushed(MemFs::new(), options());
    db.del(key(0)).unwrap();
    db.del_range(key(20)..key(30)).unwrap();
    let snapshot = db.snapshot().unwrap();
    db.set(key(1), b"new").unwrap();
    db.del(key(2)).unwrap();
    db.del_range(key(10)..key(12)).unwrap();
    db.set(b"brief", b"").unwrap();
    db.del(b"brief").unwrap();
    db.set_with_ttl(b"expired", b"", nokv_db::Expiry::At(1)).unwrap();
    let changed = [key(1), key(2), key(10), key(11), b"brief".to_vec(), b"expired".to_vec()];
    let unchanged = [key(0), key(3), key(12), key(25), b"never".to_vec()];
    let steps: [&dyn Fn() -> Result<()>; 3] =
        [&|| Ok(()), &|| db.flush(), &|| db.compact_range(CF, None, None)];
    for step in steps {
        step().unwrap();
        for key in changed.iter().chain(&unchanged) {
            let is_changed = changed.contains(key);
            assert_eq!(db.changed_since(CF, key, snapshot.seq()), Ok(is_changed), "{}", key.escape_ascii());
            let mut batch = WriteBatch::new();
            batch.put(CF, b"written", b"").unwrap();
            batch.require_unchanged(CF, key, snapshot.seq());
            assert_eq!(
                db.write(batch, &WriteOptions::default()).err(),
                is_changed.then_some(Error::Conflict)
            );
        }
        for key in [key(1), key(2), key(10)] {
            assert_eq!(db.get_stored_in(snapshot.read_mode(), CF, &key).unwrap().unwrap().value, key);
        }
    }
}
