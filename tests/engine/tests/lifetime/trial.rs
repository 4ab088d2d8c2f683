//! A database on a disk that fills, the ways to fill and empty it, and the keys that it must have.

use std::collections::BTreeSet;
use std::sync::Arc;

use nokv_core::formats::{KeyRef, Version};
use nokv_core::vfs::Vfs;
use nokv_db::{CfId, Compression, ManualClock, Options, Result, WriteBatch};
use nokv_harness::foreign::{Misreporting, Report};
use nokv_testkit::{AnyFs, Rng};
use nokv_vfs_mem::{MemFs, SpaceRules};

use crate::hosts::{Handle, Host};
use crate::life::key;

pub const MIB: u64 = 1 << 20;
/// A refused write is tried again after each of this many seconds.
const PATIENCE: u64 = 40;

#[derive(Debug, Clone, Copy)]
pub struct Setup {
    pub host: Host,
    pub rules: SpaceRules,
    pub report: Report,
    pub disk_bytes: u64,
    pub value_bytes: u64,
    pub has_default_sizes: bool,
    pub dir: &'static str,
}

impl Setup {
    pub fn plain(host: Host) -> Self {
        let rules = SpaceRules::default();
        Self {
            host,
            rules,
            report: Report::True,
            disk_bytes: 16 * MIB,
            value_bytes: 1000,
            has_default_sizes: true,
            dir: "db",
        }
    }

    pub fn draw(host: Host, rng: &mut Rng) -> Self {
        let rules = SpaceRules {
            overwrites_need_space: rng.below(2) == 0,
            allocation_reserves_nothing: rng.below(4) == 0,
            reports_late: rng.below(3) == 0,
        };
        Self {
            host,
            rules,
            report: rng.choose(&[Report::True, Report::True, Report::Unknown, Report::TooLarge]),
            disk_bytes: (8 + rng.below(9)) * MIB,
            value_bytes: rng.choose(&[200, 1000, 3000, 8000, 60_000]),
            has_default_sizes: rng.below(2) == 0,
            dir: "db",
        }
    }

    pub fn disk(self) -> MemFs {
        let fs = MemFs::new();
        fs.set_capacity(self.disk_bytes);
        fs.set_space_rules(self.rules);
        fs
    }

    pub fn open(self, fs: &MemFs, clock: &Arc<ManualClock>) -> Handle {
        let fs = AnyFs::new(Misreporting(fs.clone(), self.report));
        if !self.has_default_sizes {
            return self.host.open(fs, self.dir, clock, true);
        }
        self.host.open_with(fs, clock, Options { compression: Compression::None, ..Options::new(self.dir) })
    }
}

/// A database, and the keys that it must have.
pub struct Trial {
    pub setup: Setup,
    pub fs: MemFs,
    pub clock: Arc<ManualClock>,
    pub handle: Option<Handle>,
    pub live: BTreeSet<u64>,
    written: u64,
    /// What has happened, for the message of a failure.
    pub story: String,
}

impl Trial {
    pub fn new(setup: Setup) -> Self {
        Self::on(setup.disk(), setup)
    }

    pub fn on(fs: MemFs, setup: Setup) -> Self {
        let clock = Arc::new(ManualClock::new(1_000_000));
        let handle = Some(setup.open(&fs, &clock));
        Self { setup, fs, clock, handle, live: BTreeSet::new(), written: 0, story: format!("{setup:?}") }
    }

    pub fn handle(&self) -> &Handle {
        self.handle.as_ref().unwrap()
    }

    pub fn value(&self, n: u64) -> Vec<u8> {
        Rng::new(n).bytes(self.setup.value_bytes as usize)
    }

    /// Adds a key. Their order is scattered, so that tables overlap.
    pub fn put(&mut self) -> Result<()> {
        let n = self.written * 7919 % 1_000_003;
        let mut batch = WriteBatch::new();
        batch.put(CfId::DEFAULT, key(n), self.value(n))?;
        self.handle().write(batch)?;
        self.live.insert(n);
        self.written += 1;
        Ok(())
    }

    pub fn delete(&mut self, keys: &[u64], as_range: bool) -> Result<()> {
        let mut batch = WriteBatch::new();
        if as_range {
            batch.delete_range(CfId::DEFAULT, key(keys[0]), key(keys[keys.len() - 1] + 1))?;
        } else {
            keys.iter().try_for_each(|n| batch.delete(CfId::DEFAULT, key(*n)))?;
        }
        self.handle().write(batch)?;
        keys.iter().for_each(|n| assert!(self.live.remove(n)));
        Ok(())
    }

    /// Repeats `write` while the disk refuses it, and lets background work run in between.
    pub fn insist(&mut self, what: &str, mut write: impl FnMut(&mut Self) -> Result<()>) {
        for second in 0.. {
            let Err(error) = write(self) else { return };
            assert!(
                error.is_no_space() && second < PATIENCE,
                "{what}: {error}\n{}\n{}",
                self.story,
                self.files()
            );
            self.pass_a_second();
            if self.setup.host == Host::Threads {
                // Threads pause in real time after a step has failed.
                std::thread::sleep(std::time::Duration::from_millis(second * second));
            }
        }
    }

    pub fn files(&self) -> String {
        let list = |dir| self.fs.list(&format!("{}{dir}", self.setup.dir)).into_iter().flatten();
        let kib = |dir| Vec::from_iter(list(dir).map(|file| file.size >> 10));
        let [top, tables, log] = ["", "/tables", "/wal"].map(kib);
        let [used, free] =
            [self.fs.used(), self.fs.free_space(self.setup.dir).unwrap()].map(|bytes| bytes >> 10);
        format!("KiB: {used} used, {free} free; in db {top:?}, tables {tables:?}, log {log:?}")
    }

    pub fn pass_a_second(&self) {
        self.clock.advance_ms(1000);
        let worked = self.handle().maintain().and_then(|()| self.handle().wait_for_threads());
        assert!(worked.as_ref().err().is_none_or(|error| error.is_no_space()), "{worked:?}\n{}", self.story);
    }

    /// Writes until the live values have `bytes`, or the disk refuses.
    pub fn fill(&mut self, bytes: u64) {
        while self.live.len() as u64 * self.setup.value_bytes < bytes {
            if let Err(error) = self.put() {
                assert!(error.is_no_space(), "{error}\n{}", self.story);
                break;
            }
        }
    }

    pub fn let_others_take_the_rest(&self) {
        self.fs.set_foreign_bytes(self.setup.disk_bytes - self.fs.used());
    }

    /// Restarts after a kill or a close, once `meanwhile` has run.
    pub fn restart(&mut self, is_killed: bool, meanwhile: impl FnOnce(&Self)) {
        let handle = self.handle.take().unwrap();
        if is_killed {
            self.fs = self.fs.kill_clone();
            drop(handle);
        } else if let Err(error) = handle.close() {
            assert!(error.is_no_space(), "{error}\n{}", self.story);
        }
        meanwhile(self);
        self.handle = Some(self.setup.open(&self.fs, &self.clock));
    }

    pub fn assert_whole(&self) {
        let engine = self.handle().engine();
        for n in (0..self.written).map(|i| i * 7919 % 1_000_003) {
            let key = key(n);
            let hit = engine.get(KeyRef::new(CfId::DEFAULT, &key), Version::MAX).unwrap();
            let expected = self.live.contains(&n).then(|| self.value(n));
            assert!(hit.map(|hit| hit.value.to_vec()) == expected, "key {n}\n{}", self.story);
        }
    }

    /// Deletes at least half of the keys, in one of many ways. Returns how many.
    pub fn delete_a_share(&mut self, rng: &mut Rng) -> u64 {
        let mut keys = Vec::from_iter(self.live.iter().copied());
        // On a disk that seems large, files may be too large to rewrite in the reserve.
        let percent = rng.choose(&[50, 50, 75, 100]);
        let seems_large = self.setup.report != Report::True && self.setup.has_default_sizes;
        let count = if seems_large { keys.len() } else { (keys.len() * percent).div_ceil(100) };
        let way = rng.choose(&["in order", "backwards", "at random", "as ranges"]);
        let batch_len = rng.choose(&[1, 7, 50, 400, 100_000]);
        let pauses = rng.below(2) == 0;
        self.story +=
            &format!("; deleted {count} of {} {way}, {batch_len} at a time, pauses: {pauses}", keys.len());

        match way {
            "backwards" => keys.reverse(),
            "at random" => keys.sort_by_cached_key(|_| rng.below(u64::MAX)),
            _ => {}
        }
        let as_range = way == "as ranges";
        // A batch must fit the smallest memtable.
        let batch_len = if as_range { batch_len.max(7) } else { batch_len.min(500) };
        for (n, batch) in keys[..count].chunks(batch_len).enumerate() {
            self.insist("a delete", |trial| trial.delete(batch, as_range));
            if pauses && (n * batch_len) % 400 < batch_len {
                self.pass_a_second();
            }
        }
        count as u64
    }

    /// Writes one byte, and then `keys` values.
    pub fn refill(&mut self, keys: u64) {
        let mut batch = WriteBatch::new();
        batch.put(CfId::DEFAULT, b"probe", b"1").unwrap();
        self.insist("a write of one byte", |trial| trial.handle().write(batch.clone()));
        (0..keys).for_each(|n| self.insist(&format!("write {n} of {keys}"), Self::put));
    }
}
