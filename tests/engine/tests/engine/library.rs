//! The library's handles: those of something else, changes that a commit must see, and the caller's own errors.

use std::sync::Arc;

use nokv_core::vfs::VfsFile;
use nokv_db::{
    CfId, Error, ErrorKind, Expiry, ManualClock, Options, Prefix, Result, Version, Vfs, WriteBatch,
    WriteOptions,
};
use nokv_testkit::{TestDb, open_db};
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs};

const CF: CfId = CfId::DEFAULT;

fn options(dir: &str) -> Options {
    let (mem_table_bytes, wal_segment_bytes) = (256 << 10, 256 << 10);
    Options {
        background_threads: false,
        seed: Some(1),
        mem_table_bytes,
        wal_segment_bytes,
        ..Options::new(dir)
    }
}

fn open(fs: &MemFs, dir: &str) -> TestDb {
    open_db(fs.clone(), options(dir)).unwrap()
}

#[track_caller]
fn assert_invalid<T>(result: Result<T>) {
    assert_eq!(result.err().map(|error| error.kind()), Some(ErrorKind::InvalidArgument));
}

#[test]
fn a_snapshot_neither_keeps_its_database_open_nor_reads_another_open() -> Result<()> {
    let fs = MemFs::new();
    let db = open(&fs, "db");
    db.set("price", "old")?;
    let snapshot = db.snapshot()?;
    drop(db);

    let db = open(&fs, "db");
    assert_eq!(snapshot.get(CF, "price"), Err(Error::Closed));
    assert_invalid(db.get_at(&snapshot, CF, "price", Version::MAX));
    assert_invalid(db.iter_at(&snapshot, Default::default()));
    assert_invalid(db.versions(&snapshot, CF, b"", None));
    Ok(())
}

#[test]
fn a_family_of_another_database_is_refused_everywhere() -> Result<()> {
    let fs = MemFs::new();
    let (db, other) = (open(&fs, "db"), open(&fs, "other"));
    let (own, foreign) = (db.family("a")?, other.family("b")?);
    assert_eq!(own.id(), foreign.id());

    let (snapshot, mut tx) = (db.snapshot()?, db.begin()?);
    assert_invalid(db.set_cf(&foreign, "k", "v"));
    assert_invalid(snapshot.get(&foreign, "k"));
    assert_invalid(snapshot.range(&foreign, ..));
    assert_invalid(tx.get(&foreign, "k"));
    assert_invalid(tx.set(&foreign, "k", "v"));
    assert_invalid(tx.del_range(&foreign, ..));
    assert_invalid(own.range(..)?.seek("k", &foreign));
    assert_invalid(own.range(..)?.seek("k", CF));

    let mut batch = WriteBatch::new();
    batch.put(&foreign, "k", "v")?;
    assert_invalid(batch.put(&own, "k", "v"));
    assert_invalid(db.write(batch.clone(), &WriteOptions::default()));
    assert_invalid(db.apply(batch.clone()));
    assert_eq!(own.get("k")?, None);

    // A program repeats a batch after a reopen.
    other.close()?;
    open(&fs, "other").write(batch, &WriteOptions::default()).map(drop)
}

#[test]
fn a_commit_sees_the_expiry_of_a_key_and_the_drop_of_its_family() -> Result<()> {
    for (is_read, change) in
        [true, false].into_iter().flat_map(|read| ["none", "expiry", "drop"].map(|c| (read, c)))
    {
        let clock = Arc::new(ManualClock::new(1000));
        let db = open_db(MemFs::new(), Options { clock: Some(clock.clone()), ..options("db") })?;
        let leases = db.family("leases")?;
        leases.set_with_ttl("over", "mine", Expiry::At(999))?;
        leases.set_with_ttl("lease", "mine", Expiry::At(1100))?;

        let mut tx = db.begin()?;
        for key in ["over", "lease"] {
            if is_read { drop(tx.get(&leases, key)?) } else { tx.require_unchanged(leases.id(), key) }
        }
        tx.set(CF, "work", "done")?;
        clock.advance_ms(if change == "expiry" { 100 } else { 99 });
        if change == "drop" {
            db.drop_cf("leases")?;
        }
        let expected = if change == "none" { None } else { Some(Error::Conflict) };
        assert_eq!(tx.commit(&WriteOptions::default()).err(), expected, "{change}, read: {is_read}");
    }
    Ok(())
}

#[test]
fn a_closure_with_its_own_error_rolls_back_and_a_synced_one_keeps_its_retries() -> Result<()> {
    let fs = MemFs::new();
    let db = open(&fs, "db");
    let failed = db.transaction_with(&WriteOptions::SYNC, |tx| -> std::io::Result<()> {
        tx.set(CF, "half", "done")?;
        Err(std::io::ErrorKind::TimedOut.into())
    });
    assert_eq!(failed.map_err(|error| error.kind()), Err(std::io::ErrorKind::TimedOut));

    let mut runs = 0;
    db.transaction_with(&WriteOptions::SYNC, |tx| {
        runs += 1;
        if tx.get(CF, "rival")?.is_none() {
            db.set("rival", "")?;
        }
        tx.set(CF, "paid", "yes")
    })?;
    let after = open(&fs.crash_clone(0, CrashMode::Hostile, CrashImage::None), "db");
    assert_eq!((runs, after.get("half")?, after.get("paid")?.is_some()), (2, None, true));
    Ok(())
}

#[test]
fn ranges_without_an_end_log_few_bytes() -> Result<()> {
    let db = open(&MemFs::new(), "db");
    let families = [db.family("a")?, db.family("b")?, db.family("c")?];
    families.iter().try_for_each(|family| family.set([0xff; 8], "highest number"))?;
    let since = db.published_seq();
    db.changes_since(since)?;

    let mut batch = WriteBatch::new();
    families.iter().try_for_each(|family| batch.del_range(family, Prefix([0xff])))?;
    batch.put(&families[0], [0xff], "later")?;
    db.engine().write(&batch)?;
    assert_eq!(families.each_ref().map(|family| family.range(..).unwrap().count()), [1, 0, 0]);
    db.write(batch, &WriteOptions::default())?;
    db.transaction(|tx| tx.del_range(&families[0], ..))?;

    assert_eq!(families[0].range(..)?.count(), 0);
    let logged = Vec::from_iter(db.changes_since(since)?.iter().map(|(_, batch)| batch.bytes()));
    assert!(logged.len() == 3 && logged.iter().all(|bytes| *bytes < 200), "{logged:?}");
    Ok(())
}

#[test]
fn a_transaction_with_a_range_without_an_end_is_retried_under_a_small_batch_limit() -> Result<()> {
    let db = open_db(MemFs::new(), Options { max_batch_bytes: 4096, ..options("db") })?;
    db.del([0xff; 40])?;
    let mut runs = 0;
    db.transaction(|tx| {
        runs += 1;
        if tx.get(CF, "rival")?.is_none() {
            db.set("rival", "")?;
        }
        tx.del_range(CF, ..)
    })?;
    assert_eq!((runs, db.range(..)?.count()), (2, 0));
    Ok(())
}

#[test]
fn a_crash_keeps_all_or_nothing_of_a_large_transaction_with_a_range_delete() -> Result<()> {
    let fs = MemFs::new();
    let db = open(&fs, "db");
    db.set([0xff; 40], "old")?;
    db.set("a", "old")?;
    db.sync()?;

    let images = Arc::new(std::sync::Mutex::new(Vec::new()));
    let (disk, taken) = (fs.clone(), images.clone());
    fs.set_call_hook(Box::new(move |call, op, _| {
        if op != "write_at" {
            taken.lock().unwrap().push(disk.crash_clone(call, CrashMode::Hostile, CrashImage::Random));
        }
    }));
    db.transaction(|tx| {
        tx.del_range(CF, ..)?;
        (0..300u32).try_for_each(|n| tx.set(CF, n.to_be_bytes(), [0; 1000]))
    })?;
    fs.clear_call_hook();

    let mut images = std::mem::take(&mut *images.lock().unwrap());
    images.push(fs.crash_clone(0, CrashMode::Hostile, CrashImage::None));
    let counts = images.iter().map(|image| open(image, "db").range(..).unwrap().count());
    assert_eq!(std::collections::BTreeSet::from_iter(counts), [2, 300].into());
    Ok(())
}

#[test]
fn a_typed_table_deletes_a_prefix_in_a_transaction_and_is_no_plain_family() -> Result<()> {
    let db = open(&MemFs::new(), "db");
    let table = db.open_table::<(String, u8), u8>("t")?;
    [("a", 1), ("a", 2), ("ab", 1)].into_iter().try_for_each(|key| table.insert(key, &0))?;
    db.transaction(|tx| table.in_tx(tx).remove_range(Prefix(("a",))))?;
    assert_eq!(table.iter()?.collect::<Result<Vec<_>>>()?, [(("ab".to_owned(), 1), 0)]);
    assert_invalid(db.family("table.t"));
    Ok(())
}

#[test]
fn a_directory_of_something_else_is_a_wrong_argument_and_stays_as_it_is() {
    let rocksdb = [("CURRENT", "MANIFEST-000005\n"), ("MANIFEST-000005", "edits"), ("000004.log", "")];
    let [settings, notes] = [[("settings.json", "{}")], [("CURRENT", "my current plans")]];
    for (files, cause) in [(&settings[..], "other files"), (&notes, "other files"), (&rocksdb, "RocksDB")] {
        for read_only in [false, true] {
            let fs = MemFs::new();
            fs.create_dir_all("db").unwrap();
            for (name, text) in files {
                fs.create(&format!("db/{name}")).unwrap().write_at(text.as_bytes(), 0).unwrap();
            }
            let error = open_db(fs.clone(), Options { read_only, ..options("db") }).unwrap_err();
            assert!(
                error.kind() == ErrorKind::InvalidArgument && error.to_string().contains(cause),
                "{error}"
            );
            assert_eq!(fs.list("db").unwrap().len(), files.len());
        }
    }
}
