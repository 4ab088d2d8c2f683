//! True time: what wall clocks show, and when the promises about expiry apply.

use nokv_raftstore::group::control;

use super::{EPOCH_MS, World};
use crate::history::leases::Outages;
use crate::node::Node;

/// A leader of the control region that takes no turn for longer than two ticks counts as none.
const GAP_MS: u64 = 2 * super::TICK_MS;

/// Watches the control region.
#[derive(Debug, Default)]
pub(super) struct ControlWatch {
    outages: Outages,
    /// When a leader last took a turn.
    led_ms: u64,
    /// [`super::Counts::deaths`] at the last look.
    deaths: u64,
}

impl ControlWatch {
    /// A store that serves the control region takes a turn.
    pub fn led(&mut self, time: u64) {
        if time - self.led_ms > GAP_MS {
            self.outages.leaderless.push(self.led_ms..time);
        }
        self.led_ms = time;
    }
}

impl World {
    /// Sets the wall clocks of all stores forward or back, as a time service does. A [skew](World::skew) comes on top.
    pub fn step_clocks(&mut self, ms: i64) {
        self.log(format!("all clocks are set by {ms} ms"));
        self.nodes.values_mut().for_each(|node| node.step_ms += ms);
    }

    /// What a wall clock without skew shows, in Unix milliseconds.
    pub fn wall_ms(&self) -> u64 {
        (EPOCH_MS + self.time)
            .saturating_add_signed(self.nodes.values().next().map_or(0, |node| node.step_ms))
    }

    pub(crate) const fn outages(&self) -> &Outages {
        &self.control.outages
    }

    /// Notes a full stop if a death has left no majority of the control region. A store that has heard of no other one since
    /// its start is still down.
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
