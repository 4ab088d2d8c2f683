//! Who continues the first history, when a master, its replica and stale copies of both have the same settings.
//! `NOKV_BACKUP_SEEDS` sets the number of runs.

use std::sync::Arc;

use nokv_core::clock::ManualClock;
use nokv_core::vfs::{OpenMode, VfsFile};
use nokv_db::origin::Origin;
use nokv_db::{Db, Options, Vfs, repair};
use nokv_testkit::{AnyFs, Rng, open_db, sampled};
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs};

use super::bucket::Bucket;
use super::cases::HOURLY;
use super::process::Process;
use super::{DAY_MS, content, files, options, restore_to};
use crate::files::{remove, write_file};
use crate::format::{Format, encode};
use crate::{FIRST_HISTORY, Wait, Writer};

struct World {
    rng: Rng,
    clock: Arc<ManualClock>,
    bucket: Bucket,
    /// The master, its replica, and then the copies.
    processes: Vec<Process>,
    snapshots: Vec<MemFs>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut world = Self {
            rng: Rng::new(seed),
            clock: Arc::new(ManualClock::new(1000 * DAY_MS)),
            bucket: Bucket::new(seed % 2 == 1),
            processes: Vec::new(),
            snapshots: Vec::new(),
        };
        (0..2).for_each(|at| world.start(at, MemFs::new()));
        world.link();
        // The replica may get the setting first.
        world.processes[world.rng.index(2)].run(usize::MAX);
        world.settle(3);
        world
    }

    fn open(&self, disk: &MemFs) -> Db<AnyFs> {
        open_db(disk.clone(), Options { clock: Some(self.clock.clone()), ..options() }).unwrap()
    }

    /// Starts a master, with a new id that may continue the present master's.
    fn start(&mut self, at: usize, disk: MemFs) {
        self.start_as(Origin::Original, at, disk);
    }

    fn start_as(&mut self, origin: Origin, at: usize, disk: MemFs) {
        let mut replication_ids = vec![self.rng.below(u64::MAX).to_string()];
        let of_pair = self.processes.first().filter(|_| !self.is_separate(0));
        replication_ids.extend(of_pair.map(|first| first.standing.replication_ids[0].clone()));
        let process = Process::start(disk, origin, replication_ids, &self.bucket, &self.clock, HOURLY);
        self.processes.insert(at, process);
    }

    fn link(&mut self) {
        let ids = self.processes[0].standing.replication_ids.clone();
        self.processes[1].follow(ids);
    }

    /// Ten seconds pass.
    fn tick(&mut self, writes: bool, steps: usize) {
        self.clock.advance_ms(10_000);
        let count = self.processes.len();
        let first = self.rng.index(count);
        for n in 0..count {
            let process = &mut self.processes[(first + n) % count];
            if writes {
                process.db.set([self.rng.below(20) as u8], self.rng.bytes(3000)).unwrap();
            }
            process.run(steps);
        }
        assert!(self.processes.iter().skip(2).all(|copy| copy.history() != Some(FIRST_HISTORY)));
    }

    /// The master has the first history after so many ticks, and a restore returns its data.
    fn settle(&mut self, ticks: usize) {
        (0..ticks).for_each(|_| self.tick(true, usize::MAX));
        let master = &self.processes[0];
        assert!(master.writer.as_ref().is_some_and(Writer::is_continuous), "{:?}", master.wait);
        let survey = master.archive.survey().unwrap();
        let fork = survey.find(master.history().unwrap()).unwrap().fork();
        assert_eq!(master.history(), Some(FIRST_HISTORY), "{fork:?}");
        let catalog = master.archive.catalog().unwrap();
        assert_eq!(catalog.damage, []);
        let restored = restore_to(&MemFs::new(), &self.bucket.files, catalog.latest.unwrap()).unwrap();
        assert!(restored == Some(content(&master.db)));
    }

    fn is_separate(&self, at: usize) -> bool {
        self.processes[at].history().is_some_and(|name| name != FIRST_HISTORY)
    }

    fn promote_replica(&mut self) {
        let id = self.rng.below(u64::MAX).to_string();
        self.processes[1].promote(id);
        self.processes.swap(0, 1);
    }

    /// Starts some copy of the master's data with the master's settings, while the master is down for
    /// minutes. Returns the disk on which the master comes back.
    fn start_copy_during_outage(&mut self) -> MemFs {
        self.processes.truncate(2);
        let snapshot = self.processes[0].disk.kill_clone();
        self.settle(1);
        let stream = self.processes[0].standing.replication_ids[0].clone();
        let master = self.processes.remove(0);
        let latest = master.archive.catalog().unwrap().latest.unwrap();
        let disk = if self.rng.below(2) == 0 { master.stop() } else { { master }.disk.kill_clone() };

        let (origin, copy) = match self.rng.below(4) {
            0 => (Origin::Copy, disk.kill_clone()),
            1 => (Origin::Copy, self.processes[0].disk.kill_clone()),
            // A snapshot of the volume does not know that it is a copy.
            2 => (Origin::Original, snapshot),
            _ => {
                let restored = MemFs::new();
                restore_to(&restored, &self.bucket.files, latest).unwrap().unwrap();
                (Origin::Copy, restored)
            }
        };

        // It must stay out after a restart too, when it has forgotten what it saw.
        self.start_as(origin, 1, copy);
        for _ in 0..2 {
            self.processes[1].standing.replication_ids[1].clone_from(&stream);
            for _ in 0..15 {
                self.tick(true, usize::MAX);
                assert!(self.is_separate(1), "{origin:?}");
            }
            let copy = self.processes.remove(1);
            self.start_as(copy.claim.origin(), 1, copy.disk.kill_clone());
        }
        disk
    }

    /// The master is killed, and one of its tables is damaged and repaired.
    fn repair_master(&mut self) {
        let master = self.processes.remove(0);
        master.db.flush().unwrap();
        let disk = { master }.disk.kill_clone();
        for path in files(&disk, "db/tables") {
            disk.open(&path, OpenMode::ReadWrite).unwrap().write_at(b"damage", 0).unwrap();
        }
        let plan = repair::plan(&disk, "db").unwrap();
        assert!(!plan.is_empty());
        repair::apply(&disk, "db", &plan).unwrap();
        self.start(0, disk);
    }

    fn step(&mut self) {
        let roll = self.rng.below(12);
        println!("step {roll}");
        match roll {
            0 => self.snapshots.push(self.processes[self.rng.index(2)].disk.kill_clone()),
            // A copy starts while the master is idle or busy, on a fast or a slow link.
            1 | 2 if !self.snapshots.is_empty() => {
                self.processes.truncate(3);
                let disk = self.snapshots[self.rng.index(self.snapshots.len())].kill_clone();
                self.start(2, disk);
                let writes = self.rng.below(2) == 0;
                let steps = self.rng.choose(&[1, usize::MAX]);
                for _ in 0..15 {
                    self.tick(writes, steps);
                    assert!(self.processes[0].writer.is_some());
                }
                assert!(self.processes[2].wait.is_none() && self.is_separate(2));
            }
            // A failover. The old master runs on, or restarts, before it is demoted.
            3 | 4 => {
                self.promote_replica();
                if self.rng.below(2) == 0 {
                    let disk = self.processes.remove(1).disk.kill_clone();
                    self.start(1, disk);
                }
                self.settle(3);
            }
            // A long stop for an offline command.
            5 => {
                let disk = self.processes.remove(0).stop();
                let db = self.open(&disk);
                db.set(b"offline", self.rng.bytes(9))
                    .and_then(|()| db.compact())
                    .and_then(|()| db.close())
                    .unwrap();
                (0..15).for_each(|_| self.tick(false, usize::MAX));
                assert!(self.processes.iter().all(|process| process.history() != Some(FIRST_HISTORY)));
                self.start(0, disk);
            }
            6 => {
                let disk = self.processes.remove(0).disk.crash_clone(
                    self.rng.below(99),
                    CrashMode::Posix,
                    CrashImage::Random,
                );
                self.start(0, disk);
                self.settle(14);
            }
            // The master hangs, and its promoted replica is lost while it waits for the directory.
            7 if self.bucket.capabilities().directory_sync => {
                self.promote_replica();
                self.processes[0].run(usize::MAX);
                self.processes.remove(0);
                if self.rng.below(2) == 0 {
                    let disk = self.processes[0].disk.kill_clone();
                    self.processes.remove(0);
                    self.start(0, disk);
                }
                self.start(1, MemFs::new());
                self.link();
                self.settle(2);
            }
            8 | 9 => {
                let disk = self.start_copy_during_outage();
                self.start(0, disk);
            }
            10 => {
                self.repair_master();
                self.settle(14);
            }
            _ => {
                let disk = self.processes.remove(0).disk.kill_clone();
                self.start(0, disk);
            }
        }
        self.link();
        self.settle(2);
        assert_eq!(self.processes[1].wait, Some(Wait::ForPromotion));
    }
}

#[test]
fn the_master_keeps_its_history_through_clones_failovers_repairs_and_offline_commands() {
    let seeds = std::env::var("NOKV_BACKUP_SEEDS").map_or(sampled(2, 8), |count| count.parse().unwrap());
    for seed in 0..seeds {
        println!("seed {seed}");
        let mut world = World::new(seed);
        (0..25).for_each(|_| world.step());
    }
}

#[test]
fn a_promoted_copy_takes_over_from_a_dead_master_but_not_from_a_live_one() {
    for (seed, is_live) in [(0, true), (1, true), (0, false), (1, false)] {
        let mut world = World::new(seed);
        world.processes.truncate(1);
        world.start_as(Origin::Copy, 1, world.processes[0].disk.kill_clone());
        world.link();
        world.settle(2);
        world.promote_replica();
        if is_live {
            world.processes.swap(0, 1);
            world.settle(15);
            assert!(world.is_separate(1));
        } else {
            world.processes.truncate(1);
            world.settle(14);
        }
    }
}

#[test]
fn a_replica_that_restarts_as_a_master_takes_over_and_its_former_master_never_does() {
    for seed in 0..2 {
        let mut world = World::new(seed);
        let replica = world.processes.remove(1).stop();
        world.start(1, replica);
        let former_master = world.processes.remove(0).disk.kill_clone();
        world.settle(14);

        world.processes.clear();
        world.start(0, former_master);
        (0..15).for_each(|_| world.tick(true, usize::MAX));
        assert!(world.is_separate(0));
    }
}

/// The replica has asked for the directory, and the old master has unlocked it.
fn world_with_waiting_successor() -> World {
    let mut world = World::new(1);
    world.promote_replica();
    world.processes.iter_mut().for_each(|process| process.run(usize::MAX));
    world.clock.advance_ms(2000);
    world.processes[1].run(usize::MAX);
    assert!(world.processes.iter().all(|process| process.writer.is_none()));
    world
}

#[test]
fn the_old_master_waits_for_a_slow_successor_and_takes_over_from_a_dead_one() {
    let mut world = world_with_waiting_successor();
    for _ in 0..3 {
        world.clock.advance_ms(10_000);
        world.processes[1].run(usize::MAX);
        assert_eq!(world.processes[1].wait, Some(Wait::ForRoles));
    }
    world.processes.remove(0);
    world.settle(1);
}

#[test]
fn a_copy_leaves_the_directory_of_a_dead_successor_to_the_running_master() {
    let mut world = world_with_waiting_successor();
    world.processes.remove(0);
    world.start(1, world.processes[0].disk.kill_clone());
    world.processes[1].run(usize::MAX);
    assert_eq!(world.processes[1].wait, Some(Wait::ForRoles));
    world.settle(1);
}

#[test]
fn the_old_master_leaves_the_directory_to_a_successor_that_has_written_to_it() {
    let mut world = world_with_waiting_successor();
    world.processes[1].run(usize::MAX);
    world.processes[0].run(usize::MAX);
    world.processes.remove(0);
    (0..15).for_each(|_| world.tick(true, usize::MAX));
    assert!(world.is_separate(0));
}

#[test]
fn a_successor_that_restarts_while_it_waits_gets_the_directory() {
    let mut world = World::new(1);
    world.promote_replica();
    world.processes[0].run(usize::MAX);
    let disk = world.processes.remove(0).disk.kill_clone();
    world.start(0, disk);
    world.processes[0].run(usize::MAX);
    world.clock.advance_ms(2000);
    (0..2).for_each(|_| world.processes[1].run(usize::MAX));
    assert_eq!(world.processes[1].wait, Some(Wait::ForRoles));
    world.settle(1);
}

#[test]
fn a_successor_without_its_lock_counts_as_gone_after_two_minutes() {
    let mut world = world_with_waiting_successor();
    let (mut holder, _) = world.processes[0].archive.read::<serde_json::Value>("backup", "WRITER").unwrap();
    holder.as_object_mut().unwrap().remove("has_successor_lock").unwrap();
    let record = encode(Format::First, "WRITER".to_owned(), &holder, &[]);
    write_file(&world.bucket.files, "backup", "WRITER", &record).unwrap();
    world.processes.remove(0);

    (0..12).for_each(|_| world.tick(true, usize::MAX));
    assert_eq!(world.processes[0].wait, Some(Wait::ForQuiet));
    world.settle(1);
}

#[test]
fn a_delayed_record_of_a_stop_does_not_take_the_bucket_from_the_next_writer() {
    let mut world = World::new(0);
    let stopped = world.processes.remove(0).stop();
    let delayed = world.bucket.files.contents("backup/WRITER").unwrap();
    world.start(1, stopped.kill_clone());
    world.processes.swap(0, 1);
    world.promote_replica();
    world.processes.truncate(1);
    world.settle(2);

    write_file(&world.bucket.files, "backup", "WRITER", &delayed).unwrap();
    world.start(1, stopped);
    for _ in 0..15 {
        world.settle(1);
        assert_ne!(world.processes[1].history(), Some(FIRST_HISTORY));
    }
    assert_ne!(world.bucket.files.contents("backup/WRITER").unwrap(), delayed);
}

#[test]
fn a_clean_restart_keeps_the_bucket_after_the_clock_was_corrected() {
    let mut world = World::new(0);
    world.clock.set_unix_ms(world.processes[0].db.engine().wall_ms() - DAY_MS);
    world.settle(3);

    let disk = world.processes.remove(0).stop();
    world.start(0, disk);
    world.settle(1);
}

#[test]
fn a_copy_begins_a_separate_history_if_the_last_writer_gives_no_sign_of_life() {
    let mut world = world_with_waiting_successor();
    let disk = world.processes[1].disk.kill_clone();
    world.processes.clear();
    remove(&world.bucket.files, "backup/PREDECESSOR").unwrap();
    world.start(0, disk);

    (0..15).for_each(|_| world.tick(true, usize::MAX));
    assert!(world.is_separate(0));
}

#[test]
fn a_look_at_the_lock_of_a_predecessor_does_not_keep_it_out() {
    let mut world = World::new(1);
    world.promote_replica();
    world.processes[0].run(usize::MAX);
    let files = world.bucket.files.clone();
    let look = std::sync::Mutex::new((0, Some(files.lock("backup/PREDECESSOR").unwrap())));
    files.set_call_hook(Box::new(move |_, call, path| {
        if call == "lock" && path.ends_with("PREDECESSOR") {
            let mut look = look.lock().unwrap();
            look.0 += 1;
            let ended = if look.0 == 2 { look.1.take() } else { None };
            drop(look);
            drop(ended);
        }
    }));

    world.clock.advance_ms(2000);
    world.processes[1].run(usize::MAX);
    files.clear_call_hook();
    assert!(world.processes[1].writer.is_none());
    assert!(files.lock("backup/PREDECESSOR").is_err());
}

#[test]
fn a_promoted_replica_begins_a_history_if_its_old_master_hangs_and_a_restore_takes_that() {
    let mut world = World::new(1);
    world.promote_replica();
    let mut hanging = world.processes.remove(1);
    (0..3).for_each(|_| world.tick(true, usize::MAX));
    assert!(world.is_separate(0));

    hanging.follow(world.processes[0].standing.replication_ids.clone());
    world.processes.push(hanging);
    (0..2).for_each(|_| world.tick(true, usize::MAX));
    assert_eq!(world.processes[1].wait, Some(Wait::ForPromotion));
    let survey = world.processes[0].archive.survey().unwrap();
    let line = Vec::from_iter(survey.line().map(|history| history.name()));
    assert_eq!(line, [world.processes[0].history().unwrap(), FIRST_HISTORY]);
}

#[test]
fn a_former_master_that_follows_before_it_takes_a_write_leaves_no_history() {
    for seed in 0..2 {
        let mut world = World::new(seed);
        let disk = world.processes[0].disk.kill_clone();
        world.promote_replica();
        world.processes.truncate(1);
        world.settle(2);

        world.start(1, disk);
        (0..2).for_each(|_| world.tick(false, usize::MAX));
        world.link();
        world.settle(30);
        assert_eq!(world.processes[0].archive.survey().unwrap().histories().len(), 1);
    }
}
