//! Units across regions: shared commits, and speculative reads. Keys that begin with `a` to `d` lie
//! in four regions.

use std::collections::BTreeSet;

use futures_util::future::join_all;

use super::gateway::{Answer, Failed, Reply};
use super::lab::{Lab, Shared};
use super::process::Process;
use super::{Verdict, ensure};

/// Takes a job, and updates its undeclared key.
const TAKE: &str = "EVAL \"local id = redis.call('RPOPLPUSH', KEYS[1], KEYS[2]) \
    redis.call('HINCRBY', 'b:' .. id, 'attempts', 1) return id\" 2 a:wait d:active";

fn start() -> (Lab, Process, Shared) {
    let mut lab = Lab::with_regions(3);
    let (gateway, redis) = lab.gateway();
    lab.ask(&redis, "MSET a 1 b 1 c 1 d 1").expect("a write");
    lab.clients.run(5_000);
    (lab, gateway, redis)
}

fn add_jobs(lab: &mut Lab, redis: &Shared, count: usize) {
    let commands = (0..count).flat_map(|id| [format!("HSET b:{id} data x"), format!("LPUSH a:wait {id}")]);
    assert!(lab.pipeline(redis, &Vec::from_iter(commands)).0.iter().all(Result::is_ok));
}

pub fn connect(lab: &mut Lab, count: usize) -> Vec<Shared> {
    let clients = (0..count).map(|_| lab.connect()).collect();
    lab.clients.run(100);
    clients
}

/// Sends one pipeline on each connection at once. Returns the last answer of each.
fn together(lab: &mut Lab, clients: &[Shared], pipelines: &[&[&str]]) -> Vec<Answer> {
    let sent = join_all(
        clients.iter().zip(pipelines.iter().cycle()).map(|(client, commands)| lab.start(client, commands)),
    );
    lab.wait(sent).into_iter().filter_map(|answers| answers.expect("answers").0.pop()).collect()
}

#[test]
fn waiting_units_share_one_commit_and_its_rounds_in_the_order_of_arrival() {
    let (mut lab, gateway, redis) = start();
    add_jobs(&mut lab, &redis, 30);
    assert_eq!(lab.number(&redis, TAKE), 0);
    let clients = connect(&mut lab, 24);
    gateway.start_trace();
    let jobs = together(&mut lab, &clients, &[&[TAKE]]).into_iter().map(|job| job.expect("a job").number());
    assert_eq!(Vec::from_iter(jobs), Vec::from_iter(1..=24));
    // The first unit alone, then all others, in three regions.
    let trace = gateway.trace();
    assert!(
        trace.requests["Prewrite"] == 6 && trace.rounds <= 22,
        "{} rounds: {:?}",
        trace.rounds,
        trace.requests
    );
}

/// Sends each pipeline on its connection at once, with its index for `#`. Returns the answers and
/// milliseconds of each.
pub fn numbered(lab: &mut Lab, clients: &[Shared], pipelines: &[&[&str]]) -> Vec<(Vec<Answer>, u64)> {
    let sent = join_all(pipelines.iter().enumerate().map(|(at, commands)| {
        let commands = commands.iter().map(|command| command.replace('#', &at.to_string()));
        lab.start(&clients[at], &Vec::from_iter(commands))
    }));
    lab.wait(sent).into_iter().map(|answers| answers.expect("answers")).collect()
}

#[test]
fn unrelated_pipelines_share_one_commit_and_keep_their_order() {
    let (mut lab, gateway, _) = start();
    let clients = connect(&mut lab, 20);
    gateway.start_trace();
    let pipeline: &[&str] = &["SET a:# #", "SET d:# 1", "INCR a:#", "INCR d:#", "GET a:#"];
    for (at, (answers, _)) in (0u64..).zip(numbered(&mut lab, &clients, &[pipeline; 20])) {
        let numbers = answers[2..].iter().map(|answer| answer.as_ref().expect("a reply").number());
        assert_eq!(Vec::from_iter(numbers), [at + 1, 2, at + 1]);
    }
    // Two pipelines alone, then all others, in two regions.
    assert_eq!(gateway.trace().requests["Prewrite"], 3 * 2);
}

#[test]
fn scripts_and_large_or_unbounded_units_stay_out_of_the_commit_of_unrelated_clients() {
    let (mut lab, _, redis) = start();
    lab.ask(&redis, "SADD d:set 1").expect("a write");
    let clients = connect(&mut lab, 9);
    let large = format!("MSET a:# 1 d:# {}", "x".repeat(70_000));
    let small: &[&str] = &["MSET a:# 1 d:# 1"];
    let pipelines: [&[&str]; 9] = [
        small,
        small,
        small,
        &["EVAL \"return redis.call('MSET', KEYS[1], 1, KEYS[2], 1)\" 2 a:# d:#"],
        &[&large],
        &["SUNIONSTORE a:# d:set"],
        &["MULTI", "INCR a:#", "INCR d:#", "EXEC"],
        small,
        small,
    ];
    let answers = numbered(&mut lab, &clients, &pipelines);
    assert!(answers.iter().flat_map(|(answers, _)| answers).all(Result::is_ok), "{answers:?}");
    let versions = Vec::from_iter((0..9).map(|at| lab.version(&format!("a:{at}"))));
    assert_eq!(Vec::from_iter((0..9usize).filter(|at| versions[*at] == versions[8])), [2, 6, 7, 8]);
}

#[test]
fn pipelined_scripts_on_one_queue_share_a_commit() {
    let (mut lab, gateway, redis) = start();
    add_jobs(&mut lab, &redis, 30);
    lab.number(&redis, TAKE);
    gateway.start_trace();
    let jobs = lab.pipeline(&redis, &[TAKE; 20]).0.into_iter().map(|job| job.expect("a job").number());
    assert_eq!(Vec::from_iter(jobs), Vec::from_iter(1..=20));
    assert_eq!(gateway.trace().requests["Prewrite"], 3);
}

#[test]
fn two_gateways_take_turns_without_polling() {
    let (mut lab, gateway, redis) = start();
    add_jobs(&mut lab, &redis, 160);
    let mut clients = connect(&mut lab, 8);
    lab.gateway();
    clients.extend(connect(&mut lab, 8));
    gateway.start_trace();
    let work = |client: Shared| async move {
        let mut jobs = Vec::new();
        for _ in 0..10 {
            jobs.push(client.lock().await.ask(TAKE.to_owned()).await.expect("a job").number());
        }
        jobs
    };
    let jobs = lab.wait(join_all(clients.into_iter().map(work)));
    assert_eq!(BTreeSet::from_iter(jobs.concat()), BTreeSet::from_iter(0..160));
    // A turn takes and releases a lease in at most three regions, and prewrites in three.
    let requests = gateway.trace().requests;
    assert!(
        requests["Prewrite"] <= 3 * 25 && requests["LeaseRanges"] <= 2 * requests["Prewrite"],
        "{requests:?}"
    );
}

#[test]
fn a_member_that_fails_or_runs_long_does_not_affect_the_others() {
    let (mut lab, _, redis) = start();
    let script = |rest| {
        format!("EVAL \"redis.call('INCR', KEYS[1]) {rest} return redis.call('INCR', KEYS[2])\" 2 a d")
    };
    let [plain, failing, long] =
        ["", "error({err = 'TRYAGAIN of the script'})", "for i = 1, 3e6 do end"].map(script);
    let clients = connect(&mut lab, 5);
    let answers = together(&mut lab, &clients, &[&[&plain], &[&failing], &[&long], &[&plain], &[&plain]]);
    assert_eq!(answers[1], Err(Failed::Refused));
    assert_eq!([0, 3, 4, 2].map(|at| answers[at].as_ref().expect("a reply").number()), [2, 3, 4, 5]);
    assert_eq!(lab.number(&redis, "GET a"), 6);
}

pub fn watches() -> Verdict {
    let (mut lab, ..) = start();
    let clients = connect(&mut lab, 3);
    together(&mut lab, &clients[1..], &[&["WATCH b"]]);
    let watched = &["MULTI", "INCR a", "INCR b", "EXEC"];
    let answers = together(&mut lab, &clients, &[&["MSET a 1 d 1"], watched, watched]);
    let aborted = answers.iter().filter(|answer| **answer == Ok(Reply::Nil)).count();
    ensure(aborted == 1, "EXEC runs after a write of its watched key", answers)
}

#[test]
fn a_watch_sees_the_writes_of_its_own_group() {
    assert_eq!(watches(), Ok(()));
}

#[test]
fn rounds_follow_the_depth_of_reads_and_not_their_number() {
    let (mut lab, gateway, redis) = start();
    add_jobs(&mut lab, &redis, 100);
    let each =
        |text: &str| String::from_iter((0..200).map(|at| format!(" {}", text.replace('#', &at.to_string()))));
    // The long value keeps the hash in rows, also after it is overwritten.
    lab.ask(&redis, &format!("HSET c:hash f1 {}", "x".repeat(3000))).expect("a reply");
    let script = |body: &str| format!("EVAL \"for i = 0, 99 do redis.call({body}) end\" 0");
    for command in [
        format!("HSET c:hash{}", each("f# v")),
        format!("HSET c:hash{}", each("g# v")),
        format!("SADD c:set{}", each("#")),
        format!("SADD d:set{}", each("1#")),
        format!("ZADD c:zset{}", each("# m#")),
        format!("ZADD c:zset GT{}", each("1# m#")),
        format!("GEOADD c:zset{}", each("1 1.# p#")),
        "SINTERSTORE d:both c:set d:set".to_owned(),
        "SORT a:wait GET b:*->data".to_owned(),
        script("'HGETALL', 'b:' .. i"),
        script("'HINCRBY', 'b:' .. i, 'n', 1"),
        script("'DEL', 'b:' .. redis.call('LPOP', 'a:wait')"),
    ] {
        lab.clients.run(100);
        gateway.start_trace();
        let (answers, _) = lab.pipeline(&redis, &["MULTI", "MGET a d", &command, "EXEC"]);
        let rounds = gateway.trace().rounds;
        assert!(
            answers[3].is_ok() && rounds <= 16,
            "{rounds} rounds for {command:.50}: {:?}",
            answers[3].as_ref().err()
        );
    }
    let counts = ["HLEN c:hash", "SCARD d:both", "ZCARD c:zset", "LLEN a:wait", "EXISTS b:0 b:99"];
    assert_eq!(counts.map(|command| lab.number(&redis, command)), [400, 100, 400, 0, 0]);
}

#[test]
fn a_function_never_keeps_a_guessed_row() {
    let (mut lab, _, redis) = start();
    let library = "FUNCTION LOAD \"#!lua name=rates\\nlocal rate redis.register_function('charge', function(keys) \
        rate = rate or redis.call('GET', 'c') or 0 redis.call('INCR', keys[1]) \
        return redis.call('INCRBY', keys[2], rate) end)\"";
    lab.ask(&redis, library).expect("it loads");
    assert_eq!(lab.number(&redis, "FCALL charge 2 a d"), 2);
}

#[test]
fn a_new_blocking_command_does_not_overtake_a_blocked_client() {
    let (mut lab, ..) = start();
    let clients = connect(&mut lab, 4);
    let take = "BLMOVE a:wait d:active LEFT LEFT 0";
    let blocked = lab.start(&clients[0], &[take]);
    lab.clients.run(1_000);
    let push = "EVAL \"redis.call('INCR', KEYS[2]) return redis.call('RPUSH', KEYS[1], 7)\" 2 a:wait d";
    let pushed = [lab.start(&clients[1], &["MSET a 1 d 1"]), lab.start(&clients[2], &[push])];
    lab.clients.run(1);
    let mut newcomer = lab.start(&clients[3], &[take]);
    lab.wait(join_all(pushed));
    assert_eq!(lab.wait(blocked).expect("answers").0, [Ok(Reply::Word("7".to_owned()))]);
    assert!(newcomer.try_recv().is_err());
}
