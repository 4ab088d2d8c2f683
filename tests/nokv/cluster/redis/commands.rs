//! Redis commands give the same replies at a leader and in a transaction, and take effect exactly once.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use nokv::cluster::NodeOptions;
use nokv_client::{ClusterError, delete, put};
use nokv_testkit::Rng;

use crate::fixture::{Redis, Server, Supervisor, World, await_programs, key, leader, move_leader, until};

/// Stops the threads of a test, also of one that fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

#[test]
fn no_increment_of_64_clients_is_lost_or_doubled_through_ten_leader_changes() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Supervisor::start(dir.path());
    let (client, second) = (cluster.client(), Server::start("--pd-addr", &cluster.addresses()));
    await_programs(&client);
    let addresses: Vec<String> = cluster.nodes().into_iter().map(|(address, _)| address).collect();
    let (servers, end, done) =
        ([cluster.redis(), second.address.clone()], AtomicBool::new(false), AtomicUsize::new(0));
    let count = |nth: usize| {
        let (mut redis, mut seen) = (Redis::new(&servers[nth % 2]), Vec::new());
        while !end.load(Relaxed) {
            for reply in redis.pipeline(if nth < 8 { "INCR n\nINCR n\nINCR n" } else { "INCR n" }) {
                seen.push(reply[1..].parse::<usize>().unwrap_or_else(|_| panic!("{reply}")));
                done.fetch_add(1, Relaxed);
            }
        }
        assert!(seen.is_sorted(), "the commands of a client keep their order");
        seen
    };
    let progress = || {
        let before = done.load(Relaxed);
        until("increments go on", || (done.load(Relaxed) > before + 100).then_some(()));
    };
    let mut seen: Vec<usize> = std::thread::scope(|scope| {
        let stop = Stop(&end);
        let clients: Vec<_> = (0..64).map(|nth| scope.spawn(move || count(nth))).collect();
        for change in 0..10 {
            progress();
            match change % 3 {
                0 | 2 => move_leader(&client, &addresses, &key("n")),
                _ => cluster.kill(leader(&client, &addresses, &key("n")).1),
            }
        }
        progress();
        drop(stop);
        clients.into_iter().flat_map(|client| client.join().expect("a client")).collect()
    });
    seen.sort_unstable();
    println!("{} increments", seen.len());
    assert!(seen.iter().copied().eq(1..=seen.len()), "each number is given once");
    assert_eq!(second.connect().ask("GET n"), seen.len().to_string());
}

/// `@` stands for one of two prefixes, `#` for a digit.
const COMMANDS: &str = "SET @s #|SET @s # NX|SET @s # PXAT 9999999999999|INCR @s|APPEND @s #|GET @s|GETDEL @s|MSET @s # @t #|\
    MGET @s @t|PEXPIRETIME @s|PERSIST @s|RENAME @s @t|INCR @l|DEL @l @h|EXISTS @l @h @z|RPUSH @l # # # # #|LPUSH @l #|LPOP @l|\
    RPOP @l 2|LRANGE @l 0 -1|LTRIM @l 1 -2|LREM @l -1 #|LINSERT @l BEFORE # x|LMOVE @l @l LEFT RIGHT|HSET @h # # # #|HDEL @h #|\
    HGETALL @h|HINCRBY @h # 2|PEXPIREAT @h 9999999999999|SADD @e # # #|SREM @e #|SMEMBERS @e|ZADD @z # # # # # #|ZPOPMAX @z|\
    ZREVRANGE @z 0 -1 WITHSCORES|ZRANK @z #|ZREMRANGEBYSCORE @z # #|XADD @x 1-* f #|XREVRANGE @x + -|XTRIM @x MAXLEN #|\
    RENAME @h @h|COPY @z @z REPLACE|SUNIONSTORE @e @e @e|ZUNIONSTORE @z 1 @z|MOVE @h 3|PERSIST @h|PEXPIREAT @l 999999999999#|\
    PEXPIRETIME @l|SORT @e STORE @l|PFADD @p #|DBSIZE|PING|GET";

fn random_command(rng: &mut Rng) -> String {
    let commands: Vec<&str> = COMMANDS.split('|').collect();
    let letters = commands[rng.index(commands.len())].chars().map(|letter| match letter {
        '@' => ['a', 'z'][rng.index(2)],
        '#' => char::from(b'0' + rng.index(10) as u8),
        letter => letter,
    });
    letters.collect()
}

#[test]
fn replies_are_those_of_a_server_on_a_directory() {
    let (world, dir) = (World::for_redis(1), tempfile::tempdir().expect("a directory"));
    let servers = [world.packing_server(), Server::start("--workdir", dir.path().to_str().expect("UTF-8"))];
    let [mut ours, mut model] = servers.each_ref().map(Server::connect);
    let rounds = std::env::var("NOKV_PIPELINES").map_or(12, |rounds| rounds.parse().expect("a number"));
    let mut rng = Rng::new(1);
    for step in ["SELECT 0", "SWAPDB 0 3", "HELLO 3", "SWAPDB 0 3", "split", "cut"] {
        match step {
            "split" => ["am", "m", "zzz"].into_iter().for_each(|at| world.split(at)),
            "cut" => {
                let long = super::colocated::too_long();
                let fill = format!("DEL zl az\nRPUSH zl 1 2 3 {long}\nZADD az 1 1 2 2 3 {long}");
                assert_eq!(ours.pipeline(&fill), model.pipeline(&fill));
                ["zl", "az"].into_iter().for_each(|name| world.split_inside(name));
            }
            _ => drop((ours.ask(step), model.ask(step))),
        }
        for _ in 0..rounds {
            let lines: Vec<String> = (0..=rng.index(16)).map(|_| random_command(&mut rng)).collect();
            let lines = lines.join("\n");
            assert_eq!(ours.pipeline(&lines), model.pipeline(&lines), "after {step}:\n{lines}");
        }
    }
    // More than the budget of a program: in one command, and in many.
    let large =
        format!("SET zbig {}\nMGET{}{}", "x".repeat(60_000), " zbig".repeat(40), "\nGET zbig".repeat(40));
    assert!(ours.pipeline(&large) == model.pipeline(&large));
    // A client that has said all, and nonsense at last, still gets its replies in order.
    ours.send("INCR zn\nINCR zn\n*x");
    ours.stream().shutdown(std::net::Shutdown::Write).expect("half a close");
    assert_eq!([ours.reply(), ours.reply()], [":1", ":2"]);
    assert!(ours.reply().starts_with("-ERR Protocol error"));
    assert_eq!(nokv_redis_cluster::rows::faults(&world.client).expect("a check"), [""; 0]);
}

/// Each server keeps an index of ranks for itself, which the other one's writes outdate.
#[test]
fn ranks_behind_writes_of_a_transaction_are_right_on_two_servers() {
    let (world, dir) = (World::for_redis(1), tempfile::tempdir().expect("a directory"));
    let directory = Server::start("--workdir", dir.path().to_str().expect("UTF-8"));
    let servers = [world.attaching_server(), world.attaching_server()];
    let (mut ours, mut model) = (servers.each_ref().map(Server::connect), directory.connect());
    let fill = (0..1_500).fold("ZADD z".to_owned(), |fill, n| format!("{fill} {n} m{n}"));
    assert_eq!(ours[0].ask(&fill), model.ask(&fill));
    let mut rng = Rng::new(1);
    for _ in 0..20 {
        let [moved, new, asked, rank] = [1_500, 1_500, 1_500, 1_400].map(|below| rng.index(below));
        let lines = [
            format!("ZINCRBY z 400 m{moved}"),
            format!("ZADD z {new} n{new}"),
            "ZPOPMIN z".to_owned(),
            format!("ZRANK z m{asked}"),
            format!("ZRANGE z {rank} {rank}"),
            format!("ZREVRANGE z {rank} {rank}"),
        ];
        let redis = &mut ours[rng.index(2)];
        // An index is made only before the first change. Without MULTI the read would go to its leader.
        if rng.index(2) == 0 {
            let read = "MULTI\nZRANK z m1499\nEXEC";
            assert_eq!(redis.pipeline(read), model.pipeline(read));
        }
        let wanted = lines.each_ref().map(|line| model.ask(line));
        let replies = redis.pipeline(&format!("MULTI\n{}\nEXEC", lines.join("\n")));
        assert_eq!(replies.last(), Some(&format!("[{}]", wanted.join(" "))), "{lines:?}");
    }
}

#[test]
fn transactions_over_two_regions_get_their_turn_on_hot_keys() {
    let world = World::for_redis(1);
    world.split("m");
    let (busy, other, end) = (world.server(), world.server(), AtomicBool::new(false));
    let push = || {
        let (mut redis, mut places) = (busy.connect(), Vec::new());
        while !end.load(Relaxed) {
            places.push(redis.ask("RPUSH z x"));
        }
        places
    };
    let mut redis = other.connect();
    let places = std::thread::scope(|scope| {
        let (stop, mut places) = (Stop(&end), Vec::new());
        let pushers: Vec<_> = (0..4).map(|_| scope.spawn(push)).collect();
        for _ in 0..10 {
            places.push(redis.ask("EVAL \"redis.call('incr', 'a') return redis.call('rpush', 'z', 'y')\" 0"));
            let exec = redis.pipeline("MULTI\nRPUSH z y\nINCR a\nEXEC").remove(3);
            places.extend(exec[1..].split(' ').next().map(str::to_owned));
        }
        drop(stop);
        places.extend(pushers.into_iter().flat_map(|pusher| pusher.join().expect("a client")));
        places
    });
    assert_eq!(redis.ask("GET a"), "20");
    let expected: BTreeSet<String> = (1..=places.len()).map(|place| format!(":{place}")).collect();
    assert_eq!(BTreeSet::from_iter(places), expected);
    assert_eq!(redis.ask("LRANGE z 0 -1").matches('y').count(), 20);
}

#[test]
fn without_an_evaluator_commands_are_transactions() {
    let world = World::with(1, |options| NodeOptions { evaluator: None, ..options });
    let server = world.server();
    assert_eq!(server.connect().pipeline("INCR n\nINCR n\nGET n"), [":1", ":2", "2"]);
    let ran =
        world.client.wait(world.client.cluster().run_coprocessor(key("n"), Default::default(), true, 0));
    assert_eq!(ran.expect("an answer"), None);
}

#[test]
fn full_disks_fail_only_commands_that_add_data() {
    let world = World::with(1, |options| NodeOptions { reserve_bytes: Some(1 << 60), ..options });
    await_programs(&world.client);
    let write = |mutations| world.client.wait(world.client.cluster().write(mutations));
    until("full disks", || {
        matches!(write(vec![put(key("a"), "1")]), Err(ClusterError::DisksFull(_))).then_some(())
    });
    // Small rows may come with a delete.
    write(vec![put(key("a"), "1"), put(key("b"), "2"), delete(key("c"))]).expect("a write");
    let server = world.server();
    let mut redis = server.connect();
    assert!(redis.ask("APPEND a 1").contains("are full"));
    let page = redis.ask("SCAN 0 COUNT 1");
    let cursor = page[1..].strip_suffix(" [a]]").expect("the first key");
    assert_eq!(redis.ask(&format!("SCAN {cursor}")), "[0 [b]]");
    let replies = redis.pipeline("SET c 1\nDEL a\nGET b\nEXISTS a c");
    assert!(replies[0].contains("are full"), "{replies:?}");
    assert_eq!(replies[1..], [":1", "2", ":0"]);
}

#[test]
fn exhausted_disks_keep_the_reserve_for_deletes() {
    let world = World::with(1, |options| NodeOptions { reserve_bytes: Some(1 << 60), ..options });
    let cluster = world.client.cluster().on_reserve(true);
    let write = |mutations| world.client.wait(cluster.write(mutations));
    let is_refused = |mutations| matches!(write(mutations), Err(ClusterError::DisksFull(_)));
    until("exhausted disks", || is_refused(vec![put(key("a"), "1")]).then_some(()));
    assert!(is_refused(vec![put(key("a"), "x".repeat(1000)), delete(key("b"))]));
    write(vec![put(key("a"), "x".repeat(200)), delete(key("b"))]).expect("a write");
}

#[cfg(unix)]
#[test]
fn full_disks_allow_commands_without_denyoom() {
    // Full, but not exhausted.
    let disk = rustix::fs::statvfs(std::env::temp_dir()).expect("a disk");
    let reserve_bytes = Some(disk.f_bavail * disk.f_frsize / 10 * 14);
    let world = World::with(1, |options| NodeOptions { reserve_bytes, ..options });
    await_programs(&world.client);
    let (cluster, long) = (world.client.cluster(), "x".repeat(1000));
    let rows = || vec![put(key("a"), long.clone()), put(key("b"), long.clone())];
    until("full disks", || {
        matches!(world.client.wait(cluster.write(rows())), Err(ClusterError::DisksFull(_))).then_some(())
    });
    world.client.wait(cluster.on_reserve(true).write(rows())).expect("a write");
    let server = world.server();
    let mut redis = server.connect();
    assert_eq!(redis.pipeline("EXPIRE a 1000\nPERSIST a\nRENAME a c"), [":1", ":1", "+OK"]);
    assert_eq!(redis.pipeline("MULTI\nEXPIRE b 1000\nEXPIRE c 1000\nEXEC")[3], "[:1 :1]");
    assert_eq!(redis.ask("EVAL \"return redis.call('persist', KEYS[1])\" 1 b"), ":1");
    let replies = redis.pipeline("APPEND b 1\nPERSIST c");
    assert!(replies[0].contains("are full") && replies[1] == ":1", "{replies:?}");
    let replies = redis.pipeline("MULTI\nEXPIRE b 1000\nAPPEND b 1\nEXEC");
    assert!(replies[3].contains("are full"), "{replies:?}");
}

#[test]
fn an_idle_server_holds_no_snapshot() {
    let history = Some(std::time::Duration::from_secs(2));
    let world = World::with(1, |options| NodeOptions { history, ..options });
    let (server, client) = (world.server(), &world.client);
    assert_eq!(server.connect().ask("DBSIZE"), ":0");
    let write = || client.wait(client.cluster().write(vec![put(key("a"), "1")]));
    let at = write().expect("a write");
    until("old versions go", || {
        write().ok()?;
        let read = client.wait(client.cluster().stored(at, &[key("a")]));
        matches!(read, Err(ClusterError::RolledBack)).then_some(())
    });
    assert_eq!(server.connect().ask("APPEND a 1"), ":2");
}

#[test]
fn the_steps_of_a_scan_write_nothing() {
    const KEYS: u64 = 500;
    let world = World::for_redis(1);
    let server = world.server();
    let mut redis = server.connect();
    assert_eq!(redis.ask(&(0..KEYS).fold("MSET".to_owned(), |all, n| format!("{all} k{n} 1"))), "+OK");

    let before = world.nodes[0].db().published_seq().0;
    let (mut cursor, mut steps) = ("0".to_owned(), 0);
    while cursor != "0" || steps == 0 {
        let page = redis.ask(&format!("SCAN {cursor} COUNT 1"));
        cursor = page[1..].split(' ').next().expect("a cursor").to_owned();
        steps += 1;
    }
    assert_eq!(steps, KEYS);
    // The gateway's lease and the timestamps are written now and then. A stored cursor takes several rows.
    assert!(world.nodes[0].db().published_seq().0 - before < KEYS);
}
