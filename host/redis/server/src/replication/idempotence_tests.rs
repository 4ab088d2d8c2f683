//! The IDs of `XADD IDMP` on their way to a replica: in the stream, and in a dump.

use std::sync::atomic::AtomicBool;

use nokv_redis_data::rdb::producers::Rows;

use super::apply::Master;
use super::backlog::Backlog;
use super::replicas::push_command;
use crate::rdb::dump::{self, Source};
use crate::rdb::load::{Expired, Loaded, load};
use crate::resp::request::{Limits, Parser};
use crate::testing::{Bench, words};

/// Each adds an entry the first time.
const ADDS: [&str; 4] = [
    "XADD s IDMP p one * f v",
    "XADD s IDMPAUTO p * f automatic",
    "XADD trimmed MAXLEN 0 IDMP p one * f v",
    "EVAL \"return redis.call('XADD', 's', 'IDMP', 'q', 'one', '*', 'f', 'v')\" 0",
];

fn master() -> Bench {
    let mut bench = Bench::new();
    bench.server.state.replication.backlog = Some(Backlog::new(0));
    bench.run("SELECT 3");
    bench
}

/// A master that has run [`ADDS`], and their replies.
fn used_master() -> (Bench, [String; 4]) {
    let mut master = master();
    for command in ["XADD s 1-1 f v", "XCFGSET s IDMP-MAXSIZE 7", "MULTI", "XIDMPRECORD s r old 1-1", "EXEC"]
    {
        assert!(!master.run(command).contains("ERR"), "{command}");
    }
    let ids = ADDS.map(|add| master.run(add));
    (master, ids)
}

fn stream_of(master: &Bench) -> Vec<u8> {
    master.server.state.replication.backlog.as_ref().and_then(|backlog| backlog.since(0)).expect("a stream")
}

/// A replica that has applied `stream`, and has been promoted.
fn successor(stream: &[u8]) -> Bench {
    let mut replica = Bench::new();
    assert_eq!(replica.run("REPLICAOF master 1"), "+OK");
    let mut link = Master::new(&mut replica.server, 0);
    let mut taken = 0;
    while taken < stream.len() {
        taken += link.apply(&mut replica.server, &stream[taken..]).expect("a good stream").taken;
    }
    assert_eq!([replica.run("REPLICAOF NO ONE"), replica.run("SELECT 3")], ["+OK", "+OK"]);
    replica
}

fn reloaded(master: &mut Bench) -> Bench {
    let now = master.server.clock.unix_ms();
    let source = Source::new(&mut master.server.keys, now).expect("a snapshot").expect("a view");
    let mut file = Vec::new();
    dump::write(&source, &mut file, &AtomicBool::new(false)).expect("a dump");

    let mut copy = Bench::new();
    load(&file[..], &mut copy.server.keys, now, Expired::Kept, &mut Loaded::default(), &mut |_| Ok(()))
        .expect("a load");
    copy.run("SELECT 3");
    copy
}

#[test]
fn a_retry_adds_nothing_on_a_promoted_replica_or_after_a_load() {
    let (mut master, ids) = used_master();
    let info = master.run("XINFO STREAM s");
    for mut next in [successor(&stream_of(&master)), reloaded(&mut master)] {
        assert_eq!(next.run("XINFO STREAM s"), info);
        assert_eq!(ADDS.map(|add| next.run(add)), ids);
        assert_eq!([next.run("XLEN s"), next.run("XLEN trimmed")], [":4", ":0"]);
        next.check_data();
    }
}

#[test]
fn other_servers_see_only_commands_that_they_know() {
    let stream = stream_of(&used_master().0);
    let mut rest = &stream[..];
    while !rest.is_empty() {
        let mut parser = Parser::default();
        let length = parser.parse(rest, &Limits::USUAL).ok().flatten().expect("a command").len;
        let args: Vec<_> = parser.args(rest).map(String::from_utf8_lossy).collect();
        assert!(["SELECT", "MULTI", "EXEC", "XADD", "XTRIM", "PING"].contains(&&*args[0]), "{args:?}");
        assert!(!args.iter().any(|arg| arg.starts_with("IDMP")), "{args:?}");
        rest = &rest[length..];
    }
}

#[test]
fn a_dump_carries_more_ids_than_one_aux_field_holds() {
    let mut master = master();
    let add = |n| format!("XADD s IDMP p{} {n} * f v", n % 30);
    let ids: Vec<String> = (0..1500).map(|n| master.run(&add(n))).collect();
    let mut copy = reloaded(&mut master);
    assert_eq!(Vec::from_iter((0..1500).map(|n| copy.run(&add(n)))), ids);
}

#[test]
fn a_replica_forgets_expired_producers() {
    let dump_bytes = |ms_apart: u64| {
        let mut stream = Vec::new();
        for n in 1..=100 {
            push_command(&mut stream, &words(&format!("XADD s IDMP p{n} one {}-0 f v", n * ms_apart)));
        }
        let source =
            Source::new(&mut successor(&stream).server.keys, 0).expect("a snapshot").expect("a view");
        dump::write(&source, &mut Vec::new(), &AtomicBool::new(false)).expect("a dump").bytes
    };
    assert!(dump_bytes(200_000) < dump_bytes(1) / 2);
}

#[test]
fn damaged_rows_are_refused() {
    let settings = |value: &[u8]| [&[0, 1, 0, b's', 2, 3, 0, value.len() as u8], value].concat();
    assert!(Rows::decode(&settings(&[1; 32])).is_ok());
    // Too short, a window of 0, cut off, the row of an entry, and database 16.
    for value in [
        settings(&[1; 31]),
        settings(&[0; 32]),
        settings(&[1; 32])[..20].to_vec(),
        vec![0, 1, 0, b's', 2, 0, 0, 0],
        vec![16, 1, 0, b's'],
    ] {
        assert!(Rows::decode(&value).is_err(), "{value:?}");
    }
}
