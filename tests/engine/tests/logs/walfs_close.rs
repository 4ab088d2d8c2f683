//! After a clean close, a damaged last record is damage, and no torn tail.

use nokv_core::formats::walfs::{HEADER_BYTES, SegmentHeader};
use nokv_core::vfs::{OpenMode, Vfs, VfsFile};
use nokv_core::wal::{Log, LogOptions, OnDamage, Position, verify};
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs};

const SEGMENT: &str = "log/000000001.wal";

fn options() -> LogOptions {
    LogOptions { segment_bytes: 4096, ..LogOptions::default() }
}

fn open(fs: &MemFs) -> Log<MemFs> {
    Log::open(fs.clone(), "log", options()).unwrap()
}

/// Returns the position of the last record.
fn closed_log(fs: &MemFs) -> Position {
    let log = open(fs);
    let last = (1..=3).map(|index| log.append(b"payment", index).unwrap()).max().unwrap();
    log.close().unwrap();
    last
}

fn overwrite(fs: &MemFs, offset: u64, bytes: &[u8]) {
    fs.open(SEGMENT, OpenMode::ReadWrite).unwrap().write_at(bytes, offset).unwrap();
}

fn is_damaged(fs: &MemFs) -> bool {
    verify(fs.clone(), "log", ".wal").unwrap().is_damaged()
}

#[test]
fn damage_to_the_last_record_is_refused_until_it_is_cut_on_request() {
    for (offset, damage) in [(9, &b"x"[..]), (4, &[0xff; 4]), (0, &[0; 24])] {
        let fs = MemFs::new();
        let last = closed_log(&fs);
        // Neither an open without writes nor a power failure takes the proof away.
        drop(open(&fs));
        let fs = fs.crash_clone(0, CrashMode::Posix, CrashImage::None);
        overwrite(&fs, last.offset + offset, damage);

        assert!(is_damaged(&fs));
        assert!(Log::open(fs.clone(), "log", options()).err().unwrap().is_corrupt());
        let cut = Log::open(fs.clone(), "log", LogOptions { on_damage: OnDamage::Cut, ..options() }).unwrap();
        assert_eq!(cut.report().cut_at, Some(last));
        drop(cut);
        assert!(!is_damaged(&fs));
    }
}

#[test]
fn a_record_after_the_close_can_still_be_torn() {
    for is_counted_early in [false, true] {
        let fs = MemFs::new();
        closed_log(&fs);
        let torn = open(&fs).append(b"payment", 4).unwrap();
        overwrite(&fs, torn.offset + 9, b"x");
        if is_counted_early {
            // As the original walfs does.
            let header = SegmentHeader::decode(&fs.contents(SEGMENT).unwrap()[..HEADER_BYTES]).unwrap();
            let header = SegmentHeader { write_offset: torn.offset + 24, entry_count: 4, ..header };
            overwrite(&fs, 0, &header.to_bytes());
        }
        assert!(!is_damaged(&fs));
        assert_eq!(open(&fs).report().cut_at, Some(torn));
    }
}

#[test]
fn a_crash_at_any_step_of_a_close_or_a_later_truncation_leaves_no_damage() {
    let fs = MemFs::new();
    closed_log(&fs);
    let disk = fs.clone();
    fs.set_call_hook(Box::new(move |n, op, path| {
        let image = disk.crash_clone(n, CrashMode::Posix, CrashImage::Random);
        assert!(!is_damaged(&image), "{op} {path}");
        open(&image).close().unwrap();
    }));
    let log = open(&fs);
    log.truncate_after(1).unwrap();
    log.append(b"another", 2).unwrap();
    log.close().unwrap();
    fs.clear_call_hook();
}

#[test]
fn the_mark_keeps_its_stored_form() {
    let fs = MemFs::new();
    closed_log(&fs);
    let header = &fs.contents(SEGMENT).unwrap()[..HEADER_BYTES];
    assert_eq!(fs.contents("log/walfs.closed").unwrap(), [b"WCLS\x01\0\0\0\x01\0\0\0", header].concat());
}
