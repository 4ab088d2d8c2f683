//! One database's life on a simulated disk and clock. Sizes are the defaults divided by 1,024, and WAL segments the smallest.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_db::{CfId, ManualClock, Options, Result, Seq, WriteBatch, WriteOptions};
use nokv_testkit::{Rng, TestDb, open_db};
use nokv_vfs_mem::{FaultFs, MemFs};

/// The data turns over this often before the measurement, and again during it.
const TURNOVERS: u64 = 2;
/// Background work gets its turn after this many writes.
const WRITES_PER_SECOND: u64 = 32;

/// What an application stores.
#[derive(Debug, Clone, Copy)]
pub enum Mix {
    /// Values that a flush separates.
    Strings,
    /// Values that are separated when they are written.
    Pages,
    /// Values of 100 bytes to 6 KB, whose size changes with each write.
    Sizes,
    /// Strings, of which nine writes in ten go to a tenth.
    Skewed,
    /// Strings, of which every other one expires after half a turnover.
    Expiring,
    /// One key in this many is a string. The others have short values that never change.
    FewStrings(u64),
}

#[derive(Debug, Clone, Copy)]
pub struct Plan {
    pub mix: Mix,
    /// The size of the live values.
    pub data_bytes: u64,
    pub separates: bool,
    /// The share of the disk that the live values take; `None` for an unbounded disk.
    pub disk_percent: Option<u64>,
    /// A backup follows the log, and reads it once in each turnover.
    pub has_follower: bool,
    pub has_threads: bool,
}

/// What the owner sees in the last part of a life.
#[derive(Debug)]
pub struct Costs {
    /// Bytes written for each byte of a value, with the WAL.
    pub written: f64,
    /// The mean use of the disk for each live byte.
    pub space: f64,
    /// The highest use, also within a step of background work.
    pub peak: f64,
}

impl Plan {
    pub const fn new(mix: Mix, data_bytes: u64) -> Self {
        Self { mix, data_bytes, separates: true, disk_percent: None, has_follower: false, has_threads: false }
    }

    /// Loads the data and turns it over, with a crash in each turnover. No write may be refused or lost.
    pub fn live(self) -> Costs {
        let mut life = Life::loaded(self);
        life.turn_over();
        let costs = life.turn_over();
        life.assert_whole();
        life.assert_silent_when_idle();
        println!("{self:?}: {costs:.2?}");
        costs
    }

    pub fn keys(self) -> u64 {
        self.data_bytes
            / match self.mix {
                Mix::Pages => 8000,
                Mix::Sizes => 2000,
                Mix::FewStrings(one_in) => 400 + 600 / one_in,
                _ => 1000,
            }
    }
}

pub struct Life {
    pub db: TestDb,
    pub fs: FaultFs<MemFs>,
    plan: Plan,
    clock: Arc<ManualClock>,
    rng: Rng,
    noise: Vec<u8>,
    /// For each key, its value's place in `noise` and its expiry time.
    model: Vec<(std::ops::Range<usize>, u64)>,
    writes: u64,
    followed: Seq,
    written_before_crash: u64,
}

pub fn key(n: u64) -> Vec<u8> {
    format!("key{n:09}").into_bytes()
}

fn open(fs: &FaultFs<MemFs>, clock: &Arc<ManualClock>, plan: Plan) -> TestDb {
    let options = Options {
        background_threads: plan.has_threads,
        num_compactors: 2,
        seed: Some(1),
        clock: Some(clock.clone()),
        mem_table_bytes: 64 << 10,
        wal_segment_bytes: 256 << 10,
        value_log_segment_bytes: 256 << 10,
        value_threshold_bytes: if plan.separates { 4 << 10 } else { 0 },
        table_bytes: 64 << 10,
        level_base_bytes: 128 << 10,
        compression: nokv_db::Compression::None,
        block_cache_bytes: 256 << 10,
        manifest_rewrite_threshold_bytes: 128 << 10,
        ..Options::new("db")
    };
    let db = open_db(fs.clone(), options).unwrap();
    if plan.separates {
        db.engine().separate_at_flush(CfId::DEFAULT, 512);
    }
    if plan.has_follower {
        db.engine().retain_changes(db.published_seq(), u64::MAX);
    }
    db
}

impl Life {
    pub fn loaded(plan: Plan) -> Self {
        let (fs, clock) = (FaultFs::new(MemFs::new()), Arc::new(ManualClock::new(1_000_000)));
        if let Some(percent) = plan.disk_percent {
            fs.inner().set_capacity(plan.data_bytes * 100 / percent);
        }
        let (db, mut rng, keys) = (open(&fs, &clock, plan), Rng::new(1), plan.keys());
        let (noise, model) = (rng.bytes(4 << 20), vec![(0..0, 0); keys as usize]);
        let mut life = Self {
            db,
            fs,
            plan,
            clock,
            rng,
            noise,
            model,
            writes: 0,
            followed: Seq::ZERO,
            written_before_crash: 0,
        };
        for n in 0..keys {
            life.write(n * 2_654_435_761 % keys).unwrap_or_else(|error| life.fail(&error));
        }
        life
    }

    fn fail(&self, error: &nokv_db::Error) -> ! {
        let (used, space) = (self.fs.inner().used(), self.db.stats().engine.space);
        panic!("{:?}, write {}: {error}; {used} bytes in use, {space:?}", self.plan, self.writes)
    }

    /// Returns the size of the value.
    pub fn write(&mut self, n: u64) -> Result<u64> {
        let bytes = match self.plan.mix {
            Mix::Pages => 8000,
            Mix::Sizes => [100, 600, 1300, 6000][self.rng.below(4) as usize],
            Mix::FewStrings(one_in) if !n.is_multiple_of(one_in) => 400,
            _ => 1000,
        };
        let expires_at = match self.plan.mix {
            Mix::Expiring if n % 2 == 1 => {
                self.db.engine().now_ms() + self.plan.keys() * 500 / WRITES_PER_SECOND
            }
            _ => 0,
        };
        let (start, mut batch) =
            (self.rng.below((self.noise.len() - bytes) as u64) as usize, WriteBatch::new());
        batch.put_expiring(CfId::DEFAULT, &key(n), &self.noise[start..start + bytes], expires_at)?;
        self.db.write(batch, &WriteOptions::default())?;
        self.model[n as usize] = (start..start + bytes, expires_at);
        self.writes += 1;
        if self.writes.is_multiple_of(WRITES_PER_SECOND) {
            self.pass_seconds(1)?;
        }
        Ok(bytes as u64)
    }

    pub fn pass_seconds(&self, seconds: u64) -> Result<()> {
        self.clock.advance_ms(seconds * 1000);
        if self.plan.has_threads {
            return Ok(());
        }
        self.db.run_background_work()
    }

    /// Reads all writes since the last call. Only a lack of space may have taken some away.
    fn follow(&mut self) {
        let (engine, last) = (self.db.engine(), self.db.published_seq());
        let read = engine.read_changes(self.followed, last, usize::MAX).unwrap().len() as u64;
        assert!(read == last.0 - self.followed.0 || self.plan.disk_percent.is_some());
        engine.retain_changes(last, u64::MAX);
        self.followed = last;
    }

    /// Replaces one value, and returns its size.
    pub fn overwrite(&mut self) -> Result<u64> {
        let stride = match self.plan.mix {
            Mix::FewStrings(one_in) => one_in,
            Mix::Skewed if self.rng.below(10) > 0 => 10,
            _ => 1,
        };
        let n = self.rng.below(self.plan.keys() / stride) * stride;
        self.write(n)
    }

    fn written(&self) -> u64 {
        self.written_before_crash + self.fs.bytes_written() + self.db.engine().stats().counters.log_bytes
    }

    /// The highest use of the disk from now until the next crash.
    pub fn watch_peak(&self) -> Arc<AtomicU64> {
        let peak = Arc::new(AtomicU64::new(0));
        let seen = peak.clone();
        let disk = self.fs.inner().clone();
        self.fs.observe(move |_, _| _ = seen.fetch_max(disk.used(), Ordering::Relaxed));
        peak
    }

    pub fn turn_over(&mut self) -> Costs {
        let (before, first, mut bytes, mut used) = (self.written(), self.writes, 0, 0);
        let mut peak_bytes = 0;
        for turn in 1..=TURNOVERS {
            let peak = self.watch_peak();
            while bytes < turn * self.plan.data_bytes {
                bytes += self.overwrite().unwrap_or_else(|error| self.fail(&error));
                used += self.fs.inner().used();
            }
            assert!(self.db.health().writable && self.db.engine().gc_refusals().is_empty());
            if self.plan.has_follower {
                self.follow();
            }
            peak_bytes = peak_bytes.max(peak.load(Ordering::Relaxed));
            self.crash();
        }
        Costs {
            peak: peak_bytes as f64 / self.plan.data_bytes as f64,
            written: (self.written() - before) as f64 / bytes as f64,
            space: (used / (self.writes - first)) as f64 / self.plan.data_bytes as f64,
        }
    }

    pub fn crash(&mut self) {
        self.written_before_crash = self.written();
        self.fs = FaultFs::new(self.fs.inner().kill_clone());
        if let Some(percent) = self.plan.disk_percent {
            self.fs.inner().set_capacity(self.plan.data_bytes * 100 / percent);
        }
        self.db = open(&self.fs, &self.clock, self.plan);
    }

    pub fn assert_whole(&self) {
        let now_ms = self.db.engine().now_ms();
        for ((place, expires_at), n) in self.model.iter().zip(0..) {
            let expected = (*expires_at == 0 || *expires_at > now_ms).then(|| &self.noise[place.clone()]);
            assert!(self.db.get(&key(n)).unwrap().as_deref() == expected, "{:?}: key {n}", self.plan);
        }
        assert!(self.db.check_all().unwrap().is_clean());
    }

    fn assert_silent_when_idle(&self) {
        if self.plan.has_threads {
            return;
        }
        self.db.engine().retain_changes(Seq::MAX, 0);
        let traffic_after_a_day = || {
            (0..24).for_each(|_| self.pass_seconds(3600).unwrap());
            (self.fs.bytes_read(), self.fs.bytes_written())
        };
        assert_eq!(traffic_after_a_day(), traffic_after_a_day(), "{:?}", self.plan);
    }
}
