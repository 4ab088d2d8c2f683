//! The exact cost of each kind of unit on a healthy cluster: sequential rounds until the reply, and all
//! requests by kind. Keys that begin with `a` to `d` lie in four regions. Their leaders are apart from the
//! TSO; `latency` covers the other case.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::VecDeque;
use std::fmt::Write;

use super::gateway::Reply;
use super::lab::{Lab, Shared};
use super::process::Process;

const SCRIPT: &str = "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])";

struct Meter {
    lab: Lab,
    gateway: Process,
    redis: Shared,
    table: String,
}

impl Meter {
    fn new() -> Self {
        let mut lab = Lab::with_regions(3);
        lab.place_leaders(2);
        let (gateway, redis) = lab.gateway();
        let mut meter = Self { lab, gateway, redis, table: "\n".to_owned() };
        meter.prepare(&["MSET a 1 b 1 c 1 d 1"]);
        meter.lab.clients.run(5_000);
        meter
    }

    fn prepare(&mut self, commands: &[impl ToString]) {
        let (answers, _) = self.lab.pipeline(&self.redis, commands);
        assert!(answers.iter().all(Result::is_ok), "{answers:?}");
    }

    /// Lets the gateway do its periodic work now, and wakes the idle Raft groups.
    fn settle(&mut self) {
        self.lab.clients.run(1_100);
        self.lab.place_leaders(2);
        self.prepare(&["MSET a 1 b 1 c 1 d 1"]);
        self.lab.clients.run(100);
        self.gateway.start_trace();
    }

    /// Adds a row for the requests of `work`, and returns the rounds. Periodic work and first uses only add
    /// requests, so the cheapest of three runs counts. Among equals the slowest does: a periodic retry of a
    /// blocked client can overlap the push that serves it.
    fn record<T>(&mut self, name: &str, setup: impl Fn(&mut Self) -> T, work: impl Fn(&mut Self, T)) -> u64 {
        let run = |_| {
            let prepared = setup(self);
            self.settle();
            work(self, prepared);
            let rounds = self.gateway.trace().rounds;
            self.lab.clients.run(50);
            let requests = self.gateway.trace().requests;
            (requests.values().sum::<u64>(), Reverse(rounds), requests)
        };
        let (_, Reverse(rounds), requests) = (0..3).map(run).min().expect("three runs");
        let requests: Vec<String> =
            requests.iter().map(|(kind, count)| format!(", {count} {kind}")).collect();
        writeln!(self.table, "{name}: {rounds} rounds{}", requests.concat()).expect("a string");
        rounds
    }

    fn measure(&mut self, name: &str, commands: &[impl ToString]) -> u64 {
        self.record(name, |_| (), |meter, ()| meter.prepare(commands))
    }
}

#[test]
fn a_unit_in_one_region_takes_a_timestamp_and_one_request() {
    let mut meter = Meter::new();
    let members: String = (0..2000).map(|member| format!(" {member} m{member}")).collect();
    let function =
        format!("#!lua name=rounds\\nredis.register_function('count', function(KEYS) {SCRIPT} end)");
    meter.prepare(&[
        &format!("FUNCTION LOAD \"{function}\""),
        &format!("SCRIPT LOAD \"{SCRIPT}\""),
        &format!("ZADD b:board{members}"),
        "ZRANK b:board m1",
        "SADD b:one 1 2 3",
        "SADD b:two 3 4 5",
    ]);
    meter.measure("PING", &["PING"]);
    meter.measure("GET", &["GET b"]);
    meter.measure("SET", &["SET b 2"]);
    meter.measure("MULTI", &["MULTI", "INCR b:1", "INCR b:2", "EXEC"]);
    let watch = |meter: &mut Meter| meter.prepare(&["WATCH b:1"]);
    meter.record("WATCH", |meter| meter.prepare(&["UNWATCH"]), |meter, ()| watch(meter));
    meter.record("MULTI after WATCH", watch, |meter, ()| {
        meter.prepare(&["MULTI", "INCR b:1", "INCR b:2", "EXEC"])
    });
    meter.measure("script", &[format!("EVAL \"{SCRIPT}\" 2 b:1 b:2")]);
    meter.measure("function", &["FCALL count 2 b:1 b:2"]);
    meter.measure("JSON.SET", &["JSON.SET b:json $ '{\"a\":[1,2]}'"]);
    meter.measure("JSON.GET", &["JSON.GET b:json $.a"]);
    meter.measure("BF.ADD", &["BF.ADD b:bloom x"]);
    meter.measure("BF.EXISTS", &["BF.EXISTS b:bloom x"]);
    meter.measure("ZRANK of 2000", &["ZRANK b:board m1500"]);
    meter.measure("SUNION", &["SUNION b:one b:two"]);
    meter.measure("16 SETs", &Vec::from_iter((0..16).map(|key| format!("SET b:{key} 1"))));
    assert_table(
        &meter,
        "PING: 0 rounds
         GET: 2 rounds, 1 Run, 1 Time
         SET: 2 rounds, 1 Run, 1 Time
         MULTI: 2 rounds, 1 Run, 1 Time
         WATCH: 1 rounds, 1 Get
         MULTI after WATCH: 2 rounds, 1 Run, 1 Time
         script: 2 rounds, 1 Run, 1 Time
         function: 2 rounds, 1 Run, 1 Time
         JSON.SET: 2 rounds, 1 Run, 1 Time
         JSON.GET: 2 rounds, 1 Run, 1 Time
         BF.ADD: 2 rounds, 1 Run, 1 Time
         BF.EXISTS: 2 rounds, 1 Run, 1 Time
         ZRANK of 2000: 2 rounds, 1 Run, 1 Time
         SUNION: 2 rounds, 1 Run, 1 Time
         16 SETs: 2 rounds, 1 Run, 1 Time",
    );
}

#[test]
fn a_push_serves_one_of_any_number_of_blocked_clients() {
    // The push and the pop share a request. With more clients, the next one is tried too.
    for (count, requests) in [(1, 1), (2, 2), (50, 2)] {
        let mut meter = Meter::new();
        let pop = [format!("BLPOP b:{count} 0")];
        let waiting = RefCell::new(VecDeque::new());
        let block = |meter: &mut Meter| {
            while waiting.borrow().len() < count {
                waiting.borrow_mut().push_back(meter.lab.start(&meter.lab.connect(), &pop));
                meter.lab.clients.run(30);
            }
            waiting.borrow_mut().pop_front().expect("a blocked client")
        };
        meter.record("push and pop", block, |meter, first| {
            meter.prepare(&[format!("RPUSH b:{count} 1")]);
            assert!(meter.lab.wait(first).expect("an answer").0[0].is_ok());
        });
        assert_table(&meter, &format!("push and pop: 2 rounds, {requests} Run, {requests} Time"));
    }
}

#[test]
fn units_over_regions_share_their_rounds() {
    let mut meter = Meter::new();
    meter.measure("MGET", &["MGET a:1 a:2 b:1 b:2 c:1 c:2 d:1 d:2"]);
    meter.measure("MSET", &["MSET a:1 1 b:1 1 c:1 1 d:1 1"]);
    meter.measure("MULTI", &["MULTI", "INCR a:1", "INCR d:1", "EXEC"]);
    meter.measure("script", &[format!("EVAL \"{SCRIPT}\" 2 a:1 d:1")]);
    for (verb, value) in [("GET", ""), ("SET", " 1")] {
        for count in [2, 3, 16] {
            let commands =
                (0..count).map(|at| format!("{verb} {}:{at}{value}", ["a", "b", "c", "d"][at % 4]));
            let rounds = meter.measure(&format!("{count} {verb}s"), &Vec::from_iter(commands));
            assert!(rounds <= 2 * count as u64, "{count} {verb}s are faster one by one");
        }
    }
    assert_table(
        &meter,
        "MGET: 2 rounds, 4 Get, 1 Time
         MSET: 5 rounds, 4 Commit, 4 Get, 4 Prewrite, 2 Time
         MULTI: 5 rounds, 2 Commit, 2 Get, 2 Prewrite, 2 Time
         script: 5 rounds, 2 Commit, 2 Get, 2 Prewrite, 2 Time
         2 GETs: 2 rounds, 2 Get, 1 Time
         3 GETs: 2 rounds, 3 Get, 1 Time
         16 GETs: 2 rounds, 4 Get, 1 Time
         2 SETs: 4 rounds, 2 Run, 2 Time
         3 SETs: 5 rounds, 3 Commit, 3 Get, 3 Prewrite, 2 Time
         16 SETs: 5 rounds, 4 Commit, 4 Get, 4 Prewrite, 2 Time",
    );
}

#[test]
fn twenty_clients_share_their_rounds() {
    let mut meter = Meter::new();
    let script = format!("EVAL \"{SCRIPT}\" 2 b:# b:all");
    for (name, command) in [
        ("GET", "GET b:#"),
        ("SET", "SET b:# 1"),
        ("script", &script),
        ("GET in four regions", "GET @:#"),
        ("SET in four regions", "SET @:# 1"),
        ("MGET", "MGET a:# b:# c:# d:#"),
        ("MSET", "MSET a:# 1 b:# 1 c:# 1 d:# 1"),
    ] {
        let connect = |meter: &mut Meter| Vec::from_iter((0..20).map(|_| meter.lab.connect()));
        meter.record(name, connect, |meter, clients| {
            let start = |(at, client): (usize, _)| {
                let command = command.replace('@', ["a", "b", "c", "d"][at % 4]);
                meter.lab.start(client, &[command.replace('#', &at.to_string())])
            };
            let answers = futures_util::future::join_all(clients.iter().enumerate().map(start));
            assert!(
                meter.lab.wait(answers).into_iter().all(|answers| answers.expect("an answer").0[0].is_ok())
            );
        });
    }
    assert_table(
        &meter,
        "GET: 2 rounds, 1 Run, 1 Time
         SET: 2 rounds, 1 Run, 1 Time
         script: 2 rounds, 1 Run, 1 Time
         GET in four regions: 2 rounds, 4 Run, 1 Time
         SET in four regions: 2 rounds, 4 Run, 1 Time
         MGET: 2 rounds, 4 Get, 1 Time
         MSET: 9 rounds, 12 Commit, 8 Get, 12 Prewrite, 4 Time",
    );
}

#[test]
fn reads_of_a_rarely_written_region_take_one_round() {
    let mut meter = Meter::new();
    meter.prepare(&["SET b:short 1 PX 30000"]);
    let rounds = |meter: &mut Meter, command: &str| {
        let run = |_| {
            meter.gateway.start_trace();
            let reply = meter.lab.ask(&meter.redis, command).expect("a reply");
            (meter.gateway.trace().rounds, reply)
        };
        (0..3).map(run).min_by_key(|(rounds, _)| *rounds).expect("three runs")
    };
    let one = || Reply::Word("1".to_owned());
    assert_eq!(rounds(&mut meter, "GET b"), (2, one()));
    meter.lab.clients.run(600);
    (0..70).for_each(|_| meter.prepare(&["GET b"]));
    assert_eq!(rounds(&mut meter, "GET b"), (1, one()));
    assert_eq!(rounds(&mut meter, "GET b:short"), (1, one()));
    meter.lab.clients.run(10_000);
    meter.lab.place_leaders(2);
    let (taken, left) = rounds(&mut meter, "PTTL b:short");
    assert!(taken == 2 && left.number() < 20_000, "{left:?} in {taken} rounds");

    let (_, other) = meter.lab.gateway();
    meter.lab.ask(&other, "SWAPDB 0 1").expect("a swap");
    assert_eq!(meter.lab.ask(&meter.redis, "GET b"), Ok(Reply::Nil));
}

#[test]
fn batches_that_arrive_during_a_round_leave_together() {
    let mut meter = Meter::new();
    let clients = Vec::from_iter((0..20).map(|_| meter.lab.connect()));
    meter.settle();
    meter.gateway.set_lag(50);
    let mut answers = Vec::new();
    for (at, client) in clients.iter().enumerate() {
        answers.push(meter.lab.start(client, &[format!("GET {}:{at}", ["a", "b", "c", "d"][at % 4])]));
        meter.lab.clients.run(u64::from(at % 2 == 0));
    }
    let answers = meter.lab.wait(futures_util::future::join_all(answers));
    assert!(answers.into_iter().all(|answers| answers.expect("an answer").0[0].is_ok()));
    let requests = meter.gateway.trace().requests;
    // Three rounds leave within the 10 ms. Then one or two regions, depending on the seed, wait for a request
    // to return.
    assert!(requests["Time"] <= 5, "{requests:?}");
}

#[track_caller]
fn assert_table(meter: &Meter, expected: &str) {
    let rows = |table: &str| Vec::from_iter(table.trim().lines().map(|row| row.trim().to_owned()));
    assert!(rows(&meter.table) == rows(expected), "measured:{}", meter.table);
}

#[test]
fn a_mixed_pipeline_takes_one_request_and_its_retry_gives_the_same_replies() {
    let mut lab = Lab::new();
    let ((_, other), (gateway, redis)) = (lab.gateway(), lab.gateway());
    let value = "v".repeat(1000);
    lab.ask(&redis, &format!("SET read {value}")).expect("a write");
    let commands = Vec::from_iter(["INCR n", "GET read"].into_iter().cycle().take(41));
    gateway.start_trace();
    gateway.set_lag(60_000);
    let sent = lab.start(&redis, &commands);
    lab.clients.run(500);
    gateway.set_lag(0);
    lab.ask(&other, "SET read changed").expect("a write");
    for (at, reply) in (0..).zip(lab.wait(sent).expect("answers").0) {
        let reply = reply.expect("a reply");
        assert!(if at % 2 == 0 { reply.number() == at / 2 + 1 } else { reply.word() == value }, "{at}");
    }
    // No `GET` has seen the change, so the attempt whose reply was lost ran them all.
    assert!((2..=3).contains(&gateway.trace().requests["Run"]), "only retries follow");
}
