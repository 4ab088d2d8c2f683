//! The three ways to run the engine, with equal options: the default sizes divided by 1,024, and the smallest
//! WAL segments.

use std::sync::Arc;

use nokv_core::engine::Environment;
use nokv_db::{CfId, Compression, ManualClock, Options, Result, WriteBatch, WriteOptions};
use nokv_testkit::{AnyFs, TestDb, TestEngine, open_db, open_engine};
use nokv_vfs_mem::MemFs;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Host {
    /// The engine alone, with the loop of the manual.
    Bare,
    /// `Db` without background threads.
    Inline,
    Threads,
}

pub const HOSTS: [Host; 3] = [Host::Bare, Host::Inline, Host::Threads];

pub enum Handle {
    Bare(Arc<TestEngine>),
    Db(TestDb),
}

impl Host {
    pub fn open(self, fs: AnyFs, dir: &str, clock: &Arc<ManualClock>, separates: bool) -> Handle {
        let options = Options {
            mem_table_bytes: 64 << 10,
            wal_segment_bytes: 256 << 10,
            value_log_segment_bytes: 256 << 10,
            value_threshold_bytes: if separates { 4 << 10 } else { 0 },
            table_bytes: 64 << 10,
            level_base_bytes: 128 << 10,
            compression: Compression::None,
            block_cache_bytes: 256 << 10,
            manifest_rewrite_threshold_bytes: 128 << 10,
            ..Options::new(dir)
        };
        let handle = self.open_with(fs, clock, options);
        if separates {
            handle.engine().separate_at_flush(CfId::DEFAULT, 512);
        }
        handle
    }

    pub fn open_with(self, fs: AnyFs, clock: &Arc<ManualClock>, options: Options) -> Handle {
        let options = Options {
            background_threads: self == Self::Threads,
            num_compactors: 2,
            seed: Some(1),
            clock: Some(clock.clone()),
            ..options
        };
        match self {
            Self::Bare => {
                let db = open_db(MemFs::new(), options).unwrap();
                let (dir, options) = (db.engine().dir(), db.engine().options().clone());
                Handle::Bare(open_engine(fs, dir, options, Environment::new(clock.clone())).unwrap())
            }
            Self::Inline | Self::Threads => Handle::Db(open_db(fs, options).unwrap()),
        }
    }
}

impl Handle {
    pub fn engine(&self) -> &TestEngine {
        match self {
            Self::Bare(engine) => engine,
            Self::Db(db) => db.engine(),
        }
    }

    pub fn db(&self) -> &TestDb {
        let Self::Db(db) = self else { panic!("the bare engine has no `Db`") };
        db
    }

    pub fn write(&self, batch: WriteBatch) -> Result<()> {
        match self {
            Self::Bare(engine) => engine.write_unsynced(&batch).map(drop),
            Self::Db(db) => db.write(batch, &WriteOptions::default()).map(drop),
        }
    }

    /// What the host does when it has time.
    pub fn maintain(&self) -> Result<()> {
        match self {
            Self::Bare(_) => self.run_steps(usize::MAX),
            // Their timer would make this check only after a second of real time.
            Self::Db(db) if db.options().background_threads => {
                self.wait_for_threads().map(|()| db.engine().look_when_idle())
            }
            Self::Db(db) => db.run_background_work(),
        }
    }

    /// Runs up to `count` steps of background work.
    pub fn run_steps(&self, count: usize) -> Result<()> {
        let engine = self.engine();
        std::iter::from_fn(|| engine.next_work(false)).take(count).try_for_each(|work| engine.run_work(work))
    }

    /// Waits until the threads, if any, have done the work that is due.
    pub fn wait_for_threads(&self) -> Result<()> {
        let Self::Db(db) = self else { return Ok(()) };
        if db.options().background_threads {
            let _full_speed = db.engine().full_speed();
            db.wait_idle()?;
            while db.engine().is_collection_due() || db.engine().has_collections() {
                std::thread::sleep(std::time::Duration::from_micros(200));
            }
        }
        Ok(())
    }

    pub fn close(self) -> Result<()> {
        match self {
            Self::Bare(engine) => engine.close(),
            Self::Db(db) => db.close(),
        }
    }
}
