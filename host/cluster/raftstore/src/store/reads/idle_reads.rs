//! Reads of hibernating regions. A quorum confirms them as usual (`confirm.rs`), but they start no Raft
//! heartbeats.
//!
//! 1. The leader wakes if a read leaves work behind, or is not confirmed soon. So a leader without a quorum
//!    steps down.
//! 2. While it has such reads, a store sends one batch per Raft heartbeat interval to each store with their
//!    followers.
//! 3. A follower that has recently confirmed a read starts an early election when those batches stop for an
//!    election timeout. So a region that is being read fails over as quickly as one that is awake.

use nokv_db::{MemIndex, Vfs};
use nokv_proto::v1::Request;
use nokv_proto::v1::group_message::Note;
use nokv_proto::v1::request::Command;

use crate::store::Store;
use crate::store::network::failover::ELECTIONS_MAX;
use crate::store::replicas::idle::IDLE_TICKS;

/// The note with which a follower asks the others to join an early election. Earlier releases take it for an
/// ordinary wake-up.
pub(in crate::store) const LEADER_IS_SILENT: Note = Note::Wake(false);

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// If `request` only reads and this store leads its region, schedules that region and returns true.
    pub(in crate::store) fn reads_without_waking(&mut self, request: &Request) -> bool {
        let only_reads = match &request.command {
            Some(Command::Get(_) | Command::Scan(_) | Command::Changes(_) | Command::CountKeys(_)) => true,
            Some(Command::Run(run)) => !run.writes,
            _ => false,
        };
        let region = request.region;
        let is_served = only_reads
            && self.groups.get(&region).is_some_and(|group| {
                group.serves()
                    && group.region().peers.iter().all(|peer| self.health.watches_readers(peer.store))
            })
            && !self.snapshots.is_paused(&region);
        if is_served {
            self.run_queue.note_read(region, self.ticks);
            self.run_queue.schedule(region);
        }
        is_served
    }

    /// Watches the hibernating regions with recent reads: leaders keep contact with their followers, and
    /// followers replace a silent leader. Call it at each tick.
    pub(in crate::store) fn watch_idle_reads(&mut self) {
        let interval = self.options.raft.heartbeat_ticks as u64;
        // The other followers must find the leader silent too.
        let timeout = self.options.raft.election_ticks as u64 + 1;

        // A leader goes on for longer than its followers expect it to.
        self.run_queue.retain_reads(|region, tick| {
            self.ticks < tick + 2 * (IDLE_TICKS + timeout)
                || self.groups.get(&region).is_some_and(|group| group.waiting() > 0)
        });

        let read: Vec<_> =
            self.run_queue.read_while_idle().map(|(region, leader, tick)| (*region, leader, tick)).collect();
        let mut elections = 0;
        for (region, leader, tick) in read {
            let is_lost = self.ticks < tick + IDLE_TICKS + timeout && self.silent_ticks(leader) > timeout;
            let Some(group) = self.groups.get_mut(&region) else { continue };
            if leader != self.options.id {
                if is_lost && elections < ELECTIONS_MAX {
                    elections += 1;
                    self.replace_silent_leader(region);
                }
                continue;
            }

            if self.ticks.is_multiple_of(interval) {
                for peer in &group.region().peers {
                    self.contacts.outgoing.to(peer.store);
                }
            }
            if !group.tick_idle_rounds() || group.has_replicated_work() {
                self.wake(region);
            } else if group.waiting() > 0 {
                self.run_queue.schedule(region);
            }
        }
    }

    /// Starts an early election of a hibernating follower, and asks the other followers to join it.
    pub(in crate::store) fn replace_silent_leader(&mut self, region: u64) {
        if let Some(group) = self.groups.get_mut(&region) {
            group.broadcast(LEADER_IS_SILENT);
        }
        self.leave_silent_leader(region);
    }

    pub(in crate::store) fn silent_ticks(&self, store: u64) -> u64 {
        self.contacts.heard_ticks.get(&store).map_or(0, |tick| self.ticks - tick)
    }

    /// Starts an early election of a hibernating follower, unless its leader's store has been heard lately.
    pub(in crate::store) fn leave_silent_leader(&mut self, region: u64) {
        let timeout = self.options.raft.election_ticks as u64;
        if self.run_queue.idle().get(&region).is_some_and(|idle| self.silent_ticks(idle.leader) >= timeout)
            && self.wake(region)
            && let Some(group) = self.groups.get_mut(&region)
        {
            group.on_leader_down();
        }
    }
}
