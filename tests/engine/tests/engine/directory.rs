//! A handle stays with the directory that it opened, and stops writing when that is deleted or replaced.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use nokv_core::Store;
use nokv_core::wal::{Log, LogOptions};
use nokv_db::{ErrorKind, IterOptions, Options, StdFs};
use nokv_testkit::{AnyFs, TestDb, open_db};

fn open(fs: StdFs, dir: impl AsRef<Path>) -> TestDb {
    open_db(
        fs,
        Options { wal_segment_bytes: 1 << 20, background_threads: false, ..Options::new(dir.as_ref()) },
    )
    .unwrap()
}

fn keys(dir: &Path) -> Vec<String> {
    let db = open(StdFs::new(), dir);
    db.iter(IterOptions::default()).unwrap().map(|pair| String::from_utf8(pair.unwrap().0).unwrap()).collect()
}

fn is_empty(dir: &Path) -> bool {
    fs::read_dir(dir).unwrap().next().is_none()
}

/// Opens one of each kind of handle below `top`, and goes on writing after `disturb` has given `top` another
/// meaning.
fn write_across(top: &str, disturb: impl FnOnce(), really: &Path) {
    let fs = AnyFs::new(StdFs::new());
    let options = LogOptions { segment_bytes: 4096, ..LogOptions::default() };
    let db = open(StdFs::new(), format!("{top}/db"));
    let log = Log::open(fs.clone(), &format!("{top}/log"), options.clone()).unwrap();
    let mut store = Store::open(fs.clone(), &format!("{top}/store"), 16 << 10, 512 << 10).unwrap();
    db.set(b"before", [1; 9000]).unwrap();
    disturb();
    for index in 1..=100u64 {
        db.set(b"later", [2; 9000]).unwrap();
        log.append(&[3; 200], index).unwrap();
        store.set(&index.to_be_bytes(), &[4; 200]).unwrap();
    }
    let path = |name: &str| really.join(name).to_str().unwrap().to_owned();
    db.compact().unwrap();
    db.checkpoint(path("copy")).unwrap();
    db.close().unwrap();
    log.sync().unwrap();
    drop((log, store));
    assert_eq!(["db", "copy"].map(|name| keys(&really.join(name))), [["before", "later"]; 2]);
    Log::open(fs.clone(), &path("log"), options).unwrap().position_for_index(100).unwrap();
    let store = Store::open(fs, &path("store"), 16 << 10, 512 << 10).unwrap();
    assert_eq!(store.get(&100u64.to_be_bytes()).unwrap(), Some(vec![4; 200]));
}

#[test]
fn a_rename_above_the_directory_does_no_harm() {
    let top = tempfile::tempdir().unwrap();
    let (old, new) = (top.path().join("old"), top.path().join("new"));
    write_across(old.to_str().unwrap(), || fs::rename(&old, &new).and(fs::create_dir(&old)).unwrap(), &new);
    assert!(is_empty(&old));
}

#[test]
fn a_changed_symbolic_link_does_no_harm() {
    let top = tempfile::tempdir().unwrap();
    let [first, second, link] = ["first", "second", "link"].map(|name| top.path().join(name));
    fs::create_dir(&first).and(fs::create_dir(&second)).and(symlink(&first, &link)).unwrap();
    write_across(
        link.to_str().unwrap(),
        || fs::remove_file(&link).and(symlink(&second, &link)).unwrap(),
        &first,
    );
    assert!(is_empty(&second));
}

/// No other test of this program uses a relative path on real files.
#[test]
fn a_change_of_the_working_directory_does_no_harm() {
    let (before, first, second) =
        (std::env::current_dir().unwrap(), tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    std::env::set_current_dir(&first).unwrap();
    write_across(".", || std::env::set_current_dir(&second).unwrap(), first.path());
    std::env::set_current_dir(before).unwrap();
    assert!(is_empty(second.path()));
}

#[test]
fn an_old_handle_fails_and_leaves_its_successor_alone() {
    let delete: fn(&Path) = |dir| fs::remove_dir_all(dir).unwrap();
    let empty: fn(&Path) = |dir| {
        for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
            fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)).unwrap();
        }
    };
    let calls: [fn(&TestDb) -> nokv_db::Result<()>; 5] = [
        |db| db.sync().map(drop),
        |db| db.set(b"large", [0; 9000]),
        TestDb::flush,
        TestDb::close,
        |db| {
            db.engine().look_when_idle();
            db.set(b"unsynced", b"")
        },
    ];
    for (fs, remove) in [(StdFs::new(), delete), (StdFs::new(), empty), (StdFs::without_maps(), empty)] {
        for call in calls {
            let dir = tempfile::tempdir().unwrap();
            let old = open(fs, &dir);
            old.set(b"old", b"").unwrap();
            remove(dir.path());
            let new = open(fs, &dir);
            new.set(b"new", b"").unwrap();
            let error = call(&old).unwrap_err();
            assert!(error.to_string().contains("deleted or replaced"), "{error}");
            assert!(matches!(
                old.set(b"more", b"").unwrap_err().kind(),
                ErrorKind::ReadOnly | ErrorKind::Closed
            ));
            drop(old);
            new.close().unwrap();
            assert_eq!(keys(dir.path()), ["new"]);
        }
    }
}

#[test]
fn a_deleted_log_does_not_report_a_sync() {
    let dir = tempfile::tempdir().unwrap();
    let log =
        Log::open(AnyFs::new(StdFs::new()), dir.path().to_str().unwrap(), LogOptions::default()).unwrap();
    log.append(b"record", 1).unwrap();
    dir.close().unwrap();
    assert!(log.sync().unwrap_err().to_string().contains("deleted or replaced"));
}
