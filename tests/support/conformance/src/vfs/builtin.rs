//! Edge cases in which NoKV's own file systems agree, so that one can simulate another. The trait leaves them
//! open.

use nokv_core::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile, join};

use super::{Check, bytes_of, contents, entries, put, refused, supported};

pub(super) fn checks<V: Vfs>() -> Vec<Check<V>> {
    named![missing_names, name_case, wrong_types, same_file, write_after_unlink, extreme_ranges, map_misuse]
}

fn missing_names<V: Vfs>(vfs: &V, dir: &str) {
    let [file, missing, below] = ["a", "missing", "missing/a"].map(|name| join(dir, name));
    put(vfs, &file, b"a");
    refused(vfs.create(&below), IoErrorKind::NotFound);
    refused(vfs.sync_dir(&missing), IoErrorKind::NotFound);
    refused(vfs.lock(&below), IoErrorKind::NotFound);
    refused(vfs.rename(&file, &below), IoErrorKind::NotFound);
}

fn name_case<V: Vfs>(vfs: &V, dir: &str) {
    // Names are taken whole. Case is kept; it also matters, except in the usual file systems of Windows and
    // macOS.
    put(vfs, &join(dir, "Ab"), b"upper");
    assert_eq!(entries(vfs, dir)[0].name, "Ab");
    let ignores_case = cfg!(any(windows, target_os = "macos")) && vfs.size(&join(dir, "ab")).is_ok();
    if ignores_case {
        refused(vfs.create(&join(dir, "ab")), IoErrorKind::AlreadyExists);
    } else {
        put(vfs, &join(dir, "ab"), b"lower");
    }
    put(vfs, &join(dir, "ab.tmp"), b"longer");
    assert_eq!(contents(vfs, &join(dir, "Ab")), b"upper");
    assert_eq!(contents(vfs, &join(dir, "ab")), if ignores_case { b"upper" } else { b"lower" });
    // A file is no directory.
    refused(vfs.open(&join(dir, "ab/c"), OpenMode::Read), IoErrorKind::InvalidInput);
    refused(vfs.list(&join(dir, "ab")), IoErrorKind::InvalidInput);
}

/// A directory in place of a file, and the reverse.
fn wrong_types<V: Vfs>(vfs: &V, dir: &str) {
    let [file, sub] = ["a", "d"].map(|name| join(dir, name));
    put(vfs, &file, b"a");
    vfs.create_dir_all(&sub).unwrap();
    for mode in [OpenMode::Read, OpenMode::ReadWrite] {
        refused(vfs.open(dir, mode), IoErrorKind::InvalidInput);
    }
    refused(vfs.create(&sub), IoErrorKind::AlreadyExists);
    refused(vfs.rename(&file, &sub), IoErrorKind::InvalidInput);
    refused(vfs.size(&sub), IoErrorKind::InvalidInput);
    assert!(vfs.unlink(&sub).is_err());
    refused(vfs.create_dir_all(&file), IoErrorKind::AlreadyExists);
    refused(vfs.create_dir_all(&join(&file, "sub")), IoErrorKind::InvalidInput);
}

fn same_file<V: Vfs>(vfs: &V, dir: &str) {
    let [a, b] = ["a", "b"].map(|name| join(dir, name));
    put(vfs, &b, b"a");
    vfs.rename_noreplace(&b, &a).unwrap();
    vfs.rename(&a, &a).unwrap();
    refused(vfs.rename_noreplace(&a, &a), IoErrorKind::AlreadyExists);
    assert_eq!(contents(vfs, &a), b"a");
    if vfs.capabilities().hard_links {
        vfs.link(&a, &b).unwrap();
        vfs.rename(&a, &b).unwrap();
        assert_eq!(entries(vfs, dir).len(), 2, "renaming one name of a file over another changes nothing");
    } else {
        refused(vfs.link(&a, &b), IoErrorKind::Unsupported);
    }
}

fn write_after_unlink<V: Vfs>(vfs: &V, dir: &str) {
    let path = join(dir, "a");
    let file = put(vfs, &path, b"still here");
    vfs.unlink(&path).unwrap();
    file.write_at(b"STILL", 0).unwrap();
    file.sync().unwrap();
    put(vfs, &path, b"new");
    assert_eq!(bytes_of(&file), b"STILL here");
}

fn extreme_ranges<V: Vfs>(vfs: &V, dir: &str) {
    let file = put(vfs, &join(dir, "a"), b"data");
    let mut tail = [0xee; 6];
    assert_eq!(file.read_at(&mut tail, 0).unwrap(), 4);
    assert_eq!(tail[4..], [0xee; 2], "a short read leaves the rest of the buffer");
    assert_eq!(file.read_at(&mut tail, u64::MAX).unwrap(), 0);
    refused(file.read_exact_at(&mut tail, u64::MAX), IoErrorKind::UnexpectedEof);
    file.write_at(b"", 100).unwrap();
    file.allocate(50_000, 0).unwrap();
    refused(file.write_at(b"ab", u64::MAX), IoErrorKind::InvalidInput);
    refused(file.write_at(b"ab", u64::MAX - 2), IoErrorKind::InvalidInput);
    refused(file.allocate(u64::MAX, 2), IoErrorKind::InvalidInput);
    assert_eq!(bytes_of(&file), b"data", "empty and refused ranges change nothing");
    file.set_len(0).unwrap();
    file.set_len(1 << 30).unwrap();
    let mut buf = [1; 64];
    file.read_exact_at(&mut buf, (1 << 30) - 64).unwrap();
    assert_eq!(buf, [0; 64]);
    assert!(file.set_len(u64::MAX).is_err());
    assert_eq!(file.size().unwrap(), 1 << 30);
}

fn map_misuse<V: Vfs>(vfs: &V, dir: &str) {
    let path = join(dir, "a");
    let file = vfs.create(&path).unwrap();
    file.allocate(0, 20_000).unwrap();
    let Some(map) = supported(file.map(16_384)) else { return };
    assert!(vfs.capabilities().maps);
    assert!(map.flush(16_000, 385).is_err());
    assert!(map.flush(u64::MAX, 2).is_err());
    for (offset, len) in [(16_384, 1), (16_380, 5), (u64::MAX, 2)] {
        let outside = std::panic::AssertUnwindSafe(|| map.store(offset, &vec![0; len]));
        assert!(std::panic::catch_unwind(outside).is_err(), "a store outside of the map is caught");
    }
    drop(file);
    map.store(0, b"later");
    vfs.unlink(&path).unwrap();
    map.store(5, b"!");
    let mut buf = [0; 6];
    map.load(0, &mut buf);
    assert_eq!(&buf, b"later!", "a map outlives handle and name");

    let file = put(vfs, &path, b"short");
    refused(file.map(0).map(drop), IoErrorKind::InvalidInput);
    refused(file.map(6).map(drop), IoErrorKind::InvalidInput);
    file.set_len(1 << 20).unwrap();
    assert!(file.map(1 << 20).is_err(), "holes are not mapped");
}
