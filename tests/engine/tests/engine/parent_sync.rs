//! Databases, checkpoints and logs are created below a directory that cannot be opened for a sync.

use nokv_core::vfs::IoErrorKind;
use nokv_core::wal::{Log, LogOptions};
use nokv_db::{Options, Result};
use nokv_testkit::{AnyFs, open_db};
use nokv_vfs_mem::{FaultFs, MemFs, Op, Rule};

fn options(dir: &str) -> Options {
    Options { wal_segment_bytes: 1 << 20, background_threads: false, ..Options::new(dir) }
}

/// Creates a database and a log. The first directory sync of each, which is the parent's, fails with `kind`.
fn create_with_failure(kind: IoErrorKind) -> [Result<()>; 2] {
    let make = || {
        let fs = FaultFs::new(MemFs::new());
        fs.add_rule(Rule::new(Op::SyncDir, kind));
        AnyFs::new(fs)
    };
    [
        open_db(make(), options("home/db")).map(drop),
        Log::open(make(), "home/log", LogOptions::default()).map(drop),
    ]
}

#[test]
fn create_succeeds_if_the_parent_sync_is_denied() {
    create_with_failure(IoErrorKind::PermissionDenied).into_iter().for_each(Result::unwrap);
}

#[test]
fn create_fails_if_the_parent_sync_has_an_io_error() {
    assert!(create_with_failure(IoErrorKind::Other).iter().all(Result::is_err));
}

#[cfg(unix)]
#[test]
fn create_succeeds_below_a_real_directory_without_read_permission() {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use nokv_db::{StdFs, Vfs};

    let create = |mode: u32| {
        let top = tempfile::tempdir().unwrap();
        let path = |name: &str| top.path().join(name).to_str().unwrap().to_owned();
        let is_writable = mode & 0o200 != 0;
        if !is_writable {
            ["db", "copy", "log"].into_iter().for_each(|name| fs::create_dir(path(name)).unwrap());
        }
        fs::set_permissions(&top, Permissions::from_mode(mode)).unwrap();
        if cfg!(target_os = "linux") {
            assert!(fs::read_dir(&top).is_err());
            assert_eq!(StdFs::new().sync_dir(&path("")).is_ok(), is_writable);
        }
        let db = open_db(StdFs::new(), options(&path("db"))).unwrap();
        db.set(b"key", b"value").unwrap();
        db.checkpoint(path("copy")).unwrap();
        db.close().unwrap();
        Log::open(AnyFs::new(StdFs::new()), &path("log"), LogOptions::default()).unwrap();
        fs::set_permissions(&top, Permissions::from_mode(0o700)).unwrap();
    };
    let thread = std::thread::spawn(move || {
        // Root ignores file modes, unless the thread gives up its capabilities.
        #[cfg(target_os = "linux")]
        {
            let mut sets = rustix::thread::capabilities(None).unwrap();
            sets.effective = rustix::thread::CapabilitySet::empty();
            rustix::thread::set_capabilities(None, sets).unwrap();
        }
        create(0o311);
        create(0o111);
    });
    thread.join().unwrap();
}
