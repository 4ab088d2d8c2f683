//! A database that is filled from a file, and the crash table.

use nokv_vfs_mem::{CrashImage, CrashMode, MemFs};

use super::*;
use crate::store::embedded::Embedded;
use crate::testing::{database, database_with};

/// A file of so many strings.
fn write_file(dir: &Path, keys: u32) {
    let mut file = b"REDIS0004".to_vec();
    for key in 0..keys {
        file.extend_from_slice(&[0, 4]);
        file.extend_from_slice(&key.to_be_bytes());
        file.extend_from_slice(b"\x01v");
    }
    file.push(0xff);
    std::fs::write(dir.join("dump.rdb"), file).expect("a file");
}

fn count(backend: &dyn Backend) -> u64 {
    let mut cursor = backend.scan_keys(Table::Keys(0), &[], None).expect("a cursor");
    let mut count = 0;
    while cursor.advance().expect("a key") {
        count += 1;
    }
    count
}

#[test]
fn dump_is_loaded_once_and_completely() {
    let dir = tempfile::tempdir().expect("a directory");
    let backend: Arc<dyn Backend> = Arc::new(Embedded::new(database(&MemFs::new())).expect("families"));
    let wanted = |dir: &Path| wanted(&*backend, dir, "dump.rdb").expect("an answer");
    let fill = |progress: &Progress, note: bool| {
        let note = move |keys: &mut Keyspace, loaded: &Loaded| {
            if note {
                keys.txn().set(Table::System, b"note", loaded.keys.to_string().into_bytes());
            }
        };
        fill(backend.clone(), (dir.path(), "dump.rdb"), 1_000, Expired::LeftOut, progress, note)
    };
    assert_eq!(wanted(dir.path()), None);
    write_file(dir.path(), 5_000);
    assert_eq!(wanted(Path::new("")), None);
    assert_eq!(wanted(dir.path()).as_deref(), Some("dump.rdb"));

    // It ends in the middle, as by a crash: the next start is told to go on, although there are keys.
    let progress = Progress::default();
    progress.stop.store(true, Ordering::Relaxed);
    assert!(fill(&progress, true).is_err());
    let there = count(&*backend);
    assert!((1..5_000).contains(&there), "{there}");
    assert_eq!(wanted(dir.path()).as_deref(), Some("dump.rdb"));
    assert!(backend.get(Table::System, b"note").expect("an answer").is_none());

    // What was there before goes, and nothing is there twice.
    write_file(dir.path(), 3_000);
    let (mut keys, loaded) = fill(&Progress::default(), true).expect("a sound file");
    assert_eq!((loaded.keys, count(&*backend)), (3_000, 3_000));
    assert_eq!(keys.counts().of(0).expect("a count"), Some(3_000));
    assert!(backend.get(Table::System, b"note").expect("an answer").is_some());

    // Whoever empties the database finds it empty again.
    assert_eq!(wanted(dir.path()), None);
    keys.begin(2_000);
    keys.flush_all();
    committed(keys.commit()).expect("a commit");
    assert_eq!((count(&*backend), wanted(dir.path())), (0, None));
}

#[test]
fn a_large_dump_bypasses_the_log_and_is_whole_or_marked_after_a_crash() {
    const VALUE_BYTES: usize = 500;
    let dir = tempfile::tempdir().expect("a directory");
    let after_crash = |fs: &MemFs| {
        let fs = fs.crash_clone(1, CrashMode::Posix, CrashImage::None);
        let backend = Embedded::new(database(&fs)).expect("families");
        (count(&backend), wanted(&backend, dir.path(), "dump.rdb").expect("an answer").is_some())
    };

    let logged = [4_000_u32, 40_000].map(|keys| {
        let row = |key: u32| [&[0, 4], &key.to_be_bytes()[..], &[0x41, 0xf4], &[b'v'; VALUE_BYTES]].concat();
        let rows: Vec<u8> = (0..keys).flat_map(row).collect();
        std::fs::write(dir.path().join("dump.rdb"), [b"REDIS0004", &rows[..], &[0xff]].concat())
            .expect("a file");

        let fs = MemFs::new();
        let db = database(&fs);
        let backend: Arc<dyn Backend> = Arc::new(Embedded::new(db.clone()).expect("families"));
        let before_end = |_: &mut Keyspace, _: &Loaded| assert_eq!(after_crash(&fs), (u64::from(keys), true));
        let name = (dir.path(), "dump.rdb");
        fill(backend, name, 1_000, Expired::LeftOut, &Progress::default(), before_end).expect("a load");
        assert_eq!(after_crash(&fs), (u64::from(keys), false));
        db.wal().end().expect("a log")
    });
    assert_eq!(logged[0].segment, logged[1].segment);
    assert!(logged[1].offset < logged[0].offset + 1_000, "{logged:?}");
}

#[test]
fn a_load_that_outgrows_the_disk_can_be_given_up() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut rng = nokv_testkit::Rng::new(1);
    let mut file = b"REDIS0004".to_vec();
    for key in 0..20_000_u32 {
        file.extend([0, 4].into_iter().chain(key.to_be_bytes()).chain([0x42, 0x00]));
        file.extend((0..64).flat_map(|_| rng.next().to_le_bytes()));
    }
    file.push(0xff);
    std::fs::write(dir.path().join("dump.rdb"), file).expect("a file");

    let fs = MemFs::new();
    fs.set_capacity(9 << 20);
    let sizes = nokv_db::Options {
        mem_table_bytes: 640 << 10,
        wal_segment_bytes: 256 << 10,
        ..nokv_db::Options::new("db")
    };
    let backend: Arc<dyn Backend> = Arc::new(Embedded::new(database_with(&fs, sizes)).expect("families"));
    let name = (dir.path(), "dump.rdb");
    let failed = fill(backend.clone(), name, 1_000, Expired::LeftOut, &Progress::default(), |_, _| {});
    assert!(matches!(&failed.err(), Some(Fail::Store(error)) if error.is_no_space()));
    give_up(backend.clone(), 1_000).expect("a database");
    assert_eq!(count(&*backend), 0);
}

#[test]
fn missing_dump_error_names_the_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let backend: Arc<dyn Backend> = Arc::new(Embedded::new(database(&MemFs::new())).expect("families"));
    let name = (dir.path(), "none.rdb");
    let failed = fill(backend, name, 1_000, Expired::LeftOut, &Progress::default(), |_, _| {});
    let error = failed.err().expect("no file").line().into_owned();
    assert!(error.contains("none.rdb cannot be read"), "{error}");
}

/// The place in a master's history goes with the keys that it was of.
#[test]
fn partial_load_does_not_keep_the_old_replication_position() {
    let dir = tempfile::tempdir().expect("a directory");
    let backend: Arc<dyn Backend> = Arc::new(Embedded::new(database(&MemFs::new())).expect("families"));
    let mut keys = Keyspace::open(backend.clone(), 1_000).expect("the keys");
    keys.begin(1_000);
    keys.txn().set(Table::System, SYSTEM_MASTER, b"place".to_vec());
    committed(keys.commit()).expect("a commit");
    let name = (dir.path(), "dump.rdb");
    assert!(fill(backend.clone(), name, 1_000, Expired::Kept, &Progress::default(), |_, _| {}).is_err());
    assert!(backend.get(Table::System, SYSTEM_MASTER).expect("an answer").is_none());
    // The file will not come again.
    assert_eq!(wanted(&*backend, dir.path(), "dump.rdb").expect("an answer").as_deref(), Some("dump.rdb"));
    give_up(backend.clone(), 1_000).expect("a database");
    assert_eq!(wanted(&*backend, dir.path(), "dump.rdb").expect("an answer"), None);
}

#[test]
fn a_partial_load_is_not_served_without_its_directory_and_leaves_no_functions() {
    let dir = tempfile::tempdir().expect("a directory");
    let backend: Arc<dyn Backend> = Arc::new(Embedded::new(database(&MemFs::new())).expect("families"));
    std::fs::write(dir.path().join("dump.rdb"), b"REDIS0010\xf5\x0d#!lua name=l\n").expect("a file");
    let name = (dir.path(), "dump.rdb");
    assert!(fill(backend.clone(), name, 1_000, Expired::LeftOut, &Progress::default(), |_, _| {}).is_err());
    let fail = wanted(&*backend, Path::new(""), "dump.rdb").expect_err("partial data");
    assert!(fail.line().contains("dump.rdb is loaded only in part"), "{}", fail.line());
    let library = crate::scripts::libraries::row_of("l");
    assert!(backend.get(Table::System, &library).expect("an answer").is_some());
    give_up(backend.clone(), 1_000).expect("a database");
    assert!(backend.get(Table::System, &library).expect("an answer").is_none());
}

#[test]
fn a_dump_that_is_no_regular_file_is_an_error() {
    let dir = tempfile::tempdir().expect("a directory");
    let backend = Embedded::new(database(&MemFs::new())).expect("families");
    std::fs::create_dir(dir.path().join("dump.rdb")).expect("a directory");
    let fail = wanted(&backend, dir.path(), "dump.rdb").expect_err("a directory");
    assert!(fail.line().ends_with("dump.rdb cannot be read: it is not a regular file"), "{}", fail.line());
}
