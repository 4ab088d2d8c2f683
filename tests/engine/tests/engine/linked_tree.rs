//! A tree of symbolic links to a database opens read-only, and never for writing.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use nokv_db::{Options, Result, StdFs};
use nokv_testkit::{TestDb, open_db};

fn open(dir: &Path, read_only: bool) -> Result<TestDb> {
    let options =
        Options { read_only, wal_segment_bytes: 1 << 20, background_threads: false, ..Options::new(dir) };
    open_db(StdFs::new(), options)
}

/// Makes `depth` levels of real directories, and links everything else.
fn mirror(source: &Path, target: &Path, depth: u32) {
    if depth == 0 || source.is_file() {
        symlink(source, target).unwrap();
        return;
    }
    fs::create_dir(target).unwrap();
    for name in fs::read_dir(source).unwrap().map(|entry| entry.unwrap().file_name()) {
        mirror(&source.join(&name), &target.join(&name), depth - 1);
    }
}

fn files(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    if path.is_file() {
        return BTreeMap::from([(path.to_owned(), fs::read(path).unwrap())]);
    }
    fs::read_dir(path).unwrap().flat_map(|entry| files(&entry.unwrap().path())).collect()
}

/// Runs `test` on links to top-level directories, to buckets and to files. It must not change the source.
fn with_linked_trees(test: impl Fn(&Path)) {
    let top = tempfile::tempdir().unwrap();
    let source = top.path().join("source");
    let db = open(&source, false).unwrap();
    db.set(b"flushed", vec![1; 200_000]).unwrap();
    db.flush().unwrap();
    db.set(b"logged", b"value").unwrap();
    for state in ["open", "closed"] {
        let before = files(&source);
        for depth in 1..=3 {
            let links = top.path().join(format!("{state}-{depth}"));
            mirror(&source, &links, depth);
            test(&links);
            assert!(files(&source) == before, "{state}, depth {depth}");
        }
        db.close().unwrap();
    }
}

#[test]
fn read_only_open_reads_tables_values_and_the_wal() {
    with_linked_trees(|links| {
        let db = open(links, true).unwrap();
        assert!(db.get(b"flushed").unwrap().unwrap() == vec![1u8; 200_000]);
        assert_eq!(db.get(b"logged").unwrap().as_deref(), Some(&b"value"[..]));
    });
}

#[test]
fn writable_open_is_refused_even_without_a_linked_lock_file() {
    with_linked_trees(|links| {
        assert!(open(links, false).is_err());
        fs::remove_file(links.join("LOCK")).unwrap();
        let error = open(links, false).unwrap_err().to_string();
        assert!(error.contains("is a symbolic link"), "{error}");
        assert!(!links.join("LOCK").exists());
    });
}
