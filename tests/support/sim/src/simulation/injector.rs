//! Injects and repairs faults, with up to three active at a time. Faults may take down a majority, and one
//! store may have several faults of different kinds.

use nokv_vfs_mem::MemFs;

use super::cold_start::ColdStart;
use super::plan::{FAULTS, Part, Plan};
use super::recorder::Recorder;
use crate::Rng;
use crate::clients::Clients;
use crate::faults::Disk;
use crate::world::World;

const YEAR_MS: i64 = 365 * 24 * 3600 * 1000;
/// Milliseconds to run after copying the disks, so that the copies are detectably stale: every store has then
/// synced again, and the other stores have recorded its progress on their disks.
pub(super) const SYNC_RECORDED_MS: u64 = 7_500;
/// Milliseconds to run before injecting faults, so that all stores of a new cluster have exchanged messages.
pub(super) const DISCOVERY_MS: u64 = 2_000;

/// The component that a fault affects. A store has at most one active fault of each kind.
#[derive(PartialEq, Eq)]
enum Kind {
    Process,
    Network,
    Clock,
    Disk,
}

const fn kind_of(part: Part) -> Kind {
    match part {
        Part::OneWayCut | Part::Partition | Part::Bridge => Kind::Network,
        Part::ClockJump | Part::ClockStep => Kind::Clock,
        Part::SlowDisk | Part::HungDisk | Part::StalledDisk | Part::FullDisk => Kind::Disk,
        _ => Kind::Process,
    }
}

pub(super) struct FaultInjector<'a> {
    plan: &'a Plan,
    recorder: Recorder,
    rng: Rng,
    stores: u64,
    at_once: usize,
    /// The active faults, each with the id of the affected store.
    active: Vec<(Part, u64)>,
    /// Copies of all stores' disks, taken before fault injection began.
    older: Vec<MemFs>,
    cold_start: ColdStart,
}

impl<'a> FaultInjector<'a> {
    pub fn new(plan: &'a Plan, recorder: Recorder, mut rng: Rng, stores: u64) -> Self {
        Self {
            plan,
            recorder,
            at_once: 1 + rng.below(3) as usize,
            rng,
            stores,
            active: Vec::new(),
            older: Vec::new(),
            cold_start: ColdStart::default(),
        }
    }

    /// Copies the disks for [`Part::OlderDisk`], then runs the cluster until the copies are detectably stale.
    pub fn copy_disks(&mut self, clients: &mut Clients) {
        if self.plan.has(Part::ColdStart) {
            clients.run(DISCOVERY_MS);
        }
        if self.plan.has(Part::OlderDisk) {
            self.older = (1..=self.stores).map(|id| clients.world.copy_disk(id)).collect();
            clients.run(SYNC_RECORDED_MS);
        }
    }

    /// Injects or repairs one fault. If a store has just begun an operation such as a split, `phase` holds
    /// the operation's name and the store's id.
    pub fn step(&mut self, world: &mut World, phase: Option<(&str, u64)>) {
        self.cold_start.start_one(world, &mut self.rng);
        let is_full = self.active.len() >= self.at_once;
        if is_full || phase.is_none() && !self.active.is_empty() && self.rng.chance(550) {
            let at = self.rng.below(self.active.len() as u64);
            return self.repair(world, at as usize);
        }

        let Some(part) = self.plan.pick(FAULTS, &mut self.rng) else { return };
        let any = 1 + self.rng.below(self.stores);
        let store = match phase {
            Some((_, store)) if self.rng.chance(700) => store,
            _ => any,
        };

        // Restore an old disk copy on only one store at a time: two such stores could not detect that the
        // other's disk is stale.
        let is_unseen = part == Part::OlderDisk
            && (self.older.is_empty() || self.active.iter().any(|(other, _)| *other == part));
        let mut there = self.active.iter().filter(|(_, target)| *target == store).peekable();
        let is_second = there.peek().is_some();
        if is_unseen || there.any(|(other, _)| kind_of(*other) == kind_of(part)) {
            return;
        }

        if is_second {
            self.recorder.count("faults of a store that had another one");
        }
        self.inject(world, part, store);
        self.active.push((part, store));
        self.recorder.count(&format!("fault: {part:?}"));
        self.recorder.count(&format!("faults at a time: {}", self.active.len()));
        let backup = self.recorder.observed().is_backing_up.then_some("a slow snapshot");
        for phase in phase.map(|(phase, _)| phase).into_iter().chain(backup) {
            self.recorder.count(&format!("faults during: {phase}"));
        }
    }

    fn inject(&mut self, world: &mut World, part: Part, store: u64) {
        let rng = &mut self.rng;
        let next = |steps: u64| (store - 1 + steps) % self.stores + 1;

        match part {
            Part::Kill if self.plan.has(Part::Shutdowns) && rng.chance(500) => world.terminate(store),
            Part::Kill => world.kill(store),
            Part::PowerCut => world.power_cut(store),
            Part::PowerCutInWrite => world.power_cut_soon(store),
            Part::PowerCutInRecovery => world.power_cut_twice(store),
            Part::Blackout => {
                let running: Vec<u64> =
                    (1..=self.stores).filter(|id| world.incarnation(*id).is_some()).collect();
                for id in &running {
                    world.power_cut(*id);
                }
                for id in &running {
                    world.start(*id);
                }
            }
            Part::ColdStart => self.cold_start.begin(world, rng, self.stores),
            Part::OlderDisk => world.roll_back_disk(store, self.older[store as usize - 1].kill_clone()),
            Part::Pause => world.pause(store),
            Part::OneWayCut => world.cut(store, next(1 + rng.below(self.stores - 1))),
            Part::Partition | Part::Bridge => {
                let side = 1 + rng.below(self.stores / 2);
                for near in (0..side).map(next) {
                    for far in (side + u64::from(part == Part::Bridge)..self.stores).map(next) {
                        world.cut(near, far);
                        world.cut(far, near);
                    }
                }
            }
            // The cluster trusts the majority of the wall clocks, so only store 1 ever gets a large clock
            // error.
            Part::ClockJump if store == 1 => {
                world.skew(store, if rng.chance(500) { YEAR_MS } else { -YEAR_MS })
            }
            Part::ClockJump => world.skew(store, rng.below(8_000) as i64 - 4_000),
            Part::ClockStep => {
                let ms = if rng.chance(500) { 3_600_000 } else { rng.below(10_000) as i64 };
                world.step_clocks(if rng.chance(500) { ms } else { -ms });
            }
            Part::SlowDisk => world.set_disk(store, Disk::Slow(20 + rng.below(300))),
            Part::HungDisk => world.set_disk(store, Disk::Slow(1_000 + rng.below(5_000))),
            Part::StalledDisk => world.set_disk(store, Disk::Stalled),
            _ => world.set_disk(store, Disk::Free(rng.below(150).saturating_sub(50))),
        }
    }

    fn repair(&mut self, world: &mut World, at: usize) {
        let is_cut = |part: Part| kind_of(part) == Kind::Network;
        match self.active.remove(at) {
            (part, _) if is_cut(part) => {
                world.heal();
                self.active.retain(|(part, _)| !is_cut(*part));
            }
            (Part::OlderDisk, store) => world.restore_disk(store),
            (Part::ColdStart, _) => self.cold_start.start_all(world, &mut self.rng),
            (Part::Pause, store) => world.resume(store),
            (Part::ClockJump, store) => world.skew(store, 0),
            (Part::ClockStep, _) => {}
            (part, store) if kind_of(part) == Kind::Disk => world.set_disk(store, Disk::Well),
            (part, store) => {
                if part == Part::Kill && self.plan.has(Part::Shutdowns) {
                    // The shutdown may not have ended yet.
                    world.kill(store);
                }
                world.start(store);
            }
        }
    }

    pub fn repair_all(&mut self, world: &mut World) {
        while !self.active.is_empty() {
            self.repair(world, 0);
        }
    }
}
