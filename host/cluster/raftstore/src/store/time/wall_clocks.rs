//! What the stores' wall clocks say about the present time, and about the length of a full outage.
//!
//! Pure. Fewer than half of the clocks are assumed to be wrong.
//!
//! Cluster time cannot be corrected once the TSO has resumed: too short an outage would show expired keys,
//! and a later jump would cut the TTL of the keys written since. So the new leader waits until the length is
//! settled:
//!
//! | the leader has waited | the outage ends where these clocks agree |
//! |---|---|
//! | not at all | those of a majority of all stores |
//! | [`WITNESS_MS`] | those of half of the stores, which cannot all be wrong |
//! | [`GONE_MS`] | all that it hears, because the silent stores count as gone |
//!
//! Clocks that still disagree settle it after [`WAIT_PER_DOUBT`] times their difference, in favour of the
//! earlier one. Every key that expired during the outage has by then expired by either clock.

use std::collections::BTreeMap;

use crate::settings::Setting;

/// Two wall clocks agree if they differ by less than this many milliseconds.
pub(super) const SKEW_MS: u64 = 1000;
/// Stores that start together hear each other within this many milliseconds.
pub(super) const WITNESS_MS: u64 = 3000;
/// The default of `replace-after`. The setting itself would not do: it can be a year, and cannot be changed
/// during the wait.
const GONE_MS: u64 = Setting::REPLACE_AFTER_MS;
/// Clocks that are seconds apart must not keep the cluster down for long. Those that are hours apart need
/// another store, or an operator.
const WAIT_PER_DOUBT: u64 = 10;

/// The wall clocks of this store and of all stores heard from recently, in Unix milliseconds.
#[derive(Clone)]
pub(super) struct WallClocks {
    pub by_store: BTreeMap<u64, u64>,
    /// The number of stores that count towards the majority but whose wall clock has not been received
    /// recently.
    pub missing: usize,
}

impl WallClocks {
    /// Returns the lowest and highest possible true time, if `missing` further stores count. If the number of
    /// stores is odd and all have reported their clocks, both bounds are the median.
    fn range(&self, missing: usize) -> (u64, u64) {
        let mut sorted: Vec<u64> = self.by_store.values().copied().collect();
        sorted.sort_unstable();
        let majority = (sorted.len() + missing) / 2 + 1;
        match sorted.len().checked_sub(majority) {
            Some(others) => (sorted[others], sorted[majority - 1]),
            None => (0, u64::MAX),
        }
    }

    /// Returns the time nearest to `expected_ms` such that neither a majority of the stores' wall clocks is
    /// later nor a majority is earlier.
    pub fn nearest_to(&self, expected_ms: u64) -> u64 {
        let (lowest, highest) = self.range(self.missing);
        expected_ms.clamp(lowest, highest)
    }

    /// Returns whether the stores' wall clocks disagree, and a store that has not reported its clock could
    /// settle the disagreement.
    pub fn is_disputed(&self) -> bool {
        let (lowest, highest) = self.range(self.missing);
        self.missing > 0 && highest - lowest >= SKEW_MS
    }

    /// The number of missing stores that still count after a wait of `waited_ms`.
    fn awaited(&self, waited_ms: u64) -> usize {
        let heard = self.by_store.len();
        let is_even = (heard + self.missing).is_multiple_of(2);
        let missing = self.missing.saturating_sub(usize::from(is_even && waited_ms >= WITNESS_MS));
        if waited_ms >= GONE_MS { missing.min(heard.saturating_sub(1)) } else { missing }
    }

    /// Returns the length of an outage that began at the wall time `began_ms`, including the leader's wait of
    /// `waited_ms`. `None` if the leader has to wait longer.
    pub fn outage_ms(&self, began_ms: u64, waited_ms: u64) -> Option<u64> {
        let missing = self.awaited(waited_ms);
        let (lowest, highest) = self.range(missing);
        let certain_ms = began_ms + waited_ms;
        let doubt_ms = highest.saturating_sub(lowest.max(certain_ms));
        if missing > 0 && doubt_ms >= SKEW_MS && waited_ms < doubt_ms.saturating_mul(WAIT_PER_DOUBT) {
            return None;
        }

        // Take the earliest clock, so that no key expires early. One that misses even the wait is wrong.
        let possible = lowest.max(certain_ms.saturating_sub(SKEW_MS))..=highest;
        let earliest = self.by_store.values().filter(|clock| possible.contains(*clock)).min();
        Some(earliest.map_or(0, |clock| clock.saturating_sub(began_ms)).max(waited_ms))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub const YEAR: u64 = 365 * 24 * 3_600_000;
    const OUTAGE_MS: u64 = 3_600_000;
    /// Clocks at the end of an outage that began at `YEAR`.
    const RIGHT: u64 = YEAR + OUTAGE_MS;
    const AHEAD: u64 = 2 * YEAR;
    const RESET: u64 = 0;
    const STOPPED: u64 = YEAR;

    pub fn wall_clocks(clocks: &[u64], missing: usize) -> WallClocks {
        WallClocks { by_store: (1..).zip(clocks.iter().copied()).collect(), missing }
    }

    /// The outage that a leader finds after `waited_ms`, less that wait. `clocks` are those at its start.
    fn outage(clocks: &[u64], missing: usize, waited_ms: u64) -> Option<u64> {
        let clocks: Vec<u64> = clocks.iter().map(|clock| clock + waited_ms).collect();
        wall_clocks(&clocks, missing).outage_ms(YEAR, waited_ms).map(|ms| ms - waited_ms)
    }

    #[test]
    fn only_a_majority_moves_the_wall_time() {
        assert_eq!(wall_clocks(&[0, YEAR, 2 * YEAR], 0).nearest_to(7), YEAR);
        for wrong in [0, 2 * YEAR] {
            assert_eq!(wall_clocks(&[wrong, YEAR], 1).nearest_to(YEAR), YEAR);
            assert_eq!(wall_clocks(&[wrong], 2).nearest_to(YEAR), YEAR);
        }
        assert_eq!(wall_clocks(&[5, 6], 1).nearest_to(YEAR), 6);
    }

    #[test]
    fn no_minority_of_wrong_clocks_changes_the_outage_and_a_right_majority_settles_it() {
        let kinds = [Some(RIGHT), None, Some(AHEAD), Some(RESET), Some(STOPPED)];
        for stores in 1..=6 {
            for number in 0..kinds.len().pow(stores) {
                let kind_of = |store| kinds[number / kinds.len().pow(store) % kinds.len()];
                let heard: Vec<u64> = (0..stores).filter_map(kind_of).collect();
                let stores = stores as usize;
                let right = heard.iter().filter(|clock| **clock == RIGHT).count();
                if heard.is_empty() || (heard.len() - right) * 2 >= stores {
                    continue;
                }
                for waited_ms in [0, WITNESS_MS, GONE_MS - 1] {
                    let is_due = right * 2 > stores || right * 2 == stores && waited_ms >= WITNESS_MS;
                    match outage(&heard, stores - heard.len(), waited_ms) {
                        Some(ms) => assert_eq!(ms, OUTAGE_MS, "{heard:?} of {stores}"),
                        None => assert!(!is_due, "{heard:?} of {stores}, after {waited_ms} ms"),
                    }
                }
            }
        }
    }

    #[test]
    fn stores_that_stay_away_stop_counting() {
        assert_eq!(outage(&[RIGHT; 2], 2, WITNESS_MS - 1), None);
        assert_eq!(outage(&[RIGHT; 2], 3, GONE_MS - 1), None);
        assert_eq!(outage(&[RIGHT; 2], 3, GONE_MS), Some(OUTAGE_MS));
        assert_eq!(outage(&[RIGHT, AHEAD, AHEAD], 4, GONE_MS), None);
    }

    #[test]
    fn a_disagreement_ends_after_a_multiple_of_its_size() {
        let close = [RIGHT, RIGHT + 2_000];
        assert_eq!(outage(&close, 1, 19_999), None);
        assert_eq!(outage(&close, 1, 20_000), Some(OUTAGE_MS));
        assert_eq!(outage(&[RESET, RIGHT], 1, WAIT_PER_DOUBT * OUTAGE_MS), Some(OUTAGE_MS));
        assert_eq!(outage(&[RESET, AHEAD], 1, YEAR), None);
    }

    #[test]
    fn a_majority_that_is_before_the_outage_counts_none() {
        assert_eq!(outage(&[RESET, RESET + 5_000], 1, 0), Some(0));
        assert_eq!(outage(&[RESET, RESET, AHEAD], 0, 0), Some(0));
    }
}
