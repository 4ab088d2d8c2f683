//! Address changes of stores, and the seed addresses that stores start with.
//!
//! A message arrives only if its sender knows the receiver's current address. Clients can reach a store at
//! any address that it ever had.

use nokv_proto::v1::{RaftBatch, StoreInfo};
use nokv_raftstore::store::Event;

use super::{Scheduled, World};
use crate::node::Node;

impl World {
    /// Starts a store that is down, with `hints` as its only seed addresses. An entry with id 0 acts as a
    /// `--join` address. In contrast, [`World::start`] passes the current addresses of all stores.
    ///
    /// # Panics
    /// Panics if the store fails to open.
    pub fn start_with_hints(&mut self, id: u64, hints: Vec<StoreInfo>) {
        if let Some(node) = self.nodes.get(&id) {
            node.keep_power();
        }
        self.open_with(id, hints).unwrap_or_else(|error| panic!("store {id} failed to start: {error}"));
    }

    /// Makes a store start without an id from now on. The simulated network requires that it is assigned the
    /// id `id`.
    pub fn omit_id(&mut self, id: u64) {
        self.nodes.entry(id).and_modify(|node| node.is_unnamed = true);
    }

    /// Gives a store that is down a new address.
    pub fn move_store(&mut self, id: u64) {
        self.log(format!("store {id} moves"));
        if let Some(node) = self.nodes.get_mut(&id).filter(|node| node.store.is_none()) {
            node.port += 1;
        }
    }

    pub(crate) fn is_on_older_disk(&self, id: u64) -> bool {
        self.nodes.get(&id).is_some_and(|node| node.set_aside.is_some())
    }

    pub(super) fn is_at(&self, id: u64, address: &str) -> bool {
        self.nodes.get(&id).is_some_and(|node| node.address() == address)
    }

    /// Returns whether store `from` knows the current address of store `to`.
    pub(super) fn has_address(&self, from: u64, to: u64) -> bool {
        let known = self.store(from).and_then(|store| store.others().find(|(id, _)| *id == to));
        known.is_some_and(|(_, address)| self.is_at(to, address))
    }

    /// Delivers the discovery probes whose target store is really at the probed address. A real server would
    /// reject a probe meant for another store.
    pub(super) fn send_probes(&mut self, from: u64, probes: Vec<(String, RaftBatch)>) {
        for (address, batch) in probes {
            if self.nodes.get(&from).is_some_and(Node::has_crashed) {
                return;
            }
            if self.is_at(batch.to_store, &address) {
                self.send_batch(from, batch.to_store, batch);
            } else {
                self.bridge.send(address, batch);
            }
        }
    }

    /// Sends a batch whose store is not at the address that store `from` knows. A copy may be there.
    pub(super) fn send_astray(&mut self, from: u64, batch: RaftBatch) {
        let to = batch.to_store;
        let known = self.store(from).and_then(|store| store.others().find(|(id, _)| *id == to));
        let address = known.map(|(_, address)| address.to_owned());
        if !address.is_some_and(|address| self.bridge.send(address, batch)) {
            self.push(1, from, Scheduled::event(Event::Unreachable(to)));
        }
    }
}
