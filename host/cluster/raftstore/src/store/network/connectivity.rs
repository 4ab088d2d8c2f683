//! Moves leaders away from a store that reaches fewer stores than another does, so that the gateways beside
//! both ends of a failed link keep working.
//!
//! Two stores are *linked* if each gets the other's heartbeats. A heartbeat lists the stores that its sender
//! hears, and counts its links.
//!
//! 1. Leaders move only to a store with more links, and nothing moves them back when a link recovers.
//! 2. For [`AVOIDED_TICKS`] afterwards, the scheduler gives the store no leaders. So a flapping link moves
//!    them once.

use std::collections::BTreeMap;

use nokv_proto::v1::Beat as StoreHeartbeat;

use crate::planted::{self, Bug};
use crate::store::reporting::heartbeat::HEARTBEAT_TICKS;

/// The ticks for which a difference in links must last before it counts. When a store starts or stops, the
/// others notice at different times.
const SETTLE_TICKS: u64 = 2 * HEARTBEAT_TICKS;
/// The ticks for which the scheduler gives a store no leaders after it has lacked links: about five minutes.
const AVOIDED_TICKS: u64 = 6000;

#[derive(Default)]
struct Neighbour {
    hears_us: bool,
    /// The number of links that the other store reports; 0 for an earlier release.
    links: u32,
    /// The tick since which it has had more links than this store.
    ahead_since: Option<u64>,
}

/// Tracks the stores whose heartbeats arrive, and their links.
#[derive(Default)]
pub(in crate::store) struct Connectivity {
    heard: BTreeMap<u64, Neighbour>,
    avoided_until: u64,
}

impl Connectivity {
    pub fn on_heartbeat(&mut self, own: u64, from: u64, heartbeat: &StoreHeartbeat) {
        let neighbour = self.heard.entry(from).or_default();
        neighbour.hears_us = heartbeat.links.is_none() || heartbeat.heard.contains(&own);
        neighbour.links = heartbeat.links.unwrap_or(0);
    }

    fn links(&self) -> u32 {
        self.heard.values().filter(|neighbour| neighbour.hears_us).count() as u32
    }

    /// Forgets the stores that have fallen silent, and compares the others with this one.
    pub fn update(&mut self, tick: u64, is_heard: impl Fn(u64) -> bool) {
        self.heard.retain(|store, _| is_heard(*store));
        let links = self.links();
        for neighbour in self.heard.values_mut() {
            let is_ahead =
                neighbour.hears_us && neighbour.links > links && !planted::is(Bug::LeadersIgnoreFailedLinks);
            neighbour.ahead_since = is_ahead.then_some(neighbour.ahead_since.unwrap_or(tick));
        }
        if self.lacks_links(tick) {
            self.avoided_until = tick + AVOIDED_TICKS;
        }
    }

    /// Whether `store` has more links than this one.
    pub fn is_ahead(&self, store: u64, tick: u64) -> bool {
        let since = self.heard.get(&store).and_then(|neighbour| neighbour.ahead_since);
        since.is_some_and(|since| since + SETTLE_TICKS <= tick)
    }

    /// Whether any store has more links than this one.
    pub fn lacks_links(&self, tick: u64) -> bool {
        self.heard.keys().any(|store| self.is_ahead(*store, tick))
    }

    pub fn links_of(&self, store: u64) -> u32 {
        self.heard.get(&store).map_or(0, |neighbour| neighbour.links)
    }

    /// Fills in this store's links.
    pub fn describe(&self, heartbeat: &mut StoreHeartbeat, tick: u64) {
        heartbeat.heard = self.heard.keys().copied().collect();
        heartbeat.links = Some(self.links());
        heartbeat.lacks_links = tick < self.avoided_until;
    }
}
