//! Writes that `write_hot_key_limit` delays on the nodes.

use std::pin::pin;

use futures_util::future::{Either, select};
use nokv_client::Net;
use nokv_sim::Faults;

use super::gateway::Connection;
use super::groups::{connect, numbered};
use super::lab::Lab;

/// Writes of one key in the default window of two seconds.
const LIMIT: u32 = 10;

fn limited(stores: u64) -> Lab {
    let mut lab = Lab::with_regions(stores);
    lab.clients.world.limit_hot_writes(LIMIT);
    lab.restart_all();
    lab
}

fn refusals(lab: &Lab) -> u64 {
    lab.clients.world.running().map(|store| store.db().hot_report().hot_key_limited).sum()
}

#[test]
fn writes_above_the_limit_are_delayed_and_take_effect_once() {
    const BOTH: &str = "EVAL \"redis.call('INCR', KEYS[2]) return redis.call('INCR', KEYS[1])\" 2 a d";
    for (faults, may_refuse) in
        [(Faults::NONE, false), (Faults::SOME, true)].into_iter().take(nokv_testkit::sampled(1, 2))
    {
        let mut lab = limited(3);
        let (_, redis) = lab.gateway();
        let clients = connect(&mut lab, 3);
        lab.clients.world.set_faults(faults);
        let mut counts = Vec::new();
        for _ in 0..30 {
            let answers = numbered(&mut lab, &clients, &[&["INCR a"], &[BOTH], &["INCR a"]]);
            let answers = answers.into_iter().flat_map(|(answers, _)| answers);
            for (mut answer, command) in answers.zip(["INCR a", BOTH, "INCR a"]) {
                // The window and one lost message use up the deadline of three seconds.
                if may_refuse && answer == Err(super::gateway::Failed::Refused) {
                    answer = lab.ask(&redis, command);
                }
                counts.push(answer.expect("a count").number());
            }
        }
        counts.sort_unstable();
        assert_eq!(counts, Vec::from_iter(1..=90));
        assert!(refusals(&lab) > 0);
        assert_eq!([lab.number(&redis, "GET a"), lab.number(&redis, "GET d")], [90, 30]);
    }
}

#[test]
fn a_key_at_its_limit_delays_neither_its_reads_nor_the_writes_of_its_neighbors() {
    let mut lab = limited(3);
    let (_, redis) = lab.gateway();
    let clients = connect(&mut lab, 3);
    lab.clients.run(5_000);
    (1..=LIMIT).for_each(|count| assert_eq!(lab.number(&redis, "INCR a"), u64::from(count)));
    let answers = numbered(&mut lab, &clients, &[&["INCR a"], &["GET a"], &["INCR a2"]]);
    assert!(answers.iter().all(|(answers, _)| answers[0].is_ok()), "{answers:?}");
    assert_eq!(Vec::from_iter(answers.iter().map(|(_, ms)| *ms > 500)), [true, false, false], "{answers:?}");
}

#[test]
fn each_command_of_a_batch_counts_as_one_read_or_one_write() {
    let mut lab = limited(1);
    let (_, redis) = lab.gateway();
    lab.ask(&redis, "SET a 0").expect("a write");
    lab.clients.run(5_000);
    lab.pipeline(&redis, &["INCR a", "GET a", "SET a 5 NX", "INCR a", "GET a"]);
    let report = lab.clients.world.running().next().expect("a store").db().hot_report();
    let counts = [report.read, report.write]
        .map(|ring| Vec::from_iter(ring.expect("a ring").top.iter().map(|hot| hot.count)));
    assert_eq!(counts, [[3], [2]]);
}

#[test]
fn a_delayed_write_whose_client_leaves_has_no_effect() {
    let mut lab = limited(3);
    let (_, redis) = lab.gateway();
    for write in ["SET a 99", "MSET a 99 d 99", "EVAL \"return redis.call('SET', KEYS[1], 99)\" 1 a"] {
        lab.clients.run(5_000);
        let last = (0..LIMIT).map(|_| lab.number(&redis, "INCR a")).max();
        let (net, before) = (lab.cluster.net().clone(), refusals(&lab));
        let mut connection = Connection::to(&lab.ports[0]).expect("it listens");
        let is_answered = lab.wait(async move {
            matches!(
                select(pin!(connection.ask(write.to_owned())), pin!(net.sleep(300))).await,
                Either::Left(_)
            )
        });
        assert!(!is_answered && refusals(&lab) > before, "{write}");
        lab.clients.run(5_000);
        assert_eq!((Some(lab.number(&redis, "GET a")), lab.number(&redis, "EXISTS d")), (last, 0), "{write}");
    }
}
