//! Raft group pointers combined with writes that skip the WAL. After a crash at any point, each Raft entry is
//! either in the WAL or applied in an SSTable, and no group loses its vote.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use nokv_db::{CfId, Options, Position, RaftPointer, RecordKind, WriteBatch};
use nokv_testkit::{Rng, TestDb};
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs};

use super::{open, options};

const ENTRIES: RecordKind = RecordKind::RaftEntries;
const STATE: RecordKind = RecordKind::RaftState;

fn pointer(group: u64, at: Position, applied: u64) -> RaftPointer {
    RaftPointer {
        group,
        segment: at.segment,
        offset: at.offset,
        applied_index: applied,
        committed: applied,
        ..RaftPointer::default()
    }
}

fn row(group: u64, index: u64) -> Vec<u8> {
    format!("{group}/{index}").into_bytes()
}

fn apply(db: &TestDb, group: u64, index: u64) {
    let mut batch = WriteBatch::new();
    batch.put(CfId::DEFAULT, row(group, index), [1; 200]).unwrap();
    db.apply(batch).unwrap();
}

/// Replays a group from the WAL. Returns its entry indexes and its votes.
fn replay(db: &TestDb, group: u64) -> (Vec<u64>, Vec<u64>) {
    let (mut entries, mut votes) = (Vec::new(), Vec::new());
    let take = |kind, _, bytes: &[u8]| {
        let number = u64::from_le_bytes(bytes[..8].try_into().unwrap());
        if kind == STATE { &mut votes } else { &mut entries }.push(number);
        Ok(())
    };
    db.wal().replay_group(group, take).unwrap();
    (entries, votes)
}

fn power_cut(fs: &MemFs) -> TestDb {
    open(&fs.crash_clone(1, CrashMode::Posix, CrashImage::None), options())
}

#[test]
fn the_applied_index_of_a_raft_pointer_covers_only_flushed_writes() {
    let fs = MemFs::new();
    let db = open(&fs, options());
    let wal = db.wal();
    let first = wal.append_typed(ENTRIES, 7, &1u64.to_le_bytes(), true).unwrap();
    apply(&db, 7, 1);
    // This pointer changes only the commit index, so it needs no flush.
    wal.set_raft_pointer(RaftPointer { group: 7, committed: 1, ..RaftPointer::default() }).unwrap();
    assert_eq!(db.engine().flushed_seq().0, 0);
    assert_eq!(replay(&power_cut(&fs), 7).0, [1]);
    let end = wal.end().unwrap();
    assert!(end > first);
    wal.set_raft_pointer(pointer(7, end, 1)).unwrap();
    let after = power_cut(&fs);
    assert_eq!((replay(&after, 7).0, after.wal().raft_pointers()), (vec![], vec![pointer(7, end, 1)]));
    assert!(after.get(row(7, 1)).unwrap().is_some(), "the log does not have it any more");
}

#[test]
fn a_group_is_forgotten_when_its_removal_row_is_flushed() {
    let fs = MemFs::new();
    let db = open(&fs, options());
    db.wal().append_typed(STATE, 7, &1u64.to_le_bytes(), true).unwrap();
    apply(&db, 7, 0);
    db.wal().remove_raft_group(7).unwrap();
    let after = power_cut(&fs);
    assert_eq!(replay(&after, 7), (vec![], vec![]));
    assert!(after.get(row(7, 0)).unwrap().is_some());
}

#[test]
fn advancing_a_raft_pointer_keeps_the_hard_state() {
    let fs = MemFs::new();
    let db = open(&fs, Options { enable_wal_watchdog: false, ..options() });
    let wal = db.wal();
    for n in 1..4u64 {
        wal.append_typed(STATE, 7, &n.to_le_bytes(), false).unwrap();
        wal.append_typed(STATE, 8, &(n + 10).to_le_bytes(), false).unwrap();
    }
    let mut segments = Vec::new();
    for _ in 0..3 {
        while wal.active_segment() < segments.last().unwrap_or(&1) + 2 {
            wal.append_typed(ENTRIES, 9, &[0; 20_000], false).unwrap();
        }
        let end = wal.end().unwrap();
        (7..10).for_each(|group| wal.set_raft_pointer(pointer(group, end, 0)).unwrap());
        segments.push(wal.segments()[0].number);
        assert_eq!(segments.last(), Some(&end.segment), "a vote holds up no segment");
        for db in [&db, &power_cut(&fs)] {
            assert_eq!((replay(db, 7), replay(db, 8)), ((vec![], vec![3]), (vec![], vec![13])));
        }
    }
    // A removed group has no vote.
    wal.remove_raft_group(7).unwrap();
    wal.set_raft_pointer(pointer(7, wal.end().unwrap(), 0)).unwrap();
    assert_eq!(replay(&power_cut(&fs), 7), (vec![], vec![]));
}

/// A hard-state record larger than a WAL segment, appended together with records of other groups.
#[test]
fn a_hard_state_that_spans_records_is_reappended_whole() {
    let fs = MemFs::new();
    let small = Options { mem_table_bytes: 1 << 20, enable_wal_watchdog: false, ..options() };
    let db = open(&fs, small);
    let long: Vec<u8> = (0..700_000u32).map(|i| i as u8).collect();
    let sections = [(8, &b"8"[..]), (7, b"old"), (7, &long), (9, b"9")]
        .map(|(group, bytes)| nokv_db::TypedSection { kind: STATE, group, bytes });
    db.wal().append_sections(&sections, false).unwrap();
    db.wal().set_raft_pointer(pointer(7, db.wal().end().unwrap(), 0)).unwrap();
    let mut found = Vec::new();
    let take = |kind, _, bytes: &[u8]| {
        found.push((kind, bytes.to_vec()));
        Ok(())
    };
    power_cut(&fs).wal().replay_group(7, take).unwrap();
    assert!(found == [(STATE, long)]);
}

/// A new vote arrives while the old one is being copied forward past a new pointer.
#[test]
fn a_concurrent_hard_state_stays_the_newest() {
    let fs = MemFs::new();
    let db = open(&fs, options());
    let wal = db.wal();
    for round in 0..100u64 {
        let (old, new) = (2 * round + 1, 2 * round + 2);
        wal.append_typed(STATE, 7, &old.to_le_bytes(), true).unwrap();
        let end = wal.end().unwrap();
        std::thread::scope(|scope| {
            let moved = scope.spawn(|| db.wal().set_raft_pointer(pointer(7, end, 0)));
            wal.append_typed(STATE, 7, &new.to_le_bytes(), true).unwrap();
            moved.join().unwrap().unwrap();
        });
        assert_eq!(replay(&power_cut(&fs), 7).1.last(), Some(&new));
    }
}

/// The model of one Raft group: the writes that were started, and those that must survive a power failure.
#[derive(Debug, Clone, Default)]
struct Group {
    /// The WAL position of each entry, starting with index 1.
    positions: Vec<Position>,
    applied: u64,
    synced: u64,
    votes: u64,
    synced_votes: u64,
}

type Books = BTreeMap<u64, Group>;

fn step(db: &TestDb, rng: &mut Rng, books: &Mutex<Books>) {
    let wal = db.wal();
    let id = 1 + rng.below(3);
    let group = books.lock().unwrap().entry(id).or_default().clone();
    let change = |change: &dyn Fn(&mut Group)| change(books.lock().unwrap().get_mut(&id).unwrap());
    let all_synced = || {
        for group in books.lock().unwrap().values_mut() {
            (group.synced, group.synced_votes) = (group.positions.len() as u64, group.votes);
        }
    };
    let next = group.positions.get(group.applied as usize).copied();
    match rng.below(20) {
        0..7 => {
            let mut entry = (group.positions.len() as u64 + 1).to_le_bytes().to_vec();
            entry.resize(8 + rng.below(4000) as usize, 7);
            let at = wal.append_typed(ENTRIES, id, &entry, false).unwrap();
            change(&|group| group.positions.push(at));
        }
        7..13 if next.is_some() => {
            apply(db, id, group.applied + 1);
            change(&|group| group.applied += 1);
        }
        7..14 => {
            change(&|group| group.votes += 1);
            wal.append_typed(STATE, id, &(group.votes + 1).to_le_bytes(), false).unwrap();
        }
        14..17 => {
            let at = next.unwrap_or_else(|| wal.end().unwrap());
            wal.set_raft_pointer(pointer(id, at, group.applied)).unwrap();
            all_synced();
        }
        17 => {
            wal.rewrite_forward(id).unwrap();
            all_synced();
            let at = wal.raft_pointers().iter().find(|p| p.group == id).and_then(RaftPointer::position);
            change(&|group| group.positions.iter_mut().for_each(|place| *place = at.unwrap().max(*place)));
        }
        18 => {
            wal.sync().unwrap();
            all_synced();
        }
        _ => db.run_background_work().unwrap(),
    }
}

fn verify(db: &TestDb, books: &Books, what: &str) {
    let pointers = db.wal().raft_pointers();
    for (id, group) in books {
        let (entries, votes) = replay(db, *id);
        let newest = votes.last().copied().unwrap_or(0);
        assert!((group.synced_votes..=group.votes).contains(&newest), "{what}: {id}: {votes:?} of {group:?}");
        let applied = pointers.iter().find(|p| p.group == *id).map_or(0, |p| p.applied_index);
        for index in 1..=group.synced {
            let has_row = db.get(row(*id, index)).unwrap().is_some();
            assert!(has_row || index > applied, "{what}: {id}: {index} is not applied");
            assert!(has_row || entries.contains(&index), "{what}: {id}: {index} is gone, {group:?}");
        }
    }
}

#[test]
#[ignore = "slow: .ci/full slow"]
fn raft_entries_and_hard_states_are_never_lost_while_pointers_move() {
    for seed in 0..6 {
        let watched = Options { enable_wal_watchdog: seed % 2 == 0, ..options() };
        let fs = MemFs::new();
        let db = open(&fs, watched.clone());
        let books = Arc::new(Mutex::new(Books::new()));
        let images = Arc::new(Mutex::new(Vec::new()));
        let (disk, now, taken) = (fs.clone(), books.clone(), images.clone());
        fs.set_call_hook(Box::new(move |call, op, path| {
            let what = format!("seed {seed}, before call {call}, {op} {path}");
            let image = [CrashImage::None, CrashImage::All, CrashImage::Random][call as usize % 3];
            let image = disk.crash_clone(call, CrashMode::Hostile, image);
            taken.lock().unwrap().push((image, now.lock().unwrap().clone(), what));
        }));
        let mut rng = Rng::new(seed);
        (0..250).for_each(|_| step(&db, &mut rng, &books));
        fs.clear_call_hook();
        let images = std::mem::take(&mut *images.lock().unwrap());
        assert!(images.len() > 300, "{}", images.len());
        for (image, books, what) in images {
            let db = open(&image, watched.clone());
            verify(&db, &books, &what);
            // The WAL may hold copies that no pointer references. Votes must still survive the next pointer
            // update.
            let newest: Vec<_> = books.keys().map(|id| replay(&db, *id).1.last().copied()).collect();
            let end = db.wal().end().unwrap();
            books.iter().for_each(|(id, group)| {
                db.wal().set_raft_pointer(pointer(*id, end, group.applied)).unwrap();
            });
            let db = open(&image.crash_clone(1, CrashMode::Posix, CrashImage::None), watched.clone());
            let kept: Vec<_> = books.keys().map(|id| replay(&db, *id).1.last().copied()).collect();
            assert_eq!(kept, newest, "{what}, and pointers to the end");
        }
    }
}
