//! Scenarios in which stores run on copies of the real disks, at other addresses.

use nokv_sim::World;
use nokv_testkit::sampled;
use nokv_vfs_mem::MemFs;

use super::{Lab, Outcome};

const ALL: [u64; 3] = [1, 2, 3];

impl Lab {
    /// Stops all stores, and returns copies of their disks.
    fn stop_and_copy(&mut self) -> [MemFs; 3] {
        ALL.into_iter().for_each(|id| self.0.world.kill(id));
        ALL.map(|id| self.0.world.copy_disk(id))
    }

    fn start_copies(&mut self, ids: &[u64], disks: &[MemFs; 3]) {
        for &id in ids {
            let disk = disks[id as usize - 1].kill_clone();
            self.0.world.start_copy(id, Some(disk), Vec::new()).expect("the copy starts");
        }
    }

    fn start_real(&mut self) {
        ALL.into_iter().for_each(|id| self.0.world.start(id));
    }

    fn copy_world(&mut self) -> &mut World {
        self.0.world.copies().expect("a copy was started")
    }

    /// The real stores run, talk only to each other and accept a write, also after a restart.
    fn is_unharmed(&mut self) -> Outcome {
        for _ in 0..2 {
            self.0.run(10_000);
            let world = &self.0.world;
            if !world.ended().is_empty() {
                return Err(format!("{:?}", world.ended()));
            }
            let real = world.stores();
            let is_copy = |at: &str| real.iter().all(|store| store.address != at);
            let copy = world.running().flat_map(|store| store.others()).find(|(_, at)| is_copy(at));
            if let Some((id, at)) = copy {
                return Err(format!("the copy at {at} is taken for store {id}"));
            }
            self.write("real");
            ALL.into_iter().for_each(|id| self.0.world.kill(id));
            self.start_real();
        }
        Ok(())
    }
}

/// Copies of one, two or all stores start before, with or after the real ones.
pub fn copies_neither_stop_nor_capture_the_real_stores() -> Outcome {
    for count in sampled(2..=2, 1..=3) {
        for (copies_lead_ms, real_lead_ms) in [(8_000, 0), (0, 0), (0, 8_000)] {
            let mut lab = Lab::new();
            let disks = lab.stop_and_copy();
            if real_lead_ms > 0 {
                lab.start_real();
                lab.0.run(real_lead_ms);
            }
            lab.start_copies(&ALL[..count], &disks);
            lab.0.run(copies_lead_ms);
            lab.start_real();
            lab.is_unharmed().map_err(|what| {
                format!("{count} copies, leads of {copies_lead_ms} and {real_lead_ms} ms: {what}")
            })?;
        }
    }
    Ok(())
}

/// The copies have formed a cluster of their own, in which the real stores look stale. Then they find the
/// real ones.
pub fn copies_that_ran_on_cannot_accuse_the_real_stores() -> Outcome {
    let mut lab = Lab::new();
    let disks = lab.stop_and_copy();
    lab.start_copies(&ALL, &disks);
    lab.0.run(30_000);
    lab.copy_world().kill(3);
    for id in [1, 2] {
        let hints = lab.0.world.stores();
        lab.0.world.start_copy(id, None, hints).map_err(|error| error.to_string())?;
    }
    // Alone, it has nobody to speak for it.
    lab.0.world.start(3);
    lab.0.run(8_000);
    lab.start_real();
    lab.is_unharmed()
}

/// The copy lacks nothing when it starts. It does not replace the running store, and is told once it is
/// stale.
pub fn a_copy_of_a_running_store_exits() -> Outcome {
    let mut lab = Lab::new();
    let disks = ALL.map(|id| lab.0.world.copy_disk(id));
    lab.start_copies(&[1], &disks);
    lab.is_unharmed()?;
    match lab.copy_world().ended() {
        [why] if why.contains("an older copy") => Ok(()),
        other => Err(format!("the copy ended with {other:?}")),
    }
}

/// The store is down, and its old copy has an address to which nobody sends.
pub fn an_old_copy_at_a_new_address_exits() -> Outcome {
    let mut lab = Lab::new();
    let disks = ALL.map(|id| lab.0.world.copy_disk(id));
    lab.0.run(8_000);
    lab.0.world.kill(1);
    lab.start_copies(&[1], &disks);
    lab.0.run(5_000);
    if lab.copy_world().store(1).is_some() {
        return Err("the copy runs on".to_owned());
    }
    lab.start_real();
    lab.is_unharmed()
}
