//! A database with tiny memtables and caches, a simulated clock and a disk that counts.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_db::{CfId, ManualClock, Options, WriteBatch, WriteOptions};
use nokv_testkit::{Rng, TestDb, open_db};
use nokv_vfs_mem::{FaultFs, MemFs, Op};

use crate::key;

pub const VALUE_BYTES: u64 = 400;
pub const MEMTABLE_BYTES: u64 = 64 << 10;
pub const TABLE_BYTES: u64 = 64 << 10;
const START_MS: u64 = 1_000_000;
const TTL_MS: u64 = 3_600_000;

pub struct Fixture {
    pub db: TestDb,
    pub fs: FaultFs<MemFs>,
    /// The number of keys that a load writes.
    pub keys: u64,
    /// The family of the data, and a later one.
    pub data: CfId,
    pub other: CfId,
    clock: Arc<ManualClock>,
    rng: Rng,
}

fn open(fs: &FaultFs<MemFs>, clock: &Arc<ManualClock>) -> TestDb {
    let options = Options {
        background_threads: false,
        seed: Some(1),
        clock: Some(clock.clone()),
        mem_table_bytes: MEMTABLE_BYTES as usize,
        wal_segment_bytes: 256 << 10,
        value_log_segment_bytes: 2 << 20,
        value_log_bucket_count: 1,
        table_bytes: TABLE_BYTES,
        level_base_bytes: 2 * TABLE_BYTES,
        block_bytes: 256,
        block_cache_bytes: 256 << 10,
        bloom_cache_bytes: 4 << 10,
        manifest_rewrite_threshold_bytes: 0,
        ..Options::new("db")
    };
    open_db(fs.clone(), options).unwrap()
}

impl Fixture {
    pub fn new(keys: u64) -> Self {
        let (fs, clock) = (FaultFs::new(MemFs::new()), Arc::new(ManualClock::new(START_MS)));
        let db = open(&fs, &clock);
        let (data, other) = (db.create_cf("data").unwrap(), db.create_cf("other").unwrap());
        Self { db, fs, keys, data, other, clock, rng: Rng::new(1) }
    }

    /// `count` of the keys, spread evenly.
    pub fn spread(&self, count: u64) -> impl Iterator<Item = u64> + use<> {
        (0..self.keys).step_by((self.keys / count) as usize)
    }

    /// All keys, out of order.
    pub fn scattered(&self) -> impl Iterator<Item = u64> + use<> {
        let keys = self.keys;
        (0..keys).map(move |n| n * 2_654_435_761 % keys)
    }

    /// Writes incompressible values. Those whose number `expires` last until [`Fixture::expire`].
    pub fn put(&mut self, keys: impl Iterator<Item = u64>, bytes: u64, expires: fn(u64) -> bool) {
        for n in keys {
            let value = self.rng.bytes(bytes as usize / 8 * 8);
            let mut batch = WriteBatch::new();
            let expires_at = if expires(n) { START_MS + TTL_MS } else { 0 };
            batch.put_expiring(self.data, key(n), &value, expires_at).unwrap();
            self.db.write(batch, &WriteOptions::default()).unwrap();
            self.keep_up();
        }
    }

    pub fn delete(&self, keys: impl Iterator<Item = u64>) {
        for n in keys {
            self.db.del_cf(self.data, key(n)).unwrap();
            self.keep_up();
        }
    }

    pub fn delete_range(&self, from: u64, to: u64) {
        let mut batch = WriteBatch::new();
        batch.del_range(self.data, key(from)..key(to)).unwrap();
        self.db.write(batch, &WriteOptions::default()).unwrap();
    }

    fn keep_up(&self) {
        if self.db.engine().has_flush_work() {
            self.db.run_background_work().unwrap();
        }
    }

    pub fn expire(&self) {
        self.clock.advance_ms(TTL_MS);
    }

    /// Lets two minutes pass, and ends all background work.
    pub fn settle(&self) {
        for _ in 0..4 {
            self.clock.advance_ms(30_000);
            self.db.run_background_work().unwrap();
        }
        // The engine counts a pause in idle checks, and waits for at most 600 before it starts the work of a
        // quiet database.
        for _ in 0..610 {
            self.db.engine().look_when_idle();
            self.db.run_background_work().unwrap();
        }
    }

    /// Kills the process and opens the database again. The disk's counts restart.
    pub fn crash(&mut self) {
        self.fs = FaultFs::new(self.fs.inner().kill_clone());
        self.db = open(&self.fs, &self.clock);
    }

    /// The disk's use without the reserve file, most of which a short disk gets back.
    pub fn used_without_reserve(&self) -> u64 {
        self.fs.inner().used() - nokv_db::Vfs::size(self.fs.inner(), "db/RESERVE").unwrap()
    }

    /// The size of the tables and the value log.
    pub fn stored_bytes(&self) -> u64 {
        let space = self.db.stats().engine.space;
        space.table_bytes + space.value_log_bytes
    }

    /// Tracks the most that the disk's use grows between two deletions of a file.
    pub fn track_spare_disk(&self) -> Arc<AtomicU64> {
        let (most, disk) = (Arc::new(AtomicU64::new(0)), self.fs.inner().clone());
        let (result, before) = (most.clone(), AtomicU64::new(disk.used()));
        self.fs.observe(move |op, _| {
            if op == Op::Unlink {
                let used = disk.used();
                most.fetch_max(used.saturating_sub(before.swap(used, Ordering::Relaxed)), Ordering::Relaxed);
            }
        });
        result
    }
}
