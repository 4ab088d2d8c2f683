//! Coprocessor requests that reach a store twice, late or malformed.

use nokv_client::{Bytes, Net};
use nokv_proto::Message;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{
    Prewrite, Ran, RedisBatch, RedisCommand, RedisProgram, RedisReports, Request, Rollback, Run,
};

use crate::fixture::{World, key, leader, move_leader, until};

pub fn program(lines: &str, attaches: bool) -> Bytes {
    let command = |line: &str| RedisCommand {
        args: line.split(' ').map(|arg| arg.to_owned().into()).collect(),
        ..RedisCommand::default()
    };
    let batch = RedisBatch { commands: lines.lines().map(command).collect(), ..RedisBatch::default() };
    RedisProgram { batches: vec![batch], attaches, code: Vec::new() }.encode_to_vec().into()
}

/// A program under the key `a`.
fn new_run(world: &World, lines: &str) -> Run {
    let start = world.client.wait(world.client.cluster().timestamps(10)).expect("a timestamp");
    Run { start, key: key("a"), program: program(lines, false), writes: true, ..Run::default() }
}

/// The first answer that is no refusal, from the leader of the key `a`.
fn ask(world: &World, command: &Command) -> Answer {
    let (client, cluster) = (&world.client, world.client.cluster());
    until("the command is taken", || {
        // A new leader wants to see a timestamp first.
        client.wait(cluster.write(vec![nokv_client::delete(key("b"))])).ok()?;
        call(world, &key("a"), command).filter(|answer| !matches!(answer, Answer::Refusal(_)))
    })
}

/// One try at the leader of a key.
pub fn call(world: &World, key: &[u8], command: &Command) -> Option<Answer> {
    let (client, cluster) = (&world.client, world.client.cluster());
    let (region, node) = leader(client, &world.addresses, key);
    let address = &world.addresses[node];
    let request = Request {
        cluster: client.wait(cluster.status(address)).ok()?.cluster,
        region: region.id,
        region_version: region.version,
        timeout_ms: 10_000,
        command: Some(command.clone()),
        ..Request::default()
    };
    client.wait(async { Ok(cluster.net().call(address, request).await) }).ok()?.ok()?.answer
}

/// The replies, and `declined` if a command was.
fn send(world: &World, run: &Run) -> String {
    let Answer::Ran(Ran { reply, .. }) = ask(world, &Command::Run(run.clone())) else { panic!("no reply") };
    let report = RedisReports::decode(reply).expect("reports").reports.remove(0);
    let replies = String::from_utf8_lossy(&report.replies.concat()).replace("\r\n", " ");
    replies + if report.declined { "declined" } else { "" }
}

#[test]
fn a_retried_coprocessor_request_gets_its_first_reply_after_split_failover_and_merge() {
    let world = World::for_redis(3);
    let once = |lines| send(&world, &new_run(&world, lines));
    // The long element keeps the list in rows of its own.
    let first = new_run(&world, &format!("incr a\nincr z\nrpush l x y {}\nlpop l", "z".repeat(5000)));
    assert_eq!(send(&world, &first), ":1 :1 :3 $1 x ");
    assert_eq!(once("incr a"), ":2 ");
    world.split("m");
    move_leader(&world.client, &world.addresses, &key("a"));
    assert_eq!(send(&world, &first), ":1 :1 :3 $1 x ");
    // A command with a row in another region leaves nothing, and those behind it do not run.
    assert_eq!(once("incr a\nmset a 0 z 0\nincr a"), ":3 declined");
    assert_eq!(once("get a\nlpop l"), "$1 3 declined");
    world.merge("m");
    assert_eq!(send(&world, &first), ":1 :1 :3 $1 x ");
    assert_eq!(once("incr z\nlpop l"), ":2 $1 y ");

    // The first copy arrives after the second one has found nothing to do.
    let late = new_run(&world, "setnx a 9");
    assert_eq!(send(&world, &Run { repeated: true, ..late.clone() }), ":0 ");
    assert_eq!(once("del a"), ":1 ");
    assert_eq!(send(&world, &late), ":0 ");

    assert_eq!([once("flushall"), once("get"), once("nonsense")], ["declined"; 3]);
    for (program, writes) in [(Bytes::from_static(b"\xff\xff"), true), (program("set a 1", false), false)] {
        let ran = world.client.wait(world.client.cluster().run_coprocessor(key("a"), program, writes, 1));
        assert_eq!(ran.expect("an answer"), None);
    }
    assert_eq!(once("exists a"), ":0 ");
}

#[test]
fn only_the_client_that_meets_a_lock_waits() {
    let world = World::for_redis(1);
    let server = world.server();
    let Run { start, key: primary, .. } = new_run(&world, "");
    let mutations = vec![nokv_client::put(key("a"), "9")];
    ask(&world, &Command::Prewrite(Prewrite { start, primary: primary.clone(), mutations, ttl_ms: 50_000 }));
    assert_eq!(send(&world, &new_run(&world, "incr n\nincr a")), ":1 declined");
    let mut waiting = [2, 3, 4].map(|nth| {
        let mut redis = server.connect();
        assert_eq!(redis.ask("INCR n\nINCR a"), format!(":{nth}"));
        redis
    });
    assert_eq!(server.connect().pipeline("GET a\nINCR n"), ["nil", ":5"]);
    ask(&world, &Command::Rollback(Rollback { start, primary, keys: vec![key("a")] }));
    let mut replies = waiting.each_mut().map(crate::fixture::Redis::reply);
    replies.sort();
    assert_eq!(replies, [":1", ":2", ":3"]);
}

#[test]
fn the_long_reply_of_a_read_is_not_stored() {
    let (world, page) = (World::for_redis(1), "x".repeat(17_000));
    let run = new_run(&world, &format!("set page {page}\nstrlen page\nget page\nincr a"));
    assert_eq!(send(&world, &run), "+OK :17000 ");
    // A shorter one is stored only to keep a later write in the batch.
    assert_eq!(send(&world, &new_run(&world, "set b 1\ngetrange page 0 999")), "+OK ");
    assert_eq!(world.server().connect().pipeline("INCR a\nGET page\nINCR a"), [":1", page.as_str(), ":2"]);
}
