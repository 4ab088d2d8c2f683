//! Tells from the member lists of the message bus that a gateway has left, and how long ago it may have died.

use std::ops::Range;

use crate::server::remote::Peer;

/// The bus lists a dead gateway for three more seconds, and its unfinished work began a little earlier.
const DEPARTURE_MS: u64 = 5000;
/// A working bus answers every second. After a longer gap, its first lists repeat the members from before.
const GAP_MS: u64 = 1500;

#[derive(Default)]
pub(super) struct Departures {
    run_ids: Vec<String>,
    listed_ms: u64,
    /// The last time without lists.
    gap: Range<u64>,
}

impl Departures {
    /// Takes a new list. If a gateway has left, returns the age of the oldest work that it may have lost.
    pub(super) fn on_list(&mut self, peers: &[Peer], now_ms: u64) -> Option<u64> {
        let is_soon_after_gap = self.listed_ms < self.gap.end + DEPARTURE_MS && !self.gap.is_empty();
        let alive_ms = if is_soon_after_gap { self.gap.start } else { self.listed_ms };
        if !self.run_ids.is_empty() && now_ms > self.listed_ms + GAP_MS {
            self.gap = alive_ms..now_ms;
        }
        self.listed_ms = now_ms;

        if self.run_ids.iter().eq(peers.iter().map(|peer| &peer.run_id)) {
            return None;
        }
        let has_left = self.run_ids.iter().any(|id| peers.iter().all(|peer| peer.run_id != *id));
        self.run_ids = peers.iter().map(|peer| peer.run_id.clone()).collect();
        has_left.then_some(now_ms - alive_ms + DEPARTURE_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_departure_soon_after_an_outage_of_the_bus_may_date_from_before_it() {
        let peers = [Peer { run_id: "a".to_owned(), ..Peer::default() }];
        for (last_s, expected_s) in [(62, 63 - 1 + 5), (70, 1 + 5)] {
            let mut departures = Departures::default();
            for second in [0, 1].into_iter().chain(60..=last_s) {
                assert_eq!(departures.on_list(&peers, 1000 * second), None);
            }
            assert_eq!(departures.on_list(&[], 1000 * (last_s + 1)), Some(1000 * expected_s));
        }
    }
}
