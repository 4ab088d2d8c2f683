//! Statistics of one or more simulation runs.

use std::collections::BTreeMap;
use std::fmt;

use crate::world::Counts;

/// Named counters of operations, faults and cluster events. Displays as a table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stats(BTreeMap<String, u64>);

impl Stats {
    /// Adds the counters of `other` to these.
    pub fn merge(&mut self, other: &Self) {
        for (what, count) in other.0.iter() {
            self.add(what, *count);
        }
    }

    /// Returns the counter named `what`, or 0 if there is none.
    pub fn get(&self, what: &str) -> u64 {
        // Accept "all: storms", the former name of the counter of simulation runs, because existing programs
        // use it.
        let what = if what == "all: storms" { "all: simulation runs" } else { what };
        self.0.get(what).copied().unwrap_or(0)
    }

    pub(super) fn add(&mut self, what: &str, count: u64) {
        *self.0.entry(what.to_owned()).or_default() += count;
    }

    pub(super) fn add_world(&mut self, counts: Counts) {
        for (what, count) in [
            ("cluster: splits", counts.splits),
            ("cluster: merges begun", counts.freezes),
            ("cluster: merges done", counts.merges),
            ("cluster: changes of members", counts.changes),
            ("cluster: snapshots", counts.snapshots),
            ("cluster: reads at followers", counts.follower_reads),
            ("cluster: older disks refused", counts.refused_disks),
            ("fault: messages lost", counts.lost),
            ("fault: messages doubled", counts.doubled),
            ("fault: messages late", counts.late),
            ("fault: slow syncs", counts.slow_syncs),
            ("fault: power cuts that fell inside a step", counts.torn_steps),
        ] {
            self.add(what, count);
        }
    }
}

impl fmt::Display for Stats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (what, count) in self.0.iter() {
            writeln!(f, "{count:>12}  {what}")?;
        }
        Ok(())
    }
}
