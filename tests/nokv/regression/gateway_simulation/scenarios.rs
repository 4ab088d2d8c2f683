//! Interleavings that random runs reach rarely, or whose effect a later poll would hide.

use super::gateway::{Failed, Reply};
use super::lab::Lab;
use super::{Verdict, ensure};

pub fn overtaking_push() -> Verdict {
    let mut lab = Lab::new();
    let ((gateway, consumer), producer) = (lab.gateway(), lab.connect());
    // The first blocked client of a gateway makes it poll at once.
    let _first = lab.start(&lab.connect(), &["BLPOP other 0"]);
    lab.clients.run(300);
    gateway.set_lag(100);
    let popped = lab.start(&consumer, &["BLPOP queue 0"]);
    lab.clients.run(30);
    gateway.set_lag(0);
    lab.ask(&producer, "RPUSH queue 1").expect("a write");
    let (answers, ms) = lab.wait(popped).expect("an answer");
    ensure(answers[0].is_ok() && ms < 200, "a blocked client waits for the next poll", (answers, ms))
}

#[test]
fn a_push_that_overtakes_the_result_of_a_blocking_command_wakes_it() {
    assert_eq!(overtaking_push(), Ok(()));
}

pub fn lost_responses() -> Verdict {
    let mut lab = Lab::new();
    let ((_, reader), (gateway, writer)) = (lab.gateway(), lab.gateway());
    gateway.set_lag(60_000);
    let written = lab.start(&writer, &["INCR counter"]);
    lab.clients.run(4_000);
    gateway.set_lag(0);
    let (answers, _) = lab.wait(written).expect("an answer");
    let count = lab.number(&reader, "GET counter");
    ensure(answers == [Err(Failed::Unknown)] && count == 1, "a write is repeated", (answers, count))
}

#[test]
fn a_unit_with_an_unknown_outcome_is_not_repeated() {
    assert_eq!(lost_responses(), Ok(()));
}

pub fn declined_script() -> Verdict {
    let mut lab = Lab::with_regions(3);
    let (_, redis) = lab.gateway();
    lab.ask(&redis, "MGET a d").expect("a read");
    let script = "EVAL \"redis.call('RPUSH', KEYS[1], 2) return redis.call('INCR', 'd')\" 1 a";
    let (answers, _) = lab.pipeline(&redis, &["RPUSH a 1", script, "RPUSH a 3"]);
    let list = lab.ask(&redis, "LRANGE a 0 -1").expect("a read");
    let list: Vec<u64> = list.parts().iter().map(Reply::number).collect();
    ensure(list == [1, 2, 3], "a pipeline does not run once and in order", (list, answers))
}

#[test]
fn a_script_that_a_leader_declines_keeps_its_place_in_the_pipeline() {
    assert_eq!(declined_script(), Ok(()));
}

#[test]
fn a_blocked_client_is_served_although_no_gateway_reports_the_push() {
    let mut lab = Lab::new();
    let ((_, consumer), (gateway, producer)) = (lab.gateway(), lab.gateway());
    let popped = lab.start(&consumer, &["BLPOP queue 0"]);
    lab.clients.run(300);
    gateway.set_lag(60_000);
    let _pushed = lab.start(&producer, &["RPUSH queue 1"]);
    let (answers, ms) = lab.wait(popped).expect("an answer");
    assert!(answers[0].is_ok() && ms < 1_500, "{answers:?} after {ms} ms");
}

/// A gateway has not heard of a `SWAPDB` yet when it gets `read`.
pub fn late_news_of_a_swap(read: &str) -> Verdict {
    let mut lab = Lab::with_regions(3);
    let ((_, swapper), (gateway, reader)) = (lab.gateway(), lab.gateway());
    gateway.set_bus_lag(300);
    lab.ask(&reader, "MSET a 1 d 1").expect("a write");
    lab.clients.run(5_000);
    for expected in [false, true, false] {
        lab.ask(&swapper, "SWAPDB 0 1").expect("a swap");
        let found = lab.number(&reader, read);
        ensure((found > 0) == expected, "a gateway misses an acknowledged SWAPDB", (read, found))?;
    }
    Ok(())
}

#[test]
fn swapdb_applies_at_a_gateway_that_was_not_notified() {
    assert_eq!(["EXISTS a", "EXISTS a d"].map(late_news_of_a_swap), [Ok(()), Ok(())]);
}

pub fn shared_request() -> Verdict {
    let mut lab = Lab::new();
    lab.gateway();
    let clients = [1, 2, 3].map(|number| (number, lab.connect()));
    lab.clients.run(100);
    let sent = clients.map(|(number, client)| lab.start(&client, &[format!("INCRBY k{number} {number}")]));
    let replies = sent.map(|sent| lab.wait(sent).expect("an answer").0.remove(0).map(|reply| reply.number()));
    ensure(replies == [Ok(1), Ok(2), Ok(3)], "a client gets the reply of another", replies)
}

#[test]
fn clients_that_share_a_request_get_their_own_replies() {
    assert_eq!(shared_request(), Ok(()));
}

pub fn read_after_write() -> Verdict {
    let mut lab = Lab::with_regions(3);
    let ((_, writer), (_, reader)) = (lab.gateway(), lab.gateway());
    for value in 1..=3 {
        lab.ask(&writer, &format!("SET a {value}")).expect("a write");
        let found = lab.ask(&reader, "MGET a d").expect("a read").parts()[0].number();
        ensure(found == value, "a snapshot misses an acknowledged write", (value, found))?;
    }
    Ok(())
}

#[test]
fn a_snapshot_has_what_another_gateway_has_just_acknowledged() {
    assert_eq!(read_after_write(), Ok(()));
}
