//! Crashes the engine's log at every call while it recycles segments. No old record is replayed, and no
//! synced one is lost.
//!
//! All records have one size, so an old record starts wherever a new one ends, and some end at a sector
//! boundary.

use std::sync::{Arc, Mutex};

use nokv_core::formats::Seq;
use nokv_core::formats::envelope::SECTION_BATCH;
use nokv_core::wal::{BatchLog, BatchLogConfig, BatchLogRecord, RecoverFrom, Section, replay_read_only};
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs};

/// The directory of the log.
pub const DIR: &str = "wal";
/// Its configuration.
pub const CONFIG: BatchLogConfig = BatchLogConfig { segment_bytes: 16 << 10, db_id: 77 };
/// Batches of [`append`] in a segment: frames of 448 bytes.
pub const PER_SEGMENT: u64 = 36;

const IMAGES: [CrashImage; 5] =
    [CrashImage::None, CrashImage::AllButOne, CrashImage::OneOnly, CrashImage::Random, CrashImage::Random];

/// Appends batch `seq`.
///
/// # Panics
/// On an error.
pub fn append(log: &BatchLog<MemFs>, seq: u64) {
    let bytes = [seq as u8 | 1; 360];
    let section = Section { kind: SECTION_BATCH, group: 0, parts: &[&bytes[..]] };
    log.append(Seq(seq), &[section]).expect("an append");
}

/// Recovery from segment `floor` on, after a crash.
pub const fn from_floor(floor: u32) -> RecoverFrom {
    RecoverFrom { floor_segment: floor, clean_end: None, end_before: None }
}

#[derive(Clone, Copy)]
struct Progress {
    floor: u32,
    synced: u64,
    appended: u64,
}

/// Runs the campaign; gives the number of images.
///
/// # Panics
/// When a rule does not hold of an image.
pub fn run_all() -> u64 {
    let fs = MemFs::new();
    let log = BatchLog::create(&fs, DIR, CONFIG, 1).expect("a log");
    let progress = Arc::new(Mutex::new(Progress { floor: 1, synced: 0, appended: 0 }));
    let images = Arc::new(Mutex::new(Vec::new()));
    let hook = {
        let (fs, progress, images) = (fs.clone(), Arc::clone(&progress), Arc::clone(&images));
        move |call: u64, op: &str, path: &str| {
            let now = *progress.lock().expect("a lock");
            let mut images = images.lock().expect("a lock");
            images.push((fs.kill_clone(), now, true, format!("kill before call {call} {op} {path}")));
            for (i, image) in IMAGES.into_iter().enumerate() {
                let mode = if i % 2 == 0 { CrashMode::Hostile } else { CrashMode::Posix };
                let what = format!("{mode:?} {image:?} before call {call} {op} {path}");
                images.push((fs.crash_clone(call * 7 + i as u64, mode, image), now, false, what));
            }
        }
    };
    fs.set_call_hook(Box::new(hook));
    for seq in 1..=4 * PER_SEGMENT + 8 {
        progress.lock().expect("a lock").appended = seq;
        append(&log, seq);
        let active = log.end().segment;
        if seq.is_multiple_of(3) {
            log.sync().expect("a sync");
            *progress.lock().expect("a lock") = Progress { floor: active, synced: seq, appended: seq };
            log.release_below(active).expect("a release");
        }
        // Segments 3 and 5 are recycled ahead of time, and segment 4 by an append.
        if active.is_multiple_of(2) && log.wants_next() {
            log.prepare_next().expect("a segment");
        }
    }
    log.seal_for_close().expect("a close");
    fs.clear_call_hook();
    let last = fs.contents("wal/000000005.wal").expect("the last segment");
    assert!(last[8192..].iter().any(|byte| *byte != 0), "the last segment is not recycled");
    let images = std::mem::take(&mut *images.lock().expect("a lock"));
    for (image, progress, is_kill, what) in &images {
        check(image, *progress, *is_kill, what);
    }
    images.len() as u64
}

fn check(image: &MemFs, progress: Progress, is_kill: bool, what: &str) {
    let from = from_floor(progress.floor);
    let first = u64::from(progress.floor - 1) * PER_SEGMENT + 1;
    let mut seen = Vec::new();
    let mut visit = |record: BatchLogRecord<'_>| {
        seen.push(record.first_seq.0);
        Ok(())
    };
    let (log, report) = BatchLog::recover(image, DIR, CONFIG, from, &mut visit, &mut || Ok(()))
        .unwrap_or_else(|e| panic!("{what}: {e}"));
    let next = first + seen.len() as u64;
    assert!(seen.iter().copied().eq(first..next), "{what}: replayed {seen:?}");
    assert!((progress.synced..=progress.appended).contains(&(next - 1)), "{what}: replayed {seen:?}");
    assert!(!is_kill || report.cut.is_none(), "{what}: old records count as {:?}", report.cut);
    append(&log, next);
    log.sync().expect("a sync");
    let after = image.crash_clone(next, CrashMode::Hostile, CrashImage::None);
    let report = replay_read_only(&after, DIR, CONFIG, from, &mut |_| Ok(()))
        .unwrap_or_else(|e| panic!("{what}, went on: {e}"));
    assert_eq!((report.batches, report.cut), (next + 1 - first, None), "{what}, went on");
}
