//! A bulk load, small commits, reads and removals on one database: the kinds of rows that redb's README
//! compares.
//!
//! Keys have 24 random bytes and values 150. Each phase includes the background work that it causes.

use std::ops::Range;
use std::path::PathBuf;
use std::time::Instant;

use clap::Parser;
use nokv_bench::engines::{self, Config, Transactional};
use nokv_bench::process::{Memory, Usage, disk_bytes};
use nokv_core::splitmix::{mix, nth};

const VALUE_BYTES: usize = 150;

#[derive(Parser)]
struct Args {
    /// nokv-art, rocksdb, fjall, redb or lmdb
    engine: String,
    /// Rows of the bulk load
    #[arg(long, default_value_t = 5_000_000)]
    rows: u64,
    /// Cache in MiB
    #[arg(long, default_value_t = 2048)]
    cache: usize,
    /// Where to make the database's directory
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
}

fn random(seed: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    for (chunk, n) in bytes.chunks_mut(8).zip(0..) {
        chunk.copy_from_slice(&nth(mix(seed), n).to_le_bytes()[..chunk.len()]);
    }
    bytes
}

fn key(row: u64) -> Vec<u8> {
    random(row, 24)
}

fn insert(db: &dyn Transactional, rows: Range<u64>, per_commit: u64, sync: bool) {
    for first in rows.step_by(per_commit as usize) {
        db.commit(
            &mut (first..first + per_commit).map(|row| (key(row), Some(random(!row, VALUE_BYTES)))),
            sync,
        );
    }
}

fn phase(db: &dyn Transactional, name: &str, work: impl FnOnce()) {
    let (started, before) = (Instant::now(), Usage::now());
    work();
    let ms = started.elapsed().as_millis();
    db.settle();
    println!("{name:44} {ms:7} ms {:7.0} ms of CPU", Usage::now().since(&before).cpu_seconds * 1e3);
}

fn run_phases(db: &dyn Transactional, rows: u64) {
    phase(db, "bulk load in one transaction", || insert(db, 0..rows, rows, true));
    Memory::now().peak.inspect(|peak| println!("{:44} {:7} MiB", "peak memory", peak >> 20));
    let mut total = rows;
    for (name, count, per_commit, sync) in [
        ("1,000 synced writes", 1000, 1, true),
        ("100 synced batches of 1,000", 100_000, 1000, true),
        ("50,000 unsynced writes", 50_000, 1, false),
    ] {
        phase(db, name, || insert(db, total..total + count, per_commit, sync));
        total += count;
    }
    phase(db, "count the keys", || assert_eq!(db.count(), total));
    let read = |seed, reads: u64, count| {
        let bytes = db.read_all(&mut (0..reads).map(|n| key(nth(seed, n) % rows)), count);
        assert!(bytes >= reads as usize * VALUE_BYTES, "a key is missing");
    };
    phase(db, "1,000,000 random reads", || read(1, 1_000_000, 1));
    phase(db, "500,000 scans of 10 keys", || read(2, 500_000, 10));
    for threads in [4, 32] {
        phase(db, &format!("1,000,000 random reads on {threads} threads"), || {
            std::thread::scope(|scope| {
                (0..threads).for_each(|n| _ = scope.spawn(move || read(threads + n, 1_000_000 / threads, 1)))
            });
        });
    }
    phase(db, "remove half in one transaction", || {
        db.commit(&mut (0..total / 2).map(|row| (key(row), None)), true)
    });
    assert_eq!(db.count(), total - total / 2);
}

/// Work in key order, each kind in one transaction.
fn run_ordered_phases(db: &dyn Transactional, rows: u64) {
    let last = |row: u64| [&[0xff; 16][..], &row.to_be_bytes()].concat();
    phase(db, "sorted inserts", || {
        db.commit(&mut (0..rows / 5).map(|row| (last(row), Some(random(row, VALUE_BYTES)))), true)
    });
    if db.pop(false, 0).is_none() {
        return;
    }
    phase(db, "scan all, and delete half", || db.retain(&[], |key| key[23] % 2 == 0).expect("it has both"));
    phase(db, "scan a range, and delete half", || {
        db.retain(&[0x80], |key| key[23] % 4 == 0).expect("it has both")
    });
    for (name, is_last) in
        [("take the first row again and again", false), ("the same with the last row", true)]
    {
        let before = db.count();
        phase(db, name, || db.pop(is_last, rows / 10).expect("it has that"));
        assert_eq!(db.count(), before - rows / 10);
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args = Args::parse();
    let dir = tempfile::tempdir_in(&args.dir)?;
    let config = Config {
        dir: dir.path().into(),
        cache_bytes: args.cache << 20,
        sync: false,
        data_bytes_max: args.rows * 400,
        nokv_toml: String::new(),
    };
    let mut engine = engines::open(&args.engine, &config)?;
    let db = engine.transactional().ok_or("this engine has no transactions here")?;
    run_phases(db, args.rows);
    let size = |name| println!("{name:44} {:7} MiB", disk_bytes(dir.path()) >> 20);
    size("size");
    db.compact();
    db.settle();
    size("size after compaction");
    run_ordered_phases(db, args.rows);
    if db.delete_ranges(&mut std::iter::empty()) {
        let mut ranges = (0..100_000).map(key).map(|key| [key[..16].to_vec(), key]);
        phase(db, "100,000 range deletes in a batch, and a scan", || {
            db.delete_ranges(&mut ranges);
            db.scan(&[0], 1, &mut |_, _| {});
        });
    }
    Ok(())
}
