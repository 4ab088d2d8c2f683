//! Checks of names, directories and locks.

use nokv_core::vfs::{DirEntry, IoErrorKind, OpenMode, Vfs, VfsFile, join, sync_parent};

use super::{Check, bytes_of, contents, entries, is_large, put, refused, supported};

pub(super) fn checks<V: Vfs>() -> Vec<Check<V>> {
    named![
        space,
        create,
        open,
        names,
        relative_paths,
        rename,
        rename_noreplace,
        link,
        unlink,
        directories,
        list,
        lock,
        clones
    ]
}

fn space<V: Vfs>(vfs: &V, dir: &str) {
    let (free, unit) = (vfs.free_space(dir).expect("unknown free space is u64::MAX"), vfs.allocation_bytes());
    assert!(free >= 2 << 20, "the check needs 2 MiB, but {free} bytes are free; u64::MAX means unknown");
    assert!((1..=free.min(1 << 32)).contains(&unit), "allocation_bytes is {unit}");
}

fn create<V: Vfs>(vfs: &V, dir: &str) {
    let path = join(dir, "a");
    let file = vfs.create(&path).unwrap();
    assert_eq!(file.size().unwrap(), 0);
    file.write_at(b"for reading and writing", 0).unwrap();
    assert_eq!(bytes_of(&file), b"for reading and writing");
    refused(vfs.create(&path), IoErrorKind::AlreadyExists);
    assert_eq!(contents(vfs, &path), b"for reading and writing");
    if let Err(error) = vfs.create(&join(dir, "missing/a")) {
        assert_eq!(error.kind, IoErrorKind::NotFound);
    }
}

fn open<V: Vfs>(vfs: &V, dir: &str) {
    for mode in [OpenMode::Read, OpenMode::ReadWrite] {
        refused(vfs.open(&join(dir, "none"), mode), IoErrorKind::NotFound);
        refused(vfs.open(&join(dir, "none/a"), mode), IoErrorKind::NotFound);
    }
    assert!(vfs.list(dir).unwrap().is_empty(), "a failed open leaves nothing");
    let path = join(dir, "a");
    let first = put(vfs, &path, b"one");
    let second = vfs.open(&path, OpenMode::ReadWrite).unwrap();
    second.write_at(b"two", 0).unwrap();
    assert_eq!(bytes_of(&first), b"two");
}

fn names<V: Vfs>(vfs: &V, dir: &str) {
    let missing = join(dir, "missing");
    refused(vfs.size(&missing), IoErrorKind::NotFound);
    refused(vfs.unlink(&missing), IoErrorKind::NotFound);
    refused(vfs.list(&missing), IoErrorKind::NotFound);
    refused(vfs.rename(&missing, &join(dir, "b")), IoErrorKind::NotFound);
    let names = ["000000001.wal", "000000001.wal.tmp", "CURRENT", "MANIFEST-000001", "MANIFEST-000002"];
    for name in names {
        put(vfs, &join(dir, name), name.as_bytes());
    }
    assert_eq!(entries(vfs, dir).into_iter().map(|entry| entry.name).collect::<Vec<_>>(), names);
    for name in names {
        assert_eq!(contents(vfs, &join(dir, name)), name.as_bytes());
    }
}

/// Writes nothing, because the working directory is not ours.
fn relative_paths<V: Vfs>(vfs: &V, _dir: &str) {
    let name = "nokv-conformance-missing";
    let kind = vfs.list(name).expect_err("a missing directory").kind;
    assert!(
        matches!(kind, IoErrorKind::NotFound | IoErrorKind::PermissionDenied),
        "a relative path gives {kind:?}"
    );
    // The engine syncs this parent for a database whose path is a plain name.
    sync_parent(vfs, name).unwrap();
}

fn rename<V: Vfs>(vfs: &V, dir: &str) {
    let (a, b) = (join(dir, "a"), join(dir, "b"));
    let open = put(vfs, &a, b"new");
    vfs.rename(&a, &b).unwrap();
    refused(vfs.size(&a), IoErrorKind::NotFound);
    assert_eq!(contents(vfs, &b), b"new");
    open.write_at(b"NEW", 0).unwrap();
    assert_eq!(contents(vfs, &b), b"NEW", "an open file goes with its name");
    let old = put(vfs, &a, b"newest");
    vfs.rename(&a, &b).unwrap();
    assert_eq!(contents(vfs, &b), b"newest", "the old target is replaced");
    assert_eq!(bytes_of(&open), b"NEW", "and stays readable where it is open");
    drop((old, open));
    assert_eq!(entries(vfs, dir).len(), 1);
    vfs.create_dir_all(&join(dir, "d")).unwrap();
    vfs.rename(&b, &join(dir, "d/b")).unwrap();
    assert_eq!(contents(vfs, &join(dir, "d/b")), b"newest");
}

fn rename_noreplace<V: Vfs>(vfs: &V, dir: &str) {
    let (a, b) = (join(dir, "a"), join(dir, "b"));
    put(vfs, &a, b"a");
    if supported(vfs.rename_noreplace(&a, &b)).is_none() {
        assert_eq!(contents(vfs, &a), b"a", "an unsupported rename changes nothing");
        refused(vfs.size(&b), IoErrorKind::NotFound);
        return;
    }
    refused(vfs.rename_noreplace(&a, &join(dir, "c")), IoErrorKind::NotFound);
    refused(vfs.size(&a), IoErrorKind::NotFound);
    put(vfs, &a, b"other");
    refused(vfs.rename_noreplace(&a, &b), IoErrorKind::AlreadyExists);
    assert_eq!((contents(vfs, &a), contents(vfs, &b)), (b"other".to_vec(), b"a".to_vec()));
    assert_eq!(entries(vfs, dir).iter().map(|e| e.links).collect::<Vec<_>>(), [1, 1]);
}

fn link<V: Vfs>(vfs: &V, dir: &str) {
    let (a, b) = (join(dir, "a"), join(dir, "b"));
    let file = put(vfs, &a, b"one");
    if !vfs.capabilities().hard_links {
        return;
    }
    vfs.link(&a, &b).unwrap();
    file.write_at(b"two", 0).unwrap();
    assert_eq!(contents(vfs, &b), b"two", "both names are one file");
    assert_eq!(entries(vfs, dir).iter().map(|e| e.links).collect::<Vec<_>>(), [2, 2]);
    refused(vfs.link(&a, &b), IoErrorKind::AlreadyExists);
    refused(vfs.link(&join(dir, "none"), &join(dir, "c")), IoErrorKind::NotFound);
    vfs.unlink(&a).unwrap();
    assert_eq!(contents(vfs, &b), b"two");
    assert_eq!(entries(vfs, dir)[0].links, 1);
}

fn unlink<V: Vfs>(vfs: &V, dir: &str) {
    let path = join(dir, "a");
    let file = put(vfs, &path, b"still here");
    vfs.unlink(&path).unwrap();
    refused(vfs.open(&path, OpenMode::Read), IoErrorKind::NotFound);
    assert!(vfs.list(dir).unwrap().is_empty());
    assert_eq!(bytes_of(&file), b"still here", "an open file stays readable");
    file.sync().unwrap();
    let other = put(vfs, &path, b"new");
    assert_eq!(bytes_of(&file), b"still here");
    assert_eq!(bytes_of(&other), b"new");
}

fn directories<V: Vfs>(vfs: &V, dir: &str) {
    let deep = join(dir, "x/y/z");
    vfs.create_dir_all(&deep).unwrap();
    vfs.create_dir_all(&deep).unwrap();
    vfs.create_dir_all(dir).unwrap();
    put(vfs, &join(&deep, "file"), b"1");
    vfs.create_dir_all(&deep).unwrap();
    assert_eq!(entries(vfs, &deep).len(), 1);
    put(vfs, &join(dir, "xy"), b"2");
    let children =
        |dir: &str| -> Vec<_> { entries(vfs, dir).into_iter().map(|e| (e.name, e.is_dir)).collect() };
    assert_eq!(children(dir), [("x".to_owned(), true), ("xy".to_owned(), false)]);
    assert_eq!(children(&join(dir, "x")), [("y".to_owned(), true)], "only direct children are listed");
    assert_eq!(vfs.size(&join(&deep, "file")).unwrap(), 1);
    for parent in [dir, &join(dir, "x"), &join(dir, "x/y"), &deep] {
        vfs.sync_dir(parent).unwrap();
    }
}

fn list<V: Vfs>(vfs: &V, dir: &str) {
    assert!(vfs.list(dir).unwrap().is_empty());
    // Object stores list in pages of 1,000.
    let count = if is_large(vfs, dir) { 1100 } else { 100 };
    for i in 0..count {
        put(vfs, &join(dir, &format!("{i:04}")), &vec![1; i]);
    }
    vfs.create_dir_all(&join(dir, "zz")).unwrap();
    let found = entries(vfs, dir);
    assert_eq!(found.len(), count + 1);
    for (i, entry) in found[..count].iter().enumerate() {
        let expected = DirEntry { name: format!("{i:04}"), size: i as u64, is_dir: false, links: 1 };
        assert_eq!(*entry, expected);
    }
    assert_eq!((found[count].name.as_str(), found[count].size, found[count].is_dir), ("zz", 0, true));
}

fn lock<V: Vfs>(vfs: &V, dir: &str) {
    let path = join(dir, "LOCK");
    let held = vfs.lock(&path).unwrap();
    assert_eq!(entries(vfs, dir).len(), 1, "the lock file is made");
    let error = vfs.lock(&path).err().expect("a second holder");
    assert_eq!(error.kind, IoErrorKind::WouldBlock);
    let own = i32::try_from(std::process::id()).unwrap();
    assert!(error.code == 0 || error.code == own, "names the holder or nobody: {}", error.code);
    let other = vfs.lock(&join(dir, "OTHER")).unwrap();
    drop(held);
    let again = vfs.lock(&path).unwrap();
    assert!(vfs.lock(&path).is_err());
    assert!(vfs.lock(&join(dir, "OTHER")).is_err());
    drop((again, other));
    drop(vfs.lock(&path).unwrap());
}

fn clones<V: Vfs>(vfs: &V, dir: &str) {
    let other = vfs.clone();
    assert_eq!(other.capabilities(), vfs.capabilities());
    put(&other, &join(dir, "a"), b"shared");
    assert_eq!(contents(vfs, &join(dir, "a")), b"shared");
    let _held = other.lock(&join(dir, "LOCK")).unwrap();
    refused(vfs.lock(&join(dir, "LOCK")), IoErrorKind::WouldBlock);
}
