//! The cold start fault: all stores lose power and restart one by one, in random order, with random seed
//! addresses. Some restart at a new address.
//!
//! One store keeps its address. Every store can therefore find the others from its disk alone, even with
//! wrong seed addresses.

use nokv_proto::v1::StoreInfo;

use crate::Rng;
use crate::world::World;

/// The stores that are still down after a power failure.
#[derive(Default)]
pub(super) struct ColdStart {
    down: Vec<u64>,
    /// The id of the one store that is guaranteed to restart at its old address after the cluster-wide power
    /// failure.
    anchor: Option<u64>,
}

impl ColdStart {
    /// Cuts the power of all running stores, and restarts some of them.
    pub fn begin(&mut self, world: &mut World, rng: &mut Rng, stores: u64) {
        let anchor = *self.anchor.get_or_insert_with(|| 1 + rng.below(stores));
        let running: Vec<u64> = (1..=stores).filter(|id| world.incarnation(*id).is_some()).collect();
        for id in &running {
            world.power_cut(*id);
            if *id != anchor && rng.chance(250) {
                world.move_store(*id);
            }
        }
        self.down.extend(running);
        for _ in 0..rng.below(stores + 1) {
            self.start_one(world, rng);
        }
    }

    /// Starts a random store among those that are still down.
    pub fn start_one(&mut self, world: &mut World, rng: &mut Rng) {
        if self.down.is_empty() {
            return;
        }
        let id = self.down.swap_remove(rng.below(self.down.len() as u64) as usize);
        // Skip a store whose disk the simulator has rolled back to an older copy, because the cluster may
        // have rejected it as stale. That store restarts when the simulator restores its current disk.
        if !world.is_on_older_disk(id) {
            let hints = hints(&world.stores(), rng);
            world.start_with_hints(id, hints);
        }
    }

    pub fn start_all(&mut self, world: &mut World, rng: &mut Rng) {
        while !self.down.is_empty() {
            self.start_one(world, rng);
        }
    }
}

/// Generates seed addresses: none, or a mix of `--peer` and `--join` entries that are correct, unreachable,
/// or point to a random store (possibly the starting one).
fn hints(stores: &[StoreInfo], rng: &mut Rng) -> Vec<StoreInfo> {
    let thousandths = [0, 500, 1000][rng.below(3) as usize];
    let mut hints = Vec::new();
    for store in stores {
        if rng.chance(thousandths) {
            let address = match rng.below(4) {
                0 => "nowhere:1".to_owned(),
                1 => rng.pick(stores).unwrap_or(store).address.clone(),
                _ => store.address.clone(),
            };
            hints.push(StoreInfo {
                id: if rng.chance(500) { store.id } else { 0 },
                address,
                ..StoreInfo::default()
            });
        }
    }
    hints
}
