//! `cargo run --release -p nokv-program-tests --example product_campaigns -- [--slice] [CAMPAIGN...]` runs
//! the campaigns of the layers above the engine.

use nokv_harness::campaign::{self, Campaign};
use nokv_harness::hostile::suite::run_targets;
use nokv_program_tests::{hostile, simulation};

const CAMPAIGNS: &[Campaign] = &[
    Campaign {
        name: "hostile",
        fault: "malformed input to the Redis server and the command line",
        unit: "inputs",
        floor: (18_000, 1_800_000),
        run: |scale| run_targets(hostile::TARGETS, scale),
    },
    Campaign {
        name: "cluster",
        fault: "stores, network and clocks of a cluster fail",
        unit: "simulation runs",
        floor: (20, 20_000),
        run: simulation::run_all,
    },
];

fn main() -> std::process::ExitCode {
    campaign::main("-p nokv-program-tests --example product_campaigns", CAMPAIGNS)
}
