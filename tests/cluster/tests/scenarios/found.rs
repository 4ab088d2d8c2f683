//! Regression seeds: simulation runs that once failed, named after their symptoms.
//! `product_campaigns cluster` appends new ones.
//!
//! Any change of the cluster's timing makes the same plan run differently, so a bug that is understood also
//! gets a scripted scenario.

use nokv_sim::simulation::Part::{self, *};
use nokv_sim::simulation::Plan;

fn holds(seed: u64, operations: u64, parts: &[Part]) {
    if let Err(failure) = (Plan { seed, operations, parts: parts.to_vec() }).run() {
        panic!("{failure}");
    }
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn a_store_ends_51() {
    holds(
        51,
        2000,
        &[
            Lists,
            Programs,
            Splits,
            Merges,
            LeaderMoves,
            ReplicaMoves,
            Drains,
            Kill,
            PowerCut,
            Partition,
            Bridge,
            ClockJump,
            SlowDisk,
            StalledDisk,
            FullDisk,
            Loss,
            OldVersions,
            Backups,
        ],
    );
}
