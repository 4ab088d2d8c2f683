//! Which names a look finds, and that it does no harm.

use nokv_vfs_mem::MemFs;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed, TestRunner};

use super::*;
use crate::resp::reply::bulk;
use crate::resp::request::{Limits, Parser};
use crate::testing::{Bench, database, keyspace_with};

fn encoded(requests: &[&str]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for request in requests {
        bytes.extend_from_slice(format!("*{}\r\n", request.split(' ').count()).as_bytes());
        request.split(' ').for_each(|word| bulk(&mut bytes, word.as_bytes()));
    }
    bytes
}

/// Keys, members, and how many of the requests were looked at.
fn names(requests: &[&str]) -> (String, String, usize) {
    let mut bytes = encoded(requests);
    let (keys, members, count) = gather(&parsed(&mut bytes), &bytes, 0);
    let text = |names: Vec<&[u8]>| names.join(&b' ').escape_ascii().to_string();
    (text(keys), text(members), count)
}

fn parsed(bytes: &mut [u8]) -> Requests {
    let mut requests = Requests::default();
    while requests.parse(&mut Parser::default(), bytes, &Limits::USUAL, crate::commands::Table::shared())
        == Ok(true)
    {}
    requests
}

#[test]
fn finds_keys_and_the_members_of_the_last_collection() {
    let found = |keys: &str, members: &str, count| (keys.to_owned(), members.to_owned(), count);
    assert_eq!(names(&["GET a", "PING", "MSET b 1 c 2", "DEL d e", "GET"]), found("a b c d e", "", 5));
    assert_eq!(names(&["SADD s x", "HSET h f 1 g 2", "HGET h i"]), found("s h", "f g i", 3));
    assert_eq!(names(&["ZADD z 1 x 2 y", "ZREM z w"]), found("z", "x y w", 2));
    assert_eq!(names(&["INCR hot"; 100]), found("hot", "", REQUESTS_MAX));
    assert_eq!(names(&["MGET a b c d e f g h"; 5]).2, 2);
}

#[test]
fn reads_no_string_that_is_named_as_a_collection() {
    let db = database(&MemFs::new());
    let mut bench = Bench::on(keyspace_with(db.clone()));
    bench.run("SETRANGE large 100000 x");
    bench.run("SADD set a");
    let reads_of = |request| {
        let before = db.stats().engine.counters["reads"];
        let mut bytes = encoded(&[request, "PING"]);
        prefetch(&parsed(&mut bytes), &bytes, 0, &bench.server.keys, 0);
        db.stats().engine.counters["reads"] - before
    };
    // One for the type, one for the head.
    assert_eq!([reads_of("SADD large a b c d"), reads_of("SADD set a b c d")], [1, 2]);
}

#[test]
fn prefetch_makes_progress_on_corrupt_input() {
    let mut bench = Bench::new();
    bench.run("SADD s a");
    bench.run("SET k v");
    let whole = encoded(&["GET k", "MSET a 1 b 2", "SADD s a b c d e", "SREM s a", "HSET k a 1 b 2 c 3 d 4"]);
    let config = Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() };
    let damage = (0..whole.len(), prop::sample::select(&b"*$-0149\r\nx"[..]));
    let result = TestRunner::new(config).run(
        &(1..=whole.len(), prop::collection::vec(damage, 0..3)),
        |(len, damages)| {
            let mut bytes = whole.clone();
            damages.into_iter().for_each(|(at, byte)| bytes[at] = byte);
            let requests = parsed(&mut bytes[..len]);
            let seen = prefetch(&requests, &bytes, 0, &bench.server.keys, len as u8 % 2);
            prop_assert!((requests.list.len().min(1)..=requests.list.len()).contains(&seen));
            Ok(())
        },
    );
    result.expect("it holds");
}
