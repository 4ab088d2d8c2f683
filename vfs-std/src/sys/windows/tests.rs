//! What is particular to Windows.

use std::fs;
use std::os::windows::fs::OpenOptionsExt;

use nokv_core::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile, join};

use crate::StdFs;
use crate::tests::dir;

// The suite `conformance` checks the same, but needs the whole workspace built for Windows.
#[test]
fn the_vfs_laws_hold_with_backslashes_in_the_path() {
    let (_guard, dir) = dir();
    let count = std::cell::Cell::new(0);
    nokv_conformance::vfs::check_builtin_vfs(|| {
        let dir = format!(r"{dir}\{}", count.replace(count.get() + 1));
        fs::create_dir(&dir).unwrap();
        (StdFs::new(), dir)
    });
}

fn names_on_disk(dir: &str) -> Vec<String> {
    let mut names: Vec<_> =
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn files_that_were_deleted_or_replaced_while_open_go_with_their_last_handle() {
    let (_guard, dir) = dir();
    let (fs, a, b) = (StdFs::new(), join(&dir, "a"), join(&dir, "b"));
    let deleted = fs.create(&a).unwrap();
    fs.unlink(&a).unwrap();
    let (renamed, replaced) = (fs.create(&a).unwrap(), fs.create(&b).unwrap());
    fs.rename(&a, &b).unwrap();
    drop((deleted, renamed, replaced));
    assert_eq!(names_on_disk(&dir), ["b"]);
}

#[test]
fn locking_recovers_from_a_crash_between_the_steps_of_a_deletion_or_replacement() {
    let (_guard, dir) = dir();
    let (fs, below) = (StdFs::new(), join(&dir, "vlog/bucket-000"));
    fs.create_dir_all(&below).unwrap();
    let left = [".nokv-deleted-01", ".nokv-replaced-02-a-1", "a-1.tmp", ".nokv-replaced-03-b", "b"];
    for name in left {
        fs::write(join(&below, name), name).unwrap();
    }
    assert_eq!(fs.list(&below).unwrap().len(), 2);
    let _lock = fs.lock(&join(&dir, "LOCK")).unwrap();
    assert_eq!(names_on_disk(&below), ["a-1", "a-1.tmp", "b"]);
    assert_eq!(fs::read_to_string(join(&below, "a-1")).unwrap(), ".nokv-replaced-02-a-1");
    assert_eq!(fs::read_to_string(join(&below, "b")).unwrap(), "b");
}

#[test]
fn a_file_that_another_program_does_not_share_is_waited_for_and_then_an_error() {
    let (_guard, dir) = dir();
    let (fs, path) = (StdFs::new(), join(&dir, "a"));
    fs::write(&path, "kept").unwrap();
    let scanner = fs::File::options().read(true).share_mode(0).open(&path).unwrap();
    assert_eq!(fs.list(&dir).unwrap()[0].size, 4);
    assert_eq!(fs.unlink(&path).unwrap_err().kind, IoErrorKind::PermissionDenied);
    // The scanner goes away after the third try.
    let (mut scanner, mut tries) = (Some(scanner), 0);
    let read = super::retry(|| {
        tries += 1;
        scanner.take_if(|_| tries > 3);
        fs::read(&path)
    });
    assert_eq!((read.unwrap(), tries), (b"kept".to_vec(), 4));
}

#[test]
fn verbatim_and_long_paths_take_names_that_are_joined_with_slashes() {
    let (_guard, dir) = dir();
    let verbatim = fs::canonicalize(&dir).unwrap().into_os_string().into_string().unwrap();
    assert!(verbatim.starts_with(r"\\?\"), "{verbatim}");
    let (fs, long) = (StdFs::new(), format!("{0}/{0}/{0}", "x".repeat(100)));
    for dir in [join(&verbatim, "one/two"), join(&dir, &long)] {
        let (a, b) = (join(&dir, "a"), join(&dir, "b"));
        fs.create_dir_all(&dir).unwrap();
        fs.create(&a).unwrap().write_at(b"text", 0).unwrap();
        fs.rename_noreplace(&a, &b).unwrap();
        fs.sync_dir(&dir).unwrap();
        assert!(fs.free_space(&dir).unwrap() > 0);
        let open = fs.open(&b, OpenMode::Read).unwrap();
        fs.unlink(&b).unwrap();
        assert_eq!((open.size().unwrap(), fs.list(&dir).unwrap()), (4, Vec::new()));
    }
}
