//! Graceful shutdown: the store transfers its leaders away and completes its commands before the driver drops
//! it.
//!
//! 1. The store announces the shutdown in its heartbeats. No store transfers a leader to it, and it ignores
//!    transfers that were already on their way. It still votes and acknowledges entries, because the others
//!    may need its quorum.
//! 2. A region that no other store can lead is served until the other transfers have ended. Then it admits no
//!    new commands, so that those in flight can complete.
//! 3. The shutdown writes nothing that recovery depends on. The store may be dropped at any point, as in a
//!    crash.

use nokv_db::core::splitmix;
use nokv_db::{MemIndex, Result, Vfs};
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::{Peer, Request};

use crate::group::{Group, Now};
use crate::store::{Outbox, Store};

/// A shutdown ends after this many milliseconds, even if leaders or commands are left.
const SHUTDOWN_MS_MAX: u64 = 5_000;
/// The store keeps running for this many ticks after its last work, so that its replies and redirects are
/// delivered.
const LINGER_TICKS: u64 = 3;
/// Maximum number of hibernating regions that start a transfer per tick, so that they do not delay the active
/// ones.
const WAKES_MAX: usize = 256;
/// The retry delay for a command that a stopping leader does not admit, in milliseconds.
const RETRY_MS: u32 = 20;

/// The state of a shutdown in progress.
struct Shutdown {
    /// The deadline, in monotonic milliseconds.
    until_ms: u64,
    /// Whether any leader transfer was in progress at the last tick.
    has_transfers: bool,
    /// The number of consecutive ticks without transfers and without commands in flight.
    quiet_ticks: u64,
}

/// The store's progress towards stopping. A shutdown may be announced before it begins.
#[derive(Default)]
pub(in crate::store) struct Lifecycle {
    is_announced: bool,
    shutdown: Option<Shutdown>,
}

impl Lifecycle {
    pub const fn is_announced(&self) -> bool {
        self.is_announced
    }

    pub const fn is_shutting_down(&self) -> bool {
        self.shutdown.is_some()
    }
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Reports in heartbeats and in the status that the store is about to stop. It continues to serve as
    /// before.
    pub(crate) const fn announce_shutdown(&mut self) {
        self.lifecycle.is_announced = true;
        self.reports.send_soon();
    }

    /// Starts a graceful shutdown. The driver continues to run the store until [`Store::is_shut_down`]
    /// returns true.
    ///
    /// # Errors
    /// Any error is fatal: the driver must drop the store.
    pub fn begin_shutdown(&mut self, now: Now, out: &mut Outbox<V, I>) -> Result<()> {
        if self.lifecycle.is_shutting_down() {
            return Ok(());
        }
        let until_ms = now.mono_ms + SHUTDOWN_MS_MAX;
        self.lifecycle.shutdown = Some(Shutdown { until_ms, has_transfers: false, quiet_ticks: 0 });
        self.announce_shutdown();
        self.heartbeat(now, out)?;
        self.continue_shutdown();
        Ok(())
    }

    /// Returns whether a graceful shutdown has completed or has run out of time.
    pub fn is_shut_down(&self, now: Now) -> bool {
        self.lifecycle.shutdown.as_ref().is_some_and(|shutdown| {
            shutdown.quiet_ticks >= LINGER_TICKS
                || now.mono_ms >= shutdown.until_ms
                || self.identity.is_none()
        })
    }

    /// Starts a transfer for each region that this store still leads. Called at every tick.
    pub(in crate::store) fn continue_shutdown(&mut self) {
        if self.lifecycle.shutdown.is_none() {
            return;
        }

        let transfer = |region: &u64| {
            let group = self.groups.get(region).filter(|group| group.leader_term().is_some())?;
            Some((*region, self.successor(group)?))
        };
        let active = self.run_queue.running().filter_map(transfer);
        let idle = self.run_queue.idle().keys().filter_map(transfer).take(WAKES_MAX);
        for (region, to) in active.chain(idle).collect::<Vec<_>>() {
            if self.wake(region)
                && let Some(group) = self.groups.get_mut(&region)
            {
                group.transfer_leader(to);
            }
        }

        let active = || self.run_queue.in_use().filter_map(|region| self.groups.get(region));
        let has_transfers = active().any(|group| group.transfer_target().is_some());
        let is_quiet = !has_transfers && active().all(|group| group.waiting() == 0);
        if let Some(shutdown) = &mut self.lifecycle.shutdown {
            shutdown.has_transfers = has_transfers;
            shutdown.quiet_ticks = if is_quiet { shutdown.quiet_ticks + 1 } else { 0 };
        }
    }

    /// Chooses the peer that is to lead `group` next. Ties are broken by a hash that changes with every tick,
    /// which spreads the leaders and lets a retry choose another peer.
    fn successor(&self, group: &Group) -> Option<u64> {
        let raft = group.raft();
        let ready = raft.ready();
        let rank = |peer: &Peer| {
            let can_lead = ready.contains(&peer.id) && raft.members().voters.contains(&peer.id);
            if !can_lead {
                return None;
            }
            let fitness = self.health.fitness_to_lead(peer.store)?;
            Some((fitness, raft.acknowledged_by(peer.id), splitmix::nth(peer.id, self.ticks), peer.id))
        };
        group.region().peers.iter().filter_map(rank).max().map(|(.., peer)| peer)
    }

    /// Checks whether a shutdown still allows the request. Turns a follower read into an ordinary one, which
    /// a follower redirects to its leader.
    pub(in crate::store) fn admit(&self, request: &mut Request) -> std::result::Result<(), Why> {
        let Some(shutdown) = &self.lifecycle.shutdown else { return Ok(()) };
        request.any_replica = false;
        let leads = self.groups.get(&request.region).is_some_and(|group| group.leader_term().is_some());
        if leads && !shutdown.has_transfers { Err(Why::Busy(RETRY_MS)) } else { Ok(()) }
    }
}
