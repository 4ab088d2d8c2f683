//! The fault of copied nodes: stores start on old copies of the disks at other addresses, beside the real
//! ones.
//!
//! The copies are old enough for every real store to know that. A current copy of a store that is down is
//! that store at a new address, so only handwritten scenarios use one.

use nokv_proto::v1::StoreInfo;
use nokv_vfs_mem::MemFs;

use super::injector::{DISCOVERY_MS, SYNC_RECORDED_MS};
use super::recorder::Recorder;
use super::{Failure, Part, Plan, Report};
use crate::Rng;
use crate::clients::Clients;
use crate::world::World;

impl Plan {
    /// Like [`Plan::run`], while copies of the stores come and go. Leaves out [`Part::OlderDisk`], whose stores cannot recognise a copy.
    ///
    /// # Errors
    /// Returns the first violation found.
    pub fn run_with_copies(&self) -> Result<Report, Failure> {
        let mut plan = self.clone();
        plan.parts.retain(|part| *part != Part::OlderDisk);
        plan.execute_with(None, super::Extra::Copies)
    }
}

pub(super) struct Copies {
    rng: Rng,
    disks: Vec<MemFs>,
}

impl Copies {
    /// Copies all disks, runs the cluster until the copies are stale, and starts some of them. They run in
    /// isolation for a while, so that their history diverges.
    pub fn new(clients: &mut Clients, rng: Rng, stores: u64, recorder: &Recorder) -> Self {
        clients.run(DISCOVERY_MS);
        let mut copies = Self { rng, disks: (1..=stores).map(|id| clients.world.copy_disk(id)).collect() };
        clients.run(SYNC_RECORDED_MS);
        clients.world.isolate_copies(true);
        for id in 1..=stores {
            if copies.rng.chance(750) {
                copies.start(&mut clients.world, id, recorder);
            }
        }
        clients.run(copies.rng.below(10_000));
        clients.world.isolate_copies(false);
        copies
    }

    /// Starts or stops a copy, or changes whether the copies reach the real stores.
    pub fn step(&mut self, world: &mut World, recorder: &Recorder) {
        let id = 1 + self.rng.below(self.disks.len() as u64);
        match self.rng.below(8) {
            0..=2 => self.start(world, id, recorder),
            3 | 4 => world.copies().into_iter().for_each(|copies| copies.kill(id)),
            5 => world.isolate_copies(self.rng.chance(400)),
            _ => {}
        }
    }

    fn start(&mut self, world: &mut World, id: u64, recorder: &Recorder) {
        let mut hints = Vec::new();
        for store in world.stores() {
            if self.rng.chance(400) {
                hints.push(StoreInfo { id: 0, ..store });
            }
        }
        let disk = self.disks[id as usize - 1].kill_clone();
        world
            .start_copy(id, Some(disk), hints)
            .unwrap_or_else(|error| panic!("the copy of store {id} failed to start: {error}"));
        recorder.count("fault: Copy");
    }
}
