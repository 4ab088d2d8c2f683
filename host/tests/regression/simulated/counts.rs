//! Counts of keys are exact or marked as estimates, however long they take.

use super::gateway::Reply;
use super::lab::{Lab, Shared};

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
fn a_count_sees_the_writes_of_its_own_transaction() {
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
    // Each of the four regions takes a page.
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
