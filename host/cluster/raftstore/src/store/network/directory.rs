//! What a store knows about the other stores: their addresses, disks, peers and wall clocks.
//!
//! 1. A store's disk id is recorded only after it is durable here.
//! 2. Wall clocks are kept in memory only, so a store that has one has been heard since startup.

use std::collections::BTreeMap;

use nokv_proto::v1::{KnownDisk, KnownStore, Peer};

use super::addresses::AddressBook;
use crate::group::Now;

pub(in crate::store) struct Directory {
    pub addresses: AddressBook,
    /// The id of each other store's disk.
    disks: BTreeMap<u64, u64>,
    /// Each store's last reported wall clock time, with the local monotonic time at which the report arrived.
    heard: BTreeMap<u64, Now>,
    /// The store id of each known peer.
    peer_stores: BTreeMap<u64, u64>,
}

impl Directory {
    pub fn new(addresses: AddressBook, known: &[KnownDisk]) -> Self {
        let disks = known.iter().map(|known| (known.store, known.disk)).collect();
        Self { addresses, disks, heard: BTreeMap::new(), peer_stores: BTreeMap::new() }
    }

    /// Records another store whose metadata row is durable.
    pub fn add_member(&mut self, known: KnownStore) {
        self.disks.insert(known.store, known.disk);
        self.addresses.mark_stored(known);
    }

    /// The ids of the stores whose disks are known.
    pub fn members(&self) -> impl Iterator<Item = &u64> {
        self.disks.keys()
    }

    pub fn disk_of(&self, store: u64) -> Option<u64> {
        self.disks.get(&store).copied()
    }

    pub fn on_batch(&mut self, store: u64, time: Now) {
        self.heard.insert(store, time);
    }

    pub const fn heard(&self) -> &BTreeMap<u64, Now> {
        &self.heard
    }

    pub fn add_peer(&mut self, peer: Peer) {
        self.peer_stores.insert(peer.id, peer.store);
    }

    pub fn store_of(&self, peer: u64) -> Option<u64> {
        self.peer_stores.get(&peer).copied()
    }
}
