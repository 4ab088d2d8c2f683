//! Counts of keys are exact or marked as estimates, however long they take.

use nokv_client::Mutation;
use nokv_sim::WorldOptions;

use super::gateway::Reply;
use super::lab::{Lab, Shared};
use super::workload::key;

const ESTIMATED: &str = "nokv_keyspace_estimated:1";

/// The replies of `EXEC`.
fn multi(lab: &mut Lab, redis: &Shared, commands: &[&str]) -> Vec<Reply> {
    let all = [&["MULTI"][..], commands, &["EXEC"][..]].concat();
    let (mut answers, _) = lab.pipeline(redis, &all);
    answers.pop().expect("an answer").expect("a commit").parts().to_vec()
}

fn keyspace(lab: &mut Lab, redis: &Shared) -> String {
    lab.ask(redis, "INFO keyspace").expect("a reply").word().to_owned()
}

#[test]
fn dbsize_sees_the_writes_of_its_own_transaction() {
    let mut lab = Lab::with_regions(3);
    let (_, redis) = lab.gateway();
    // The last command decides whether the transaction runs on a worker or on the connection thread.
    for last in ["EXISTS a", "INFO keyspace"] {
        lab.ask(&redis, "MSET first 1 a 1 b 1 c 1 d 1").expect("a write");
        let commands = ["MSET a 2 e 1 f 1", "DEL b none", "DBSIZE", "FLUSHDB", "SET a 1", "DBSIZE", last];
        let replies = multi(&mut lab, &redis, &commands);
        assert_eq!((replies[2].number(), replies[5].number()), (6, 1), "{last}");
    }
}

#[test]
fn a_count_beside_a_server_command_may_outlast_the_deadline() {
    let mut lab = Lab::with_regions(3);
    let (gateway, redis) = lab.gateway();
    lab.ask(&redis, "MSET a 1 b 1 c 1 d 1").expect("a write");
    lab.clients.run(5_000);
    // A few keys are scanned if one may have expired. Each of the four regions takes a page.
    lab.ask(&redis, "EXPIRE a 1000").expect("a write");
    gateway.set_scan_lag(800);
    assert_eq!(multi(&mut lab, &redis, &["DBSIZE", "INFO keyspace"])[0].number(), 5);
}

#[test]
fn info_marks_counts_that_were_not_taken_for_it() {
    let mut lab = Lab::new();
    let (gateway, redis) = lab.gateway();
    lab.clients.run(5_000);
    gateway.set_scan_lag(800);
    let info = keyspace(&mut lab, &redis);
    assert!(info.contains(ESTIMATED) && info.contains("nokv_keyspace_age_seconds:-1"), "{info}");

    gateway.set_scan_lag(0);
    lab.clients.run(5_000);
    let info = keyspace(&mut lab, &redis);
    assert!(
        info.contains("db0:keys=1,expires=0,avg_ttl=0,subexpiry=0\r\n") && !info.contains(ESTIMATED),
        "{info}"
    );

    lab.ask(&redis, "SET second 1").expect("a write");
    gateway.set_scan_lag(800);
    let info = keyspace(&mut lab, &redis);
    assert!(info.contains("db0:keys=1,") && info.contains(ESTIMATED), "{info}");
}

#[test]
fn counters_follow_two_gateways_through_a_split_a_merge_and_a_crash() {
    let mut lab = Lab::with_regions(3);
    let ((_, one), (gateway, two)) = (lab.gateway(), lab.gateway());
    lab.clients.run(5_000);
    lab.for_each(&one, "MSET a# 1 d# 1", 0..200);
    lab.for_each(&two, "SET b# 1 EX 100000", 0..30);
    lab.for_each(&two, "HSETEX c# EX 100000 FIELDS 1 lasting 1", 0..4);
    lab.for_each(&two, "HSETEX c# PX 50 FIELDS 1 brief 1", 0..6);
    lab.for_each(&one, "MOVE a# 3", 0..7);
    for step in ["none", "split", "merge", "crash"] {
        let cluster = lab.cluster.clone();
        match step {
            "split" => lab.wait(async move { cluster.split_at(key("a000100")).await }).expect("a split"),
            "merge" => {
                lab.version("d000000");
                let region = cluster.known_region(&key("d")).expect("a route").id;
                lab.wait(async move { cluster.merge(region).await }).expect("a merge");
            }
            "crash" => lab.restart_all(),
            _ => {}
        }
        lab.clients.run(5_000);
        assert_eq!(lab.number(&one, "DBSIZE"), 428, "{step}");
        gateway.start_trace();
        assert_eq!(lab.number(&two, "DBSIZE"), 428, "{step}");
        assert!(gateway.trace().requests.contains_key("CountKeys"));
        let info = keyspace(&mut lab, &two);
        assert!(
            ["db0:keys=428,expires=30,", "subexpiry=4", "db3:keys=7,"].iter().all(|part| info.contains(part)),
            "{step}: {info}"
        );
        lab.clients.world.unfinished().expect("counters that equal a recount");
    }
    let expired = [one, two].map(|redis| {
        let stats = lab.ask(&redis, "INFO stats").expect("a reply");
        stats.word().lines().find_map(|line| line.strip_prefix("expired_subkeys:")?.parse::<u64>().ok())
    });
    assert_eq!(expired.into_iter().sum::<Option<u64>>(), Some(6));
}

#[test]
fn dbsize_is_constant_while_keys_move_between_regions() {
    let mut lab = Lab::with_regions(3);
    let ((_, mover), (_, reader)) = (lab.gateway(), lab.gateway());
    lab.for_each(&mover, "SET a# 1", 0..60);
    let moves = (0..60).flat_map(|n| [format!("RENAME a{n:06} d{n}"), "DBSIZE".to_owned()]);
    let mut moved = lab.start(&mover, &moves.collect::<Vec<_>>());
    while moved.try_recv().is_err() {
        assert_eq!(lab.number(&reader, "DBSIZE"), 61);
    }
}

#[test]
fn keys_that_garbage_collection_expires_leave_the_counters() {
    let mut lab = Lab::with(WorldOptions { history_ms: 4_000, ..WorldOptions::default() });
    let (_, redis) = lab.gateway();
    let (cluster, expires_at) = (lab.cluster.clone(), nokv_client::unix_ms(lab.version("first")) + 3_000);
    let puts =
        (0..300).map(|n| Mutation { expires_at, ..nokv_client::put(key(&n.to_string()), "v") }).collect();
    lab.wait(async move { cluster.write(puts).await }).expect("a write");
    assert_eq!(lab.number(&redis, "DBSIZE"), 301);
    // Some are replaced while GC removes the others.
    for n in 0..150 {
        let cluster = lab.cluster.clone();
        lab.wait(async move { cluster.write(vec![nokv_client::delete(key(&n.to_string()))]).await })
            .expect("a write");
        lab.clients.run(100);
    }
    lab.clients.world.unfinished().expect("counters that equal a recount");
    assert!(keyspace(&mut lab, &redis).contains("db0:keys=1,expires=0,"));
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn random_keys_are_spread_over_the_regions_by_their_sizes() {
    let mut lab = Lab::with_regions(3);
    let (_, redis) = lab.gateway();
    lab.for_each(&redis, "SET a# 1", 0..1000);
    lab.for_each(&redis, "SET c# 1 EX 100000", 0..4000);
    let mut thousands = std::collections::BTreeMap::<String, u64>::new();
    for _ in 0..500 {
        *thousands.entry(lab.ask(&redis, "RANDOMKEY").expect("a key").word()[..4].to_owned()).or_default() +=
            1;
    }
    thousands.remove("firs");
    assert!(
        thousands.len() == 5 && thousands.values().all(|picks| (40..170).contains(picks)),
        "{thousands:?}"
    );
}
