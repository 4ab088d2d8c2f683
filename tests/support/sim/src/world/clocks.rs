//! Simulated wall clocks, and tracking of the control region outages during which the expiry guarantees do
//! not apply.

use nokv_raftstore::group::control;

use super::{EPOCH_MS, World};
use crate::history::leases::Outages;
use crate::node::Node;

/// The control region counts as leaderless if its leader runs no event loop iteration for more than this many
/// milliseconds.
const GAP_MS: u64 = 2 * super::TICK_MS;

/// Records the outages of the control region.
#[derive(Debug, Default)]
pub(super) struct ControlWatch {
    outages: Outages,
    /// The simulated time in milliseconds at which a control region leader last ran an event loop iteration.
    led_ms: u64,
    /// The number of store process terminations ([`super::Counts::deaths`]) when the simulator last checked
    /// the control region for a lost majority.
    deaths: u64,
}

impl ControlWatch {
    /// Records that the control region has an active leader at `time`, in simulated milliseconds. A long gap
    /// since the previous call is recorded as an outage.
    pub fn led(&mut self, time: u64) {
        if time - self.led_ms > GAP_MS {
            self.outages.leaderless.push(self.led_ms..time);
        }
        self.led_ms = time;
    }
}

impl World {
    /// Steps the wall clocks of all stores forward or back, as NTP might. A store's [skew](World::skew) is
    /// added on top.
    pub fn step_clocks(&mut self, ms: i64) {
        self.log(format!("all wall clocks are stepped by {ms} ms"));
        for node in self.nodes.values_mut() {
            node.step_ms += ms;
        }
    }

    /// The reading of a wall clock without skew, in Unix milliseconds.
    pub fn wall_ms(&self) -> u64 {
        (EPOCH_MS + self.time)
            .saturating_add_signed(self.nodes.values().next().map_or(0, |node| node.step_ms))
    }

    pub(crate) const fn outages(&self) -> &Outages {
        &self.control.outages
    }

    /// Records an outage if the termination of a store has left the control region without a majority of
    /// running replicas. A restarted store counts as down until it has learned the cluster time (the TSO's
    /// clock).
    pub(super) fn watch_full_stop(&mut self) {
        if std::mem::replace(&mut self.control.deaths, self.counts.deaths) == self.counts.deaths {
            return;
        }
        let peers = self.regions.get(&control::REGION).map_or(&[][..], |region| &region.peers);
        let runs = |node: &&Node| {
            node.store.as_ref().is_some_and(|store| store.cluster_time_ms(node.now(self.time)).is_some())
        };
        if peers.iter().filter_map(|peer| self.nodes.get(&peer.store)).filter(runs).count() * 2 <= peers.len()
        {
            self.control.outages.full_stops.push(self.time);
        }
    }
}
