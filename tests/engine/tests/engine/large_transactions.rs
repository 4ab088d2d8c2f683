//! Transactions that exceed a memtable, and the write set that holds them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use nokv_core::vfs::IoErrorKind;
use nokv_db::{
    BuiltinIndex, CfId, Error, IterOptions, Options, Result, Seq, Transaction, Version, WriteOptions,
};
use nokv_testkit::{AnyFs, Rng, TestDb, open_db};
use nokv_vfs_mem::{CrashImage, CrashMode, FaultFs, MemFs};

const CF: CfId = CfId::DEFAULT;
const ROWS: u64 = 400;

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

fn options() -> Options {
    Options {
        background_threads: false,
        mem_table_bytes: 64 << 10,
        table_bytes: 32 << 10,
        wal_segment_bytes: 256 << 10,
        value_log_segment_bytes: 64 << 10,
        value_log_bucket_count: 1,
        ..Options::new("db")
    }
}

/// Some values go to the value log, compressed.
fn loaded() -> Rows {
    let row =
        |n: u64| (n.to_be_bytes().to_vec(), Rng::new(n).bytes(300).repeat(if n % 100 == 7 { 20 } else { 1 }));
    (0..ROWS).map(row).collect()
}

/// Replaces the key `old` by [`loaded`].
fn load(db: &TestDb) -> Transaction<'_, AnyFs, BuiltinIndex> {
    let mut tx = db.begin().unwrap();
    tx.del(CF, b"old").unwrap();
    loaded().iter().rev().for_each(|(key, value)| tx.set(CF, key, value).unwrap());
    tx
}

fn commit(tx: Transaction<'_, AnyFs, BuiltinIndex>) -> Result<Seq> {
    tx.commit(&WriteOptions::default())
}

/// Checks that all of [`load`] is there or none of it, and that a follower cannot miss it.
fn is_loaded(db: &TestDb, what: &str) -> bool {
    let rows =
        db.iter(IterOptions::default()).unwrap().map(|row| row.map(|(key, value)| (key, value.to_vec())));
    let rows = rows.collect::<Result<Rows>>().unwrap();
    let is_loaded = rows == loaded();
    assert!(is_loaded || rows.keys().eq([b"old"]), "{what}: {} rows", rows.len());
    assert!(!is_loaded || matches!(db.changes_since(Seq(1)), Err(Error::InvalidArgument(_))), "{what}");
    assert!(db.check_all().unwrap().is_clean(), "{what}");
    is_loaded
}

fn open_with_old_key(fs: impl nokv_db::Vfs) -> TestDb {
    let db = open_db(fs, options()).unwrap();
    db.set(b"old", b"").and_then(|()| db.sync()).unwrap();
    db
}

#[test]
fn a_crash_at_any_call_of_a_large_commit_leaves_all_or_none() {
    let (fs, images) = (MemFs::new(), Arc::new(Mutex::new(Vec::new())));
    let db = open_with_old_key(fs.clone());
    db.set_cf(CfId::LOCK, b"earlier", b"not synced").unwrap();
    let (disk, taken) = (fs.clone(), images.clone());
    fs.set_call_hook(Box::new(move |call, op, path| {
        let cuts = [CrashImage::None, CrashImage::AllButOne, CrashImage::Random]
            .map(|image| disk.crash_clone(call, CrashMode::Posix, image));
        taken.lock().unwrap().extend(
            cuts.into_iter().chain([disk.kill_clone()]).map(|image| (image, format!("{call} {op} {path}"))),
        );
    }));
    commit(load(&db)).unwrap();
    fs.clear_call_hook();
    let mut outcomes = [0, 0];
    for (image, what) in images.lock().unwrap().drain(..) {
        let db = open_db(image, options()).unwrap();
        let (is_loaded, before) = (is_loaded(&db, &what), db.published_seq());
        assert!(!is_loaded || db.get_cf(CfId::LOCK, b"earlier").unwrap().is_some(), "{what}");
        db.set(b"later", b"").unwrap();
        assert_eq!(db.changes_since(before).unwrap().len(), 1, "{what}");
        outcomes[usize::from(is_loaded)] += 1;
    }
    assert!(outcomes[0] > 100 && outcomes[1] > 0, "{outcomes:?}");
    let after = open_db(fs.crash_clone(0, CrashMode::Posix, CrashImage::None), options()).unwrap();
    assert!(is_loaded(&after, "after the commit"));
}

#[test]
fn an_error_at_any_call_of_a_large_commit_is_reported_truthfully() {
    for kind in [IoErrorKind::NoSpace, IoErrorKind::Other] {
        for call in 0.. {
            let fs = FaultFs::new(MemFs::new());
            let db = open_with_old_key(fs.clone());
            fs.fail_call(fs.calls() + 1 + call, false, kind);
            let result = commit(load(&db));
            let what = format!("{kind:?} at call {call}: {result:?}");
            let is_loaded = is_loaded(&open_db(fs.inner().kill_clone(), options()).unwrap(), &what);
            assert!(is_loaded == result.is_ok() || matches!(result, Err(Error::OutcomeUnknown(_))), "{what}");
            if fs.failures() == 0 {
                assert!(call > 25, "{what}");
                break;
            }
        }
    }
}

#[test]
fn a_large_commit_fails_on_a_full_disk_and_succeeds_with_space() {
    for free in [0, 20 << 10, 100 << 10] {
        let fs = MemFs::new();
        let db = open_with_old_key(fs.clone());
        fs.set_capacity(fs.used() + free);
        assert!(commit(load(&db)).unwrap_err().is_no_space());
        assert!(!is_loaded(&db, "full"));
        fs.set_capacity(1 << 40);
        commit(load(&db)).unwrap();
        db.compact().unwrap();
        assert!(is_loaded(&db, "with space"));
    }
}

#[test]
fn a_large_commit_suffers_and_causes_conflicts() {
    let db = open_with_old_key(MemFs::new());
    let (by_key, by_range, mut small) = (load(&db), load(&db), db.begin().unwrap());
    by_key.get(CfId::LOCK, b"read").unwrap();
    assert_eq!(by_range.iter(IterOptions { cf: CfId::LOCK, ..IterOptions::default() }).unwrap().count(), 0);
    db.set_cf(CfId::LOCK, b"read", b"").unwrap();
    assert_eq!([commit(by_key), commit(by_range)], [Err(Error::Conflict), Err(Error::Conflict)]);
    assert!(!is_loaded(&db, "after the conflicts"));
    commit(load(&db)).and_then(|_| db.compact()).unwrap();
    assert!(small.get(CF, b"old").unwrap().is_some());
    small.set(CF, b"small", b"").unwrap();
    assert_eq!(commit(small), Err(Error::Conflict));
}

#[test]
fn a_set_after_a_delete_still_removes_the_versions_of_its_key() {
    for is_large in [false, true] {
        let db = open_db(MemFs::new(), options()).unwrap();
        let mut tx = if is_large { load(&db) } else { db.begin().unwrap() };
        tx.del(CF, b"a").unwrap();
        for key in [b"a", b"b"] {
            db.set_versioned_entry(CF, key, Version(5), b"versioned", 0).unwrap();
            tx.set(CF, key, b"first").and_then(|()| tx.set(CF, key, b"second")).unwrap();
        }
        commit(tx).unwrap();
        let has_version =
            |key: &[u8]| db.get_at(&db.snapshot().unwrap(), CF, key, Version(5)).unwrap().is_some();
        assert_eq!((has_version(b"a"), has_version(b"b")), (false, true));
        assert_eq!(db.get(b"a").unwrap().as_deref(), Some(&b"second"[..]));
    }
}

#[test]
fn a_limit_counts_each_key_once_and_refuses_the_write_that_exceeds_it() {
    let db = open_db(MemFs::new(), Options { max_batch_bytes: 3000, ..options() }).unwrap();
    let mut tx = db.begin().unwrap();
    (0..=255).for_each(|n| tx.set(CF, b"a", [n; 2000]).unwrap());
    assert!(matches!(tx.set(CF, b"b", [0; 2000]), Err(Error::BatchTooLarge { limit: 3000, .. })));
    assert_eq!(commit(tx), Ok(Seq(1)));
    assert_eq!((db.get(b"a").unwrap().unwrap()[0], db.get(b"b").unwrap()), (255, None));
}

#[test]
fn iterators_over_many_own_deletes_match_a_model() {
    for seed in 0..60 {
        let (db, mut rng) = (open_db(MemFs::new(), options()).unwrap(), Rng::new(seed));
        let mut model: Rows = (0..80).step_by(2).map(|n| (vec![n], vec![0])).collect();
        model.iter().for_each(|(key, value)| db.set(key, value).unwrap());
        let (mut tx, mut open) = (db.begin().unwrap(), Vec::new());
        for step in 0..600_u32 {
            let key = vec![rng.below(80) as u8];
            match rng.below(12) {
                0 => {
                    tx.set(CF, &key, step.to_be_bytes()).unwrap();
                    model.insert(key, step.to_be_bytes().to_vec());
                }
                1..6 => {
                    tx.del(CF, &key).unwrap();
                    model.remove(&key);
                }
                6..8 => {
                    let (upper, reverse) = (vec![key[0] + rng.below(60) as u8], rng.one_in(2));
                    let mut rows: Vec<_> = model
                        .range(key.clone()..upper.clone())
                        .map(|(k, v)| (k.clone(), v.clone()))
                        .collect();
                    if !reverse {
                        rows.reverse();
                    }
                    let options = IterOptions {
                        lower: Some(key),
                        upper: Some(upper),
                        reverse,
                        ..IterOptions::default()
                    };
                    open.insert(rng.index(open.len() + 1), (tx.iter(options).unwrap(), rows));
                    open.truncate(3);
                }
                _ => {
                    for (iter, rows) in open.iter_mut().filter(|_| rng.one_in(2)) {
                        let row = iter.next().transpose().unwrap().map(|(key, value)| (key, value.to_vec()));
                        assert_eq!(row, rows.pop(), "seed {seed}, step {step}");
                    }
                }
            }
        }
    }
}

#[test]
fn a_commit_of_large_values_above_a_memtable_is_one_logged_batch_that_can_conflict() {
    let (fs, value) = (MemFs::new(), |n: u8| Rng::new(n.into()).bytes(8000));
    let db = open_with_old_key(fs.clone());
    let results = [db.begin().unwrap(), db.begin().unwrap()].map(|mut tx| {
        tx.get(CF, [0]).unwrap();
        (0..40).for_each(|n| tx.set(CF, [n], value(n)).unwrap());
        tx.commit(&WriteOptions { sync: Some(true), ..WriteOptions::default() })
    });
    assert_eq!(results, [Ok(Seq(41)), Err(Error::Conflict)]);
    let db = open_db(fs.crash_clone(0, CrashMode::Posix, CrashImage::None), options()).unwrap();
    let [(_, batch)] = &db.changes_since(Seq(1)).unwrap()[..] else { panic!("not one batch") };
    assert!(batch.iter().map(|op| op.value.to_vec()).eq((0..40).map(value)));
}

#[test]
fn open_refuses_a_manifest_without_its_large_commit_and_repair_restores_it() {
    use nokv_core::vfs::{OpenMode, Vfs, VfsFile};
    let fs = MemFs::new();
    let db = open_with_old_key(fs.clone());
    db.flush().unwrap();
    let mut files = nokv_harness::small_db::files(&fs, "db").into_iter();
    let path = files.find(|path| path.contains("MANIFEST")).unwrap();
    let before = fs.size(&path).unwrap();
    commit(load(&db)).unwrap();
    let after = fs.size(&path).unwrap();
    db.set_cf(CfId::LOCK, b"later", b"").and_then(|()| db.sync()).unwrap();
    for len in [before, before + 9, after - 30] {
        let image = fs.kill_clone();
        image.open(&path, OpenMode::ReadWrite).and_then(|file| file.set_len(len)).unwrap();
        for read_only in [false, true, false] {
            assert!(matches!(
                open_db(image.clone(), Options { read_only, ..options() }),
                Err(Error::Corrupt { .. })
            ));
        }
        nokv_db::repair::apply(&image, "db", &nokv_db::repair::plan(&image, "db").unwrap()).unwrap();
        let db = open_db(image, options()).unwrap();
        assert!(is_loaded(&db, "repaired") && db.get_cf(CfId::LOCK, b"later").unwrap().is_some());
    }
}

#[test]
fn a_read_only_open_with_a_large_commit_at_any_call_yields_a_state_that_the_database_had() {
    use std::sync::atomic::{AtomicU64, Ordering};
    for compacts in [false, true] {
        for call in 0.. {
            let (fs, calls) = (FaultFs::new(MemFs::new()), Arc::new(AtomicU64::new(0)));
            let (writer, counted) = (open_with_old_key(fs.inner().clone()), calls.clone());
            fs.observe(move |_, _| {
                if counted.fetch_add(1, Ordering::Relaxed) == call {
                    commit(load(&writer)).unwrap();
                    compacts.then(|| writer.compact().unwrap());
                    writer.set_cf(CfId::LOCK, b"later", b"").unwrap();
                }
            });
            let reader = open_db(fs, Options { read_only: true, ..options() }).unwrap();
            if calls.swap(u64::MAX / 2, Ordering::Relaxed) <= call {
                assert!(call > 5);
                break;
            }
            let has_later = reader.get_cf(CfId::LOCK, b"later").unwrap().is_some();
            assert!(is_loaded(&reader, "the reader") || !has_later, "call {call}");
        }
    }
}
