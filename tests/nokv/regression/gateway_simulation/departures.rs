//! Clients that time out at a cut-off or paused gateway, close their connections, and go on at another
//! gateway.
//!
//! Each such history is linearizable whatever becomes of the abandoned request, so the checks are an
//! application's:
//!
//! 1. An abandoned write has no effect after its client has left, be it through a new attempt or a delayed
//!    one.
//! 2. A job that is pushed after its worker has left stays in its list.
//! 3. A client that waits beside them gets true replies.

use std::pin::pin;

use futures_util::future::{Either, join, join_all, select};
use nokv_client::Net;
use nokv_sim::{Rng, SimNet, WorldOptions};
use nokv_testkit::sampled;

use super::gateway::{Connection, Failed, Port, Reply};
use super::lab::{Lab, in_transaction};
use super::{Verdict, ensure};

/// The shortest default of the common clients.
const TIMEOUT_MS: u64 = 2000;
/// A few round trips, for an attempt that began just before its client left.
const RECONNECT_MS: u64 = 50;
const FAULTS: u64 = 4;
const CLIENTS: u64 = 16;

/// Pipelines that take each route, and set `a:#`.
const WRITES: [&str; 6] = [
    "SET a:# old",
    "MSET a:# old d:# old",
    "MULTI;CLIENT GETNAME;SET a:# old;EXEC",
    "EVAL \"return redis.call('SET', KEYS[1], 'old')\" 1 a:#",
    "EVAL \"redis.call('INCR', KEYS[2]) return redis.call('SET', KEYS[1], 'old')\" 2 a:# d:#",
    "GET b:#;PING;SET a:# old",
];

/// A command to run in the end, the replies that it may have, and the symptom otherwise.
type Check = (String, Vec<Reply>, &'static str);

fn word(text: &str) -> Reply {
    Reply::Word(text.to_owned())
}

struct App {
    net: SimNet,
    faulty: Port,
    healthy: Port,
    name: String,
}

impl App {
    /// Runs a command at the healthy gateway. It may have to outwait the locks of the other one.
    async fn go_on(&self, command: String) {
        self.net.sleep(RECONNECT_MS).await;
        while Connection::to(&self.healthy).expect("it listens").ask(command.clone()).await.is_err() {}
    }

    async fn run(self, kind: usize, start_ms: u64, connects_late: bool) -> Check {
        let connect = || Connection::to(&self.faulty).expect("it listens");
        let (early, name) = ((!connects_late).then(connect), &self.name);
        self.net.sleep(start_ms).await;
        let mut connection = early.unwrap_or_else(connect);
        if kind > WRITES.len() {
            let patient = [format!("INCR a:{name}"), format!("MSETNX a:{name} 1 d:{name} 1")];
            let possible = match connection.ask(patient[kind % 2].clone()).await {
                Ok(reply) => vec![reply].into_iter().filter(|reply| *reply == word("1")).collect(),
                Err(Failed::Refused) => vec![Reply::Nil],
                Err(Failed::Unknown) => vec![Reply::Nil, word("1")],
            };
            return (format!("GET a:{name}"), possible, "a client that waited got a wrong reply");
        }
        let pipeline = WRITES.get(kind).unwrap_or(&"BRPOP a:# 0").replace('#', name);
        let commands = Vec::from_iter(pipeline.split(';').map(str::to_owned));
        let is_answered = matches!(
            select(pin!(connection.pipeline(&commands)), pin!(self.net.sleep(TIMEOUT_MS))).await,
            Either::Left(_)
        );
        drop(connection);
        if kind == WRITES.len() {
            self.go_on(format!("LPUSH a:{name} job")).await;
            return (format!("LINDEX a:{name} 0"), vec![word("job")], "a worker that had left took a job");
        }
        self.go_on(format!("SET a:{name} new")).await;
        let symptom =
            if is_answered { "an answered write ran late" } else { "an abandoned write undid a later one" };
        (format!("GET a:{name}"), vec![word("new")], symptom)
    }
}

/// One simulation run. Attempts stay valid for `extra_ms` longer than they should.
pub fn run(seed: u64, extra_ms: i64) -> Verdict {
    let (mut lab, mut rng) = (Lab::with_regions(3), Rng::new(seed));
    let gateways = [lab.gateway(), lab.gateway()];
    for fault in 0..FAULTS {
        let at = rng.below(2) as usize;
        let (process, fault_ms) = (&gateways[at].0, 1200 + rng.below(if fault < 3 { 3000 } else { 8000 }));
        process.shift_expiries(extra_ms);
        // With the leaders together, a gateway that was just used sends a write without asking for a
        // timestamp.
        lab.place_leaders(1 + rng.below(2));
        let warm = std::sync::Arc::new(Connection::to(&lab.ports[at]).expect("it listens").into());
        lab.pipeline(&warm, &["INCR a", "PING", "INCR a"]);
        let apps = (0..CLIENTS).map(|client| {
            let (faulty, healthy) = (lab.ports[at].clone(), lab.ports[1 - at].clone());
            let app =
                App { net: lab.cluster.net().clone(), faulty, healthy, name: format!("{fault}:{client}") };
            // Half of them are in the middle of a request when the fault begins.
            let start_ms = if client % 2 == 0 { 94 + rng.below(8) } else { 100 + rng.below(fault_ms) };
            app.run(rng.below(WRITES.len() as u64 + 3) as usize, start_ms, rng.chance(250))
        });
        let apps = join_all(Vec::from_iter(apps));
        let (process, fault_at_ms, is_pause) = (process.clone(), 94 + rng.below(16), rng.chance(400));
        lab.clients.spawn(async move {
            process.sleep(fault_at_ms).await;
            if is_pause {
                return process.pause(fault_ms);
            }
            process.cut_off_at_next_commit(fault_ms);
            process.sleep(RECONNECT_MS).await;
            process.cut_off(fault_ms - RECONNECT_MS);
        });
        let checks = lab.wait(apps);
        lab.clients.run(fault_ms + 2000);
        let observer = lab.connect();
        for (command, possible, symptom) in checks {
            let answer = lab.ask(&observer, &command);
            let is_right = answer.as_ref().is_ok_and(|reply| possible.contains(reply));
            ensure(is_right, symptom, (seed, command, answer, fault_ms, is_pause))?;
        }
    }
    Ok(())
}

/// `NOKV_DEPARTURES` sets the number of seeds.
#[test]
fn requests_of_clients_that_time_out_have_no_later_effect() {
    let seeds =
        std::env::var("NOKV_DEPARTURES").map_or(sampled(1, 3), |seeds| seeds.parse().expect("a number"));
    (1..=seeds).for_each(|seed| assert_eq!(run(seed, 0), Ok(())));
}

#[test]
fn attempts_without_an_expiry_undo_later_writes() {
    assert!((1..=10).any(|seed| run(seed, 60_000).is_err()));
}

#[test]
fn writes_commit_once_although_the_clocks_of_the_leaders_are_an_hour_ahead() {
    let mut lab = Lab::with_regions(3);
    let (process, redis) = lab.gateway();
    process.shift_expiries(-3_600_000);
    for command in ["INCR a:1", &in_transaction("INCR a:2"), "MSETNX a:3 1 d:3 1"] {
        assert_eq!(lab.number(&redis, command), 1, "{command}");
    }
}

#[test]
fn a_client_that_closes_at_once_is_served_after_a_wait_and_one_that_waits_first_is_cancelled() {
    let mut lab = Lab::with_regions(3);
    let (process, redis) = lab.gateway();
    let cancelled = "-ERR request cancelled: the client closed the connection while it was waiting\r\n";
    for (waited_ms, expected) in [(0, ":1\r\n+PONG\r\n:2\r\n"), (250, cancelled)] {
        let mut connection = Connection::to(&lab.ports[0]).expect("it listens");
        process.cut_off(2500);
        let net = lab.cluster.net().clone();
        let replies = lab.wait(async move {
            connection.send("INCR a\nPING\nINCR a").await;
            net.sleep(waited_ms).await;
            connection.finish().await
        });
        assert_eq!((&replies[..], lab.number(&redis, "GET a")), (expected, 2));
    }
    let stats = lab.ask(&redis, "INFO stats").expect("a reply");
    assert!(stats.word().contains("cancelled_requests:1\r"), "{}", stats.word());
}

#[test]
fn a_client_that_closes_at_once_is_served_by_a_script_that_works_for_seconds() {
    let mut lab = Lab::with_regions(3);
    lab.gateway().0.set_scan_lag(400);
    let mut connection = Connection::to(&lab.ports[0]).expect("it listens");
    let script = "for n = 1, 5 do redis.call('KEYS', 'a' .. n .. '*') end return redis.call('INCR', KEYS[1])";
    let replies = lab.wait(async move {
        connection.send(&format!("EVAL \"{script}\" 1 d\nPING")).await;
        connection.finish().await
    });
    assert_eq!(replies, ":1\r\n+PONG\r\n");
}

/// Workers pop more than `maxmemory-clients` together, and begin to read only after a while.
pub fn burst_of_pops(job_bytes: usize) -> Verdict {
    let mut lab = Lab::with(WorldOptions { mem_table_bytes: 8 << 20, ..WorldOptions::default() });
    let ((_, redis), workers) = (lab.gateway(), (22 << 20) / job_bytes);
    for n in 0..workers {
        let push =
            format!("EVAL \"return redis.call('RPUSH', KEYS[1], string.rep('j', {job_bytes}))\" 1 {n}");
        assert_eq!(lab.number(&redis, &push), 1);
    }
    lab.ask(&redis, "CONFIG SET maxmemory-clients 16mb").expect("a reply");
    let keys = lab.number(&redis, "DBSIZE");
    let pops = (0..workers).map(|n| {
        let (mut connection, net) =
            (Connection::to(&lab.ports[0]).expect("it listens"), lab.cluster.net().clone());
        async move {
            connection.send(&format!("LPOP {n}")).await;
            net.sleep(800).await;
            connection.reply().await.map(|job| job.word().len())
        }
    });
    let (mut observer, net) = (Connection::to(&lab.ports[0]).expect("it listens"), lab.cluster.net().clone());
    let queued = async move {
        net.sleep(600).await;
        observer.send("DBSIZE").await;
        observer.reply().await.expect("a count").number()
    };
    let (jobs, queued) = lab.wait(join(join_all(Vec::from_iter(pops)), queued));
    let unread_bytes = (keys - queued) as usize * job_bytes;
    ensure(unread_bytes <= 16 << 20, "unread replies exceed the limit", unread_bytes)?;
    ensure(jobs.iter().all(|job| *job == Ok(job_bytes)), "a popped job was lost", jobs)?;
    let info = lab.ask(&redis, "INFO clients").expect("a reply");
    ensure(info.word().contains("request_pool_bytes:0\r"), "the pool is not empty", info)
}

#[test]
fn a_burst_of_pops_delivers_every_job_from_leaders_and_from_transactions() {
    assert_eq!([700_000, 1_200_000].map(burst_of_pops), [Ok(()), Ok(())]);
}
