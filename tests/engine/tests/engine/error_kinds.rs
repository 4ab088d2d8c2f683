//! Real failures of `Db` and `Store` have the kinds that the manual lists.

use nokv_core::Store;
use nokv_core::vfs::{IoError, IoErrorKind};
use nokv_db::{CfId, Error, ErrorKind, Options, Result, WriteOptions};
use nokv_testkit::open_db;
use nokv_vfs_mem::MemFs;

#[track_caller]
fn kind<T>(result: Result<T>) -> ErrorKind {
    result.err().expect("an error").kind()
}

fn options() -> Options {
    Options { background_threads: false, ..Options::new("db") }
}

#[test]
fn each_invalid_call_has_its_error_kind() -> Result<()> {
    let fs = MemFs::new();
    let db = open_db(fs.clone(), options())?;
    assert_eq!(kind(open_db(fs.clone(), options())), ErrorKind::Locked);
    assert_eq!(kind(db.set([0; 1 << 16], b"")), ErrorKind::TooLarge);
    assert_eq!(kind(db.create_cf("")), ErrorKind::InvalidArgument);
    assert_eq!(kind(db.get_cf(CfId(99), b"a")), ErrorKind::NotFound);
    db.close()?;
    assert_eq!(kind(db.get(b"a")), ErrorKind::Closed);
    let db = open_db(fs, Options { read_only: true, ..options() })?;
    assert_eq!(kind(db.set(b"a", b"")), ErrorKind::ReadOnly);
    Ok(())
}

#[test]
fn a_conflicting_commit_has_the_conflict_kind() -> Result<()> {
    let db = open_db(MemFs::new(), options())?;
    let mut tx = db.begin()?;
    tx.get(CfId::DEFAULT, b"a")?;
    tx.set(CfId::DEFAULT, b"b", b"")?;
    db.set(b"a", b"")?;
    assert_eq!(kind(tx.commit(&WriteOptions::default())), ErrorKind::Conflict);
    Ok(())
}

#[test]
fn full_storage_has_one_kind_in_db_and_store() -> Result<()> {
    let fs = MemFs::new();
    let db = open_db(fs.clone(), Options { mem_table_bytes: 1 << 20, ..options() })?;
    fs.set_capacity(0);
    let filled = (0..1000u32).try_for_each(|n| db.set(n.to_be_bytes(), [1; 100_000]));
    assert_eq!(kind(filled), ErrorKind::NoSpace);

    let mut store = Store::open(MemFs::new(), "db", 16 << 10, 128 << 10)?;
    assert_eq!(kind(store.set(&[0; 1000], b"")), ErrorKind::TooLarge);
    let filled = (0..1000u32).try_for_each(|n| store.set(&n.to_be_bytes(), &[1; 500]));
    assert_eq!(kind(filled), ErrorKind::NoSpace);
    Ok(())
}

#[test]
fn a_sync_without_space_is_not_a_clean_failure() {
    let full = |op| Error::io(op, "file", IoError::new(IoErrorKind::NoSpace)).kind();
    assert_eq!(full("write"), ErrorKind::NoSpace);
    assert_eq!(["sync", "sync_dir", "flush"].map(full), [ErrorKind::Io; 3]);
}
