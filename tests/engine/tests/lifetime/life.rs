//! One database's life on a simulated disk and clock.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_core::formats::{KeyRef, Version};
use nokv_db::{CfId, ManualClock, Result, Seq, WriteBatch};
use nokv_harness::foreign::{Misreporting, Report, SmallestPort};
use nokv_testkit::{AnyFs, Rng, TestDb, TestEngine};
use nokv_vfs_mem::{FaultFs, MemFs};

use crate::hosts::{Handle, Host};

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
    pub host: Host,
    pub disk: Disk,
}

/// What the database can know about its free space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disk {
    Own(Report),
    /// Nothing, on a file system that can neither preallocate nor link.
    SmallestPort,
    /// As `Own`, but now and then another program takes a third of what the data leaves, as far as that is
    /// free.
    Shared(Report),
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
        Self {
            mix,
            data_bytes,
            separates: true,
            disk_percent: None,
            has_follower: false,
            host: Host::Inline,
            disk: Disk::Own(Report::True),
        }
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
    handle: Handle,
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
    /// Limits the background work, so that it falls behind the writer.
    pub steps_per_second: Option<usize>,
}

pub fn key(n: u64) -> Vec<u8> {
    format!("key{n:09}").into_bytes()
}

fn open(fs: &FaultFs<MemFs>, clock: &Arc<ManualClock>, plan: Plan) -> Handle {
    let fs = match plan.disk {
        Disk::Own(Report::True) | Disk::Shared(Report::True) => AnyFs::new(fs.clone()),
        Disk::Own(report) | Disk::Shared(report) => AnyFs::new(Misreporting(fs.clone(), report)),
        Disk::SmallestPort => AnyFs::new(SmallestPort(fs.clone())),
    };
    let handle = plan.host.open(fs, "db", clock, plan.separates);
    if plan.has_follower {
        handle.engine().retain_changes(handle.engine().published(), u64::MAX);
    }
    handle
}

impl Life {
    pub fn loaded(plan: Plan) -> Self {
        let (fs, clock) = (FaultFs::new(MemFs::new()), Arc::new(ManualClock::new(1_000_000)));
        if let Some(percent) = plan.disk_percent {
            fs.inner().set_capacity(plan.data_bytes * 100 / percent);
        }
        let (handle, mut rng, keys) = (open(&fs, &clock, plan), Rng::new(1), plan.keys());
        let (noise, model) = (rng.bytes(4 << 20), vec![(0..0, 0); keys as usize]);
        let mut life = Self {
            handle,
            fs,
            plan,
            clock,
            rng,
            noise,
            model,
            writes: 0,
            followed: Seq::ZERO,
            written_before_crash: 0,
            steps_per_second: None,
        };
        for n in 0..keys {
            life.write(n * 2_654_435_761 % keys).unwrap_or_else(|error| life.fail(&error));
        }
        life
    }

    pub fn db(&self) -> &TestDb {
        self.handle.db()
    }

    pub fn engine(&self) -> &TestEngine {
        self.handle.engine()
    }

    fn fail(&self, error: &nokv_db::Error) -> ! {
        let (used, space) = (self.fs.inner().used(), self.engine().free_bytes());
        panic!("{:?}, write {}: {error}; {used} bytes in use, {space:?} free", self.plan, self.writes)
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
                self.engine().now_ms() + self.plan.keys() * 500 / WRITES_PER_SECOND
            }
            _ => 0,
        };
        let (start, mut batch) =
            (self.rng.below((self.noise.len() - bytes) as u64) as usize, WriteBatch::new());
        batch.put_expiring(CfId::DEFAULT, key(n), &self.noise[start..start + bytes], expires_at)?;
        self.handle.write(batch)?;
        self.model[n as usize] = (start..start + bytes, expires_at);
        self.writes += 1;
        if self.writes.is_multiple_of(WRITES_PER_SECOND) {
            self.pass_seconds(1)?;
        }
        Ok(bytes as u64)
    }

    pub fn pass_seconds(&self, seconds: u64) -> Result<()> {
        self.clock.advance_ms(seconds * 1000);
        // Otherwise the result would depend on how the threads are scheduled: an unbounded disk never slows
        // the writer, and on a shared one the other program would meet a different backlog in each run.
        if self.plan.disk_percent.is_none() || matches!(self.plan.disk, Disk::Shared(_)) {
            self.handle.wait_for_threads()?;
        }
        match self.steps_per_second {
            Some(steps) => self.handle.run_steps(steps),
            None => self.handle.maintain(),
        }
    }

    /// Reads all writes since the last call. Only a lack of space may have taken some away.
    fn follow(&mut self) {
        let (engine, last) = (self.engine(), self.engine().published());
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
        self.written_before_crash + self.fs.bytes_written() + self.engine().stats().counters.log_bytes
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
                self.move_neighbour();
            }
            assert!(
                self.engine().write_refusal().is_none()
                    && self.engine().failure().is_none()
                    && self.engine().gc_refusals().is_empty()
            );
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

    /// On a shared disk, changes the other program's part a few times in a turnover.
    fn move_neighbour(&mut self) {
        let (Disk::Shared(_), Some(percent)) = (self.plan.disk, self.plan.disk_percent) else { return };
        if self.rng.below(self.plan.keys() / 4) == 0 {
            let capacity = self.plan.data_bytes * 100 / percent;
            let taken = self.rng.below(2) * (capacity - self.plan.data_bytes) / 3;
            self.fs.inner().set_capacity((capacity - taken).max(self.fs.inner().used()));
        }
    }

    pub fn crash(&mut self) {
        self.written_before_crash = self.written();
        self.fs = FaultFs::new(self.fs.inner().kill_clone());
        if let Some(percent) = self.plan.disk_percent {
            self.fs.inner().set_capacity(self.plan.data_bytes * 100 / percent);
        }
        self.handle = open(&self.fs, &self.clock, self.plan);
    }

    pub fn assert_whole(&self) {
        let now_ms = self.engine().now_ms();
        for ((place, expires_at), n) in self.model.iter().zip(0..) {
            let expected = (*expires_at == 0 || *expires_at > now_ms).then(|| &self.noise[place.clone()]);
            let found = self.engine().get(KeyRef::new(CfId::DEFAULT, &key(n)), Version::MAX).unwrap();
            assert!(found.as_ref().map(|hit| &*hit.value) == expected, "{:?}: key {n}", self.plan);
        }
        assert!(self.engine().check(&mut |_| {}).unwrap().is_clean());
    }

    fn assert_silent_when_idle(&self) {
        if self.plan.host == Host::Threads {
            return;
        }
        self.engine().retain_changes(Seq::MAX, 0);
        let traffic_after_a_day = || {
            (0..24).for_each(|_| self.pass_seconds(3600).unwrap());
            (self.fs.bytes_read(), self.fs.bytes_written())
        };
        assert_eq!(traffic_after_a_day(), traffic_after_a_day(), "{:?}", self.plan);
    }
}
