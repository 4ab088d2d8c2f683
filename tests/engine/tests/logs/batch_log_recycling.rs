//! The engine's log reuses released segments, but never one that somebody else can read.

use nokv_core::Error;
use nokv_core::vfs::{OpenMode, Vfs, VfsFile};
use nokv_core::wal::{BatchLog, EndState, dump, replay_read_only};
use nokv_harness::recycled_log::{CONFIG, DIR, PER_SEGMENT, append, from_floor, run_all};
use nokv_vfs_mem::MemFs;

/// Fills segments `first..=last`, and syncs after every `sync_each` batches.
fn fill(log: &BatchLog<MemFs>, first: u64, last: u64, sync_each: u64) {
    for seq in (first - 1) * PER_SEGMENT + 1..=last * PER_SEGMENT {
        append(log, seq);
        if seq.is_multiple_of(sync_each) {
            log.sync().unwrap();
        }
    }
}

fn filled(segments: u64, sync_each: u64) -> (MemFs, BatchLog<MemFs>) {
    let fs = MemFs::new();
    let log = BatchLog::create(&fs, DIR, CONFIG, 1).unwrap();
    fill(&log, 1, segments, sync_each);
    (fs, log)
}

fn names(fs: &MemFs) -> Vec<String> {
    let mut names: Vec<_> = fs.list(DIR).unwrap().into_iter().map(|entry| entry.name).collect();
    names.sort();
    names
}

#[test]
fn the_log_recovers_from_a_crash_at_every_call() {
    assert!(run_all() > 1000);
}

#[test]
fn two_spares_are_kept_until_the_close() {
    let (fs, log) = filled(5, 1);
    log.release_below(5).unwrap();
    assert_eq!(names(&fs), ["000000001.wal.tmp", "000000002.wal.tmp", "000000005.wal"]);
    log.prepare_next().unwrap();
    assert_eq!(names(&fs), ["000000001.wal.tmp", "000000005.wal", "000000006.wal"]);
    log.seal_for_close().unwrap();
    assert_eq!(names(&fs), ["000000005.wal"]);
}

#[test]
fn a_log_that_rarely_syncs_keeps_no_spare() {
    let (fs, log) = filled(3, PER_SEGMENT);
    log.release_below(3).unwrap();
    assert_eq!(names(&fs), ["000000003.wal"]);
}

#[test]
fn a_file_with_a_reader_or_a_link_is_not_overwritten() {
    for is_spare in [false, true] {
        let (fs, log) = filled(3, 1);
        let before = [1, 2].map(|n| fs.contents(&format!("wal/{n:09}.wal")).unwrap());
        let suffix = if is_spare { ".tmp" } else { "" };
        if is_spare {
            log.release_below(3).unwrap();
        }
        let reader = fs.open(&format!("wal/000000001.wal{suffix}"), OpenMode::Read).unwrap();
        fs.link(&format!("wal/000000002.wal{suffix}"), "wal/link").unwrap();
        log.release_below(3).unwrap();
        fill(&log, 4, 5, 1);
        let mut read = vec![0; before[0].len()];
        reader.read_exact_at(&mut read, 0).unwrap();
        assert!([read, fs.contents("wal/link").unwrap()] == before, "spare: {is_spare}");
        assert_eq!(names(&fs), ["000000003.wal", "000000004.wal", "000000005.wal", "link"]);
    }
}

#[test]
fn stale_records_of_a_recycled_segment_neither_count_as_corruption_nor_hide_it() {
    let (fs, log) = filled(2, 1);
    log.release_below(2).unwrap();
    for seq in 1..=3 {
        append(&log, 2 * PER_SEGMENT + seq);
        log.sync().unwrap();
    }
    assert_eq!(names(&fs), ["000000002.wal", "000000003.wal"]);
    let replay = || replay_read_only(&fs, DIR, CONFIG, from_floor(2), &mut |_| Ok(()));
    let report = replay().unwrap();
    assert_eq!((report.batches, report.cut), (PER_SEGMENT + 3, None));
    assert!(matches!(dump(fs.clone(), DIR, ".wal").unwrap().end_state(), EndState::Clean));
    // The disk lost the write of a synced record, and shows the old one.
    let old = fs.contents("wal/000000003.wal").unwrap()[64 + 20 * 448..][..448].to_vec();
    fs.open("wal/000000003.wal", OpenMode::ReadWrite).unwrap().write_at(&old, 64 + 448).unwrap();
    assert!(matches!(replay(), Err(Error::Corrupt { offset: 512, .. })));
}
