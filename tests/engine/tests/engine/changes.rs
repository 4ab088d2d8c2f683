//! `changes_since` reads only the part of the WAL that it returns.

use nokv_db::{Options, Seq};
use nokv_testkit::open_db;
use nokv_vfs_mem::{CrashImage, CrashMode, FaultFs, MemFs};

#[test]
fn changes_since_reads_about_the_gap_also_after_recovery() {
    let options = Options { background_threads: false, ..Options::new("db") };
    let disk = MemFs::new();
    let fs = FaultFs::new(disk.clone());
    let db = open_db(fs.clone(), options.clone()).unwrap();
    (1..=3000u64).for_each(|seq| db.set(&seq.to_be_bytes(), &[1; 3000]).unwrap());
    db.sync().unwrap();
    let crashed = FaultFs::new(disk.crash_clone(1, CrashMode::Posix, CrashImage::None));
    for (db, fs) in [(db, fs), (open_db(crashed.clone(), options).unwrap(), crashed)] {
        for gap in (0..50).chain([1500, 3000]) {
            let before = fs.bytes_read();
            let changes = db.changes_since(Seq(3000 - gap)).unwrap();
            assert!(changes.iter().map(|(seq, _)| seq.0).eq(3001 - gap..=3000));
            assert!(fs.bytes_read() - before <= gap * 3200 + (68 << 10), "a gap of {gap}");
        }
    }
}
