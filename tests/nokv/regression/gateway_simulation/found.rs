//! Regression seeds: simulation runs that once failed, named after their symptoms. `.ci/campaigns gateways`
//! appends new ones.

use nokv_sim::simulation::Part::{self, *};
use nokv_sim::simulation::Plan;

fn holds(seed: u64, operations: u64, parts: &[Part]) {
    super::run(&Plan { seed, operations, parts: parts.to_vec() })
        .unwrap_or_else(|failure| panic!("{failure}"));
}

/// A gateway died with two locks on the elements of one list.
#[test]
#[ignore = "long: .ci/run runs it"]
fn something_is_left_behind_257() {
    holds(
        257,
        2000,
        &[
            Transfers,
            LeaderMoves,
            ReplicaMoves,
            Kill,
            PowerCutInRecovery,
            OneWayCut,
            Bridge,
            SlowDisk,
            HungDisk,
            StalledDisk,
            OlderDisk,
            Doubling,
            Delay,
            SlowSyncs,
        ],
    );
}
