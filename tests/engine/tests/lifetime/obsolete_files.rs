//! Merges on a small disk, while the files that they make obsolete cannot be deleted yet.

use nokv_core::engine::Work;
use nokv_core::vfs::Vfs;
use nokv_db::{CfId, Error, Options, Result, WriteBatch};
use nokv_testkit::{Rng, TestDb, open_db, sampled};
use nokv_vfs_mem::MemFs;

const DISK_BYTES: u64 = 16 << 20;
/// With [`VALUE_BYTES`], a quarter of the disk.
const KEYS: u64 = 1400;
const VALUE_BYTES: usize = 3000;
/// The part of the reserve that no step may use.
const OPEN_BYTES: u64 = 1 << 20;
/// So many writes fill the disk several times.
const WRITES_MAX: u64 = 20_000;

fn values_in_tables() -> Options {
    Options { background_threads: false, ..Options::new("db") }
}

fn separated_values() -> Options {
    Options { value_threshold_bytes: 1024, ..values_in_tables() }
}

struct Overwrites {
    fs: MemFs,
    db: TestDb,
    writes: u64,
}

impl Overwrites {
    fn after(writes: u64, options: Options) -> Self {
        let fs = MemFs::new();
        fs.set_capacity(DISK_BYTES);
        let db = open_db(fs.clone(), options).unwrap();
        let mut overwrites = Self { fs, db, writes: 0 };
        overwrites.write_many(writes).unwrap();
        overwrites
    }

    /// Runs only the background work that the writes need, so that a backlog builds up.
    fn write_many(&mut self, count: u64) -> Result<()> {
        for _ in 0..count {
            let mut batch = WriteBatch::new();
            let key = (self.writes * 7919 % KEYS).to_be_bytes();
            batch.put(CfId::DEFAULT, key, Rng::new(self.writes).bytes(VALUE_BYTES))?;
            self.db.engine().write_unsynced(&batch)?;
            self.writes += 1;
        }
        Ok(())
    }

    /// Writes, and works off the backlog after each `burst`, until a write fails. Returns its error, and
    /// asserts that the merges have left the reserve.
    fn write_until_error(&mut self, burst: u64) -> Error {
        for _ in 0..WRITES_MAX / burst {
            let written = self.write_many(burst);
            self.db.engine().run_all_work().unwrap();
            if let Err(error) = written {
                let free_bytes = DISK_BYTES - self.fs.used() + self.fs.size("db/RESERVE").unwrap();
                assert!(free_bytes >= OPEN_BYTES, "{free_bytes} bytes are free after {} writes", self.writes);
                return error;
            }
        }
        panic!("the disk has not filled");
    }

    fn assert_no_step_failed_and_writes_resume(&mut self) {
        assert_eq!(self.db.stats().engine.counters["background_errors"], 0);
        self.write_many(KEYS).unwrap();
    }
}

/// The writes before the deletions stop, and those between two runs of the background work.
fn schedules() -> impl Iterator<Item = (u64, u64)> {
    let starts = (2000..4000).step_by(sampled(1000, 200));
    starts.flat_map(|start| [50, 170, 900].map(|burst| (start, burst)))
}

#[test]
fn writers_wait_and_no_step_runs_out_of_space_while_a_removal_is_slow() {
    for (start, burst) in schedules() {
        let mut overwrites = Overwrites::after(start, values_in_tables());
        let removal = loop {
            match overwrites.db.engine().next_work(false) {
                Some(Work::RemoveRetired) => break Work::RemoveRetired,
                Some(work) => overwrites.db.engine().run_work(work).unwrap(),
                None => overwrites.write_many(1).unwrap(),
            }
        };

        let error = overwrites.write_until_error(burst);
        assert!(matches!(error, Error::Busy(_)), "{start} writes, bursts of {burst}: {error}");

        overwrites.db.engine().run_work(removal).unwrap();
        overwrites.assert_no_step_failed_and_writes_resume();
    }
}

#[test]
fn no_step_runs_out_of_space_while_iterators_keep_two_generations_of_tables() {
    let with_options = |schedule| [(schedule, values_in_tables()), (schedule, separated_values())];
    for ((start, burst), options) in schedules().flat_map(with_options) {
        let mut overwrites = Overwrites::after(start, options);
        let db = overwrites.db.clone();
        let first = db.iter(Default::default()).unwrap();
        overwrites.write_many(KEYS).unwrap();
        let second = db.iter(Default::default()).unwrap();

        let error = overwrites.write_until_error(burst);
        assert!(error.is_no_space(), "{start} writes, bursts of {burst}: {error}");

        drop((first, second));
        overwrites.assert_no_step_failed_and_writes_resume();
    }
}

#[test]
fn deletes_of_newer_data_make_room_while_an_iterator_keeps_the_older_tables() {
    let mut overwrites = Overwrites::after(KEYS, values_in_tables());
    let db = overwrites.db.clone();
    db.compact().unwrap();
    let _iterator = db.iter(Default::default()).unwrap();
    overwrites.write_many(KEYS / 20).unwrap();
    db.compact().unwrap();

    let newer_key = |n: u64| (KEYS + n).to_be_bytes();
    let set_newer = |n: u64| db.set(newer_key(n), Rng::new(n).bytes(VALUE_BYTES));
    let stored = (0..WRITES_MAX).find(|n| set_newer(*n).is_err()).unwrap();
    (0..stored).for_each(|n| db.del(newer_key(n)).unwrap());
    (0..stored / 2).for_each(|n| set_newer(n).unwrap());
}
