//! The cost of a command on a cluster follows what it changes or returns, not the size of the database.
//!
//! The operations run in turn on a cluster of N and of 10 N keys. Costs are counts, summed over the stores.

use nokv_db::CfId;
use nokv_sim::WorldOptions;

use self::Cost::{Constant, Linear, UpperLevels};
use super::lab::{Lab, Shared};
use super::workload::key;

const SIZES: [u64; 2] = [2100, 21_000];
const HISTORY_MS: u64 = 40_000;
/// What bytes read, bytes written and rows written may differ by at any size.
const SLACK: [u64; 3] = [512 << 10, 512 << 10, 200];

#[derive(Debug, Clone, Copy)]
enum Cost {
    /// At most twice as much for ten times the data.
    Constant,
    /// At most three times as much. GC reads the tables with recent versions, whose levels the small cluster
    /// does not fill.
    UpperLevels,
    /// At most three times as much for each key. A larger tree has more levels.
    Linear,
}

/// Steps, and their cost in bytes read, bytes written and rows written.
///
/// A step with `#` runs for 20 keys, and one with `%` for all. `$` is a value. The steps in lower case are no
/// commands.
const OPERATIONS: &[(&str, [Cost; 3])] = &[
    ("SET a% $;SET k% $;collect;collect", [Linear; 3]),
    ("collect", [Constant; 3]),
    ("DBSIZE;INFO everything;gateway;INFO everything", [Constant; 3]),
    ("RANDOMKEY;RANDOMKEY;SCAN 0;GET k#", [Constant; 3]),
    ("SET k# $;collect", [UpperLevels, Constant, Constant]),
    ("DEL k#;collect", [UpperLevels, Constant, Constant]),
    ("SET k# $ EX 1;collect", [UpperLevels, Constant, Constant]),
    ("CONFIG SET maxmemory 1gb;SET k# $;INFO memory;CONFIG SET maxmemory 0", [Constant; 3]),
    ("crash;gateway;DBSIZE;INFO everything", [Constant; 3]),
    ("collect", [UpperLevels, Constant, Constant]),
    ("FLUSHALL;DBSIZE;INFO everything", [Constant; 3]),
    // The purge reads the flushed rows once, to find those that were written again.
    ("collect", [Linear, Constant, Constant]),
];

fn costs(lab: &Lab) -> [u64; 3] {
    lab.clients.world.running().fold([0; 3], |[read, written, rows], store| {
        let traffic = store.db().engine().fs().traffic();
        [read + traffic[0], written + traffic[1], rows + store.db().published_seq().0]
    })
}

fn stored_bytes(lab: &Lab) -> u64 {
    lab.clients
        .world
        .running()
        .map(|store| store.db().engine().approximate_size(CfId::DEFAULT, &[], None))
        .sum()
}

fn run(lab: &mut Lab, redis: &mut Shared, keys: u64, steps: &str) -> [u64; 3] {
    let mut before = costs(lab);
    for step in steps.split(';') {
        match step {
            "collect" => lab.clients.run(4 * HISTORY_MS),
            "gateway" => *redis = lab.gateway().1,
            // The counts of the disks restart.
            "crash" => {
                lab.restart_all();
                before[..2].fill(0);
            }
            _ => {
                let count = if step.contains('%') {
                    keys
                } else if step.contains('#') {
                    20
                } else {
                    1
                };
                let command = step.replace('%', "#");
                lab.for_each(redis, &command, (0..count).map(|n| n * keys / count));
            }
        }
    }
    [0, 1, 2].map(|at| costs(lab)[at].saturating_sub(before[at]))
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn each_operation_stays_within_its_cost_class() {
    let mut failures = Vec::new();
    let [small, large] = SIZES.map(|keys| {
        let (cuts, mem_table_bytes) = (vec![key("k").into()], 256 << 10);
        let mut lab = Lab::with(WorldOptions {
            cuts,
            mem_table_bytes,
            history_ms: HISTORY_MS,
            ..WorldOptions::default()
        });
        let (_, mut redis) = lab.gateway();
        lab.clients.run(5_000);
        let costs: Vec<_> =
            OPERATIONS.iter().map(|(steps, _)| run(&mut lab, &mut redis, keys, steps)).collect();
        if stored_bytes(&lab) > SLACK[1] {
            failures.push(format!("{} bytes stay after the flush", stored_bytes(&lab)));
        }
        costs
    });
    for (((steps, classes), small), large) in OPERATIONS.iter().zip(small).zip(large) {
        println!("{steps}: {small:?} {large:?}");
        let is_within = |at: usize| match classes[at] {
            Constant => large[at] <= 2 * small[at] + SLACK[at],
            UpperLevels => large[at] <= 3 * small[at] + SLACK[at],
            Linear => large[at] <= 30 * (small[at] + SLACK[at]),
        };
        if !(0..3).all(is_within) {
            failures.push(format!("{steps}: {small:?} and {large:?} are not {classes:?}"));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}
