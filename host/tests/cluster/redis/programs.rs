//! Programs as a store gets them: repeated, late, and malformed.

use nokv_client::{Bytes, Net};
use nokv_proto::Message;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{RedisBatch, RedisCommand, RedisProgram, RedisReports, Request, Run};

use super::world::{World, key, leader, move_leader, until};

fn program(lines: &str) -> Bytes {
    let command =
        |line: &str| RedisCommand { args: line.split(' ').map(|arg| arg.to_owned().into()).collect() };
    let batch = RedisBatch { commands: lines.lines().map(command).collect(), ..RedisBatch::default() };
    RedisProgram { batches: vec![batch] }.encode_to_vec().into()
}

/// A program under the key `a`.
fn new_run(world: &World, lines: &str) -> Run {
    let start = world.client.wait(world.client.cluster().timestamps(10)).expect("a timestamp");
    Run { start, key: key("a"), program: program(lines), writes: true, repeated: false }
}

/// The replies, and `declined` if a command was.
fn send(world: &World, run: &Run) -> String {
    let (client, cluster) = (&world.client, world.client.cluster());
    let reply = until("the program runs", || {
        // A new leader wants to see a timestamp first.
        client.wait(cluster.write(vec![nokv_client::delete(key("b"))])).ok()?;
        let (region, node) = leader(client, &world.addresses, &run.key);
        let address = &world.addresses[node];
        let request = Request {
            cluster: client.wait(cluster.status(address)).ok()?.cluster,
            region: region.id,
            region_version: region.version,
            timeout_ms: 10_000,
            command: Some(Command::Run(run.clone())),
            ..Request::default()
        };
        match client.wait(async { Ok(cluster.net().call(address, request).await) }).ok()?.ok()?.answer? {
            Answer::Ran(ran) => Some(ran.reply),
            _ => None,
        }
    });
    let report = RedisReports::decode(reply).expect("reports").reports.remove(0);
    let replies = String::from_utf8_lossy(&report.replies.concat()).replace("\r\n", " ");
    replies + if report.declined { "declined" } else { "" }
}

#[test]
fn a_repeated_program_gets_its_first_reply_after_a_split_a_leader_change_and_a_merge() {
    let world = World::start(3);
    let once = |lines| send(&world, &new_run(&world, lines));
    let first = new_run(&world, "incr a\nincr z\nrpush l x y\nlpop l");
    assert_eq!(send(&world, &first), ":1 :1 :2 $1 x ");
    assert_eq!(once("incr a"), ":2 ");
    world.split("m");
    move_leader(&world.client, &world.addresses, &key("a"));
    assert_eq!(send(&world, &first), ":1 :1 :2 $1 x ");
    // A command with a row in another region leaves nothing, and those behind it do not run.
    assert_eq!(once("incr a\nmset a 0 z 0\nincr a"), ":3 declined");
    assert_eq!(once("get a\nlpop l"), "$1 3 declined");
    world.merge("m");
    assert_eq!(send(&world, &first), ":1 :1 :2 $1 x ");
    assert_eq!(once("incr z\nlpop l"), ":2 $1 y ");

    // The first copy arrives after the second one has found nothing to do.
    let late = new_run(&world, "setnx a 9");
    assert_eq!(send(&world, &Run { repeated: true, ..late.clone() }), ":0 ");
    assert_eq!(once("del a"), ":1 ");
    assert_eq!(send(&world, &late), ":0 ");

    assert_eq!([once("flushall"), once("get"), once("nonsense")], ["declined"; 3]);
    for (program, writes) in [(Bytes::from_static(b"\xff\xff"), true), (program("set a 1"), false)] {
        let ran = world.client.wait(world.client.cluster().run(key("a"), program, writes, 1));
        assert_eq!(ran.expect("an answer"), None);
    }
    assert_eq!(once("exists a"), ":0 ");
}
