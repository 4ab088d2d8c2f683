//! Creating, reopening and dropping tables, also across crashes.

use std::sync::Barrier;

use nokv_db::{ErrorKind, IterOptions, Options, Result};
use nokv_testkit::open_db;
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs};

use crate::{keys_of, kind, open, options};

#[test]
fn tables_and_plain_keys_do_not_collide() -> Result<()> {
    let db = open();
    let names = ["a", "a.b", "default", "redis.keys"];
    for name in names {
        db.open_table::<u8, String>(name)?.insert(1, name)?;
    }
    db.create_cf("a")?;
    assert_eq!(db.iter(IterOptions::default())?.count(), 0);
    assert_eq!(db.table_names(), names);
    for name in names {
        let rows: Result<Vec<_>> = db.open_table::<u8, String>(name)?.iter()?.collect();
        assert_eq!(rows?, [(1, name.to_owned())]);
    }
    Ok(())
}

#[test]
fn the_key_type_is_checked_even_after_the_table_was_emptied_and_reopened() -> Result<()> {
    let fs = MemFs::new();
    let db = open_db(fs.clone(), options())?;
    db.open_table::<(String, u64), ()>("t")?.remove_range(..)?;
    db.close()?;
    let db = open_db(fs, options())?;
    let error = db.open_table::<(String, i64), ()>("t").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::WrongType);
    assert_eq!(error.to_string(), "table t: its keys are of type (string,u64), not (string,i64)");
    db.open_table::<(String, usize), ()>("t")?;
    Ok(())
}

#[test]
fn a_dropped_table_frees_its_name_and_invalidates_its_handles() -> Result<()> {
    let db = open();
    let old = db.open_table::<u8, ()>("t")?;
    old.insert(1, &())?;
    db.drop_table("t")?;
    assert_eq!(kind(db.drop_table("t")), ErrorKind::NotFound);
    let new = db.open_table::<String, ()>("t")?;
    assert_eq!([kind(old.get(1)), kind(old.insert(1, &())), kind(old.iter())], [ErrorKind::NotFound; 3]);
    assert_eq!(new.iter()?.count(), 0);
    Ok(())
}

#[test]
fn invalid_names_foreign_families_and_newer_formats_are_rejected() -> Result<()> {
    let db = open();
    db.open_table::<u8, ()>(&"n".repeat(122))?;
    for name in ["", "a b", &"n".repeat(123)] {
        assert_eq!(kind(db.open_table::<u8, ()>(name)), ErrorKind::InvalidArgument);
    }
    let foreign = db.create_cf("table.foreign")?;
    db.set_cf(foreign, b"key", b"value")?;
    assert_eq!(kind(db.open_table::<u8, ()>("foreign")), ErrorKind::WrongType);
    assert!(db.get_cf(foreign, [0])?.is_none());
    db.set_cf(db.create_cf("table.newer")?, [0], b"\x02u8")?;
    assert_eq!(kind(db.open_table::<u8, ()>("newer")), ErrorKind::Unsupported);
    Ok(())
}

#[test]
fn a_read_only_database_opens_existing_tables_only() -> Result<()> {
    let fs = MemFs::new();
    let db = open_db(fs.clone(), options())?;
    db.open_table::<u8, u8>("t")?.insert(1, &2)?;
    db.create_cf("table.unfinished")?;
    db.close()?;
    let db = open_db(fs, Options { read_only: true, ..options() })?;
    assert_eq!(db.open_table::<u8, u8>("t")?.get(1)?, Some(2));
    for name in ["missing", "unfinished"] {
        assert_eq!(kind(db.open_table::<u8, u8>(name)), ErrorKind::NotFound);
    }
    Ok(())
}

#[test]
fn a_power_failure_never_leaves_rows_without_their_key_type() -> Result<()> {
    let fs = MemFs::new();
    let db = open_db(fs.clone(), options())?;
    let table = db.open_table::<u8, String>("t")?;
    (0..4).try_for_each(|key| table.insert(key, &"v".repeat(500)))?;
    let (mut unfinished, mut with_rows) = (0, 0);
    for seed in 0..40 {
        let db = open_db(fs.crash_clone(seed, CrashMode::Posix, CrashImage::Random), options())?;
        let has_descriptor = db.get_cf(db.cf("table.t").expect("a durable family"), [0])?.is_some();
        let keys = keys_of(db.open_table::<u8, String>("t")?.iter()?);
        assert!([0, 1, 2, 3].starts_with(&keys) && (has_descriptor || keys.is_empty()), "seed {seed}");
        assert_eq!(kind(db.open_table::<i8, String>("t")), ErrorKind::WrongType);
        unfinished += usize::from(!has_descriptor);
        with_rows += usize::from(!keys.is_empty());
    }
    assert!(unfinished > 0 && with_rows > 0, "{unfinished} unfinished, {with_rows} with rows");
    Ok(())
}

#[test]
fn of_two_key_types_that_race_to_create_a_table_one_wins() -> Result<()> {
    let db = open_db(MemFs::new(), Options { detect_conflicts: false, ..options() })?;
    for round in 0..50 {
        let (name, start) = (format!("t{round}"), Barrier::new(2));
        let results = std::thread::scope(|scope| {
            let other = scope.spawn(|| {
                start.wait();
                db.open_table::<u8, ()>(&name).err()
            });
            start.wait();
            [db.open_table::<i8, ()>(&name).err(), other.join().unwrap()]
        });
        let failures: Vec<_> = results.iter().flatten().map(|error| error.kind()).collect();
        assert_eq!(failures, [ErrorKind::WrongType]);
    }
    Ok(())
}
