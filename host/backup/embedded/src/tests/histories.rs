//! A production pair moves, fails over, and meets copies of itself, in a directory and in a bucket.
//! `NOKV_BACKUP_SEEDS` sets the number of runs, and `NOKV_BACKUP_FIRST` the first seed.
//!
//! 1. Every master backs up.
//! 2. Every moment that any of them has stored can be restored during the retention period.
//! 3. A restore without a flag gives production's data, or asks. It asks only while a question is open, and
//!    production warns exactly then.

use std::collections::BTreeSet;
use std::sync::Arc;

use nokv_core::clock::ManualClock;
use nokv_core::vfs::IoErrorKind;
use nokv_db::Error;
use nokv_db::origin::Origin;
use nokv_testkit::{Rng, sampled};
use nokv_vfs_mem::{CrashImage, CrashMode, FaultFs, MemFs, Op, Rule};

use super::bucket::Bucket;
use super::process::Process;
use super::{Content, DAY_MS, RANDOM_STATE, content, files, restore_from};
use crate::{Archive, Policy, Survey, Writer};

const RETENTION_MS: u64 = 1_200_000;
const POLICY: Policy = Policy { base_interval_ms: 300_000, retention_ms: Some(RETENTION_MS) };
/// The longest wait for a history is the two minutes in which a bucket must stay quiet.
const WAIT_TICKS_MAX: usize = 16;

/// A state that a writer has called restorable.
struct Moment {
    history: String,
    at: u64,
    age_ms: u64,
    content: Content,
}

struct World {
    rng: Rng,
    clock: Arc<ManualClock>,
    bucket: Bucket,
    /// `None` while it is down.
    production: Option<Process>,
    replica: Process,
    /// Each with whether it knows that it is a copy.
    others: Vec<(Process, bool)>,
    /// Earlier directories of production. They may return once the operator has replaced them.
    retired: Vec<MemFs>,
    /// Nothing has raised a question since the last take-over.
    is_settled: bool,
    /// The time that has passed. A step of the clock ahead counts.
    age_ms: u64,
    moments: Vec<Moment>,
    seen: BTreeSet<&'static str>,
}

impl World {
    fn new(seed: u64) -> Self {
        RANDOM_STATE.set(seed + 3);
        let (clock, bucket) = (Arc::new(ManualClock::new(1000 * DAY_MS)), Bucket::new(seed % 2 == 1));
        let start =
            || Process::start(MemFs::new(), Origin::Original, vec!["0".to_owned()], &bucket, &clock, POLICY);
        let mut world = Self {
            rng: Rng::new(seed),
            production: Some(start()),
            replica: start(),
            others: Vec::new(),
            retired: Vec::new(),
            is_settled: true,
            age_ms: 0,
            moments: Vec::new(),
            seen: BTreeSet::new(),
            clock,
            bucket,
        };
        world.await_backups();
        world
    }

    fn draw_id(&mut self) -> String {
        self.rng.below(u64::MAX).to_string()
    }

    /// Starts a master on production's data, whose stream it continues.
    fn start(&mut self, disk: MemFs, origin: Origin) -> Process {
        let ids = vec![self.draw_id(), self.replica.standing.replication_ids[0].clone()];
        Process::start(disk, origin, ids, &self.bucket, &self.clock, POLICY)
    }

    fn production(&mut self) -> &mut Process {
        self.production.as_mut().unwrap()
    }

    /// Stops or kills production, and returns its disk.
    fn end_production(&mut self) -> MemFs {
        let process = self.production.take().unwrap();
        if self.rng.below(2) == 0 { process.stop() } else { process.kill() }
    }

    fn pass(&mut self, ms: u64) {
        self.clock.advance_ms(ms);
        self.age_ms += ms;
    }

    /// Ten seconds pass, in which each master takes a write.
    fn tick(&mut self) {
        self.pass(10_000);
        let masters = self.production.iter_mut().chain(self.others.iter_mut().map(|(other, _)| other));
        let mut masters = Vec::from_iter(masters);
        let first = self.rng.index(masters.len().max(1));
        masters.rotate_left(first);
        for master in masters {
            self.clock.advance_ms(50);
            self.age_ms += 50;
            master.db.set([self.rng.below(9) as u8], self.rng.bytes(200)).unwrap();
            master.run(usize::MAX);
            let now = master.db.engine().wall_ms();
            let stored = master.writer.as_ref().filter(|writer| writer.is_continuous());
            if let Some(at) = stored.and_then(Writer::restorable_ms).filter(|at| *at >= now) {
                let history = master.history().unwrap().to_owned();
                self.moments.push(Moment { history, at, age_ms: self.age_ms, content: content(&master.db) });
            }
        }

        if let Some(production) = &self.production {
            self.replica.follow(production.standing.replication_ids.clone());
        }
        self.replica.run(usize::MAX);
    }

    /// Rule 1.
    fn await_backups(&mut self) {
        let backs_up = |master: &Process| master.writer.as_ref().is_some_and(Writer::is_continuous);
        for _ in 0..WAIT_TICKS_MAX {
            self.tick();
            if self.production.iter().chain(self.others.iter().map(|(other, _)| other)).all(backs_up) {
                // The original goes on after its copies have begun.
                return self.tick();
            }
        }
        panic!("a master has no backup");
    }

    fn survey(&self) -> Survey<MemFs> {
        Archive::new(self.bucket.files.clone(), "backup").survey().unwrap()
    }

    /// Rule 3.
    fn assert_choice(&mut self) {
        let survey = self.survey();
        let production = self.production.as_ref().unwrap();
        let chosen = survey.chosen();
        self.seen.insert(if chosen.is_some() { "choice" } else { "question" });
        assert!(chosen.is_some() || !self.is_settled);
        if let Some(chosen) = chosen {
            assert_eq!(Some(chosen.name()), production.history());
            let latest = chosen.archive.listing().unwrap().latest.unwrap();
            let restored = restore_from(&chosen.archive, &MemFs::new(), latest).unwrap();
            assert!(restored == Some(content(&production.db)));
        }
    }

    /// Rule 2. Restores a sample, and finds a route to all.
    fn assert_moments(&mut self) {
        let survey = self.survey();
        let names = BTreeSet::from_iter(self.moments.iter().map(|moment| &moment.history));
        for name in names {
            let archive = survey.select(name).unwrap();
            let catalog = archive.catalog().unwrap();
            assert_eq!(catalog.damage, []);
            let repeated = catalog.plan.repeated();

            for moment in self.moments.iter().filter(|moment| moment.history == *name) {
                let earlier = Vec::from_iter(repeated.iter().filter(|(_, times)| times.contains(&moment.at)));
                if self.age_ms - moment.age_ms >= RETENTION_MS {
                    self.seen.extend(catalog.plan.route(moment.at).is_none().then_some("prune"));
                    continue;
                }
                assert!(catalog.plan.route(moment.at).is_some() || !earlier.is_empty(), "{}", moment.at);
                if self.rng.index(self.moments.len()) >= 4 {
                    continue;
                }

                let has_it = |archive: &Archive<MemFs>| {
                    restore_from(archive, &MemFs::new(), moment.at).unwrap().as_ref() == Some(&moment.content)
                };
                if !has_it(&archive) {
                    let before_step = |chain: u64| survey.select(&format!("{name}.{}", chain >> 32)).unwrap();
                    assert!(earlier.iter().any(|(chain, _)| has_it(&before_step(*chain))), "{}", moment.at);
                    self.seen.insert("repeated moment");
                }
            }
        }
    }

    fn add_other(&mut self, disk: MemFs, origin: Origin) {
        if self.others.len() == 2 {
            self.others.remove(self.rng.index(2));
        }
        let other = self.start(disk, origin);
        self.others.push((other, origin.is_copy()));
    }

    /// The operator stops all that could pass for production, and names the right server.
    fn take_over(&mut self) {
        self.others.retain(|(_, is_copy)| *is_copy && self.is_settled);
        if self.rng.below(2) == 0 {
            self.production().standing.requests += 1;
        } else {
            let disk = self.end_production();
            self.production = Some(self.start(disk, Origin::Successor));
        }
        self.is_settled = true;
    }

    /// The replica is promoted. The old master runs on or restarts, and then follows it.
    fn fail_over(&mut self) {
        let mut old = self.production.take().unwrap();
        if self.rng.below(2) == 0 {
            old = self.start(old.kill(), Origin::Original);
        }
        let id = self.draw_id();
        let spare = self.start(MemFs::new(), Origin::Original);
        let mut promoted = std::mem::replace(&mut self.replica, spare);
        promoted.promote(id);
        // It is the first to act, or a restarted old master would simply be the production server.
        promoted.run(usize::MAX);
        self.production = Some(promoted);

        self.others.push((old, false));
        (0..self.rng.below(4)).for_each(|_| self.tick());
        self.replica = self.others.pop().unwrap().0;
        let ids = self.production().standing.replication_ids.clone();
        self.replica.follow(ids);
        self.await_backups();
        // In a bucket, it may take one more review to find its master.
        self.pass(300_000);
        self.tick();
    }

    /// Tries to remove any history but production's.
    fn remove_one(&mut self) {
        let survey = self.survey();
        let name = survey.histories()[self.rng.index(survey.histories().len())].name().to_owned();
        let address = Archive::new(self.bucket.for_new_process(), "backup");
        let now_ms = self.replica.db.engine().wall_ms();
        let mut running = self.production.iter().chain(self.others.iter().map(|(other, _)| other));
        let is_in_use = running.any(|process| process.history() == Some(&name));
        match address.remove_history(&name, now_ms) {
            Ok(_) => {
                assert!(!is_in_use && self.survey().find(&name).is_none());
                self.moments.retain(|moment| moment.history != name);
                // It may have been the one that outranked a copy.
                self.is_settled = false;
                self.seen.insert("removal");
            }
            Err(error) => assert!(matches!(error, Error::InvalidArgument(_)), "{error}"),
        }
    }

    fn step(&mut self) {
        let roll = self.rng.below(16);
        println!("step {roll}");
        match roll {
            // A move to another disk, which production may take for a copy.
            0 | 1 => {
                let disk = self.end_production();
                self.production = Some(self.start(disk.kill_clone(), Origin::Copy));
                self.retired.push(disk);
                self.is_settled = false;
            }
            // A copy on a namesake host runs while production is down.
            2 | 3 => {
                let disk = self.end_production();
                self.add_other(disk.kill_clone(), Origin::Original);
                self.await_backups();
                if self.rng.below(2) == 0 {
                    self.others.pop();
                }
                self.production = Some(self.start(disk, Origin::Original));
                self.is_settled = false;
            }
            // A copy of the files, or a restore, runs beside production.
            4 => {
                let disk = self.production().disk.kill_clone();
                self.add_other(disk, Origin::Copy);
            }
            5 => {
                let (disk, name) = (MemFs::new(), self.production().history().unwrap().to_owned());
                let archive = self.survey().select(&name).unwrap();
                restore_from(&archive, &disk, archive.listing().unwrap().latest.unwrap()).unwrap().unwrap();
                self.add_other(disk, Origin::Copy);
            }
            // An older snapshot of the volume does not know that it is a copy.
            6 => {
                let disk = self.production().disk.kill_clone();
                self.tick();
                self.add_other(disk, Origin::Original);
                self.is_settled = false;
            }
            7 if self.is_settled && !self.retired.is_empty() => {
                let disk = self.retired.swap_remove(self.rng.index(self.retired.len()));
                self.add_other(disk, Origin::Original);
                self.is_settled = false;
                self.seen.insert("return");
            }
            8 | 9 => self.take_over(),
            10 => self.fail_over(),
            11 => {
                let ms = self.rng.choose(&[-300_000_i64, -25_000, -5000, 600_000]);
                self.clock.set_unix_ms(self.replica.db.engine().wall_ms().wrapping_add_signed(ms));
                self.age_ms += ms.max(0).unsigned_abs();
            }
            12 => self.remove_one(),
            13 => {
                let seed = self.rng.below(99);
                let disk = self.production.take().unwrap().disk.crash_clone(
                    seed,
                    CrashMode::Posix,
                    CrashImage::Random,
                );
                self.production = Some(self.start(disk, Origin::Original));
            }
            _ => {
                self.pass(400_000);
                self.tick();
                let asks = self.survey().chosen().is_none();
                assert_eq!(self.production().claim.rivalry().is_some(), asks);
            }
        }
        self.await_backups();
        self.assert_choice();
        self.assert_moments();
    }
}

#[test]
fn every_master_backs_up_and_a_restore_gives_the_data_of_production_or_asks() {
    let seeds = std::env::var("NOKV_BACKUP_SEEDS").map_or(sampled(2, 12), |count| count.parse().unwrap());
    let first = std::env::var("NOKV_BACKUP_FIRST").map_or(0, |seed| seed.parse().unwrap());
    let mut seen = BTreeSet::new();
    for seed in first..first + seeds {
        println!("seed {seed}");
        let mut world = World::new(seed);
        (0..25).for_each(|_| world.step());
        seen.append(&mut world.seen);
    }
    if seeds >= 12 {
        assert_eq!(
            Vec::from_iter(seen),
            ["choice", "prune", "question", "removal", "repeated moment", "return"]
        );
    }
}

/// Production has moved, and runs in a separate history.
fn moved(seed: u64) -> World {
    let mut world = World::new(seed);
    let disk = world.production.take().unwrap().stop();
    world.production = Some(world.start(disk, Origin::Copy));
    world.await_backups();
    world
}

/// The images of `disks` after a power failure at each call that `work` makes on any of them.
fn crashes<const N: usize>(disks: [MemFs; N], work: impl FnOnce()) -> Vec<[MemFs; N]> {
    let images = Arc::new(std::sync::Mutex::new(Vec::new()));
    for hooked in &disks {
        let (images, disks) = (images.clone(), disks.clone());
        hooked.set_call_hook(Box::new(move |seed, call, _| {
            if ["rename", "sync_dir", "unlink"].contains(&call) {
                let image = |disk: &MemFs| disk.crash_clone(seed, CrashMode::Posix, CrashImage::Random);
                images.lock().unwrap().push(disks.each_ref().map(image));
            }
        }));
    }
    work();
    disks.iter().for_each(MemFs::clear_call_hook);
    std::mem::take(&mut *images.lock().unwrap())
}

#[test]
fn a_crash_at_any_call_of_a_fork_leaves_the_first_history_whole_and_lets_the_copy_go_on() {
    let mut world = World::new(1);
    let disk = world.production.take().unwrap().stop();
    let store = world.bucket.files.clone();
    let first = files(&store, "backup");
    let mut copy = world.start(disk.clone(), Origin::Copy);
    let images = crashes([disk, store], || copy.run(usize::MAX));
    assert!(images.len() > 10, "{}", images.len());

    for [disk, store] in images {
        world.bucket.files = store;
        world.production = Some(world.start(disk, Origin::Successor));
        world.await_backups();
        world.assert_choice();
        assert!(
            BTreeSet::from_iter(files(&world.bucket.files, "backup"))
                .is_superset(&first.iter().cloned().collect())
        );
    }
}

#[test]
fn a_removal_that_crashes_at_any_call_can_be_repeated_and_spares_the_other_history() {
    let mut world = moved(1);
    let remove_first = |store: &MemFs| Archive::new(store.clone(), "backup").remove_history("first", 0);
    let store = world.bucket.files.clone();
    let images = crashes([store.clone()], || assert!(remove_first(&store).unwrap() > 0));
    assert!(images.len() > 5, "{}", images.len());

    for [store] in images {
        world.bucket.files = store;
        assert!(world.survey().chosen().is_none_or(|chosen| chosen.name() != "first"));
        if world.survey().find("first").is_some() {
            remove_first(&world.bucket.files).unwrap();
        }
        world.assert_choice();
        assert_eq!(world.survey().histories().len(), 1);
    }
}

#[test]
fn an_original_that_has_gone_on_is_chosen_until_its_copy_has_outlived_it_by_an_hour() {
    let mut world = World::new(0);
    let disk = world.production().disk.kill_clone();
    world.add_other(disk, Origin::Copy);
    world.await_backups();
    world.production = None;
    for (ms, chosen) in [(3_500_000, Some("first")), (100_000, None)] {
        world.pass(ms);
        world.tick();
        assert_eq!(world.survey().chosen().map(crate::History::name), chosen);
    }
}

#[test]
fn a_take_over_holds_only_while_the_replaced_server_stays_down() {
    for seed in 0..2 {
        let mut world = World::new(seed);
        let disk = world.production().disk.kill_clone();
        world.tick();
        let original = world.production.take().unwrap().stop();
        world.production = Some(world.start(disk, Origin::Successor));
        world.await_backups();
        world.assert_choice();
        assert_eq!(Vec::from_iter(world.survey().line().skip(1).map(crate::History::name)), ["first"]);

        world.add_other(original, Origin::Original);
        world.await_backups();
        assert!(world.survey().chosen().is_none());
    }
}

#[test]
fn a_take_over_of_a_current_copy_needs_no_new_base() {
    for seed in 0..2 {
        let mut world = World::new(seed);
        let disk = world.production.take().unwrap().stop();
        world.production = Some(world.start(disk.kill_clone(), Origin::Successor));
        world.await_backups();
        world.assert_choice();
        let bases =
            files(&world.bucket.files, "backup").iter().filter(|path| path.ends_with(".base")).count();
        assert_eq!(bases, 1);
    }
}

#[test]
fn a_repeated_take_over_does_not_outrank_an_original_that_returns() {
    let mut world = World::new(1);
    let original = world.production.take().unwrap().stop();
    world.production = Some(world.start(original.kill_clone(), Origin::Copy));
    for _ in 0..2 {
        world.production().standing.requests += 1;
        world.await_backups();
        world.assert_choice();
    }
    world.production = Some(world.start(original, Origin::Original));
    world.await_backups();
    assert!(world.survey().chosen().is_none());
}

#[test]
fn a_test_copy_that_is_refreshed_as_a_replica_and_detached_displaces_no_live_master() {
    for seed in 0..2 {
        let mut world = World::new(seed);
        let disk = world.production().disk.kill_clone();
        world.add_other(disk, Origin::Copy);
        world.await_backups();

        let (ids, id) = (world.production().standing.replication_ids.clone(), world.draw_id());
        let copy = &mut world.others[0].0;
        copy.follow(ids);
        (0..2).for_each(|_| copy.run(usize::MAX));
        assert_eq!(copy.history(), None);
        copy.promote(id);
        world.await_backups();
        assert_eq!(world.production().history(), Some("first"));
        assert!(world.survey().chosen().is_none());
    }
}

#[test]
fn a_replaced_history_cannot_be_removed_before_its_successor_has_a_base() {
    let mut world = moved(1);
    world.production().standing.requests += 1;
    world.tick();
    let store = world.bucket.files.kill_clone();
    for base in files(&store, "backup/histories").iter().filter(|path| path.ends_with(".base")) {
        crate::files::remove(&store, base).unwrap();
    }
    let refusal = Archive::new(store, "backup").remove_history("first", 0).unwrap_err();
    assert!(refusal.to_string().contains("has not finished a base"), "{refusal}");
}

#[test]
fn a_history_that_cannot_be_read_is_a_rival_and_stops_no_other() {
    let world = moved(1);
    let store = FaultFs::new(world.bucket.files.clone());
    store.add_rule(Rule::new(Op::Open, IoErrorKind::PermissionDenied).path("histories/").sticky());
    let survey = Archive::new(store, "backup").survey().unwrap();
    assert!(survey.chosen().is_none());
    assert!(survey.select("first").unwrap().listing().unwrap().latest.is_some());
}
