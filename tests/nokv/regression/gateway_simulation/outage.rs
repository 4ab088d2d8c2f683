//! A region without a majority delays only the units that need it, and those only until their deadline.

use std::collections::BTreeSet;

use nokv_proto::v1::Region;

use super::groups::{connect, numbered};
use super::lab::Lab;
use super::process::options;
use super::workload::key;

const NAMES: [&str; 4] = ["a", "b", "c", "d"];
/// A few round trips.
const PROMPT_MS: u64 = 50;
/// How far from its deadline a unit may fail.
const SLACK_MS: u64 = 350;

/// Kills two stores of the region of `victim`. Returns the names in the regions that keep their majority.
pub fn take_majority(lab: &mut Lab, victim: &str) -> Vec<&'static str> {
    let mut before = Vec::new();
    for _ in 0..60 {
        let cluster = lab.cluster.clone();
        let overview = lab.wait(async move { cluster.overview().await }).expect("an overview");
        let regions: Vec<Region> = overview.regions.into_iter().filter_map(|region| region.region).collect();
        // The overview lags behind a replica that is being moved.
        if std::mem::replace(&mut before, regions.clone()) != regions {
            lab.clients.run(5_000);
            continue;
        }
        let stores = |region: &Region| BTreeSet::from_iter(region.peers.iter().map(|peer| peer.store));
        let of = |name| {
            regions.iter().filter(|region| region.start <= key(name)).max_by_key(|region| &region.start)
        };
        let own = stores(of(victim).expect("a region"));
        for spared in &own {
            let killed = &own - &BTreeSet::from([*spared]);
            let survives = |region: &&Region| region.peers.len() == 3 && !stores(region).is_superset(&killed);
            if regions.iter().filter(survives).count() == regions.len() - 1 {
                killed.iter().for_each(|store| lab.clients.world.kill(*store));
                return NAMES.into_iter().filter(|name| *name != victim).collect();
            }
        }
        // Every pair of its stores is shared with another region.
        let (cluster, region) = (lab.cluster.clone(), of(victim).expect("a region").id);
        let (from, to) = (*own.first().expect("a store"), 1 + lab.clients.world.rng().below(7));
        if !own.contains(&to) {
            // The scheduler may have moved this replica meanwhile. The next overview tells.
            let _ = lab.wait(async move { cluster.move_replica(region, from, to).await });
        }
        lab.clients.run(3_000);
    }
    panic!("no two stores hold a majority of only the region of {victim}");
}

fn only_its_units_wait(victim: &str) {
    let mut lab = Lab::with_regions(7);
    let (_, redis) = lab.gateway();
    lab.ask(&redis, "MSET a 1 b 1 c 1 d 1").expect("a write");
    // The first use of a script at a gateway also writes it to the cluster's script cache.
    let script = "EVAL \"redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])\" 2";
    lab.ask(&redis, &format!("{script} a b")).expect("a write");
    let others = take_majority(&mut lab, victim);
    // The other regions elect leaders, and the gateway finds them.
    lab.clients.run(8_000);
    let (x, y) = (others[0], others[2]);
    lab.ask(&redis, &format!("MSET {x} 1 {y} 1")).expect("a write");
    lab.ask(&redis, "INFO").expect("a reply");

    let doomed = [
        vec![format!("GET {victim}")],
        vec![format!("SET {victim} 2")],
        vec![format!("SET {victim} 3")],
        vec![format!("SET {victim} 4")],
        vec![format!("MGET {x} {victim}")],
        vec![format!("MSET {x}:own 1 {victim} 1")],
        vec![format!("{script} {y}:own {victim}:1")],
        vec![format!("GET {victim}"), format!("INCR {victim}"), format!("GET {victim}")],
    ];
    let mut waiting = Vec::new();
    for commands in &doomed {
        waiting.push(lab.start(&lab.connect(), commands));
        lab.clients.run(200);
        for keyless in ["PING", "INFO"] {
            let (answers, ms) = lab.pipeline(&redis, &[keyless]);
            assert!(answers[0].is_ok() && ms == 0, "{keyless}: {answers:?} after {ms} ms");
        }
        for command in [
            format!("GET {x}"),
            format!("SET {y} 2"),
            format!("MGET {x} {y}"),
            format!("MSET {x} 1 {y} 1"),
            format!("{script} {x} {y}"),
        ] {
            let (answers, ms) = lab.pipeline(&redis, &[&command]);
            assert!(answers[0].is_ok() && ms <= PROMPT_MS, "{command}: {answers:?} after {ms} ms");
        }
    }
    for (commands, waiting) in doomed.iter().zip(waiting) {
        let (answers, ms) = lab.wait(waiting).expect("answers");
        let is_on_time = ms.abs_diff(options().deadline_ms) <= SLACK_MS;
        assert!(answers.iter().all(Result::is_err) && is_on_time, "{commands:?}: {answers:?} after {ms} ms");
    }

    // These commands begin in one transaction.
    let (answers, _) =
        lab.pipeline(&redis, &[&format!("INCR {x}"), &format!("GET {victim}"), &format!("GET {y}")]);
    assert!(answers[0].is_ok() && answers[1].is_err(), "{answers:?}");
    let (answers, ms) = lab.pipeline(&redis, &[&format!("KEYS {}:none*", others[1])]);
    assert!(answers[0].is_ok() && ms <= PROMPT_MS, "{answers:?} after {ms} ms");
}

#[test]
fn other_regions_stay_available_without_the_first_region() {
    only_its_units_wait("a");
}

#[test]
fn other_regions_stay_available_without_a_middle_region() {
    only_its_units_wait("b");
}

#[test]
fn other_regions_stay_available_without_the_last_region() {
    only_its_units_wait("d");
}

#[test]
fn a_lost_region_delays_one_shared_commit_and_then_only_its_own_clients() {
    /// How long unrelated clients wait for their shared reads.
    const STALL_MS: u64 = 250;
    let mut lab = Lab::with_regions(7);
    let (_, redis) = lab.gateway();
    lab.ask(&redis, "MSET a 1 b 1 c 1 d 1").expect("a write");
    take_majority(&mut lab, "b");
    lab.clients.run(8_000);
    let clients = connect(&mut lab, 8);
    let mut pipelines: [&[&str]; 8] = [&["MSET a:# 1 d:# 1"]; 8];
    pipelines[4] = &["MSET a:# 1 b:# 1"];
    for wait_ms in [STALL_MS, 0] {
        lab.ask(&redis, "MSET a 1 d 1").expect("a write");
        for (at, (answers, ms)) in numbered(&mut lab, &clients, &pipelines).into_iter().enumerate() {
            assert_eq!(answers[0].is_err(), at == 4, "client {at}: {answers:?}");
            assert!(at == 4 || ms <= wait_ms + 2 * PROMPT_MS, "client {at}: {ms} ms");
        }
    }
    assert_eq!(lab.version("a:3"), lab.version("a:7"), "the other clients still share a commit");
}

#[test]
fn reads_across_regions_succeed_while_every_sync_is_slow() {
    let mut lab = Lab::with_regions(3);
    let (_process, redis) = lab.gateway();
    lab.ask(&redis, "MSET a 1 d 1").expect("a reply");
    (1..=3).for_each(|id| lab.clients.world.set_disk(id, nokv_sim::Disk::Slow(600)));
    for command in ["MGET a d", "EXISTS a d"].repeat(2) {
        lab.clients.run(5000);
        lab.ask(&redis, command).expect(command);
    }
}
