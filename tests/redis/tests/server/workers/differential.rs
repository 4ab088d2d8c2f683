//! The same random commands on a server whose data is all on disk, so that they run on workers, and on one in
//! memory.

use nokv_testkit::Rng;

use super::harness::Server;

/// Capital letters after `?` are placeholders: a key of a type, any key, a member, a number, or the step.
const COMMANDS: &str = "SET ?S ?N; SET ?K ?M NX; SET ?S ?N KEEPTTL GET; GET ?K; APPEND ?S ?N; INCRBY ?S ?N; GETDEL ?S; \
    MSET ?S 1 ?S 2; MGET ?S ?K; SETRANGE ?S ?N x; SETBIT ?S ?N 1; BITOP XOR ?S ?S ?S; LCS ?S ?S; OBJECT ENCODING ?K; \
    DEL ?K; EXISTS ?K ?K; TYPE ?K; RENAME ?K ?K; COPY ?K ?K REPLACE; MOVE ?K 1; EXPIREAT ?K 400000000?N; EXPIREAT ?K 1; \
    PERSIST ?K; EXPIRETIME ?K; DBSIZE; KEYS *; SELECT 0; SELECT 1; SWAPDB 0 1; WATCH ?K; MEMORY USAGE missing; \
    RPUSH ?L ?M ?M; LPUSH ?L ?M; LPOP ?L; LMOVE ?L ?L LEFT RIGHT; LRANGE ?L 0 -1; LREM ?L 1 ?M; LTRIM ?L 1 ?N; \
    LINSERT ?L BEFORE ?M ?M; BLPOP ?L ?L 0.001; SORT ?L ALPHA STORE ?L; \
    HSET ?H ?M ?N; HINCRBY ?H ?M ?N; HDEL ?H ?M; HGETALL ?H; \
    SADD ?T ?M ?M; SREM ?T ?M; SMOVE ?T ?T ?M; SUNIONSTORE ?T ?T ?T; SINTER ?T ?T; SMEMBERS ?T; \
    ZADD ?Z ?N ?M ?N ?M; ZINCRBY ?Z ?N ?M; ZPOPMIN ?Z; ZRANK ?Z ?M; ZUNIONSTORE ?Z 2 ?Z ?T; ZREMRANGEBYSCORE ?Z 0 ?N; \
    XADD ?X MAXLEN 5 ?I-0 f ?M; XGROUP CREATE ?X g 0 MKSTREAM; XREADGROUP GROUP g c COUNT 1 STREAMS ?X >; XPENDING ?X g; \
    JSON.SET ?J $ [?N]; JSON.ARRAPPEND ?J $ ?N; JSON.GET ?J; BF.ADD ?B ?M; BF.EXISTS ?B ?M; PUBLISH __key ?M";

pub fn random_command(rng: &mut Rng, step: usize) -> String {
    let all: Vec<_> = COMMANDS.split("; ").collect();
    let mut parts = all[rng.index(all.len())].split('?');
    let mut command = parts.next().expect("a name").to_owned();
    for (kind, rest) in parts.map(|part| part.split_at(1)) {
        command += &match kind {
            "N" => rng.index(10).to_string(),
            "M" => format!("m{}", rng.index(6)),
            "I" => (step + 1).to_string(),
            "K" => {
                format!("{}{}", ["S", "L", "H", "T", "Z", "X", "J", "B"][rng.index(8)], rng.index(3))
            }
            kind => format!("{kind}{}", rng.index(3)),
        };
        command += rest;
    }
    command
}

/// Requests that are sent together: a command, a pipeline, a transaction or a script.
fn random_requests(rng: &mut Rng, step: usize) -> Vec<String> {
    let three: Vec<_> = (0..3).map(|_| random_command(rng, step)).collect();
    let call = |command: &String| format!("redis.pcall('{}')", command.replace(' ', "', '"));
    match rng.index(6) {
        0 => three,
        1 => [vec!["MULTI".to_owned()], three, vec!["EXEC".to_owned()]].concat(),
        2 => vec![format!("EVAL \"return {{{}}}\" 0", three.iter().map(call).collect::<Vec<_>>().join(", "))],
        _ => three[..1].to_vec(),
    }
}

/// The counters that do not depend on the route.
pub fn statistics(server: &Server) -> Vec<String> {
    let info = server.ask("INFO stats commandstats errorstats");
    let is_wanted = |line: &&str| {
        ["cmdstat_", "errorstat_", "keyspace_"].iter().any(|start| line.starts_with(start))
            && !["cmdstat_info", "cmdstat_replconf", "cmdstat_psync", "cmdstat_ping"]
                .iter()
                .any(|start| line.starts_with(start))
    };
    let without_times = |line: &str| line.split(',').filter(|part| !part.starts_with("usec")).collect();
    info.lines().filter(is_wanted).map(without_times).collect()
}

fn compare(seed: u64, steps: usize) {
    let servers = [(); 2].map(|()| Server::start("notify-keyspace-events KEA"));
    let [cold, warm] = &servers;
    let replica = cold.replica();
    // A compaction that drops a delete would make WATCH of a missing key fail.
    let _keeps_deletes = cold.db.snapshot().expect("a snapshot");
    let mut clients = servers.each_ref().map(Server::client);
    let mut listeners = servers.each_ref().map(Server::client);
    listeners.iter_mut().for_each(|listener| drop(listener.ask("PSUBSCRIBE __key*")));
    let (mut rng, mut on_workers) = (Rng::new(seed), 0);
    for step in 0..steps {
        let (requests, reads) = (random_requests(&mut rng, step), cold.worker_reads());
        let [got, expected] = clients.each_mut().map(|client| {
            client.send(&requests.join("\r\n"));
            requests.iter().map(|_| client.reply()).collect::<Vec<_>>()
        });
        assert_eq!(got, expected, "seed {seed}, step {step}: {requests:?}");
        on_workers += usize::from(cold.worker_reads() > reads);
        cold.db.flush().expect("a flush");
        cold.db.run_background_work().expect("compactions");
    }
    assert!(on_workers > steps / 2, "only {on_workers} steps took the worker route");
    assert_eq!(statistics(cold), statistics(warm), "seed {seed}");
    assert_eq!(cold.contents(), warm.contents(), "seed {seed}");
    let [got, expected] = listeners.each_mut().map(|listener| {
        listener.send("PING end");
        std::iter::repeat_with(|| listener.reply())
            .take_while(|event| event != "pong end")
            .collect::<Vec<_>>()
    });
    assert_eq!(got, expected, "seed {seed}");
    cold.assert_equals_replica(&replica);
    for server in [cold, warm, &replica] {
        assert_eq!(nokv_redis::store::embedded::faults(&server.db).expect("a check"), [""; 0], "seed {seed}");
    }
}

#[test]
fn workers_give_the_same_replies_events_and_data_as_the_connection_thread() {
    (1..=nokv_testkit::sampled(1, 3)).for_each(|seed| compare(seed, 400));
}
