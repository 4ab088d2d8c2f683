//! Idle groups have no clock and send nothing. The beat of their leader's store stands for all their heartbeats.
//!
//! | an idle | wakes when |
//! |---|---|
//! | replica | a command, an order or a message comes, or a learner calls that hears of no leader |
//! | leader | a store that lags is back, or a majority is silent |
//! | follower | the beats of its leader's store stop, or stop naming the region |
//!
//! A follower that wakes by itself wakes the other members: so a dead leader is replaced as fast as in a busy group. Sleep can
//! only delay an election. No answer rests on it, for each is confirmed by a majority.

use nokv_db::{MemIndex, Vfs};
use nokv_proto::v1::Idle;
use nokv_proto::v1::group_message::Note;

use super::Store;
use super::heartbeat::{FULL_HEARTBEAT_TICKS, HEARTBEAT_TICKS, SILENT_TICKS};

/// A group goes idle after so many ticks without work.
const IDLE_TICKS: u64 = 40;
/// Followers that wake in one tick because their leader is gone.
const WAKES_MAX: usize = 64;

/// A group without a clock.
pub(super) struct IdleGroup {
    /// The store of its leader, and the tick at which that last named the region.
    leader: u64,
    reported_tick: u64,
    /// The [`bit`] of each store with a replica.
    stores: u64,
}

/// Stores that share one are only told of some regions too many.
const fn bit(store: u64) -> u64 {
    1 << (store % 64)
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// How many of its replicas are idle.
    pub fn idle_groups(&self) -> usize {
        self.idle.len()
    }

    /// There is work for a group. False if there is no such group, or it must be left alone.
    pub(super) fn wake(&mut self, region: u64) -> bool {
        let is_here = self.groups.contains_key(&region) && !self.installing.contains_key(&region);
        if is_here {
            self.idle.remove(&region);
            self.running.insert(region, self.ticks);
            self.awake.insert(region);
        }
        is_here
    }

    /// The same for work that the other members know nothing of.
    pub(super) fn wake_all(&mut self, region: u64) -> bool {
        if self.idle.get(&region).is_some_and(|idle_group| idle_group.leader != self.options.id)
            && let Some(group) = self.groups.get_mut(&region)
        {
            group.broadcast(Note::Wake(true));
        }
        self.wake(region)
    }

    fn may_idle(&self, region: u64) -> bool {
        self.cluster_version >= 2
            && self.groups.get(&region).is_some_and(|group| group.may_idle(|store| self.is_silent(store)))
    }

    /// Stops the clocks of groups that are led here and have nothing to do, and starts those that are needed again.
    pub(super) fn watch_idle(&mut self) {
        let own = self.options.id;
        let unused = self.running.iter().filter(|(_, used)| **used + IDLE_TICKS <= self.ticks);
        let quiet: Vec<u64> =
            unused.map(|(region, _)| *region).filter(|region| self.may_idle(*region)).collect();
        for region in quiet {
            if let Some(group) = self.groups.get_mut(&region)
                && let Some(idle) = group.idle_state()
            {
                group.broadcast(Note::Idle(idle));
                self.awake.insert(region);
                self.sleep(region, own);
            }
        }
        if self.needed.is_empty() && self.ticks.is_multiple_of(HEARTBEAT_TICKS) {
            let looks = std::mem::take(&mut self.health.has_changed)
                || self.ticks.is_multiple_of(FULL_HEARTBEAT_TICKS);
            let is_needed = |region: u64, idle_group: &IdleGroup| {
                if idle_group.leader == own {
                    looks && !self.may_idle(region)
                } else {
                    idle_group.reported_tick + SILENT_TICKS <= self.ticks
                }
            };
            self.needed = self
                .idle
                .iter()
                .filter(|(region, idle_group)| is_needed(**region, idle_group))
                .map(|(region, _)| *region)
                .collect();
        }
        for region in self.needed.split_off(self.needed.len().saturating_sub(WAKES_MAX)) {
            self.wake_all(region);
        }
    }

    /// The leader of a group, on the store `leader`, goes idle. A follower that is not where it says stays awake, and soon calls.
    pub(super) fn follow_idle(&mut self, region: u64, leader: u64, idle: Idle) {
        if self
            .groups
            .get(&region)
            .is_some_and(|group| group.idle_state() == Some(idle) && group.raft().leader().is_some())
        {
            self.sleep(region, leader);
        }
    }

    fn sleep(&mut self, region: u64, leader: u64) {
        if self.installing.contains_key(&region) {
            return;
        }
        self.running.remove(&region);

        let mut peers = self.groups.get(&region).into_iter().flat_map(|group| &group.region().peers);
        let stores = peers.clone().fold(0, |stores, peer| stores | bit(peer.store));
        self.idle.insert(region, IdleGroup { leader, reported_tick: self.ticks, stores });
        if !peers.any(|peer| self.is_silent(peer.store))
            && let Some(group) = self.groups.get_mut(&region)
        {
            group.trim_log(0, true);
        }
    }

    /// The idle regions that are led here and have a replica on `store`.
    pub(super) fn idle_with(&self, store: u64) -> Vec<u64> {
        let led = self.idle.iter().filter(|(_, idle_group)| idle_group.leader == self.options.id);
        led.filter(|(_, idle_group)| idle_group.stores & bit(store) != 0).map(|(region, _)| *region).collect()
    }

    /// Another store names the idle regions that it leads.
    pub(super) fn on_idle_report(&mut self, store: u64, regions: &[u64]) {
        for region in regions {
            if let Some(idle_group) =
                self.idle.get_mut(region).filter(|idle_group| idle_group.leader == store)
            {
                idle_group.reported_tick = self.ticks;
            }
        }
    }
}
