//! The way out of a disk that another program has filled, at the smallest sizes, and what it costs. Each
//! function returns its number of cases, and panics if one fails.

use std::sync::Arc;

use nokv_core::engine::Stall;
use nokv_core::vfs::Vfs;
use nokv_db::{Compression, ManualClock, Options};
use nokv_testkit::{Rng, TestDb, open_db};
use nokv_vfs_mem::{FaultFs, MemFs};

const MIB: u64 = 1 << 20;

/// A database of rows with default options. Its clock stands still, so only writers cause background work.
struct Rows {
    fs: FaultFs<MemFs>,
    db: TestDb,
    count: u64,
    value_bytes: usize,
}

fn key(n: u64) -> String {
    format!("key{:08}", n * 7919 % 1_000_003)
}

fn open(fs: &FaultFs<MemFs>) -> TestDb {
    let options = Options {
        background_threads: false,
        compression: Compression::None,
        seed: Some(1),
        clock: Some(Arc::new(ManualClock::new(1_000_000))),
        ..Options::new("db")
    };
    open_db(fs.clone(), options).expect("open")
}

impl Rows {
    /// Writes `count` rows, or as many as the disk takes.
    fn new(disk_bytes: u64, count: u64, value_bytes: usize) -> Self {
        let fs = FaultFs::new(MemFs::new());
        fs.inner().set_capacity(disk_bytes);
        let mut rows = Self { db: open(&fs), fs, count: 0, value_bytes };
        while rows.count < count && rows.add() {}
        rows
    }

    /// Returns false if the disk is full.
    fn add(&mut self) -> bool {
        let added = self.db.set(key(self.count), vec![7; self.value_bytes]);
        assert!(added.as_ref().err().is_none_or(|error| error.is_no_space()), "{added:?}");
        self.count += u64::from(added.is_ok());
        added.is_ok()
    }

    fn close_and_fill_disk(self) -> Self {
        self.db.close().expect("close");
        let disk = self.fs.inner().clone();
        self.reopen_on_full(disk)
    }

    fn kill_and_fill_disk(self) -> Self {
        let disk = self.fs.inner().kill_clone();
        self.reopen_on_full(disk)
    }

    fn reopen_on_full(self, disk: MemFs) -> Self {
        disk.set_capacity(disk.used());
        let fs = FaultFs::new(disk);
        Self { db: open(&fs), fs, ..self }
    }

    fn random_half(&self) -> Vec<u64> {
        let (mut half, mut rng) = (Vec::from_iter(0..self.count), Rng::new(1));
        half.sort_by_cached_key(|_| rng.below(u64::MAX));
        half.truncate(half.len().div_ceil(2));
        half
    }

    fn delete(&self, n: u64) {
        self.db.del(key(n)).unwrap_or_else(|error| panic!("a delete among {} rows: {error}", self.count));
    }

    fn assert_half_is_enough(mut self) {
        let half = self.random_half();
        half.iter().for_each(|n| self.delete(*n));
        for n in 0..=half.len() / 4 {
            assert!(self.add(), "write {n} is refused after {} deletes", half.len());
        }
    }

    fn table_sizes(&self) -> Vec<u64> {
        self.fs.list("db/tables").expect("list").iter().map(|file| file.size).collect()
    }

    fn flushes(&self) -> u64 {
        self.db.engine().stats().counters.flushes
    }
}

/// A closed database of any size is writable after half of its rows are deleted.
pub fn small_databases() -> u64 {
    let sizes = [0, 3, 70, 340, 850, 3000];
    for count in sizes {
        Rows::new(64 * MIB, count, 300).close_and_fill_disk().assert_half_is_enough();
    }
    sizes.len() as u64
}

/// So is one that was killed before it had a pause.
pub fn killed_at_once() -> u64 {
    let sizes = [0, 1, 70, 340];
    for count in sizes {
        Rows::new(64 * MIB, count, 300).kill_and_fill_disk().assert_half_is_enough();
    }
    sizes.len() as u64
}

/// Single deletes cause no flush and no search of the tables, even if they wait for reviews as a server's do.
pub fn single_deletes() -> u64 {
    const DELETES: usize = 500;
    let rows = Rows::new(16 * MIB, u64::MAX, 400);
    let (read_before, flushes_before) = (rows.fs.bytes_read(), rows.flushes());
    for n in &rows.random_half()[..DELETES] {
        while rows.db.engine().stall_after_flushes() == Stall::Stop {
            rows.db.run_background_work().expect("background work");
        }
        rows.delete(*n);
    }

    let (read, flushes) = (rows.fs.bytes_read() - read_before, rows.flushes() - flushes_before);
    let stored: u64 = rows.table_sizes().iter().sum();
    assert!(read < 2 * stored && flushes <= 2, "{read} bytes read of {stored}, and {flushes} flushes");
    DELETES as u64
}

/// Refused writes between the deletes search the tables once for each flush.
pub fn refusals_between_deletes() -> u64 {
    let mut rows = Rows::new(16 * MIB, u64::MAX, 400);
    let disk = rows.fs.inner();
    disk.set_capacity(disk.used());
    let (read_before, flushes_before) = (rows.fs.bytes_read(), rows.flushes());
    let mut refusals = 0;
    for n in &rows.random_half()[..100] {
        rows.delete(*n);
        refusals += u64::from(!rows.add());
    }

    let (read, flushes) = (rows.fs.bytes_read() - read_before, rows.flushes() - flushes_before);
    let stored: u64 = rows.table_sizes().iter().sum();
    assert!(read < (flushes + 1) * stored, "{read} bytes read of {stored}, and {flushes} flushes");
    refusals
}

/// Each flush of two deletes leaves a table of one block. Those must not pile up.
pub fn tiny_tables() -> u64 {
    let sizes = [(130, 200), (300, 300), (1000, 1)];
    for (count, value_bytes) in sizes {
        let mut rows = Rows::new(64 * MIB, count, value_bytes).close_and_fill_disk();
        while rows.add() {}
        for two in rows.random_half().chunks(2) {
            two.iter().for_each(|n| rows.delete(*n));
            rows.db.flush().and_then(|()| rows.db.run_background_work()).expect("flush");
            let sizes = rows.table_sizes();
            let tiny = sizes.iter().filter(|bytes| **bytes < 1024).count();
            assert!(tiny < 2, "tables of {sizes:?} bytes");
        }
        assert!(rows.add());
    }
    sizes.len() as u64
}
