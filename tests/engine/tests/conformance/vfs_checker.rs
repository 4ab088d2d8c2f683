//! `check_vfs` accepts a minimal file system, and names the defect of a broken one.

use std::panic::catch_unwind;

use nokv_conformance::check_vfs;
use nokv_core::Vfs;
use nokv_core::wal::{Log, LogOptions};
use nokv_db::Options;
use nokv_testkit::{AnyFs, open_db};
use nokv_vfs_mem::{CrashImage, CrashMode, FaultFs, MemFs, Op};

use crate::quirky_fs::{Quirk, Quirky};

fn check(quirk: Quirk) {
    check_vfs(|| (AnyFs::new(Quirky(MemFs::new(), quirk)), "/".to_owned()));
}

#[test]
fn check_accepts_a_minimal_file_system() {
    check(Quirk::Minimal);
}

#[test]
fn check_fits_2_mib_and_writes_only_in_its_directory() {
    check_vfs(|| {
        let fs = FaultFs::new(MemFs::new());
        fs.create_dir_all("top/check").unwrap();
        fs.inner().set_capacity(fs.inner().used() + (2 << 20));
        fs.observe(|op, path| {
            assert!(matches!(op, Op::SyncDir | Op::List) || path.starts_with("top/check"), "{path}")
        });
        (AnyFs::new(fs), "top/check".to_owned())
    });
}

#[test]
fn check_names_each_defect() {
    for (quirk, name) in [
        (Quirk::NoFreeSpace, "space"),
        (Quirk::EmptyPathFails, "relative_paths"),
        (Quirk::RenameAlwaysReplaces, "rename_noreplace"),
        (Quirk::LinksNotCounted, "link"),
        (Quirk::ListingTruncated, "list"),
        (Quirk::OffsetsWrap, "read"),
        (Quirk::LargeReadsShort, "large_transfers"),
        (Quirk::ReadManyDropsRequests, "read_many"),
        (Quirk::FastReadIgnoresOffset, "try_read_exact_at"),
        (Quirk::FastReadIgnoresEnd, "try_read_exact_at"),
        (Quirk::WriteBackFails, "write_back"),
        (Quirk::AlwaysExclusive, "is_exclusive"),
        (Quirk::AnchorLosesFiles, "anchor"),
        (Quirk::TablesRefused, "engine"),
    ] {
        let message = catch_unwind(|| check(quirk)).expect_err(name).downcast::<String>().unwrap();
        assert!(message.contains(&format!("`{name}` failed")), "{quirk:?}: {message}");
    }
}

#[test]
fn create_with_a_plain_name_is_durable_without_the_empty_path() {
    let disk = MemFs::new();
    let fs = AnyFs::new(Quirky(disk.clone(), Quirk::Minimal));
    let survives = |dir: &str| disk.crash_clone(1, CrashMode::Posix, CrashImage::None).list(dir).is_ok();
    let _db = open_db(fs.clone(), Options { background_threads: false, ..Options::new("data") }).unwrap();
    assert!(survives("data"));
    let _log = Log::open(fs, "log", LogOptions::default()).unwrap();
    assert!(survives("log"));
}
