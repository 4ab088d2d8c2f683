//! Forecasts write stalls from the growth rates between recent statistics snapshots. Used by
//! [`super::section`].
//!
//! The last 16 samples are kept, at least a second apart, so that several observers do not shorten the
//! measurement window.

use std::collections::VecDeque;

/// The number of samples that are kept.
const KEPT: usize = 16;
/// The minimum time between two kept samples.
const SPACING_NS: u64 = 1_000_000_000;

/// One sample of the quantities that trigger write stalls.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Load {
    pub(super) at_ns: u64,
    pub(super) debt_bytes: u64,
    pub(super) level0_tables: u64,
    pub(super) sealed: u64,
}

/// The growth per second of each quantity in a [`Load`].
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct Rates {
    pub(super) debt_bytes: f64,
    pub(super) level0_tables: f64,
    pub(super) sealed: f64,
}

/// The most recent samples, oldest first.
#[derive(Debug, Default)]
pub(super) struct Loads(VecDeque<Load>);

impl Loads {
    /// Returns the growth rates between the oldest stored sample and the new sample `now`. Also stores `now`
    /// if the last stored sample is at least a second old.
    pub(super) fn rates(&mut self, now: Load) -> Rates {
        let rates = self.0.front().map_or_else(Rates::default, |then| {
            let seconds = now.at_ns.saturating_sub(then.at_ns) as f64 / 1e9;
            if seconds == 0.0 {
                return Rates::default();
            }
            let per_second = |now: u64, then: u64| (now as f64 - then as f64) / seconds;
            Rates {
                debt_bytes: per_second(now.debt_bytes, then.debt_bytes),
                level0_tables: per_second(now.level0_tables, then.level0_tables),
                sealed: per_second(now.sealed, then.sealed),
            }
        });
        if self.0.back().is_none_or(|last| now.at_ns.saturating_sub(last.at_ns) >= SPACING_NS) {
            if self.0.len() == KEPT {
                self.0.pop_front();
            }
            self.0.push_back(now);
        }
        rates
    }
}

/// Returns the seconds until a quantity grows from its current value `now` to the threshold `mark`; `None` if
/// it is not growing or has already reached the threshold.
pub(super) fn seconds_until(now: u64, mark: u64, per_second: f64) -> Option<f64> {
    (now < mark && per_second > 0.0).then(|| (mark - now) as f64 / per_second)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64, level0_tables: u64) -> Load {
        Load { at_ns: seconds * 1_000_000_000, level0_tables, debt_bytes: 100 * level0_tables, sealed: 0 }
    }

    #[test]
    fn growth_is_measured_over_the_sample_window() {
        let mut loads = Loads::default();
        assert_eq!(loads.rates(at(0, 4)), Rates::default());
        assert_eq!(loads.rates(at(0, 9)), Rates::default());
        let rates = loads.rates(at(2, 8));
        assert_eq!((rates.level0_tables, rates.debt_bytes), (2.0, 200.0));
        let rates = loads.rates(at(4, 4));
        assert_eq!(rates.level0_tables, 0.0);
        for second in 5..40 {
            loads.rates(at(second, 4));
        }
        assert_eq!(loads.rates(at(40, 20)).level0_tables, 1.0);
    }

    #[test]
    fn frequent_observations_do_not_shorten_the_window() {
        let mut loads = Loads::default();
        loads.rates(at(0, 0));
        for n in 0..100 {
            loads.rates(Load { at_ns: 1_000_000_000 + n, ..at(1, 1) });
        }
        assert_eq!(loads.0.len(), 2);
    }

    #[test]
    fn there_is_no_forecast_without_growth_or_at_the_limit() {
        assert_eq!(seconds_until(4, 12, 2.0), Some(4.0));
        assert_eq!(seconds_until(4, 12, 0.0), None);
        assert_eq!(seconds_until(4, 12, -1.0), None);
        assert_eq!(seconds_until(12, 12, 1.0), None);
    }
}
