//! Raft records of many groups in one WAL: replay in one pass, and release without pointers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use nokv_db::{
    CfId, Error, IterOptions, Options, Position, RaftPointer, RecordKind, TypedSection, WriteBatch,
    WriteOptions,
};
use nokv_testkit::TestDb;
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs};

use super::{open, options};

const ENTRIES: RecordKind = RecordKind::RaftEntries;

type Found = Vec<(u64, RecordKind, Position, Vec<u8>)>;

fn replay_all(db: &TestDb) -> Found {
    let mut found = Found::new();
    let take = |group, kind, at, bytes: &[u8]| {
        found.push((group, kind, at, bytes.to_vec()));
        Ok(())
    };
    db.wal().replay_all(take).unwrap();
    found
}

/// Checks that replaying all groups returns each group's own replay, in WAL order.
fn check_replay(db: &TestDb, groups: std::ops::Range<u64>) -> Found {
    let all = replay_all(db);
    assert!(all.is_sorted_by_key(|(_, _, at, _)| *at));
    for group in groups {
        let mut own = Vec::new();
        let take = |kind, at, bytes: &[u8]| {
            own.push((group, kind, at, bytes.to_vec()));
            Ok(())
        };
        db.wal().replay_group(group, take).unwrap();
        let of_all: Found = all.iter().filter(|(g, ..)| *g == group).cloned().collect();
        assert_eq!(of_all, own, "group {group}");
    }
    all
}

fn append(db: &TestDb, group: u64, bytes: &[u8]) -> Position {
    db.wal().append_typed(ENTRIES, group, bytes, false).unwrap()
}

/// Appends records of `group` until `segment` is the active WAL segment.
fn fill_to(db: &TestDb, group: u64, segment: u32) {
    while db.wal().active_segment() < segment {
        append(db, group, &[group as u8; 20_000]);
    }
}

#[test]
fn one_pass_over_the_log_gives_the_records_of_all_groups() {
    let fs = MemFs::new();
    let db = open(&fs, Options { enable_wal_watchdog: false, ..options() });
    let wal = db.wal();
    for i in 0..40u8 {
        append(&db, u64::from(i % 4), &[i; 9000]);
        let both = [(5, i), (6, i)].map(|(group, i)| (group, [i; 10]));
        let sections =
            both.each_ref().map(|(group, bytes)| TypedSection { kind: ENTRIES, group: *group, bytes });
        wal.append_sections(&sections, false).unwrap();
        db.set([i], b"v").unwrap();
    }
    assert_eq!(check_replay(&db, 0..8).len(), 120);
    // Covers live copies, copies that no pointer references any more, a removed group, and a removed group
    // that is recreated.
    let at = append(&db, 1, b"from here on");
    wal.set_raft_pointer(RaftPointer {
        group: 1,
        segment: at.segment,
        offset: at.offset,
        ..Default::default()
    })
    .unwrap();
    assert_eq!(wal.rewrite_forward(2).unwrap(), 10);
    assert_eq!(wal.rewrite_forward(2).unwrap(), 10);
    wal.remove_raft_group(3).unwrap();
    wal.remove_raft_group(5).unwrap();
    append(&db, 5, b"anew");
    let all = check_replay(&db, 0..8);
    let count = |group| all.iter().filter(|(g, ..)| *g == group).count();
    assert_eq!([0, 1, 2, 3, 5, 6].map(count), [10, 1, 10, 0, 1, 40]);
    assert_eq!(check_replay(&open(&fs.kill_clone(), options()), 0..8), all);
    drop((wal, db));
    assert_eq!(check_replay(&open(&fs, Options { read_only: true, ..options() }), 0..8), all);
    let error = open(&fs, options()).wal().replay_all(|_, _, _, _| Err(Error::Conflict)).unwrap_err();
    assert_eq!(error, Error::Conflict, "an error of the visitor ends it");
}

fn first_segment(db: &TestDb) -> u32 {
    db.wal().segments()[0].number
}

#[test]
fn released_records_hold_the_log_no_longer_and_pointers_do() {
    let fs = MemFs::new();
    let db = open(&fs, Options { enable_wal_watchdog: false, ..options() });
    let wal = db.wal();
    append(&db, 8, b"quiet");
    fill_to(&db, 7, 4);
    let pointed = append(&db, 9, b"pointed at");
    fill_to(&db, 7, 7);
    let at = append(&db, 7, b"needed");
    assert_eq!(first_segment(&db), 1);
    wal.release_typed_before(at).unwrap();
    assert_eq!(first_segment(&db), at.segment);
    assert_eq!(replay_all(&db).last().unwrap().3, b"needed");
    // Releasing an earlier position, or one in the same segment, changes and writes nothing.
    let calls = fs.calls();
    wal.release_typed_before(pointed).unwrap();
    wal.release_typed_before(wal.end().unwrap()).unwrap();
    assert_eq!((fs.calls(), first_segment(&db)), (calls, at.segment));
    let error = wal.release_typed_before(Position { segment: 99, offset: 64 }).unwrap_err();
    assert!(matches!(error, Error::InvalidArgument(_)), "{error}");

    // A group with a pointer keeps its records from that pointer on.
    let pointed = append(&db, 9, b"pointed at");
    wal.set_raft_pointer(RaftPointer {
        group: 9,
        segment: pointed.segment,
        offset: pointed.offset,
        ..RaftPointer::default()
    })
    .unwrap();
    fill_to(&db, 7, pointed.segment + 3);
    wal.release_typed_before(wal.end().unwrap()).unwrap();
    assert_eq!(first_segment(&db), pointed.segment);
    wal.remove_raft_group(9).unwrap();
    assert_eq!(first_segment(&db), wal.active_segment());
}

fn point(db: &TestDb, group: u64, at: Position) {
    let pointer = RaftPointer { group, segment: at.segment, offset: at.offset, ..RaftPointer::default() };
    db.wal().set_raft_pointer(pointer).unwrap();
}

/// Regression test: a flush must sync Raft records first, including those that only a pointer retains after a
/// release.
#[test]
fn records_behind_a_pointer_are_durable_before_a_table_also_after_a_release() {
    let fs = MemFs::new();
    let db = open(&fs, Options { mem_table_bytes: 1 << 20, ..options() });
    point(&db, 9, append(&db, 9, b"first"));
    append(&db, 9, b"second");
    let from = db.wal().active_segment();
    let mut i = 0u32;
    while db.wal().active_segment() == from {
        db.set(i.to_be_bytes(), [7; 1500]).unwrap();
        i += 1;
    }
    db.wal().release_typed_before(db.wal().end().unwrap()).unwrap();
    db.flush().unwrap();
    let db = open(&fs.crash_clone(1, CrashMode::Posix, CrashImage::None), options());
    assert!(db.get(0u32.to_be_bytes()).unwrap().is_some());
    let records: Vec<_> = replay_all(&db).into_iter().map(|(_, _, _, bytes)| bytes).collect();
    assert_eq!(records, [&b"first"[..], b"second"]);
}

#[test]
fn unflushed_batches_retain_the_log_despite_a_release() {
    let fs = MemFs::new();
    let db = open(&fs, Options { enable_wal_watchdog: false, ..options() });
    db.set(b"logged", b"v").unwrap();
    fill_to(&db, 7, 3);
    db.wal().release_typed_before(db.wal().end().unwrap()).unwrap();
    assert_eq!(first_segment(&db), 1);
    assert!(open(&fs.kill_clone(), options()).get(b"logged").unwrap().is_some());
    db.flush().unwrap();
    assert_eq!(first_segment(&db), 3, "a flush releases what it held");
}

#[test]
fn a_log_of_raft_records_alone_warns_of_nothing_once_its_owner_says_what_it_needs() {
    let warns =
        Options { wal_auto_gc_interval: std::time::Duration::ZERO, raft_lag_warn_segments: 2, ..options() };
    let db = open(&MemFs::new(), warns);
    append(&db, 8, b"quiet");
    fill_to(&db, 7, 9);
    assert!(db.wal_status().typed_record_warning && db.raft_status().lag_warning);
    db.wal().release_typed_before(db.wal().end().unwrap()).unwrap();
    while db.wal_watchdog_step().unwrap().remove_below.is_some() {}
    let status = db.wal_status();
    assert!(!status.typed_record_warning, "{}", status.typed_record_reason);
    assert_eq!((status.typed_record_ratio, status.segment_count), (1.0, 1));
    let raft = db.raft_status();
    assert!(!raft.lag_warning && raft.group_count <= 1, "{raft:?}");
}

/// Crashes a release at each of its file system calls.
#[test]
fn a_crash_during_a_release_leaves_all_that_is_needed() {
    for watchdog in [false, true] {
        let fs = MemFs::new();
        let db = open(&fs, Options { enable_wal_watchdog: watchdog, ..options() });
        fill_to(&db, 7, 5);
        let needed: BTreeMap<u8, Position> =
            (0..30).map(|i| (i, append(&db, 7 + u64::from(i % 2), &[i; 9000]))).collect();
        db.wal().sync().unwrap();
        let images = Arc::new(Mutex::new(Vec::new()));
        let (disk, taken) = (fs.clone(), images.clone());
        fs.set_call_hook(Box::new(move |call, op, path| {
            let mut taken = taken.lock().unwrap();
            let what = format!("before {op} {path}");
            taken.push((disk.kill_clone(), what.clone()));
            for image in [CrashImage::None, CrashImage::All, CrashImage::Random] {
                taken.push((disk.crash_clone(call, CrashMode::Hostile, image), what.clone()));
            }
        }));
        db.wal().release_typed_before(needed[&0]).unwrap();
        while db.wal_watchdog_step().unwrap().remove_below.is_some() {}
        fs.clear_call_hook();
        assert_eq!(first_segment(&db), needed[&0].segment);
        let images = std::mem::take(&mut *images.lock().unwrap());
        assert!(images.len() > 12, "{}", images.len());
        for (image, what) in images {
            let found = replay_all(&open(&image, options()));
            for (i, at) in &needed {
                let record = (7 + u64::from(i % 2), ENTRIES, *at, vec![*i; 9000]);
                assert!(found.contains(&record), "{what}: record {i} is gone");
            }
        }
    }
}

#[test]
fn a_batch_with_typed_records_commits_concurrently_with_other_writers() {
    const EACH: u32 = 300;
    let fs = MemFs::new();
    let db = open(&fs, Options { background_threads: true, ..options() });
    std::thread::scope(|scope| {
        for thread in 0..4u8 {
            let db = &db;
            scope.spawn(move || {
                for i in 0..EACH {
                    let key = [&[thread][..], &i.to_be_bytes()].concat();
                    if thread % 2 == 0 {
                        db.set(&key, [thread; 100]).expect("a write");
                        continue;
                    }
                    let mut batch = WriteBatch::new();
                    batch.put(CfId::DEFAULT, &key, [thread; 100]).expect("a small key");
                    let section = TypedSection { kind: ENTRIES, group: thread.into(), bytes: &key };
                    let options = WriteOptions::default();
                    db.wal().write_with_sections(&batch, &[section], &options).expect("a write");
                }
            });
        }
    });
    let after = open(&fs.kill_clone(), options());
    for db in [&db, &after] {
        assert_eq!(db.iter(IterOptions::default()).expect("a scan").count(), 4 * EACH as usize);
        let records = replay_all(db);
        for group in [1, 3] {
            let own = records.iter().filter(|(of, ..)| *of == group).map(|(.., bytes)| bytes);
            assert!(own.clone().is_sorted() && own.count() == EACH as usize, "group {group}");
        }
    }
}
