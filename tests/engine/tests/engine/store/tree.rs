//! Size estimates and split keys of the LSM tree, and the handling of a tree that violates its invariants.

use nokv_db::core::formats::manifest::{Edit, Group};
use nokv_db::core::vfs::{OpenMode, Vfs, VfsFile};
use nokv_db::{CfId, Error, Options};
use nokv_testkit::TestDb;
use nokv_vfs_mem::MemFs;

use super::{open, options};

fn fill(db: &TestDb, keys: std::ops::Range<u32>) {
    for key in keys {
        db.set(key.to_be_bytes(), [7; 200]).expect("a write");
    }
}

fn number(key: &[u8]) -> u32 {
    // A split key may be shorter than the keys that it separates.
    let mut bytes = [0; 4];
    let len = key.len().min(4);
    bytes[..len].copy_from_slice(&key[..len]);
    u32::from_be_bytes(bytes)
}

#[test]
fn a_middle_key_halves_a_range() {
    let fs = MemFs::new();
    let db = open(&fs, options());
    assert_eq!(db.middle_key(CfId::DEFAULT, b"", None).expect("an answer"), None);
    fill(&db, 0..4_000);
    db.flush().expect("a flush");
    let between = |from: u32, to: u32| {
        let (from, to) = (from.to_be_bytes(), to.to_be_bytes());
        db.middle_key(CfId::DEFAULT, &from, Some(&to)).expect("an answer")
    };
    for (from, to) in [(0, 4_000), (0, 1_000), (2_500, 3_500), (1_000, 40_000)] {
        let middle = number(&between(from, to).expect("a middle"));
        let to = to.min(4_000);
        let share = f64::from(middle - from) / f64::from(to - from);
        assert!((0.3..0.7).contains(&share), "{middle} halves {from} to {to}");
    }
    assert_eq!(between(5_000, 6_000), None);
    assert_eq!(between(10, 12), None);
}

/// Writes two overlapping SSTables to level 0, then edits the manifest to put both in level 1.
#[test]
fn a_tree_that_breaks_a_rule_is_read_and_takes_no_writes() {
    let fs = MemFs::new();
    let quiet = || Options { level0_compaction_tables: 8, ..options() };
    let db = open(&fs, quiet());
    for _ in 0..2 {
        fill(&db, 0..50);
        db.flush().expect("a flush");
    }
    // Simulate a kill: after a clean close, `CURRENT` would record the manifest's length and reject the edit.
    let fs = fs.kill_clone();
    let entries = fs.list("db").expect("a listing");
    let name = entries.iter().map(|entry| &entry.name).find(|name| name.starts_with("MANIFEST"));
    let path = format!("db/{}", name.expect("a manifest"));
    let bytes = fs.contents(&path).expect("its bytes");
    let (mut groups, mut at) = (Vec::new(), 0);
    while let Ok((group, len)) = Group::decode(&bytes[at..]) {
        groups.push(group);
        at += len;
    }
    let mut edits = Vec::new();
    for edit in groups.iter().flat_map(|group| &group.edits) {
        if let Edit::AddTable { level: 0, ingest, meta } = edit {
            edits.push(Edit::RemoveTable { id: meta.id, level: 0, ingest: *ingest });
            edits.push(Edit::AddTable { level: 1, ingest: false, meta: meta.clone() });
        }
    }
    assert_eq!(edits.len(), 4);
    let last = groups.last().expect("a group");
    let mut more = Vec::new();
    Group { number: last.number + 1, durable: at as u64, edits, ..last.clone() }.encode(&mut more);
    let file = fs.open(&path, OpenMode::ReadWrite).expect("the manifest");
    file.write_at(&more, at as u64).expect("a write");
    file.sync().expect("a sync");

    let db = open(&fs, quiet());
    assert_eq!(db.get(7u32.to_be_bytes()).expect("a read").as_deref(), Some(&[7; 200][..]));
    let refused = db.set(b"key", b"value").expect_err("a tree that breaks a rule");
    assert!(matches!(refused, Error::ReadOnly(_)), "{refused:?}");
}
