//! What a test does to stores, disks, clocks and links.

use nokv_db::Result;
use nokv_proto::v1::StoreInfo;
use nokv_raftstore::store::CLUSTER_VERSION;
use nokv_vfs_mem::MemFs;

use super::{Scheduled, TICK_MS, World};
use crate::faults::Disk;
use crate::node::Node;

impl World {
    /// Starts a store that was stopped, or was about to lose its power.
    ///
    /// # Panics
    /// It cannot start.
    pub fn start(&mut self, id: u64) {
        self.try_start(id).unwrap_or_else(|error| panic!("store {id} does not start: {error}"));
    }

    /// The same for a disk that may be damaged.
    ///
    /// # Errors
    /// Why the store refuses it.
    pub fn try_start(&mut self, id: u64) -> Result<()> {
        self.nodes.get(&id).into_iter().for_each(Node::keep_power);
        self.open(id)
    }

    fn open(&mut self, id: u64) -> Result<()> {
        self.open_with(id, self.stores())
    }

    pub(super) fn open_with(&mut self, id: u64, others: Vec<StoreInfo>) -> Result<()> {
        let seed = self.rng.next();
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.store.is_none()) else { return Ok(()) };
        node.now(self.time);
        node.level =
            if self.options.old_builds.contains(&id) { self.options.old_level } else { CLUSTER_VERSION };
        node.start(others, seed, &self.options)?;
        self.log(format!("store {id} starts"));
        let first = self.rng.below(TICK_MS);
        self.push(first, id, Scheduled::Tick);
        self.end_if_crashed(id);
        Ok(())
    }

    pub(super) fn end_if_crashed(&mut self, id: u64) {
        if self.nodes.get_mut(&id).is_some_and(Node::end_if_crashed) {
            self.log(format!("store {id} has no power"));
            self.counts.deaths += 1;
            self.counts.torn_steps += 1;
        }
    }

    /// Ends the process of a store. Its disk keeps what was written.
    pub fn kill(&mut self, id: u64) {
        self.log(format!("store {id} is killed"));
        if let Some(node) = self.nodes.get_mut(&id) {
            node.kill();
            self.counts.deaths += 1;
        }
    }

    /// Takes the power from a store. Its disk keeps what was synced, and perhaps more.
    pub fn power_cut(&mut self, id: u64) {
        self.log(format!("store {id} has no power"));
        let seed = self.rng.next();
        if let Some(node) = self.nodes.get_mut(&id) {
            node.power_cut(seed);
            self.counts.deaths += 1;
        }
    }

    /// The power of a store fails at one of the next changes of its disk.
    pub fn power_cut_soon(&mut self, id: u64) {
        self.log(format!("store {id} will have no power"));
        let most = if self.rng.chance(500) { 30 } else { 200 };
        let (changes, seed) = (1 + self.rng.below(most), self.rng.next());
        if let Some(node) = self.nodes.get_mut(&id).filter(|node| node.store.is_some()) {
            node.power_cut_within(changes, seed);
        }
    }

    /// Takes the power from a store, and again while it recovers or soon after.
    ///
    /// # Panics
    /// It cannot start.
    pub fn power_cut_twice(&mut self, id: u64) {
        self.power_cut(id);
        let (changes, seed) = (1 + self.rng.below(30), self.rng.next());
        if let Some(node) = self.nodes.get_mut(&id) {
            node.power_cut_within(changes, seed);
        }
        self.open(id).unwrap_or_else(|error| panic!("store {id} does not start: {error}"));
    }

    /// A copy of the disk of a store, as it is now. The database is its directory `db`.
    pub fn copy_disk(&self, id: u64) -> MemFs {
        self.nodes.get(&id).map_or_else(MemFs::new, |node| node.fs.kill_clone())
    }

    /// Ends the process of a store, and gives it another disk.
    pub fn replace_disk(&mut self, id: u64, disk: MemFs) {
        self.log(format!("store {id} gets another disk"));
        if let Some(node) = self.nodes.get_mut(&id) {
            node.stop(disk);
            self.counts.deaths += 1;
        }
    }

    /// Restarts a store on an older copy of its disk, until [`World::restore_disk`]. That it refuses the copy is no failure.
    pub fn roll_back_disk(&mut self, id: u64, older: MemFs) {
        let own = self.copy_disk(id);
        self.replace_disk(id, older);
        self.nodes.entry(id).and_modify(|node| node.set_aside = Some(own));
        self.start(id);
    }

    /// Restarts it on its own disk.
    pub fn restore_disk(&mut self, id: u64) {
        if let Some(own) = self.nodes.get_mut(&id).and_then(|node| node.set_aside.take()) {
            self.replace_disk(id, own);
            self.start(id);
        }
    }

    /// The process of a store stands still until [`World::resume`]. What comes for it waits.
    pub fn pause(&mut self, id: u64) {
        self.log(format!("store {id} stands still"));
        if let Some(node) = self.nodes.get_mut(&id) {
            node.paused = true;
        }
    }

    /// As [`World::pause`], and its monotonic clock stops too, as in a virtual machine that is paused.
    pub fn freeze(&mut self, id: u64) {
        self.pause(id);
        self.nodes.entry(id).and_modify(|node| node.frozen_since = node.frozen_since.or(Some(self.time)));
    }

    /// The process of a store goes on, as if no time had passed.
    pub fn resume(&mut self, id: u64) {
        self.log(format!("store {id} goes on"));
        if let Some(node) = self.nodes.get_mut(&id) {
            node.paused = false;
            node.lost_ms += node.frozen_since.take().map_or(0, |since| self.time - since);
        }
    }

    /// A store runs this build from its next start on.
    pub fn upgrade(&mut self, id: u64) {
        self.options.old_builds.retain(|old| *old != id);
    }

    /// Changes the state of a store's disk, until the store starts again.
    pub fn set_disk(&mut self, id: u64, disk: Disk) {
        self.log(format!("the disk of store {id} is {disk:?}"));
        if let Some(node) = self.nodes.get_mut(&id) {
            node.set_disk(disk);
        }
    }

    /// Moves the wall clock of a store.
    pub fn skew(&mut self, id: u64, ms: i64) {
        self.log(format!("the clock of store {id} is {ms} ms off"));
        if let Some(node) = self.nodes.get_mut(&id) {
            node.skew_ms = ms;
        }
    }

    /// From now on nothing gets from one store to another.
    pub fn cut(&mut self, from: u64, to: u64) {
        self.log(format!("nothing gets from {from} to {to}"));
        self.cuts.insert((from, to));
    }

    /// All stores reach each other again.
    pub fn heal(&mut self) {
        self.log("the network is whole".to_owned());
        self.cuts.clear();
    }
}
