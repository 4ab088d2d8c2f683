//! Tombstones and expired entries do not slow down reads for long, and removing them does not change any
//! result.
//!
//! The cost of a scan is measured in skipped keys, not in time.

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_db::{CfId, Error, Expiry, IterOptions, ManualClock, Options, WriteBatch, WriteOptions};
use nokv_testkit::{Rng, TestDb};
use nokv_vfs_mem::MemFs;

use super::{open, options};

/// The number of keys that a test writes and then deletes or lets expire.
const MANY: u64 = 30_000;
/// The number of keys that a scan may skip: about a millisecond of work.
const FEW: u64 = 6_000;

/// Options with a memtable large enough that it never fills up.
fn large_memtable(clock: &Arc<ManualClock>) -> Options {
    Options { mem_table_bytes: 64 << 20, wal_segment_bytes: 8 << 20, clock: Some(clock.clone()), ..options() }
}

/// Runs `step` `MANY` times with background work in between, and returns the database.
fn after(step: impl Fn(&TestDb, u64)) -> (TestDb, Arc<ManualClock>) {
    let clock = Arc::new(ManualClock::new(1_000_000));
    let db = open(&MemFs::new(), large_memtable(&clock));
    db.set(b"a first key", b"1").unwrap();
    db.set(b"zebra", b"1").unwrap();
    // Flush the two initial keys to an SSTable; all later keys sort between them.
    db.flush().unwrap();
    for n in 0..MANY {
        step(&db, n);
        if n % 1000 == 0 {
            db.run_background_work().unwrap();
        }
    }
    db.run_background_work().unwrap();
    (db, clock)
}

/// Scans from `lower`. Returns the keys found and the number of keys skipped.
fn scan(db: &TestDb, lower: &str) -> (Vec<String>, u64) {
    let before = db.stats().counter("skipped_keys");
    let options = IterOptions { lower: Some(lower.into()), ..IterOptions::default() };
    let keys = db.iter(options).unwrap().map(|item| String::from_utf8(item.unwrap().0).unwrap()).collect();
    (keys, db.stats().counter("skipped_keys") - before)
}

#[test]
fn a_scan_skips_few_keys_after_many_locks_were_released() {
    let mut rng = Rng::new(3);
    let names: Vec<u64> = (0..MANY).map(|_| rng.below(1 << 53)).collect();
    let (db, _) = after(|db, n| {
        let name = format!("lock:{}", names[n as usize]);
        db.set(name.as_bytes(), b"mine").unwrap();
        db.del(name.as_bytes()).unwrap();
    });
    let (keys, skipped) = scan(&db, "");
    assert_eq!(keys, ["a first key", "zebra"]);
    assert!(skipped <= FEW, "{skipped} keys");
}

/// A key that was written and deleted after a transaction began counts as changed, and an untouched key does
/// not, even across a flush.
#[test]
fn conflict_detection_survives_a_flush_that_drops_the_key() {
    let db = open(&MemFs::new(), options());
    for (name, is_changed) in [(&b"none"[..], false), (b"lock", true)] {
        let before = db.published_seq();
        let mut transaction = db.begin().unwrap();
        assert!(transaction.get(CfId::DEFAULT, name).unwrap().is_none());
        transaction.set(CfId::DEFAULT, b"mine", b"1").unwrap();
        db.set(b"lock", b"1").unwrap();
        db.del(b"lock").unwrap();
        db.flush().unwrap();
        assert_eq!(db.touched_since(CfId::DEFAULT, name, before).unwrap().is_some(), is_changed);
        let committed = transaction.commit(&WriteOptions::default());
        assert_eq!(matches!(committed, Err(Error::Conflict)), is_changed, "{committed:?}");
    }
}

/// The radix tree marks runs of deleted keys, so only the first scan of a memtable pays for skipping them.
#[cfg(feature = "art")]
#[test]
fn the_second_scan_steps_over_few_keys() {
    let clock = Arc::new(ManualClock::new(1_000_000));
    let db = open(&MemFs::new(), large_memtable(&clock));
    db.set(b"zebra", b"1").unwrap();
    let name = |n: u64| format!("lock:{n}").into_bytes();
    for n in 0..4000 {
        db.set(name(n), b"mine").unwrap();
        db.del(name(n)).unwrap();
    }
    for _ in 0..2 {
        let (keys, skipped) = scan(&db, "");
        assert_eq!(keys, ["zebra"]);
        assert!(skipped <= 20, "{skipped} keys");
    }
    // A deleted key that is written again is visible in both directions.
    db.set(name(1234), b"mine").unwrap();
    assert_eq!(scan(&db, "").0, ["lock:1234", "zebra"]);
    let options = IterOptions { reverse: true, upper: Some(b"z".to_vec()), ..IterOptions::default() };
    assert_eq!(db.iter(options).unwrap().map(|item| item.unwrap().0).collect::<Vec<_>>(), [name(1234)]);
}

#[test]
fn a_scan_skips_few_keys_after_a_queue_has_advanced() {
    // A queue of ten items: each step appends one, removes the first, and updates the end markers.
    let (db, _) = after(|db, n| {
        let mut batch = WriteBatch::new();
        batch.put(CfId::DEFAULT, format!("job:{:08}", n + 10).as_bytes(), b"work").unwrap();
        batch.delete(CfId::DEFAULT, format!("job:{n:08}").as_bytes()).unwrap();
        batch.put(CfId::DEFAULT, b"head", n.to_le_bytes()).unwrap();
        db.write(batch, &Default::default()).unwrap();
    });
    let (keys, skipped) = scan(&db, "job:");
    assert_eq!((keys.len(), keys[0].as_str()), (11, "job:00030000"));
    assert!(skipped <= FEW, "{skipped} keys");
}

#[test]
fn a_scan_skips_few_keys_after_bulk_deletes() {
    let (db, _) = after(|db, n| {
        db.set(format!("seen:{n:08}").as_bytes(), b"").unwrap();
        if n % 5000 == 4999 {
            let mut batch = WriteBatch::new();
            for old in n - 4999..=n {
                batch.delete(CfId::DEFAULT, format!("seen:{old:08}").as_bytes()).unwrap();
            }
            db.write(batch, &Default::default()).unwrap();
        }
    });
    let (keys, skipped) = scan(&db, "seen:");
    assert_eq!(keys, ["zebra"]);
    assert!(skipped <= FEW, "{skipped} keys");
}

#[test]
fn expired_sessions_stop_slowing_scans() {
    let (db, clock) = after(|db, n| {
        db.set_with_ttl(format!("session:{n:08}").as_bytes(), b"who", Expiry::At(1_000_001 + n)).unwrap();
    });
    clock.advance_ms(2 * MANY);
    // No event signals expiry. The first scan discovers the expired keys, and later scans do not pay for them
    // again.
    let (keys, first) = scan(&db, "");
    db.run_background_work().unwrap();
    let (again, skipped) = scan(&db, "");
    assert_eq!((keys, first), (again, MANY));
    assert!(skipped <= FEW, "{skipped} keys");
}

/// Tombstones for data in SSTables must be flushed to shadow that data, and are then compacted away with it.
#[test]
fn deletes_of_flushed_keys_stop_slowing_scans_after_background_work() {
    let clock = Arc::new(ManualClock::new(1_000_000));
    let db = open(&MemFs::new(), large_memtable(&clock));
    let key = |n: u64| format!("k{n:08}").into_bytes();
    (0..MANY).for_each(|n| db.set(key(n), b"value").unwrap());
    db.flush().unwrap();
    db.run_background_work().unwrap();
    (0..MANY - 1).for_each(|n| db.del(key(n)).unwrap());
    let (keys, first) = scan(&db, "");
    assert_eq!((keys.len(), first), (1, MANY - 1));
    db.run_background_work().unwrap();
    assert_eq!(scan(&db, ""), (keys, 0));
}

/// Tombstones are also removed without any read, when the host reports that it is idle.
#[test]
fn tombstones_are_dropped_when_writes_stop() {
    let clock = Arc::new(ManualClock::new(1_000_000));
    let db = open(&MemFs::new(), large_memtable(&clock));
    let key = |n: u64| format!("k{n:08}").into_bytes();
    (0..10_000).for_each(|n| db.set(key(n), b"value").unwrap());
    db.flush().unwrap();
    (1..10_000).for_each(|n| db.del(key(n)).unwrap());
    db.engine().look_when_idle();
    db.run_background_work().unwrap();
    assert_eq!(db.engine().view().active.deletes(), 9_999, "writes may go on");
    db.engine().look_when_idle();
    db.run_background_work().unwrap();
    assert_eq!(scan(&db, ""), (vec!["k00000000".to_string()], 0));
}

#[test]
fn garbage_causes_no_flush_while_writers_are_busy_and_goes_when_they_slow_down() {
    let clock = Arc::new(ManualClock::new(1_000_000));
    let db = open(&MemFs::new(), Options { mem_table_bytes: 4 << 20, ..large_memtable(&clock) });
    let mut rng = Rng::new(1);
    (0..2000_u32).for_each(|n| db.set(n.to_be_bytes(), rng.bytes(1000)).unwrap());
    db.compact().unwrap();
    let second = |writes| {
        (0..writes).for_each(|_| db.set(b"busy", [0; 1000]).unwrap());
        db.engine().look_when_idle();
        db.run_background_work().unwrap();
        db.engine().view().tables.file_bytes() / 1_000_000
    };
    assert_eq!([100; 3].map(second), [2; 3]);
    (0..2000_u32).for_each(|n| db.del(n.to_be_bytes()).unwrap());
    assert_eq!([100, 100, 1].map(second), [2, 2, 0]);
}

/// Early flushes, and the tombstones that they drop, change no result at any snapshot.
#[test]
fn reads_match_a_map_while_tombstones_are_dropped() {
    let clock = Arc::new(ManualClock::new(1_000_000));
    let db = open(&MemFs::new(), large_memtable(&clock));
    let (mut rng, mut model) = (Rng::new(11), BTreeMap::new());
    let all = |db: &TestDb| -> BTreeMap<Vec<u8>, Vec<u8>> {
        let items = db.iter(IterOptions::default()).unwrap().map(Result::unwrap);
        items.map(|(key, value)| (key, value.to_vec())).collect()
    };
    let mut held = None;
    for step in 0..40_000u64 {
        let key = format!("key {:05}", rng.below(3000)).into_bytes();
        if rng.below(100) < 45 {
            db.set(&key, step.to_le_bytes()).unwrap();
            model.insert(key, step.to_le_bytes().to_vec());
        } else {
            db.del(&key).unwrap();
            model.remove(&key);
        }
        if step % 500 == 0 {
            db.run_background_work().unwrap();
        }
        if step % 5003 == 0 {
            assert_eq!(all(&db), model, "step {step}");
            if let Some((snapshot, then)) = held.replace((db.snapshot().unwrap(), model.clone())) {
                let seen = db.iter_at(&snapshot, IterOptions::default()).unwrap().map(|item| item.unwrap().0);
                assert!(seen.eq(BTreeMap::keys(&then).cloned()), "the snapshot before step {step}");
            }
        }
    }
    let flushes = db.stats().counter("flushes");
    assert!(flushes >= 3, "{flushes} flushes");
}

/// A clock that jumps ahead expires existing entries, but not entries written after the clock is corrected.
#[test]
fn a_clock_that_was_ahead_does_not_expire_later_entries_early() {
    let (fs, clock) = (MemFs::new(), Arc::new(ManualClock::new(1_000_000)));
    let db = open(&fs, large_memtable(&clock));
    clock.set_unix_ms(9_000_000);
    db.set_with_ttl(b"old", b"1", Expiry::At(9_000_100)).unwrap();
    clock.advance_ms(200);
    db.compact_range(CfId::DEFAULT, None, None).unwrap();
    clock.set_unix_ms(1_000_000);
    db.set_with_ttl(b"session", b"me", Expiry::At(2_000_000)).unwrap();
    assert!(db.get(b"session").unwrap().is_some());
    db.compact_range(CfId::DEFAULT, None, None).unwrap();
    drop(db);
    let db = open(&fs, large_memtable(&clock));
    assert!(db.get(b"session").unwrap().is_some(), "after a merge and a reopening");
    assert!(db.get(b"old").unwrap().is_none());
    clock.set_unix_ms(2_000_000);
    assert!(db.get(b"session").unwrap().is_none(), "its own time");
}

/// A GC check that stayed due after it had run would keep the GC thread from ever sleeping.
#[test]
fn no_gc_check_is_due_after_a_fatal_error() {
    let db = open(&MemFs::new(), options());
    let mut n = 0u32;
    while !db.engine().is_collection_due() {
        db.run_background_work().unwrap();
        db.set(n.to_be_bytes(), [7; 4000]).unwrap();
        n += 1;
        assert!(n < 1000, "no look is ever due");
    }
    db.engine().poison(&Error::InvalidArgument("a test".to_string()));
    assert!(!db.engine().is_collection_due());
}
