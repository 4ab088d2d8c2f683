//! Region hibernation. An idle region does not tick and sends no messages; its leader's store heartbeat
//! replaces its Raft heartbeats.
//!
//! | a hibernating | wakes when |
//! |---|---|
//! | replica | a command other than a [read](crate::store::reads::idle_reads), an operator or a Raft message arrives, or a learner without a leader sends a wake-up |
//! | leader | a lagging store comes back, or a majority stops responding |
//! | follower | the heartbeats of the leader's store stop, or no longer list the region; that store refuses connections |
//!
//! A follower that wakes by itself also wakes the other members. If the leader's store is silent, they elect
//! without another timeout. Hibernation can only delay an election. It does not affect safety, because a
//! majority confirms every reply.

use nokv_db::{MemIndex, Vfs};
use nokv_proto::v1::Idle;
use nokv_proto::v1::group_message::Note;

use crate::store::Store;
use crate::store::reporting::heartbeat::{FULL_HEARTBEAT_TICKS, HEARTBEAT_TICKS, SILENT_TICKS};
use crate::store::stages::run_queue::IdleGroup;

/// A region hibernates after this many ticks without work.
pub(in crate::store) const IDLE_TICKS: u64 = 40;
/// Maximum number of hibernating replicas woken per tick after a store fails or returns.
const WAKES_MAX: usize = 64;

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Returns the number of hibernating replicas.
    pub fn idle_groups(&self) -> usize {
        self.run_queue.idle().len()
    }

    /// Wakes a replica and marks it as having work. Returns false if it does not exist or is installing a
    /// snapshot.
    pub(in crate::store) fn wake(&mut self, region: u64) -> bool {
        let is_here = self.groups.contains_key(&region) && !self.snapshots.is_paused(&region);
        if is_here {
            self.run_queue.wake(region, self.ticks);
        }
        is_here
    }

    /// Like [`Store::wake`], but a hibernating follower also wakes the other members, which do not know about
    /// the new work.
    pub(in crate::store) fn wake_all(&mut self, region: u64) -> bool {
        if self.run_queue.idle().get(&region).is_some_and(|idle_group| idle_group.leader != self.options.id)
            && let Some(group) = self.groups.get_mut(&region)
        {
            group.broadcast(Note::Wake(true));
        }
        self.wake(region)
    }

    fn may_idle(&self, region: u64) -> bool {
        self.groups.get(&region).is_some_and(|group| group.may_idle(|store| self.is_silent(store)))
    }

    /// Hibernates the regions that this store leads and that have no work, and wakes those that need
    /// attention.
    pub(in crate::store) fn watch_idle(&mut self) {
        let own = self.options.id;
        let unused = self.run_queue.unused_for(IDLE_TICKS, self.ticks);
        let quiet: Vec<u64> = unused.filter(|region| self.may_idle(*region)).collect();
        for region in quiet {
            if let Some(group) = self.groups.get_mut(&region)
                && let Some(idle) = group.idle_state()
            {
                group.broadcast(Note::Idle(idle));
                self.run_queue.schedule(region);
                self.sleep(region, own);
            }
        }

        let lost_ticks = self.lost_ticks();
        let has_lost_store = self.contacts.heard_ticks.values().any(|tick| tick + lost_ticks == self.ticks);
        if !self.run_queue.has_wakeups() && (has_lost_store || self.ticks.is_multiple_of(HEARTBEAT_TICKS)) {
            let looks = std::mem::take(&mut self.health.has_changed)
                || self.ticks.is_multiple_of(FULL_HEARTBEAT_TICKS);
            let is_needed = |region: u64, idle_group: &IdleGroup| {
                if idle_group.leader == own {
                    looks
                        && !self
                            .groups
                            .get(&region)
                            .is_some_and(|group| group.may_stay_idle(|store| self.is_silent(store)))
                } else {
                    idle_group.reported_tick + SILENT_TICKS <= self.ticks || self.has_lost_leader(idle_group)
                }
            };
            let needed =
                self.run_queue.idle().iter().filter(|(region, idle_group)| is_needed(**region, idle_group));
            self.run_queue.queue_wakeups(needed.map(|(region, _)| *region).collect());
        }

        for region in self.run_queue.take_wakeups(WAKES_MAX) {
            if self.run_queue.idle().get(&region).is_some_and(|idle| self.has_lost_leader(idle)) {
                self.replace_silent_leader(region);
            } else {
                self.wake_all(region);
            }
        }
    }

    /// The ticks of silence after which a store counts as lost. It has then missed two heartbeats, the first
    /// of them by an election timeout.
    fn lost_ticks(&self) -> u64 {
        HEARTBEAT_TICKS + (self.options.raft.election_ticks as u64).max(HEARTBEAT_TICKS + 2)
    }

    fn has_lost_leader(&self, idle: &IdleGroup) -> bool {
        idle.leader != self.options.id && self.silent_ticks(idle.leader) >= self.lost_ticks()
    }

    /// Handles the hibernation notice of a leader on store `leader`. A follower whose log does not match
    /// stays awake, and soon wakes the leader.
    pub(in crate::store) fn follow_idle(&mut self, region: u64, leader: u64, idle: Idle) {
        if self
            .groups
            .get(&region)
            .is_some_and(|group| group.idle_state() == Some(idle) && group.raft().leader().is_some())
        {
            self.sleep(region, leader);
        }
    }

    fn sleep(&mut self, region: u64, leader: u64) {
        if self.snapshots.is_paused(&region) {
            return;
        }
        let mut peers = self.groups.get(&region).into_iter().flat_map(|group| &group.region().peers);
        self.run_queue.sleep(region, leader, peers.clone(), self.ticks);
        if !peers.any(|peer| self.is_silent(peer.store))
            && let Some(group) = self.groups.get_mut(&region)
        {
            // A group hibernates only once all members on responsive stores have its whole log.
            group.raft_mut().compact(u64::MAX);
        }
    }
}
