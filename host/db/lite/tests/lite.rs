//! Smoke test of the sources of `nokv-db` as built with `cfg(nokv_lite)`.
#![cfg(any(feature = "art", feature = "skiplist"))]

use nokv_lite::{CfId, Db, Options};

#[test]
fn writes_survive_compaction_and_reopening() {
    let dir = tempfile::tempdir().unwrap();
    let large = vec![7_u8; 100_000];

    let db = Db::open(Options::new(dir.path())).unwrap();
    db.set(b"large", &large).unwrap();
    db.set(b"deleted", b"old").unwrap();
    db.flush().unwrap();
    db.del(b"deleted").unwrap();
    db.compact().unwrap();
    db.transaction(|tx| tx.set(CfId::DEFAULT, b"small", b"new")).unwrap();
    db.close().unwrap();

    let db = Db::open(Options::new(dir.path())).unwrap();
    assert_eq!(db.get(b"large").unwrap().as_deref(), Some(&large[..]));
    assert_eq!(db.get(b"small").unwrap().as_deref(), Some(&b"new"[..]));
    assert!(db.get(b"deleted").unwrap().is_none());
    assert!(db.stats().engine.cache.open_files > 0);
    db.close().unwrap();
}
