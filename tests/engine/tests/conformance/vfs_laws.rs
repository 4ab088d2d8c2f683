//! Every file system of the project keeps to the law of `Vfs`.

use std::sync::Mutex;

use nokv_conformance::vfs::check_builtin_vfs;
use nokv_core::vfs::{Capabilities, Vfs};
use nokv_harness::foreign::SmallestPort;
use nokv_testkit::AnyFs;
use nokv_vfs_mem::{FaultFs, MemFs};
use nokv_vfs_std::StdFs;
use tempfile::TempDir;

fn check_std(fs: StdFs) {
    let dirs: Mutex<Vec<TempDir>> = Mutex::new(Vec::new());
    check_builtin_vfs(|| {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().to_str().unwrap().to_owned();
        dirs.lock().unwrap().push(dir);
        (fs, path)
    });
}

fn check_mem<V: Vfs>(make: impl Fn() -> V) {
    check_builtin_vfs(|| {
        let fs = make();
        fs.create_dir_all("some/dir").unwrap();
        (AnyFs::new(fs), "some/dir".to_owned())
    });
}

#[test]
fn std_fs_conforms() {
    check_std(StdFs::new());
    assert_eq!(StdFs::new().capabilities().maps, cfg!(feature = "mmap") && cfg!(target_os = "linux"));
}

#[test]
fn a_port_with_only_the_required_methods_conforms() {
    nokv_conformance::check_vfs(|| {
        let fs = MemFs::new();
        fs.create_dir_all("some/dir").unwrap();
        (AnyFs::new(SmallestPort(fs)), "some/dir".to_owned())
    });
}

#[test]
fn std_fs_without_maps_conforms() {
    check_std(StdFs::without_maps());
    assert!(!StdFs::without_maps().capabilities().maps);
}

#[test]
fn mem_fs_conforms() {
    check_mem(MemFs::new);
    check_builtin_vfs(|| (MemFs::new(), String::new()));
    check_builtin_vfs(|| (MemFs::new(), "/".to_owned()));
}

#[test]
fn mem_fs_conforms_with_any_capabilities() {
    for n in 0..16 {
        let caps = Capabilities {
            maps: n & 1 != 0,
            atomic_rename: n & 2 != 0,
            directory_sync: n & 4 != 0,
            hard_links: n & 8 != 0,
        };
        check_mem(|| MemFs::with_capabilities(caps));
    }
}

#[test]
fn mem_fs_with_a_size_limit_conforms() {
    check_mem(|| {
        let fs = MemFs::new();
        fs.set_capacity(16 << 20);
        fs
    });
}

#[test]
fn crash_images_of_mem_fs_conform() {
    check_mem(|| {
        use nokv_vfs_mem::{CrashImage, CrashMode};
        MemFs::new().crash_clone(3, CrashMode::Hostile, CrashImage::Random)
    });
    check_mem(|| MemFs::new().kill_clone());
}

#[test]
fn fault_fs_without_rules_conforms() {
    check_mem(|| FaultFs::new(MemFs::new()));
    check_mem(|| FaultFs::new(FaultFs::new(MemFs::new())));
}
