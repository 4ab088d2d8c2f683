//! The three promises of a full disk, on every kind of file system: it opens and can be read, deletes make it
//! writable, and no accepted write is lost.
//!
//! `NOKV_DISK_SEEDS=300` runs more seeds, and `NOKV_DISK_SEEDS=17..18` one of them.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use nokv_core::formats::{KeyRef, Version};
use nokv_core::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile};
use nokv_db::{CfId, Compression, ManualClock, Options, Result, WriteBatch};
use nokv_harness::foreign::{Misreporting, Report};
use nokv_testkit::{AnyFs, Rng, sampled};
use nokv_vfs_mem::{CrashImage, CrashMode, FaultFs, MemFs, Op, Rule, SpaceRules};

use crate::hosts::{Handle, Host};
use crate::life::key;

const MIB: u64 = 1 << 20;
/// A refused write is tried again after each of this many seconds.
const PATIENCE: u64 = 40;

#[derive(Debug, Clone, Copy)]
struct Setup {
    host: Host,
    rules: SpaceRules,
    report: Report,
    disk_bytes: u64,
    value_bytes: u64,
    has_default_sizes: bool,
}

impl Setup {
    fn plain(host: Host) -> Self {
        let rules = SpaceRules::default();
        Self {
            host,
            rules,
            report: Report::True,
            disk_bytes: 16 * MIB,
            value_bytes: 1000,
            has_default_sizes: true,
        }
    }

    fn draw(host: Host, rng: &mut Rng) -> Self {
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
        }
    }

    fn open(self, fs: &MemFs, clock: &Arc<ManualClock>) -> Handle {
        let fs = AnyFs::new(Misreporting(fs.clone(), self.report));
        if !self.has_default_sizes {
            return self.host.open(fs, "db", clock, true);
        }
        self.host.open_with(fs, clock, Options { compression: Compression::None, ..Options::new("db") })
    }
}

/// A database, and the keys that it must have.
struct Trial {
    setup: Setup,
    fs: MemFs,
    clock: Arc<ManualClock>,
    handle: Option<Handle>,
    live: BTreeSet<u64>,
    written: u64,
    /// What has happened, for the message of a failure.
    story: String,
}

impl Trial {
    fn new(setup: Setup) -> Self {
        let fs = MemFs::new();
        fs.set_capacity(setup.disk_bytes);
        fs.set_space_rules(setup.rules);
        let clock = Arc::new(ManualClock::new(1_000_000));
        let handle = Some(setup.open(&fs, &clock));
        Self { setup, fs, clock, handle, live: BTreeSet::new(), written: 0, story: format!("{setup:?}") }
    }

    fn handle(&self) -> &Handle {
        self.handle.as_ref().unwrap()
    }

    fn value(&self, n: u64) -> Vec<u8> {
        Rng::new(n).bytes(self.setup.value_bytes as usize)
    }

    /// Adds a key. Their order is scattered, so that tables overlap.
    fn put(&mut self) -> Result<()> {
        let n = self.written * 7919 % 1_000_003;
        let mut batch = WriteBatch::new();
        batch.put(CfId::DEFAULT, key(n), self.value(n))?;
        self.handle().write(batch)?;
        self.live.insert(n);
        self.written += 1;
        Ok(())
    }

    fn delete(&mut self, keys: &[u64], as_range: bool) -> Result<()> {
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
    fn insist(&mut self, what: &str, mut write: impl FnMut(&mut Self) -> Result<()>) {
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

    fn files(&self) -> String {
        let kib = |dir| Vec::from_iter(self.fs.list(dir).into_iter().flatten().map(|file| file.size >> 10));
        let [top, tables, log] = ["db", "db/tables", "db/wal"].map(kib);
        let [used, free] = [self.fs.used(), self.fs.free_space("db").unwrap()].map(|bytes| bytes >> 10);
        format!("KiB: {used} used, {free} free; in db {top:?}, tables {tables:?}, log {log:?}")
    }

    fn pass_a_second(&self) {
        self.clock.advance_ms(1000);
        let worked = self.handle().maintain().and_then(|()| self.handle().wait_for_threads());
        assert!(worked.as_ref().err().is_none_or(|error| error.is_no_space()), "{worked:?}\n{}", self.story);
    }

    /// Writes until the live values have `bytes`, or the disk refuses.
    fn fill(&mut self, bytes: u64) {
        while self.live.len() as u64 * self.setup.value_bytes < bytes {
            if let Err(error) = self.put() {
                assert!(error.is_no_space(), "{error}\n{}", self.story);
                break;
            }
        }
    }

    fn let_others_take_the_rest(&self) {
        self.fs.set_foreign_bytes(self.setup.disk_bytes - self.fs.used());
    }

    /// Restarts after a kill or a close, once `meanwhile` has run.
    fn restart(&mut self, is_killed: bool, meanwhile: impl FnOnce(&Self)) {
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

    fn assert_whole(&self) {
        let engine = self.handle().engine();
        for n in (0..self.written).map(|i| i * 7919 % 1_000_003) {
            let key = key(n);
            let hit = engine.get(KeyRef::new(CfId::DEFAULT, &key), Version::MAX).unwrap();
            let expected = self.live.contains(&n).then(|| self.value(n));
            assert!(hit.map(|hit| hit.value.to_vec()) == expected, "key {n}\n{}", self.story);
        }
    }

    /// Deletes at least half of the keys, in one of many ways. Returns how many.
    fn delete_a_share(&mut self, rng: &mut Rng) -> u64 {
        let mut keys = Vec::from_iter(self.live.iter().copied());
        // On a disk that seems large, files may be too large to rewrite in the reserve.
        let percent = rng.choose(&[50, 50, 75, 100]);
        let seems_large = self.setup.report != Report::True && self.setup.has_default_sizes;
        let count = if seems_large { keys.len() } else { keys.len() * percent / 100 };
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

    fn refill(&mut self, keys: u64) {
        (0..keys).for_each(|n| self.insist(&format!("write {n} of {keys}"), Self::put));
    }
}

fn run(host: Host, seed: u64) {
    let mut rng = Rng::new(seed);
    let mut trial = Trial::new(Setup::draw(host, &mut rng));
    trial.story += &format!(", seed {seed}");
    for _ in 0..2 {
        let percent = rng.choose(&[30, 45, 60, 100]);
        let is_shared = percent < 100 || rng.below(2) == 0;
        let restart = rng.choose(&["no restart", "killed", "closed"]);
        trial.story += &format!("\nfilled to {percent} %, others take the rest: {is_shared}; {restart}");

        trial.fs.set_foreign_bytes(0);
        trial.fill(trial.setup.disk_bytes * percent / 100);
        let take_the_rest = |trial: &Trial| {
            if is_shared {
                trial.let_others_take_the_rest();
            }
        };
        // Others may not take the part of the reserve that a step has borrowed.
        trial.pass_a_second();
        if restart == "no restart" {
            take_the_rest(&trial);
        } else {
            trial.restart(restart == "killed", take_the_rest);
        }
        if rng.below(2) == 0 {
            trial.story += "; written to until it refuses";
            trial.fill(u64::MAX);
        }
        trial.assert_whole();

        let deleted = trial.delete_a_share(&mut rng);
        trial.refill(deleted / 8);
        trial.assert_whole();
    }
    trial.restart(true, |_| {});
    trial.assert_whole();
}

fn seeds() -> Range<u64> {
    let Ok(text) = std::env::var("NOKV_DISK_SEEDS") else { return 0..sampled(2, 12) };
    let (first, end) = text.split_once("..").unwrap_or(("0", &text));
    first.parse().unwrap()..end.parse().unwrap()
}

fn assert_deletes_free_the_disk(host: Host) {
    let has_failed = |seed: &u64| std::panic::catch_unwind(|| run(host, *seed)).is_err();
    assert_eq!(Vec::from_iter(seeds().filter(has_failed)), [0u64; 0], "failed seeds");
}

#[test]
fn deletes_free_any_full_disk_of_the_bare_engine() {
    assert_deletes_free_the_disk(Host::Bare);
}

#[test]
fn deletes_free_any_full_disk_of_a_db_without_threads() {
    assert_deletes_free_the_disk(Host::Inline);
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn a_failing_merge_or_a_refused_reserve_does_not_leave_the_disk_stuck() {
    for (host, seed) in [(Host::Bare, 76), (Host::Bare, 290), (Host::Inline, 65), (Host::Inline, 195)] {
        run(host, seed);
    }
}

/// It is slow because threads pause in real time after a step has failed.
#[test]
#[ignore = "slow: .ci/full slow"]
fn deletes_free_any_full_disk_of_a_db_with_threads() {
    assert_deletes_free_the_disk(Host::Threads);
}

#[test]
fn a_database_opens_without_any_space_and_takes_writes_when_some_returns() {
    for host in crate::hosts::HOSTS {
        for is_killed in [false, true] {
            let rules = SpaceRules { overwrites_need_space: true, ..SpaceRules::default() };
            let mut trial = Trial::new(Setup { rules, ..Setup::plain(host) });
            trial.fill(2 * MIB);
            // Others also take whatever the database frees.
            trial.restart(is_killed, |trial| trial.fs.set_foreign_bytes(u64::MAX));
            trial.assert_whole();
            assert!(trial.put().unwrap_err().is_no_space());
            let engine = trial.handle().engine();
            assert_eq!(engine.sync(), Ok(engine.published()));
            assert!(engine.write_refusal().is_some_and(|error| error.is_no_space()));

            trial.restart(false, |_| {});
            trial.assert_whole();
            trial.fs.set_foreign_bytes(0);
            trial.put().unwrap();
            trial.restart(true, |_| {});
            trial.assert_whole();
        }
    }
}

/// Takes what a kill and a power failure would leave before each chosen call, until the result is called.
fn take_images(fs: &MemFs, is_chosen: fn(&str) -> bool) -> impl FnOnce() -> Vec<MemFs> + use<> {
    let images = Arc::new(Mutex::new(Vec::new()));
    let (disk, taken, fs) = (fs.clone(), images.clone(), fs.clone());
    fs.set_call_hook(Box::new(move |n, op, _| {
        if is_chosen(op) {
            let crashed = disk.crash_clone(n, CrashMode::Posix, CrashImage::Random);
            taken.lock().unwrap().extend([disk.kill_clone(), crashed]);
        }
    }));
    move || {
        fs.clear_call_hook();
        std::mem::take(&mut *images.lock().unwrap())
    }
}

#[test]
fn a_crash_at_any_step_of_a_resumed_open_loses_nothing() {
    let rules = SpaceRules { overwrites_need_space: true, ..SpaceRules::default() };
    let mut trial = Trial::new(Setup { rules, has_default_sizes: false, ..Setup::plain(Host::Bare) });
    trial.fill(MIB / 4);
    trial.handle().engine().sync().unwrap();
    trial.restart(true, |trial| trial.fs.set_foreign_bytes(u64::MAX));

    trial.fs.set_foreign_bytes(0);
    let images = take_images(&trial.fs, |_| true);
    trial.pass_a_second();
    let images = images();
    assert_eq!(trial.handle().engine().transient_error(), None);

    assert!(images.len() >= 10, "{}", images.len());
    for image in images {
        trial.handle = Some(trial.setup.open(&image, &trial.clock));
        trial.assert_whole();
    }
}

#[test]
fn deletes_free_tables_although_no_flush_fits() {
    for as_range in [true, false] {
        let mut trial = Trial::new(Setup { disk_bytes: 1 << 40, ..Setup::plain(Host::Inline) });
        trial.fill(4 * MIB);
        trial.handle().db().flush().unwrap();
        trial.fill(6 * MIB);
        // The reserve would hold the flush.
        trial.restart(true, |trial| {
            trial.fs.unlink("db/RESERVE").unwrap();
            trial.let_others_take_the_rest();
        });
        trial.fs.set_foreign_bytes(trial.setup.disk_bytes - trial.fs.used() - MIB / 2);

        // A power failure at any step keeps a prefix of the deletes.
        let all = Vec::from_iter(trial.live.iter().copied());
        let images = take_images(&trial.fs, |op| op != "write_at" && op != "store");
        for keys in all.chunks(1000) {
            trial.insist("a delete", |trial| trial.delete(keys, as_range));
        }
        trial.refill(1);
        let images = images();
        trial.refill(2000);
        trial.restart(true, |_| {});
        trial.assert_whole();

        for image in images.iter().skip(1).step_by(sampled(16, 2)) {
            image.set_foreign_bytes(0);
            let handle = trial.setup.open(image, &trial.clock);
            let is_there = |n: &u64| handle.db().get(key(*n)).unwrap().is_some();
            assert!(all.iter().map(is_there).is_sorted());
        }
    }
}

#[test]
fn a_reserve_that_a_copy_has_made_a_hole_is_allocated_again() {
    for allocation_reserves_nothing in [false, true] {
        let rules = SpaceRules { allocation_reserves_nothing, ..SpaceRules::default() };
        let mut trial = Trial::new(Setup { rules, ..Setup::plain(Host::Inline) });
        trial.fill(4 * MIB);
        let reserve = |trial: &Trial| trial.fs.open("db/RESERVE", OpenMode::ReadWrite).unwrap();
        trial.restart(false, |trial| {
            let len = reserve(trial).size().unwrap();
            reserve(trial).set_len(64).and(reserve(trial).set_len(len)).unwrap();
        });
        trial.restart(false, |_| {});
        let (len, held) = (reserve(&trial).size().unwrap(), reserve(&trial).allocated_bytes().unwrap());
        assert!(len >= MIB / 2 && held >= len, "{held} of {len}");
    }
}

#[test]
fn a_full_compaction_returns_the_reserve_of_a_burst() {
    let mut trial = Trial::new(Setup { disk_bytes: 1 << 40, ..Setup::plain(Host::Inline) });
    trial.fill(8 * MIB);
    assert!(trial.fs.size("db/RESERVE").unwrap() > 8 * MIB);
    trial.handle().db().compact().unwrap();
    assert!(trial.fs.size("db/RESERVE").unwrap() <= 2 * MIB);
}

#[test]
fn a_refused_write_leaves_the_database_writable_but_an_io_error_does_not() {
    for path in [".wal", ".vlog", ".sst", "MANIFEST"] {
        for (kind, stays_writable) in [(IoErrorKind::WouldBlock, true), (IoErrorKind::Other, false)] {
            let disk = MemFs::new();
            disk.set_space_rules(SpaceRules { overwrites_need_space: true, ..SpaceRules::default() });
            let fs = FaultFs::new(disk.clone());
            let setup = Setup { value_bytes: 8000, has_default_sizes: false, ..Setup::plain(Host::Inline) };
            let mut trial = Trial::new(setup);
            trial.handle = Some(setup.host.open(AnyFs::new(fs.clone()), "db", &trial.clock, true));
            trial.fs = disk;
            trial.fill(MIB / 8);

            fs.add_rule(Rule::new(Op::Write, kind).path(path));
            let failed = trial.put().and_then(|()| trial.handle().db().flush());
            assert_eq!(fs.failures(), 1, "{path}, {kind:?}: {failed:?}");
            let next = trial.put().and_then(|()| trial.handle().db().flush());
            assert_eq!(next.is_ok(), stays_writable, "{path}, {kind:?}: {next:?}");
            if stays_writable {
                trial.restart(true, |_| {});
                trial.assert_whole();
            }
        }
    }
}

#[test]
fn a_rollback_that_finds_no_space_either_is_repeated() {
    for written_bytes in [0, 100] {
        let disk = MemFs::new();
        disk.set_space_rules(SpaceRules { overwrites_need_space: true, ..SpaceRules::default() });
        let fs = FaultFs::new(disk.clone());
        let mut trial = Trial::new(Setup::plain(Host::Inline));
        trial.handle = Some(Host::Inline.open(AnyFs::new(fs.clone()), "db", &trial.clock, false));
        trial.fs = disk;
        trial.fill(MIB / 64);

        fs.add_rule(Rule::new(Op::Write, IoErrorKind::NoSpace).path(".wal").short(written_bytes).sticky());
        fs.add_rule(Rule::new(Op::SetLen, IoErrorKind::NoSpace).sticky());
        (0..3).for_each(|_| assert!(trial.put().unwrap_err().is_no_space()));
        fs.clear();
        trial.fill(MIB / 2);
        assert!(trial.live.len() > 500);
        trial.restart(true, |_| {});
        trial.assert_whole();
    }
}

#[test]
fn a_log_that_cannot_be_allocated_again_still_takes_deletes() {
    let mut trial = Trial::new(Setup::plain(Host::Inline));
    trial.fill(MIB / 2);
    let fs = FaultFs::new(trial.fs.kill_clone());
    fs.add_rule(Rule::new(Op::Allocate, IoErrorKind::NoSpace).path("001.wal").sticky());
    let options = Options { compression: Compression::None, ..Options::new("db") };
    trial.handle = Some(Host::Inline.open_with(AnyFs::new(fs.clone()), &trial.clock, options));

    assert!(fs.failures() > 0);
    trial.delete(&[0], false).unwrap();
    trial.assert_whole();
}
