//! Stores that run on copies of the real disks, at addresses of their own.
//!
//! The copies form a second [`World`], so clients and checkers see only the real stores. Raft batches cross
//! between the two worlds by address. Snapshots do not.

use std::collections::BTreeSet;

use nokv_db::Result;
use nokv_proto::v1::{RaftBatch, StoreInfo};
use nokv_raftstore::store::Event;
use nokv_vfs_mem::MemFs;

use super::{Scheduled, World, WorldOptions};
use crate::node::Node;

/// The port of every copy. No real store moves this often.
const PORT: u64 = 1_000_000;

/// A world's connection to the other world.
#[derive(Default)]
pub(super) struct Bridge {
    /// The world of the copies, if this is the real one and has any.
    copies: Option<Box<World>>,
    /// The addresses in the other world that can be reached.
    addresses: BTreeSet<String>,
    /// The batches on their way there, each with its destination.
    batches: Vec<(String, RaftBatch)>,
    is_cut: bool,
}

impl Bridge {
    /// Sends `batch` to the other world. Returns false if `address` cannot be reached there.
    pub fn send(&mut self, address: String, batch: RaftBatch) -> bool {
        let is_reachable = self.addresses.contains(&address);
        if is_reachable {
            self.batches.push((address, batch));
        }
        is_reachable
    }
}

fn copy_of(id: u64) -> Node {
    let mut node = Node::new(id);
    node.port = PORT;
    node
}

impl World {
    /// Starts a copy of store `id` on `disk`, or restarts it on its own disk. Its seed addresses are those of
    /// all copies, and `hints`.
    ///
    /// # Errors
    /// Returns the error with which the copy fails to open.
    pub fn start_copy(&mut self, id: u64, disk: Option<MemFs>, mut hints: Vec<StoreInfo>) -> Result<()> {
        self.log(format!("a copy of store {id} starts"));
        let seed = |id: &u64| StoreInfo { address: copy_of(*id).address(), ..StoreInfo::default() };
        hints.extend(self.nodes.keys().map(seed));
        let copies = self.bridge.copies.get_or_insert_with(|| {
            let options = WorldOptions { seed: self.rng.next(), stores: 0, ..self.options.clone() };
            let mut copies = Self::empty(options);
            copies.time = self.time;
            Box::new(copies)
        });
        let node = copies.nodes.entry(id).or_insert_with(|| copy_of(id));
        match disk {
            Some(disk) => node.stop(disk),
            None => node.kill(),
        }
        copies.open_with(id, hints)
    }

    /// The world of the copies, once one has been started.
    pub fn copies(&mut self) -> Option<&mut Self> {
        self.bridge.copies.as_deref_mut()
    }

    /// Cuts or restores the network between the copies and the real stores.
    pub const fn isolate_copies(&mut self, is_cut: bool) {
        self.bridge.is_cut = is_cut;
    }

    pub(crate) fn remove_copies(&mut self) {
        self.bridge = Bridge::default();
    }

    /// Advances the copies to this world's time, and exchanges the batches that cross.
    pub(super) fn run_copies(&mut self) {
        let Some(mut copies) = self.bridge.copies.take() else { return };
        while copies.step(self.time) {}
        let is_cut = self.bridge.is_cut;
        self.deliver_to(&mut copies, is_cut);
        copies.deliver_to(self, is_cut);
        self.bridge.copies = Some(copies);
    }

    fn deliver_to(&mut self, other: &mut Self, is_cut: bool) {
        let running = other.nodes.values().filter(|node| !is_cut && node.store.is_some());
        self.bridge.addresses = running.map(Node::address).collect();
        for (address, batch) in std::mem::take(&mut self.bridge.batches) {
            let to = batch.to_store;
            if other.is_at(to, &address) {
                other.push(1, to, Scheduled::event(Event::Raft(batch)));
            }
        }
    }
}
