//! Tracks which replicas tick, which hibernate, and which have work in this iteration. `replicas/idle.rs` has
//! the policy.
//!
//! 1. A replica is either running or hibernating.
//! 2. Scheduling a replica runs it once. Only waking it ends or postpones its hibernation.
//! 3. Regions are visited in the order of their ids, which keeps the store deterministic.

use std::collections::{BTreeMap, BTreeSet};

use nokv_proto::v1::Peer;

/// The state of a hibernating replica.
pub(in crate::store) struct IdleGroup {
    /// The id of the leader's store, and the tick at which that store's heartbeat last listed the region as
    /// hibernating.
    pub leader: u64,
    pub reported_tick: u64,
    /// A bitmask with the [`bit`] of each store that has a replica.
    stores: u64,
}

/// Maps a store id to one of 64 bits. A collision only makes a heartbeat list a few unnecessary regions.
const fn bit(store: u64) -> u64 {
    1 << (store % 64)
}

#[derive(Default)]
pub(in crate::store) struct RunQueue {
    /// The tick of the last activity of each region that is not hibernating.
    running: BTreeMap<u64, u64>,
    idle: BTreeMap<u64, IdleGroup>,
    /// The tick of the last read that a replica has recently served or confirmed without being woken.
    read: BTreeMap<u64, u64>,
    /// The hibernating regions that are due to be woken.
    needed: Vec<u64>,
    /// Regions that may have a Raft Ready to process.
    scheduled: BTreeSet<u64>,
    /// Regions handled in the current iteration of the event loop, which may have entries to apply or replies
    /// to send. The value is true if the region has made progress in this iteration.
    active: BTreeMap<u64, bool>,
    /// Newly split regions that campaign at the next tick. The delay lets the other stores create their
    /// replicas.
    campaigns: Vec<u64>,
}

impl RunQueue {
    /// Makes the next Raft stage run the region.
    pub fn schedule(&mut self, region: u64) {
        self.scheduled.insert(region);
    }

    pub fn schedule_all(&mut self, regions: impl IntoIterator<Item = u64>) {
        self.scheduled.extend(regions);
    }

    /// Calls `visit` for each running region, and schedules those for which it returns true.
    pub fn schedule_running(&mut self, mut visit: impl FnMut(&u64) -> bool) {
        self.scheduled.extend(self.running.keys().filter(|region| visit(region)));
    }

    pub fn has_scheduled(&self) -> bool {
        !self.scheduled.is_empty()
    }

    pub fn take_scheduled(&mut self) -> BTreeSet<u64> {
        std::mem::take(&mut self.scheduled)
    }

    /// Takes back the result of [`RunQueue::take_scheduled`], to reuse its root node.
    pub fn recycle_scheduled(&mut self, mut used: BTreeSet<u64>) {
        // Unlike `clear`, this keeps the node.
        while used.pop_last().is_some() {}
        if self.scheduled.is_empty() {
            self.scheduled = used;
        }
    }

    /// Makes the next apply stage run the regions, each given with whether it has made progress.
    pub fn activate(&mut self, regions: impl IntoIterator<Item = (u64, bool)>) {
        self.active.extend(regions);
    }

    pub fn deactivate(&mut self, region: u64) {
        self.active.remove(&region);
    }

    #[cfg(feature = "server")]
    pub fn active(&self) -> impl Iterator<Item = &u64> {
        self.active.keys()
    }

    pub fn take_active(&mut self) -> BTreeMap<u64, bool> {
        std::mem::take(&mut self.active)
    }

    /// Like [`RunQueue::recycle_scheduled`], for the result of [`RunQueue::take_active`].
    pub fn recycle_active(&mut self, mut used: BTreeMap<u64, bool>) {
        while used.pop_last().is_some() {}
        if self.active.is_empty() {
            self.active = used;
        }
    }

    pub fn campaign_at_next_tick(&mut self, region: u64) {
        self.campaigns.push(region);
    }

    pub fn take_campaigns(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.campaigns)
    }

    /// Records activity of a replica that exists and is not installing a snapshot, and schedules it.
    pub fn wake(&mut self, region: u64, tick: u64) {
        if self.running.insert(region, tick).is_none() {
            self.idle.remove(&region);
            self.read.remove(&region);
        }
        debug_assert!(!self.idle.contains_key(&region), "a running replica does not hibernate (invariant 1)");
        self.scheduled.insert(region);
    }

    pub fn note_read(&mut self, region: u64, tick: u64) {
        self.read.insert(region, tick);
    }

    /// Keeps the reads for which `keeps` is true, given the region and the tick.
    pub fn retain_reads(&mut self, keeps: impl Fn(u64, u64) -> bool) {
        self.read.retain(|region, tick| keeps(*region, *tick));
    }

    /// The hibernating regions with recent reads: the region, its leader's store, and the tick of the last
    /// read.
    pub fn read_while_idle(&self) -> impl Iterator<Item = (&u64, u64, u64)> {
        self.read.iter().filter_map(|(region, tick)| Some((region, self.idle.get(region)?.leader, *tick)))
    }

    /// The running regions, and then the hibernating ones with recent reads.
    pub fn in_use(&self) -> impl Iterator<Item = &u64> {
        self.running().chain(self.read_while_idle().map(|(region, ..)| region))
    }

    pub fn is_in_use(&self, region: u64) -> bool {
        !self.idle.contains_key(&region) || self.read.contains_key(&region)
    }

    /// Hibernates a replica whose leader is on the store `leader`.
    pub fn sleep<'a>(&mut self, region: u64, leader: u64, peers: impl Iterator<Item = &'a Peer>, tick: u64) {
        self.running.remove(&region);
        let stores = peers.fold(0, |stores, peer| stores | bit(peer.store));
        self.idle.insert(region, IdleGroup { leader, reported_tick: tick, stores });
    }

    /// Removes a region whose replica is dropped.
    pub fn forget(&mut self, region: u64) {
        self.scheduled.remove(&region);
        self.running.remove(&region);
        self.idle.remove(&region);
        self.active.remove(&region);
    }

    pub fn running(&self) -> impl Iterator<Item = &u64> {
        self.running.keys()
    }

    /// The running regions that have had no activity for `ticks` ticks.
    pub fn unused_for(&self, ticks: u64, now: u64) -> impl Iterator<Item = u64> {
        self.running.iter().filter(move |(_, used)| **used + ticks <= now).map(|(region, _)| *region)
    }

    pub const fn idle(&self) -> &BTreeMap<u64, IdleGroup> {
        &self.idle
    }

    /// Returns the hibernating regions that the store `leader` leads and that have a replica on `store`.
    pub fn idle_with(&self, leader: u64, store: u64) -> Vec<u64> {
        let led = self.idle.iter().filter(|(_, idle_group)| idle_group.leader == leader);
        led.filter(|(_, idle_group)| idle_group.stores & bit(store) != 0).map(|(region, _)| *region).collect()
    }

    /// Handles the list of hibernating regions in another store's heartbeat, as a sign of life from their
    /// leaders.
    pub fn on_idle_report(&mut self, store: u64, regions: &[u64], tick: u64) {
        for region in regions {
            if let Some(idle_group) =
                self.idle.get_mut(region).filter(|idle_group| idle_group.leader == store)
            {
                idle_group.reported_tick = tick;
            }
        }
    }

    pub const fn has_wakeups(&self) -> bool {
        !self.needed.is_empty()
    }

    pub fn queue_wakeups(&mut self, regions: Vec<u64>) {
        self.needed = regions;
    }

    /// Takes up to `count` of the regions that are due to be woken.
    pub fn take_wakeups(&mut self, count: usize) -> Vec<u64> {
        self.needed.split_off(self.needed.len().saturating_sub(count))
    }
}
