//! A panic in the host's code fails the database: nothing hangs or aborts, and no acknowledged write is lost.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use nokv_core::formats::{EntryRef, KeyRef};
use nokv_db::{BuiltinIndex, Clock, Db, Error, Event, EventListener, MemIndex, MemTableEngine, Options};
use nokv_testkit::{AnyFs, TestDb, open_db, sampled};
use nokv_vfs_mem::{CrashImage, CrashMode, FaultFs, MemFs};

/// Panics in one call. A sticky one panics in all later calls too, like code behind a poisoned mutex.
#[derive(Debug)]
struct Trigger {
    calls: AtomicU64,
    at: u64,
    is_sticky: bool,
}

impl Trigger {
    fn call(&self) {
        let call = self.calls.fetch_add(1, SeqCst);
        if call == self.at || (self.is_sticky && call > self.at) {
            resume_unwind(Box::new(Injected));
        }
    }
}

struct Injected;

/// `None` after an injected panic. Any other panic fails the test.
fn survive<T>(call: impl FnOnce() -> T) -> Option<T> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| assert!(panic.is::<Injected>())).ok()
}

fn options() -> Options {
    Options {
        mem_table_bytes: 64 << 10,
        wal_segment_bytes: 256 << 10,
        value_threshold_bytes: 30_000,
        level0_compaction_tables: 2,
        sync_writes: true,
        ..Options::new("db")
    }
}

fn value(key: [u8; 2]) -> Vec<u8> {
    vec![key[0] + key[1]; if key[1].is_multiple_of(4) { 31_000 } else { 25_000 }]
}

/// Runs two writers, a compaction and a close. Returns the acknowledged keys.
fn workload<I: MemIndex>(db: &Db<AnyFs, I>) -> Vec<[u8; 2]> {
    let write = |writer| {
        let is_acknowledged = |key: &[u8; 2]| {
            let result = survive(|| db.set(key, value(*key)));
            assert!(result == Some(Ok(())) || db.engine().failure().is_some(), "{result:?}");
            result == Some(Ok(()))
        };
        (0..8).map(|n| [writer, n]).filter(is_acknowledged).collect::<Vec<_>>()
    };
    let keys = std::thread::scope(|scope| {
        let other = scope.spawn(|| write(1));
        [write(0), other.join().unwrap()].concat()
    });
    survive(|| db.compact());
    survive(|| db.wait_idle());
    survive(|| db.close());
    keys
}

/// Runs the workload with a panic in call N, for every N of the sample.
fn campaign<I: MemIndex>(calls_min: u64, open: fn(MemFs, Arc<Trigger>) -> nokv_db::Result<Db<AnyFs, I>>) {
    for at in (0..).step_by(sampled(13, 1)) {
        let mut has_fired = false;
        for is_sticky in [false, true] {
            let (fs, trigger) = (MemFs::new(), Arc::new(Trigger { calls: 0.into(), at, is_sticky }));
            let (given, (done, wait)) = ((fs.clone(), trigger.clone()), mpsc::channel());
            std::thread::spawn(move || {
                let db = survive(|| open(given.0, given.1).unwrap());
                let keys = db.as_ref().map(workload).unwrap_or_default();
                done.send((db, keys)).unwrap();
            });
            let ended = wait.recv_timeout(Duration::from_secs(120));
            // The handle stays, so only the close can have released the lock.
            let (_closed, keys) = ended.unwrap_or_else(|error| panic!("{trigger:?}: {error}"));
            for image in [fs.crash_clone(1, CrashMode::Posix, CrashImage::None), fs] {
                let db = open_db(image, Options { background_threads: false, ..options() }).unwrap();
                for key in &keys {
                    assert!(db.get(key).unwrap().as_deref() == Some(&value(*key)), "{trigger:?}: {key:?}");
                }
            }
            has_fired |= trigger.calls.load(SeqCst) > at;
        }
        if !has_fired {
            println!("{at} calls");
            return assert!(at >= calls_min, "only {at} calls");
        }
    }
}

#[test]
fn panic_in_any_vfs_call_hangs_nobody_and_loses_no_write() {
    campaign(200, |fs, trigger| {
        let fs = FaultFs::new(fs);
        fs.observe(move |_, _| trigger.call());
        open_db(fs, options())
    });
}

impl Clock for Trigger {
    fn unix_ms(&self) -> u64 {
        self.monotonic_ns()
    }

    fn monotonic_ns(&self) -> u64 {
        self.call();
        1
    }
}

impl EventListener for Trigger {
    fn on_event(&self, _: &Event) {
        self.call();
    }
}

#[test]
fn panic_in_any_clock_or_listener_call_hangs_nobody_and_loses_no_write() {
    campaign(50, |fs, trigger| {
        open_db(fs, Options { clock: Some(trigger.clone()), listener: Some(trigger), ..options() })
    });
}

/// An index cannot be erased, so this compiles a second engine.
struct PanickingIndex(Arc<BuiltinIndex>, Arc<Trigger>);

impl MemIndex for PanickingIndex {
    type Config = Arc<Trigger>;
    type Entries<'a> = <BuiltinIndex as MemIndex>::Entries<'a>;
    type Cursor = <BuiltinIndex as MemIndex>::Cursor;

    fn new(trigger: &Arc<Trigger>, bytes: usize) -> Self {
        trigger.call();
        Self(Arc::new(BuiltinIndex::new(&MemTableEngine::default(), bytes)), trigger.clone())
    }

    fn insert(&self, key: KeyRef<'_>, entry: &EntryRef<'_>) {
        self.1.call();
        self.0.insert(key, entry);
    }

    fn entries(&self, key: KeyRef<'_>) -> Self::Entries<'_> {
        self.1.call();
        self.0.entries(key)
    }

    fn cursor(self: &Arc<Self>) -> Self::Cursor {
        self.1.call();
        self.0.cursor()
    }

    fn memory_bytes(&self) -> usize {
        self.1.call();
        self.0.memory_bytes()
    }

    fn len(&self) -> usize {
        self.1.call();
        self.0.len()
    }
}

#[test]
fn panic_in_any_index_call_hangs_nobody_and_loses_no_write() {
    campaign::<PanickingIndex>(50, |fs, trigger| Db::open_with(AnyFs::new(fs), trigger, options()));
}

#[test]
fn panic_in_a_transaction_discards_it_and_one_in_a_compaction_fails_the_database() {
    let db = open_db(MemFs::new(), options()).unwrap();
    survive(|| db.transaction::<()>(|_| resume_unwind(Box::new(Injected))));
    db.set(b"key", b"value").unwrap();
    assert!(survive(|| db.compact_until(|| resume_unwind(Box::new(Injected)))).is_none());
    let health = db.health();
    assert!(!health.writable && health.cause.unwrap().contains("panic"));
    assert!(matches!(db.del(b"key"), Err(Error::ReadOnly(_))));
    assert!(db.get(b"key").unwrap().is_some() && db.close().is_err());
}

struct WritesOnDrop(TestDb);

impl Drop for WritesOnDrop {
    fn drop(&mut self) {
        self.0.set(b"last", b"words").unwrap();
        self.0.compact().unwrap();
        self.0.close().unwrap();
    }
}

#[test]
fn calls_work_during_an_unrelated_panic_and_at_thread_exit() {
    thread_local!(static KEPT: RefCell<Option<WritesOnDrop>> = const { RefCell::new(None) });
    let ends: [fn(TestDb); 2] = [
        |db| {
            let _writes = WritesOnDrop(db);
            resume_unwind(Box::new(Injected));
        },
        |db| {
            // Registered before the database's own thread-locals, so destroyed after them.
            KEPT.set(Some(WritesOnDrop(db.clone())));
            db.set(b"first", b"words").unwrap();
        },
    ];
    for end in ends {
        let fs = MemFs::new();
        let db = open_db(fs.clone(), options()).unwrap();
        std::thread::spawn(move || survive(|| end(db))).join().unwrap();
        let db = open_db(fs, options()).unwrap();
        assert!(db.open_report().clean && db.get(b"last").unwrap().is_some());
    }
}

#[test]
fn close_from_a_callback_fails_instead_of_waiting_for_itself() {
    let db = open_db(MemFs::new(), options()).unwrap();
    db.set(b"key", b"value").unwrap();
    let closed = Mutex::new(None);
    db.compact_until(|| closed.lock().unwrap().replace(db.close()).is_some()).unwrap();
    assert!(matches!(closed.into_inner().unwrap(), Some(Err(Error::InvalidArgument(_)))));
    db.close().unwrap();
}
