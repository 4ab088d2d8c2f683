//! Files of other formats that are named like segments: no log and no database erases them.

use nokv_core::formats::crc::crc32c;
use nokv_core::formats::walfs::{HEADER_BYTES, SegmentHeader, parse_segment_file_name, segment_file_name};
use nokv_core::vfs::{Vfs, VfsFile, join};
use nokv_core::wal::{EndState, Journal, Log, LogOptions, OnDamage, RecordLog, SegmentFile, SyncMode, dump};
use nokv_core::{Error, Result};
use nokv_harness::small_db;
use nokv_testkit::open_db;
use nokv_vfs_mem::MemFs;

fn options() -> LogOptions {
    LogOptions { segment_bytes: 4096, ..LogOptions::default() }
}

/// Writes `bytes` as segment `number`, and returns its path.
fn plant(fs: &MemFs, dir: &str, number: u32, bytes: &[u8]) -> String {
    let path = join(dir, &segment_file_name(number, ".wal"));
    fs.create_dir_all(dir).unwrap();
    fs.create(&path).unwrap().write_at(bytes, 0).unwrap();
    path
}

fn foreign_files() -> [Vec<u8>; 4] {
    let mut version_2 = SegmentHeader::new(0, 0, 0).to_bytes().to_vec();
    version_2[4] = 2;
    let crc = crc32c(&version_2[..56]);
    version_2[56..60].copy_from_slice(&crc.to_le_bytes());
    version_2.extend(b"records of a later version");
    let only_a_head = [b"text".as_slice(), &[0; 500]].concat();
    [b"\0\0\0\x07\0record".repeat(500), b"short".to_vec(), only_a_head, version_2]
}

fn zeros_then_text() -> Vec<u8> {
    [vec![0; 2 * HEADER_BYTES], b"text".repeat(100)].concat()
}

fn assert_refused<T>(opened: Result<T>, path: &str) {
    let error = opened.err().expect("the open fails");
    assert!(matches!(&error, Error::Corrupt { file, .. } if file.ends_with(path)), "{error}");
}

#[test]
fn opening_a_log_refuses_a_foreign_file_and_leaves_it() {
    for (bytes, number) in foreign_files().iter().flat_map(|bytes| [(bytes, 1), (bytes, 2), (bytes, 9)]) {
        let fs = MemFs::new();
        if number > 1 {
            Log::open(fs.clone(), "log", options()).unwrap().append(b"own", 0).unwrap();
        }
        let path = plant(&fs, "log", number, bytes);
        for on_damage in [OnDamage::Refuse, OnDamage::Cut] {
            let options = || LogOptions { on_damage, ..LogOptions::default() };
            assert_refused(Log::open(fs.clone(), "log", options()), &path);
            assert_refused(RecordLog::open(fs.clone(), "log", options()), &path);
            assert_refused(Journal::open_with(fs.clone(), "log", SyncMode::Always, options()), &path);
            assert_refused(SegmentFile::open(fs.clone(), "log", number, &options()), &path);
        }
        assert!(matches!(dump(fs.clone(), "log", ".wal").unwrap().end_state(), EndState::Damage { .. }));
        assert_eq!(&fs.contents(&path).unwrap(), bytes);
    }
}

#[test]
fn opening_a_log_accepts_a_blank_segment_and_one_with_a_damaged_header() {
    let header = SegmentHeader::new(0, 0, 0).to_bytes();
    let flipped = |at: usize| {
        let mut bytes = [header.as_slice(), &[0; 1024]].concat();
        bytes[at] ^= 1;
        bytes
    };
    for bytes in [vec![], vec![0; 1024], header[..2].to_vec(), header[..30].to_vec(), flipped(1), flipped(4)]
    {
        let fs = MemFs::new();
        let path = plant(&fs, "log", 1, &bytes);
        Log::open(fs.clone(), "log", options()).unwrap().append(b"own", 0).unwrap();
        assert!(fs.contents(&format!("{path}.damaged")).is_err());
    }
}

#[test]
fn opening_a_log_copies_a_file_that_starts_with_zeros_and_replaces_no_copy() {
    let fs = MemFs::new();
    let path = plant(&fs, "log", 1, &zeros_then_text());
    fs.create(&format!("{path}.damaged")).unwrap().write_at(b"earlier", 0).unwrap();
    Log::open(fs.clone(), "log", options()).unwrap().append(b"own", 0).unwrap();
    assert_eq!(fs.contents(&format!("{path}.damaged")).unwrap(), b"earlier");
    assert_eq!(fs.contents(&format!("{path}.damaged.1")).unwrap(), zeros_then_text());
}

/// A closed database with one key.
fn database() -> MemFs {
    let fs = MemFs::new();
    let db = open_db(fs.clone(), small_db::options("db")).unwrap();
    db.set(b"key", b"value").unwrap();
    db.close().unwrap();
    fs
}

#[test]
fn opening_a_database_refuses_a_foreign_file_in_its_log_and_leaves_it() {
    for bytes in foreign_files() {
        let fs = database();
        let path = plant(&fs, "db/wal", 99, &bytes);
        assert_refused(open_db(fs.clone(), small_db::options("db")), &path);
        assert_eq!(fs.contents(&path).unwrap(), bytes);
    }
}

#[test]
fn opening_a_database_copies_a_file_that_starts_with_zeros() {
    let fs = database();
    let entries = fs.list("db/wal").unwrap();
    let last = entries.iter().filter_map(|entry| parse_segment_file_name(&entry.name, ".wal")).max().unwrap();
    let path = plant(&fs, "db/wal", last + 1, &zeros_then_text());
    let db = open_db(fs.clone(), small_db::options("db")).unwrap();
    assert!(db.get(b"key").unwrap().is_some());
    assert_eq!(fs.contents(&format!("{path}.damaged")).unwrap(), zeros_then_text());
}
