//! Scans over tombstones and range deletes: their results against a model, and their cost in rows.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use nokv_core::engine::ReadMode;
use nokv_core::read::ReadBudget;
use nokv_db::{CfId, Expiry, Iter, IterOptions, ManualClock, Options, Result};
use nokv_testkit::{AnyFs, Rng, TestDb, open_db, sampled};
use nokv_vfs_mem::MemFs;

const CF: CfId = CfId::DEFAULT;

/// Each key with its expiry.
type Model = BTreeMap<Vec<u8>, u64>;

fn key(n: u64) -> Vec<u8> {
    format!("key{n:05}").into_bytes()
}

fn open(clock: Option<Arc<ManualClock>>) -> TestDb {
    let options = Options {
        background_threads: false,
        mem_table_bytes: 4 << 20,
        wal_segment_bytes: 1 << 20,
        block_bytes: 512,
        clock: clock.map(|clock| clock as _),
        ..Options::new("db")
    };
    open_db(MemFs::new(), options).unwrap()
}

/// The first key of a scan that may visit only so many rows.
fn first_within(db: &TestDb, rows: u64, options: IterOptions) -> Result<Option<Vec<u8>>> {
    let budget = Arc::new(ReadBudget::new(rows, u64::MAX));
    let first = db.iter_stored_in(ReadMode::NonBlocking(&budget), options)?.next().transpose()?;
    Ok(first.map(|(key, _)| key))
}

#[test]
fn a_scan_pays_only_for_the_range_deletes_that_it_crosses() {
    let db = open(None);
    for n in 0..1000 {
        db.del_range(key(2 * n)..key(2 * n + 1)).unwrap();
        db.del_range(b"x"..b"z").unwrap();
    }
    db.set(b"y", b"").unwrap();
    for _ in 0..2 {
        assert_eq!(db.iter(IterOptions::default()).unwrap().count(), 1);
        assert_eq!(first_within(&db, 4, IterOptions::default()), Ok(Some(b"y".to_vec())));
        db.flush().unwrap();
    }
}

#[test]
fn range_deletes_do_not_pile_up_in_a_memtable() {
    let db = open(None);
    (0..200).for_each(|n| db.del_range(&key(n)[..]..&b"z"[..]).unwrap());
    let kept = db.engine().view().active.ranges().unwrap().to_deletes().count();
    assert!(kept < 9000, "{kept} of 20,100 pieces");
}

#[test]
fn a_pop_visits_few_rows_however_many_came_before() {
    const KEYS: u64 = 1500;
    for reverse in [false, true] {
        let db = open(None);
        (0..KEYS).for_each(|n| db.set(key(n), b"").unwrap());
        let options = || IterOptions { reverse, ..IterOptions::default() };
        for n in 0..KEYS {
            if n % 500 == 0 {
                // The first scan after a flush finds the tombstones anew.
                db.flush().unwrap();
                assert_eq!(db.iter_stored(options()).unwrap().count() as u64, KEYS - n);
            }
            let head = key(if reverse { KEYS - 1 - n } else { n });
            let rows = if cfg!(feature = "art") { 50 } else { 550 };
            assert_eq!(first_within(&db, rows, options()), Ok(Some(head.clone())), "pop {n}");
            db.del(&head).unwrap();
        }
    }
}

/// Seeks, then steps both ways at random.
fn check_walk(mut iter: Iter<AnyFs, nokv_db::BuiltinIndex>, live: &Model, from: &[u8], rng: &mut Rng) {
    iter.seek(from, CF).unwrap();
    let mut wanted = live.range(from.to_vec()..).next();
    for _ in 0..12 {
        assert_eq!(iter.key(), wanted.map(|(key, _)| &key[..]));
        let Some((at, _)) = wanted else { return };
        if rng.one_in(2) {
            iter.next_entry().unwrap();
            wanted = live.range::<Vec<u8>, _>((Excluded(at), Unbounded)).next();
        } else {
            iter.prev_entry().unwrap();
            wanted = live.range::<Vec<u8>, _>(..at).next_back();
        }
    }
}

#[test]
fn scans_agree_with_a_model_at_every_snapshot() {
    const KEYS: u64 = 400;
    for seed in 0..sampled(1, 3) {
        let clock = Arc::new(ManualClock::new(1000));
        let db = open(Some(clock.clone()));
        let (mut rng, mut now, mut model, mut held) = (Rng::new(seed), 1000, Model::new(), Vec::new());
        for _ in 0..sampled(160, 400) {
            let [choice, start, length] = [20, KEYS, 120].map(|limit| rng.below(limit));
            let end = start + length + 1;
            match choice {
                0..3 => (start..end).for_each(|n| {
                    let expiry = if choice == 0 { now + 5 } else { u64::MAX >> 20 };
                    db.set_with_ttl(key(n), b"", Expiry::At(expiry)).unwrap();
                    model.insert(key(n), expiry);
                }),
                3..8 => (start..end).for_each(|n| {
                    db.del(key(n)).unwrap();
                    model.remove(&key(n));
                }),
                8..10 => {
                    db.del_range(key(start)..key(end)).unwrap();
                    model.retain(|name, _| !(key(start)..key(end)).contains(name));
                }
                10..16 => {
                    db.set(key(start), b"").unwrap();
                    model.insert(key(start), u64::MAX);
                }
                16 => db.flush().unwrap(),
                17 => db.run_background_work().unwrap(),
                18 => {
                    clock.advance_ms(3);
                    now += 3;
                    model.retain(|_, expiry| *expiry > now);
                }
                _ => {
                    held.truncate(2);
                    held.insert(0, (db.snapshot().unwrap(), model.clone()));
                }
            }
            let latest = (db.snapshot().unwrap(), model.clone());
            for (snapshot, live) in held.iter().chain([&latest]) {
                let iter = |reverse| {
                    db.iter_at(snapshot, IterOptions { reverse, ..IterOptions::default() }).unwrap()
                };
                let reverse = rng.one_in(2);
                let mut seen: Vec<_> = iter(reverse).map(|row| row.unwrap().0).collect();
                if reverse {
                    seen.reverse();
                }
                assert!(seen.iter().eq(live.keys()), "seed {seed}");
                check_walk(iter(false), live, &key(rng.below(KEYS)), &mut rng);
            }
        }
    }
}

#[test]
fn a_snapshot_reads_a_table_that_a_later_range_delete_covers() {
    assert!(nokv_harness::dead_tables::run() > 0);
}
