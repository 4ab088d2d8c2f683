//! The engine learns the real size of its disk, and keeps a way out of a full one.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use nokv_core::engine::{EngineOptions, Environment, Member};
use nokv_core::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile};
use nokv_db::{CfId, Compression, ManualClock, MemTableEngine, Options, Result, WriteBatch};
use nokv_harness::foreign::{Misreporting, Report, SmallestPort};
use nokv_testkit::{AnyFs, Rng, open_db, open_engine, sampled};
use nokv_vfs_mem::{CrashImage, CrashMode, FaultFs, MemFs, Op, Rule};

use crate::hosts::{HOSTS, Handle, Host};
use crate::life::key;

const MIB: u64 = 1 << 20;
const PAGE_BYTES: u64 = 8000;
const RESERVE: &str = "db/RESERVE";

type Port = fn(&MemFs) -> AnyFs;

const PORTS: [(&str, Port); 5] = [
    ("true", |fs| AnyFs::new(fs.clone())),
    ("unknown", |fs| AnyFs::new(Misreporting(fs.clone(), Report::Unknown))),
    ("too large", |fs| AnyFs::new(Misreporting(fs.clone(), Report::TooLarge))),
    ("zero", |fs| AnyFs::new(Misreporting(fs.clone(), Report::Constant(0)))),
    ("smallest", |fs| AnyFs::new(SmallestPort(fs.clone()))),
];

fn disk(bytes: u64) -> MemFs {
    let fs = MemFs::new();
    fs.set_capacity(bytes);
    fs
}

/// The clock stands still.
fn open(host: Host, fs: AnyFs, dir: &str) -> Handle {
    host.open(fs, dir, &Arc::new(ManualClock::new(1_000_000)), true)
}

fn put(handle: &Handle, n: u64) -> Result<()> {
    let mut batch = WriteBatch::new();
    batch.put(CfId::DEFAULT, key(n), Rng::new(n).bytes(PAGE_BYTES as usize))?;
    handle.write(batch)
}

fn delete(handle: &Handle, n: u64) -> Result<()> {
    let mut batch = WriteBatch::new();
    batch.delete(CfId::DEFAULT, key(n))?;
    handle.write(batch)
}

/// Adds keys from `first` on, and returns the first that is refused.
fn fill(handle: &Handle, first: u64) -> u64 {
    let (refused, error) = (first..).find_map(|n| Some((n, put(handle, n).err()?))).unwrap();
    assert!(error.is_no_space(), "{error}");
    refused
}

#[test]
fn a_disk_that_live_data_has_filled_opens_deletes_and_takes_writes_again() {
    for (name, port) in PORTS {
        for host in HOSTS {
            let fs = disk(8 * MIB);
            let handle = open(host, port(&fs), "db");
            let keys = fill(&handle, 0);
            assert!(keys * PAGE_BYTES > 5 * MIB, "{name}, {host:?}: {keys} keys");

            let fs = fs.kill_clone();
            let handle = open(host, port(&fs), "db");
            for n in (0..keys).step_by(2) {
                assert_eq!(delete(&handle, n), Ok(()), "{name}, {host:?}");
            }
            for n in keys..keys + keys / 3 {
                assert_eq!(put(&handle, n), Ok(()), "{name}, {host:?}: key {n} of {keys}");
            }
        }
    }
}

#[test]
fn values_that_are_written_beside_a_probe_count_against_the_free_space() {
    let fs = FaultFs::new(disk(64 * MIB));
    let handle = open(Host::Bare, AnyFs::new(fs.clone()), "db");
    let Handle::Bare(engine) = &handle else { unreachable!() };

    // Each call on the reserve file stands for a pause of its thread, in which a writer goes on.
    let charges = Arc::new(std::sync::Mutex::new(Vec::new()));
    let (engine, noted) = (Arc::downgrade(engine), charges.clone());
    fs.observe(move |_, path| {
        let Some(engine) = engine.upgrade().filter(|_| path == RESERVE) else { return };
        let mut batch = WriteBatch::new();
        batch.put(CfId::DEFAULT, b"beside", [7; PAGE_BYTES as usize]).unwrap();
        let spare_bytes = engine.spare_bytes();
        drop(engine.prepare(&batch).unwrap());
        noted.lock().unwrap().push(spare_bytes - engine.spare_bytes());
    });
    (0..200).for_each(|n| put(&handle, n).and(handle.maintain()).unwrap());

    let charges = charges.lock().unwrap();
    assert!(charges.len() > 10 && charges.iter().all(|bytes| *bytes >= PAGE_BYTES), "{charges:?}");
}

#[test]
fn a_disk_that_another_program_has_filled_opens_deletes_and_collects() {
    for (name, port) in PORTS {
        for is_killed in [false, true] {
            let mut fs = disk(64 * MIB);
            let handle = open(Host::Inline, port(&fs), "db");
            (0..1000).for_each(|n| put(&handle, n).unwrap());
            handle.maintain().unwrap();
            if is_killed {
                fs = fs.kill_clone()
            } else {
                handle.close().unwrap()
            }
            fs.set_capacity(fs.used());

            let handle = open(Host::Inline, port(&fs), "db");
            for n in (0..1000).step_by(2) {
                assert_eq!(delete(&handle, n), Ok(()), "{name}, killed: {is_killed}");
            }
            for n in 1000..1300 {
                assert_eq!(put(&handle, n), Ok(()), "{name}, killed: {is_killed}, key {n}");
            }
            handle.close().unwrap();
        }
    }
}

#[test]
fn a_quota_that_is_raised_takes_writes_after_a_bounded_number_of_refusals() {
    for (name, port) in PORTS {
        let fs = disk(4 * MIB);
        let handle = open(Host::Bare, port(&fs), "db");
        let keys = fill(&handle, 0);
        fs.set_capacity(12 * MIB);
        let refusals = (0..).take_while(|_| put(&handle, keys).is_err()).take(1000).count();
        assert!(refusals <= 256, "{name}: {refusals}");
        assert!(fill(&handle, keys) * PAGE_BYTES > 9 * MIB, "{name}");
    }
}

#[test]
fn a_larger_disk_is_noticed_without_a_refusal() {
    let fs = disk(8 * MIB);
    let handle = open(Host::Bare, AnyFs::new(Misreporting(fs.clone(), Report::Unknown)), "db");
    let overwrite =
        |writes| (0..writes).for_each(|n| put(&handle, n * 7919 % 700).and(handle.maintain()).unwrap());
    overwrite(2000);
    assert!(handle.engine().free_bytes().is_some_and(|bytes| bytes < 3 * MIB));
    fs.set_capacity(800 * MIB);
    overwrite(2500);
    assert_eq!(handle.engine().free_bytes(), None);
}

#[test]
fn default_sizes_adapt_to_a_small_quota_before_a_flush_or_merge_no_longer_fits() {
    for value_bytes in sampled(vec![1000], vec![1000, 16_000]) {
        for (name, port) in sampled(&PORTS[2..3], &PORTS[..]) {
            let fs = disk(40 * MIB);
            let options =
                Options { background_threads: false, compression: Compression::None, ..Options::new("db") };
            let db = open_db(port(&fs), options).unwrap();
            let keys = 20 * MIB / value_bytes;
            let value = vec![7; value_bytes as usize];
            for n in 0..4 * keys {
                assert_eq!(
                    db.set(key(n * 7919 % keys), &value),
                    Ok(()),
                    "{name}, {value_bytes} bytes, write {n}"
                );
            }
            db.close().unwrap();
        }
    }
}

#[test]
fn four_databases_on_69_percent_of_a_disk_leave_a_tenth_free() {
    const KEYS: u64 = 2800;
    let fs = disk(32 * MIB);
    let handles = ["a", "b", "c", "d"].map(|dir| open(Host::Inline, AnyFs::new(fs.clone()), dir));
    let mut rng = Rng::new(1);
    let mut alerts = 0;
    for n in (0..KEYS).chain((0..2 * KEYS).map(|_| rng.below(KEYS))) {
        let handle = &handles[(n % 4) as usize];
        put(handle, n).and(handle.maintain()).unwrap();
        alerts += u64::from(fs.used() > 32 * MIB / 10 * 9);
    }
    assert!(alerts < KEYS / 20, "{alerts}");
}

#[test]
fn a_reserve_file_in_any_state_does_no_harm() {
    let states: [fn(&MemFs); 5] = [
        |fs| fs.unlink(RESERVE).unwrap(),
        |fs| fs.open(RESERVE, OpenMode::ReadWrite).unwrap().set_len(7).unwrap(),
        |fs| fs.open(RESERVE, OpenMode::ReadWrite).unwrap().write_at(&[0xff; 64], 0).unwrap(),
        |fs| fs.open(RESERVE, OpenMode::ReadWrite).unwrap().allocate(0, 9 * MIB).unwrap(),
        |fs| fs.link(RESERVE, "elsewhere").unwrap(),
    ];
    for (number, change) in states.into_iter().enumerate() {
        for is_open in [false, true] {
            let fs = disk(16 * MIB);
            let mut handle = open(Host::Inline, AnyFs::new(fs.clone()), "db");
            (0..300).for_each(|n| put(&handle, n).unwrap());
            handle.maintain().unwrap();
            if is_open {
                change(&fs);
            } else {
                handle.close().unwrap();
                change(&fs);
                handle = open(Host::Inline, AnyFs::new(fs.clone()), "db");
            }
            (0..1500).for_each(|n| put(&handle, n % 500).and(handle.maintain()).unwrap());
            handle.close().unwrap();
            open(Host::Inline, AnyFs::new(fs.clone()), "db").close().unwrap();
            let bytes = fs.size(RESERVE).unwrap();
            assert!((MIB / 2..=2 * MIB).contains(&bytes), "state {number}, open: {is_open}: {bytes}");
        }
    }
}

#[test]
fn errors_of_the_reserve_file_fail_no_open_write_or_close() {
    for op in [Op::Open, Op::Create, Op::Read, Op::Write, Op::Allocate, Op::SetLen] {
        let fs = FaultFs::new(MemFs::new());
        for run in 0..2 {
            if run == 1 || op == Op::Create {
                fs.add_rule(Rule::new(op, IoErrorKind::Other).path("RESERVE").sticky());
            }
            let handle = open(Host::Inline, AnyFs::new(fs.clone()), "db");
            (0..100 + 400 * run).for_each(|n| put(&handle, n).and(handle.maintain()).unwrap());
            let errors = handle.engine().stats().counters.background_errors;
            assert!(run == 0 || (1..4).contains(&errors), "{op:?}: {errors}");
            handle.close().unwrap();
        }
    }
}

#[test]
fn an_idle_database_probes_a_full_quota_ever_more_rarely_and_never_with_filler() {
    for (name, port) in [("too large", Some(Report::TooLarge)), ("smallest", None)] {
        let port = |fs: &FaultFs<MemFs>| match port {
            Some(report) => AnyFs::new(Misreporting(fs.clone(), report)),
            None => AnyFs::new(SmallestPort(fs.clone())),
        };
        let fs = FaultFs::new(disk(4 * MIB));
        let handle = open(Host::Bare, port(&fs), "db");
        fill(&handle, 0);
        handle.close().unwrap();

        let clock = Arc::new(ManualClock::new(1_000_000));
        let handle = Host::Bare.open(port(&fs), "db", &clock, true);
        let calls = Arc::new([AtomicU64::new(0), AtomicU64::new(0)]);
        let counts = calls.clone();
        fs.observe(move |op, path| {
            if path.ends_with("RESERVE") {
                counts[0].fetch_add(u64::from(op == Op::Open), Relaxed);
                counts[1].fetch_add(u64::from(op == Op::Write), Relaxed);
            }
        });
        for _ in 0..1000 {
            clock.advance_ms(1000);
            handle.maintain().unwrap();
        }
        // The file is refilled once, in pieces of 16 KiB.
        assert!(calls[0].load(Relaxed) < 60 && calls[1].load(Relaxed) < 40, "{name}: {calls:?}");
    }
}

fn open_with_defaults(fs: AnyFs) -> Handle {
    let mut options = EngineOptions::new(MemTableEngine::default(), 1);
    options.table.compression = Compression::None;
    let environment = Environment::new(Arc::new(ManualClock::new(1_000_000)));
    Handle::Bare(open_engine(fs, "db", options, environment).unwrap())
}

fn put_bytes(handle: &Handle, n: u64, len: u64) -> Result<()> {
    let mut batch = WriteBatch::new();
    batch.put(CfId::DEFAULT, key(n), vec![7; len as usize])?;
    handle.write(batch)
}

#[test]
fn a_few_deletes_of_large_values_make_room_although_the_clock_stands_still() {
    for (name, port) in PORTS {
        let handle = open_with_defaults(port(&disk(40 * MIB)));
        let keys = (0..).take_while(|n| put_bytes(&handle, *n, MIB).is_ok()).count() as u64;
        (0..keys).step_by(2).for_each(|n| delete(&handle, n).unwrap());
        for n in 0..keys / 4 {
            assert_eq!(put_bytes(&handle, keys + n, MIB), Ok(()), "{name}: write {n}");
        }
    }
}

#[test]
fn deleting_all_rows_frees_a_quota_that_was_lowered_while_memtables_were_full() {
    const KEYS: u64 = 9000;
    for (name, port) in PORTS {
        for is_killed in [false, true] {
            let mut fs = disk(100 * MIB);
            let mut handle = open_with_defaults(port(&fs));
            (0..KEYS).for_each(|n| put_bytes(&handle, n, 1000).unwrap());
            if is_killed {
                fs = fs.kill_clone();
            }
            fs.set_capacity(fs.used());
            if is_killed {
                handle = open_with_defaults(port(&fs));
            }

            for n in 0..KEYS {
                assert_eq!(delete(&handle, n), Ok(()), "{name}, killed: {is_killed}, key {n}");
            }
            for n in 0..KEYS / 3 {
                assert_eq!(
                    put_bytes(&handle, KEYS + n, 1000),
                    Ok(()),
                    "{name}, killed: {is_killed}, key {n}"
                );
            }
        }
    }
}

#[test]
fn a_flush_that_does_not_fit_is_written_again_only_rarely_or_when_space_returns() {
    let fs = FaultFs::new(disk(1 << 40));
    let handle = open_with_defaults(AnyFs::new(fs.clone()));
    (0..2400).for_each(|n| put_bytes(&handle, n, 1000).unwrap());
    handle.maintain().unwrap();
    fs.inner().set_capacity(fs.inner().used() - fs.size(RESERVE).unwrap() + MIB);
    handle.engine().rotate_memtable().unwrap();

    let written = fs.bytes_written();
    (0..500).for_each(|_| assert!(handle.maintain().unwrap_err().is_no_space()));
    assert!(fs.bytes_written() - written < 30 * MIB, "{}", fs.bytes_written() - written);
    fs.inner().set_capacity(1 << 40);
    assert_eq!(handle.maintain(), Ok(()));
}

#[test]
fn a_power_failure_in_a_probe_of_a_full_quota_loses_nothing() {
    let fs = FaultFs::new(disk(3 * MIB));
    let images = Arc::new(std::sync::Mutex::new(Vec::new()));
    let handle = open(Host::Bare, AnyFs::new(Misreporting(fs.clone(), Report::TooLarge)), "db");
    let (disk, taken) = (fs.inner().clone(), images.clone());
    (0..10).for_each(|n| put(&handle, n).unwrap());
    handle.engine().sync().unwrap();
    fs.observe(move |_, path| {
        let mut taken = taken.lock().unwrap();
        if path.ends_with("RESERVE") && taken.len() < 200 {
            let seed = taken.len() as u64;
            taken.extend([disk.kill_clone(), disk.crash_clone(seed, CrashMode::Hostile, CrashImage::Random)]);
        }
    });
    fill(&handle, 10);

    let images = std::mem::take(&mut *images.lock().unwrap());
    assert!(images.len() >= 40);
    for image in images {
        let handle = open(Host::Inline, AnyFs::new(Misreporting(image, Report::TooLarge)), "db");
        assert!((0..10).all(|n| handle.db().get(key(n)).unwrap().is_some()));
        delete(&handle, 0).unwrap();
        handle.close().unwrap();
    }
}

#[test]
fn a_checkpoint_has_no_reserve_file_and_a_closed_database_of_100_rows_takes_128_kib() {
    let fs = MemFs::new();
    let db = open_db(fs.clone(), Options::new("db")).unwrap();
    (0..100).for_each(|n| db.set(key(n), Rng::new(n).bytes(280)).unwrap());
    db.close().unwrap();
    assert!(fs.used() <= 100 << 10, "{} bytes, without directories", fs.used());

    let db = open_db(fs.clone(), Options::new("db")).unwrap();
    db.checkpoint("copy").unwrap();
    assert!(fs.size(RESERVE).is_ok() && fs.size("copy/RESERVE").is_err());
}

#[test]
fn the_released_loops_reclaim_values_with_and_without_gc_tick() {
    for calls_gc_tick in [false, true] {
        let fs = disk(16 * MIB);
        let mut options = EngineOptions::new(MemTableEngine::default(), 1);
        options.table.compression = Compression::None;
        let environment = Environment::new(Arc::new(ManualClock::new(1_000_000)));
        let engine = open_engine(fs.clone(), "db", options, environment).unwrap();
        for n in 0..4000 {
            let mut batch = WriteBatch::new();
            batch.put(CfId::DEFAULT, key(n % 16), [7; PAGE_BYTES as usize]).unwrap();
            let (batch, in_flight) = engine.prepare(&batch).unwrap();
            let mut group = [Member { batch: &batch, disable_wal: false, outcome: None }];
            engine.log(&mut group);
            engine.apply(&batch, &group[0].outcome.take().unwrap().unwrap());
            drop(in_flight);

            if calls_gc_tick && n % 100 == 0 {
                engine.look_when_idle();
                engine.gc_tick().unwrap();
            }
            let collection = || if calls_gc_tick { engine.next_collection() } else { None };
            while let Some(work) = engine.next_work(false).or_else(collection) {
                engine.run_work(work).unwrap();
            }
            assert!(fs.used() < 8 * MIB, "write {n}");
        }
    }
}

#[test]
fn a_reserve_file_with_an_unreadable_record_still_gives_its_space_to_an_open() {
    let fs = disk(4 * MIB);
    let handle = open(Host::Inline, AnyFs::new(fs.clone()), "db");
    (0..100).try_for_each(|n| put(&handle, n)).unwrap();
    handle.close().unwrap();
    let bytes = fs.size(RESERVE).unwrap();
    assert!(bytes > PAGE_BYTES);

    let faulty = FaultFs::new(fs.clone());
    faulty.add_rule(Rule::new(Op::Read, IoErrorKind::Other).path(RESERVE).sticky());
    fs.set_capacity(fs.used());
    let handle = open(Host::Inline, AnyFs::new(faulty.clone()), "db");
    assert!(faulty.failures() > 0);
    assert!(fs.size(RESERVE).unwrap() < bytes);
    delete(&handle, 0).unwrap();
}
