//! All stores lose their power, and come back one by one in any order, with any hints, some of them at new addresses.
//!
//! One store never moves. So every store can find the others from its disk alone, whatever the hints say.

use nokv_proto::v1::StoreInfo;

use crate::dice::Dice;
use crate::world::World;

/// The stores that are still down after a power failure.
#[derive(Default)]
pub(super) struct ColdStart {
    down: Vec<u64>,
    /// The store that never moves.
    anchor: Option<u64>,
}

impl ColdStart {
    /// Cuts the power, and starts some of the stores again.
    pub fn begin(&mut self, world: &mut World, dice: &mut Dice, stores: u64) {
        let anchor = *self.anchor.get_or_insert_with(|| 1 + dice.below(stores));
        let running: Vec<u64> = (1..=stores).filter(|id| world.life(*id).is_some()).collect();
        for id in &running {
            world.power_cut(*id);
            if *id != anchor && dice.chance(250) {
                world.move_store(*id);
            }
        }
        self.down.extend(running);
        (0..dice.below(stores + 1)).for_each(|_| self.start_one(world, dice));
    }

    /// Starts any one of the stores that are still down.
    pub fn start_one(&mut self, world: &mut World, dice: &mut Dice) {
        if self.down.is_empty() {
            return;
        }
        let id = self.down.swap_remove(dice.below(self.down.len() as u64) as usize);
        // That one may have been refused. It starts when it gets its own disk back.
        if !world.is_on_older_disk(id) {
            let hints = hints(&world.stores(), dice);
            world.start_with_hints(id, hints);
        }
    }

    pub fn start_all(&mut self, world: &mut World, dice: &mut Dice) {
        while !self.down.is_empty() {
            self.start_one(world, dice);
        }
    }
}

/// No hints, or a mix of `--peer` and `--join` with addresses that are right, dead, or those of any store, its own included.
fn hints(stores: &[StoreInfo], dice: &mut Dice) -> Vec<StoreInfo> {
    let thousandths = [0, 500, 1000][dice.below(3) as usize];
    let mut hints = Vec::new();
    for store in stores {
        if dice.chance(thousandths) {
            let address = match dice.below(4) {
                0 => "nowhere:1".to_owned(),
                1 => dice.pick(stores).unwrap_or(store).address.clone(),
                _ => store.address.clone(),
            };
            hints.push(StoreInfo {
                id: if dice.chance(500) { store.id } else { 0 },
                address,
                ..StoreInfo::default()
            });
        }
    }
    hints
}
