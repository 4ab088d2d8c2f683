//! Bulk writers send their bytes to the disk as they go, and report a failure of that.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_core::vfs::IoErrorKind;
use nokv_db::{CfId, Compression, Options, Result};
use nokv_testkit::{TestDb, open_db};
use nokv_vfs_mem::{CrashImage, CrashMode, FaultFs, MemFs, Op, Rule};

const DATA_BYTES: usize = 4 << 20;

fn options() -> Options {
    Options {
        background_threads: false,
        compression: Compression::None,
        value_log_bucket_count: 1,
        value_log_hot_bucket_count: 0,
        ..Options::new("db")
    }
}

/// Writes [`DATA_BYTES`] into files whose path contains `path`, in a database with values of `value_bytes`.
struct BulkWriter {
    path: &'static str,
    value_bytes: usize,
    run: fn(&TestDb) -> Result<()>,
}

const WRITERS: [BulkWriter; 5] = [
    BulkWriter { path: "db/tables", value_bytes: 1000, run: TestDb::flush },
    BulkWriter { path: "db/vlog", value_bytes: 3000, run: TestDb::flush },
    BulkWriter { path: "db/vlog", value_bytes: 8000, run: |db| fill(db, 8000) },
    BulkWriter {
        path: "db/vlog",
        value_bytes: 8000,
        run: |db| db.set(0usize.to_be_bytes(), [7; 8000]).and_then(|()| db.compact()),
    },
    BulkWriter { path: "copy/vlog", value_bytes: 8000, run: |db| db.checkpoint("copy").map(drop) },
];

fn fill(db: &TestDb, value_bytes: usize) -> Result<()> {
    for n in 0..DATA_BYTES / value_bytes {
        db.set(n.to_be_bytes(), vec![7; value_bytes])?;
        // As the background job does.
        db.engine().write_back_values()?;
    }
    db.sync().map(drop)
}

fn filled(writer: &BulkWriter) -> (FaultFs<MemFs>, TestDb) {
    let fs = FaultFs::new(MemFs::new());
    fs.add_rule(Rule::new(Op::Link, IoErrorKind::Unsupported).sticky());
    let db = open_db(fs.clone(), options()).unwrap();
    db.engine().separate_at_flush(CfId::DEFAULT, 2000);
    fill(&db, writer.value_bytes).unwrap();
    (fs, db)
}

#[test]
fn bulk_writers_write_back_twice_for_each_megabyte() {
    for (n, writer) in WRITERS.into_iter().enumerate() {
        let (fs, db) = filled(&writer);
        let calls = Arc::new(AtomicU64::new(0));
        let counted = calls.clone();
        fs.observe(move |op, path| {
            if op == Op::WriteBack && path.contains(writer.path) {
                counted.fetch_add(1, Ordering::Relaxed);
            }
        });
        (writer.run)(&db).unwrap();
        assert!((5..=9).contains(&calls.load(Ordering::Relaxed)), "writer {n}: {calls:?}");
    }
}

#[test]
fn failed_write_back_is_reported_and_loses_no_synced_write() {
    for (n, writer) in WRITERS.iter().enumerate() {
        for kind in [IoErrorKind::Other, IoErrorKind::NoSpace] {
            let (fs, db) = filled(writer);
            fs.add_rule(Rule::new(Op::WriteBack, kind).path(writer.path).skip(1));
            assert!((writer.run)(&db).is_err(), "writer {n}, {kind:?}");
            // A segment also holds the values of other writers, whose sync must not succeed now.
            assert!(writer.path != "db/vlog" || db.sync().is_err(), "writer {n}, {kind:?}");
            let db =
                open_db(fs.inner().crash_clone(1, CrashMode::Posix, CrashImage::None), options()).unwrap();
            for key in 0..DATA_BYTES / writer.value_bytes {
                assert_eq!(db.get(key.to_be_bytes()).unwrap().unwrap(), vec![7; writer.value_bytes]);
            }
        }
    }
}
