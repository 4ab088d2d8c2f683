//! A read needs no write.

use super::all_forms::fill;
use crate::commands::{Flags, Table};
use crate::testing::Bench;

/// Arguments, with `@` for a key. Each read command accepts one of these for some key.
const SHAPES: &[&str] = &[
    "",
    "0",
    "@",
    "@ @",
    "@ a",
    "@ 0",
    "@ $",
    "@ $ 1",
    "@ 0 -1",
    "@ - +",
    "@ g",
    "@ a b",
    "@ FIELDS 1 a",
    "@ ALPHA",
    "@ 0 0 1 km",
    "@ a 1 km",
    "@ FROMLONLAT 0 0 BYRADIUS 1 km",
    "2 @ @",
    "STREAMS @ 0",
    "STREAM @",
    "MEMORY @",
    "ENCODING @",
];

fn seq(bench: &mut Bench) -> u64 {
    bench.server.keys.txn().backend().seq()
}

#[test]
fn no_read_writes_on_a_replica() {
    let mut bench = Bench::new();
    fill(&mut bench, "");
    let elements = Vec::from_iter((0..3000).map(|n| n.to_string())).join(" ");
    for command in ["PFADD sparse a", &format!("PFADD dense {elements}"), "GEOADD places 0 0 a"] {
        assert!(bench.run(command).starts_with(':'));
    }
    let keys = bench.run("KEYS *");
    let keys: Vec<&str> = keys.trim_matches(['[', ']']).split(' ').collect();
    assert_eq!(bench.run("REPLICAOF master 1"), "+OK");
    let before = seq(&mut bench);

    let is_read = |flags: Flags| flags.has(Flags::READ) && !flags.has(Flags::SCRIPT);
    let reads = Table::shared().all().into_iter().filter(|command| is_read(command.flags));
    let reads: Vec<&str> = reads.map(|command| command.name).collect();
    assert!(reads.len() > 90, "{reads:?}");
    // The second round meets expired keys and fields.
    for is_expired in [false, true] {
        for name in &reads {
            let mut successes = 0;
            for args in SHAPES.iter().flat_map(|shape| keys.iter().map(|key| shape.replace('@', key))) {
                successes += u32::from(!bench.run(&format!("{name} {args}")).starts_with('-'));
                assert_eq!(seq(&mut bench), before, "{name} {args}");
            }
            assert!(successes > 0 || is_expired, "no shape fits {name}");
        }
        bench.pass(200_000_000);
    }

    assert_eq!(bench.run("EVAL \"return redis.call('PFCOUNT', 'sparse')\" 0"), ":1");
    assert_eq!(seq(&mut bench), before);
    assert!(!bench.server.state.replication.resync.lineage.has_local_writes);
}
