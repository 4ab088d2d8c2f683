//! Programs that open, write and close keep the database small, and `compact` frees all dead space.
//!
//! `NOKV_WHOLE_SLICES=1` makes 1,000 runs of each mix. With `--nocapture` the tests print what they measured.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nokv_db::{CfId, Clock, Compression, Expiry, IterOptions, ManualClock, Options, Vfs};
use nokv_harness::campaign::Scale;
use nokv_testkit::{Rng, TestDb, open_db, sampled};
use nokv_vfs_mem::{CrashImage, CrashMode, FaultFs, MemFs};

struct World {
    fs: MemFs,
    clock: Arc<ManualClock>,
    rng: Rng,
    /// For each key, the byte that its value repeats, the value's length, and its expiry time.
    model: BTreeMap<u64, (u8, usize, u64)>,
}

impl World {
    fn new(seed: u64) -> Self {
        Self {
            fs: MemFs::new(),
            clock: Arc::new(ManualClock::new(1)),
            rng: Rng::new(seed),
            model: BTreeMap::new(),
        }
    }

    fn open_on(&self, fs: impl Vfs) -> TestDb {
        let options = Options {
            clock: Some(self.clock.clone()),
            seed: Some(1),
            background_threads: false,
            compression: Compression::None,
            mem_table_bytes: 4 << 20,
            wal_segment_bytes: 256 << 10,
            ..Options::new("db")
        };
        open_db(fs, options).unwrap()
    }

    fn open(&self) -> TestDb {
        self.open_on(self.fs.clone())
    }

    fn set(&mut self, db: &TestDb, key: u64, len: usize, ttl_ms: Option<u64>) {
        let byte = self.rng.next() as u8;
        match ttl_ms {
            None => db.set(key.to_be_bytes(), vec![byte; len]),
            Some(ms) => {
                db.set_with_ttl(key.to_be_bytes(), vec![byte; len], Expiry::In(Duration::from_millis(ms)))
            }
        }
        .unwrap();
        self.model.insert(key, (byte, len, ttl_ms.map_or(u64::MAX, |ms| self.clock.unix_ms() + ms)));
    }

    fn del(&mut self, db: &TestDb, key: u64) {
        db.del(key.to_be_bytes()).unwrap();
        self.model.remove(&key);
    }

    fn delete_range(&mut self, db: &TestDb, start: u64, end: u64) {
        db.del_range(start.to_be_bytes()..end.to_be_bytes()).unwrap();
        self.model.retain(|key, _| !(start..end).contains(key));
    }

    fn random_writes(&mut self, db: &TestDb) {
        for _ in 0..=self.rng.below(12) {
            let (key, len) = (self.rng.below(300), *self.rng.pick(&[10, 3000, 5000, 150_000]).unwrap());
            match self.rng.below(40) {
                0 => self.delete_range(db, key, key + 20),
                1 => db.flush().unwrap(),
                2 => db.run_background_work().unwrap(),
                3..8 => self.del(db, key),
                8..14 => self.set(db, key, len, Some(1 + key % 30)),
                _ => self.set(db, key, len, None),
            }
        }
    }

    fn tick(&mut self) {
        self.clock.advance_ms(1);
        self.model.retain(|_, (_, _, expires)| *expires > self.clock.unix_ms());
    }

    fn live(&self) -> u64 {
        self.model.values().map(|(_, len, _)| 8 + *len as u64).sum()
    }

    /// The number of files, and their bytes without the WAL.
    fn usage(&self, dir: &str) -> (u64, u64) {
        let of = |entry: nokv_core::vfs::DirEntry| match entry.is_dir {
            true => self.usage(&format!("{dir}/{}", entry.name)),
            false => (1, if dir == "db/wal" { 0 } else { entry.size }),
        };
        self.fs.list(dir).unwrap().into_iter().map(of).fold((0, 0), |a, b| (a.0 + b.0, a.1 + b.1))
    }

    fn verify(&self, db: &TestDb) {
        let mut stored = db.iter(IterOptions::default()).unwrap().map(Result::unwrap);
        for (key, (byte, len, _)) in &self.model {
            let (found, value) = stored.next().expect("a key is missing");
            assert!(found == key.to_be_bytes() && *value == *vec![*byte; *len], "key {key}");
            assert_eq!(db.get(&found).unwrap().map(|value| value[0]), Some(*byte), "key {key}");
        }
        assert!(stored.next().is_none(), "a key came back");
    }

    /// One long run leaves at least five files.
    fn assert_healthy(&self, run: u64) {
        let ((files, bytes), live) = (self.usage("db"), self.live());
        assert!(
            files <= 5 + 20 && bytes <= (2 * live).max(8 << 20),
            "run {run}: {files} files, {bytes} bytes for {live}"
        );
    }
}

fn runs() -> u64 {
    Scale::of_suite(8).share(1000)
}

fn check_mix(write: impl Fn(&mut World, &TestDb, u64)) {
    let (mut world, mut written, mut rewritten) = (World::new(1), 0, 0);
    for run in 0..runs() {
        world.tick();
        let db = world.open();
        write(&mut world, &db, run);
        db.close().unwrap();
        world.assert_healthy(run);
        written += db.engine().written_bytes();
        rewritten += db.stats().counter("compaction_written_bytes") + db.engine().gc_stats().moved_bytes;
    }
    world.verify(&world.open());
    let (files, bytes) = world.usage("db");
    println!("{files} files, {bytes} bytes, {} live, {written} written, {rewritten} rewritten", world.live());
    assert!(rewritten <= 12 * written + runs() * (16 << 10), "{rewritten} bytes rewritten for {written}");
}

#[test]
fn runs_of_one_small_set_keep_the_database_small() {
    check_mix(|world, db, run| world.set(db, run, 20, None));
}

#[test]
fn runs_of_one_large_set_keep_the_database_small() {
    check_mix(|world, db, run| world.set(db, run, 20_000, None));
}

#[test]
fn sets_that_background_work_moves_down_keep_the_database_small() {
    check_mix(|world, db, run| {
        world.set(db, run, 20, None);
        db.compact_range(CfId::DEFAULT, None, None).unwrap();
    });
}

#[test]
fn small_changes_do_not_rewrite_a_large_table() {
    check_mix(|world, db, run| match run {
        0 => (0..3000).for_each(|key| world.set(db, key, 3000, None)),
        _ if run % 2 == 0 => world.del(db, run * 37 % 3000),
        _ => world.set(db, run * 37 % 3000, 3000, None),
    });
}

#[test]
fn overwrites_of_inline_and_large_values_keep_the_database_small() {
    for (len, count) in [(4000, 40), (100_000, 2)] {
        check_mix(|world, db, _| {
            for _ in 0..count {
                let key = world.rng.below(30 * count);
                world.set(db, key, len, None);
            }
        });
    }
}

#[test]
fn large_values_that_expire_or_are_deleted_or_shrink_keep_the_database_small() {
    for how in 0..sampled(1, 4) {
        check_mix(|world, db, run| {
            world.set(db, run + 20, 200_000, (how == 0).then_some(20));
            match how {
                1 => world.del(db, run),
                2 => world.delete_range(db, 0, run),
                3 => world.set(db, run, 1, None),
                _ => {}
            }
        });
    }
}

#[test]
fn a_huge_value_among_many_rows_is_freed_by_the_run_that_replaces_it() {
    let mut world = World::new(1);
    let db = world.open();
    (0..1000).for_each(|key| world.set(&db, key, if key == 500 { 12 << 20 } else { 1000 }, None));
    drop(db);
    world.set(&world.open(), 500, 1, None);
    world.assert_healthy(1);
}

#[test]
fn tables_below_a_range_delete_are_removed_unread() {
    // The range covers all three tables, misses the first key, or misses the last key.
    for (start, end) in [(0, 3000), (1, 3000), (0, 2999)] {
        let mut world = World::new(1);
        let db = world.open();
        (0..3000).for_each(|key| world.set(&db, key, 3000, None));
        drop(db);
        let db = world.open();
        world.delete_range(&db, start, end);
        world.set(&db, 7, 1, None);
        db.close().unwrap();
        assert!(db.stats().counter("compaction_read_bytes") <= if end - start == 3000 { 0 } else { 5 << 20 });
        world.assert_healthy(1);
        world.verify(&world.open());
    }
}

#[test]
fn garbage_that_averages_hide_is_freed() {
    for expires in [true, false] {
        let mut world = World::new(1);
        let db = world.open();
        for key in 0..4000 {
            match key {
                _ if expires => world.set(&db, key, 3000, Some(if key % 100 == 0 { 1 << 30 } else { 1 })),
                _ => world.set(&db, key, if key < 100 { 100_000 } else { 100 }, None),
            }
        }
        drop(db);
        world.tick();
        world.delete_range(&world.open(), 0, 100);
        world.assert_healthy(1);
    }
}

#[test]
fn runs_that_never_close_keep_the_database_small() {
    let mut world = World::new(1);
    for run in 0..runs() {
        let db = world.open();
        world.set(&db, run % 10, 100_000, None);
        world.fs = world.fs.kill_clone();
        world.assert_healthy(run);
    }
    world.verify(&world.open());
}

#[test]
fn short_runs_reclaim_the_space_of_dropped_column_families() {
    check_mix(|world, db, run| {
        if run > 0 {
            db.drop_cf("cache").unwrap();
        }
        db.set_cf(db.create_cf("cache").unwrap(), b"k", vec![0; 1 << 20]).unwrap();
        world.set(db, run, 20, None);
    });
}

#[test]
fn random_runs_with_kills_and_power_failures_also_while_closing_keep_the_database_small() {
    for seed in 1..=sampled(1, 2) {
        let mut world = World::new(seed);
        for run in 0..sampled(25, runs()) {
            world.tick();
            let fs = FaultFs::new(world.fs.clone());
            let db = world.open_on(fs.clone());
            world.random_writes(&db);
            db.sync().unwrap();
            // The file system calls left until the crash, and its image. Many closes end before that.
            let crash = Arc::new(Mutex::new((world.rng.below(250), None)));
            let (shared, disk) = (crash.clone(), world.fs.clone());
            fs.observe(move |_, _| match &mut *shared.lock().unwrap() {
                (0, image @ None) if run % 2 == 0 => *image = Some(disk.kill_clone()),
                (0, image @ None) => {
                    *image = Some(disk.crash_clone(run, CrashMode::Posix, CrashImage::Random))
                }
                (calls, _) => *calls = calls.saturating_sub(1),
            });
            if world.rng.chance(30) {
                db.compact().unwrap();
            }
            db.close().unwrap();
            if db.open_report().clean {
                world.assert_healthy(run);
            }
            if let Some(image) = crash.lock().unwrap().1.take() {
                world.verify(&world.open_on(image.kill_clone()));
                world.fs = image;
            }
        }
        world.verify(&world.open());
    }
}

#[test]
fn compact_frees_all_dead_space_and_can_be_cancelled_at_any_point() {
    let mut world = World::new(3);
    let db = world.open();
    let dropped = db.create_cf("dropped").unwrap();
    db.set_cf(dropped, b"k", [0; 300_000]).unwrap();
    (0..20).for_each(|_| world.random_writes(&db));
    let snapshot = db.snapshot().unwrap();
    (0..20).for_each(|_| world.random_writes(&db));
    db.compact().unwrap();
    drop(snapshot);
    db.drop_cf("dropped").unwrap();
    (0..30).for_each(|_| world.tick());
    let completes_within = |limit: &u64| {
        let polls = Cell::new(0);
        let is_complete = db.compact_until(|| polls.replace(polls.get() + 1) >= *limit).unwrap();
        world.verify(&db);
        is_complete
    };
    assert!((0..40).map(|n| n * n).find(completes_within).expect("it completes") > 4);
    // The reserve file is free space that the database holds.
    let used = world.usage("db").1 - world.fs.size("db/RESERVE").unwrap();
    assert!(used < world.live() + (64 << 10), "{used} for {}", world.live());
    world.delete_range(&db, 0, u64::MAX);
    db.compact().unwrap();
    assert_eq!([world.usage("db/tables"), world.usage("db/vlog")], [(0, 0); 2]);
}
