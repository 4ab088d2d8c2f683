//! Moving from a real Redis server and back, under load: by replication, and by `dump.rdb`.
//!
//! Needs `redis-server`; without one the test says so and does nothing.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nokv_db::{Db, Options};
use nokv_redis::rdb::load::Expired;
use nokv_redis::rdb::start::{Progress, fill};
use nokv_redis::store::embedded::Embedded;
use nokv_redis::{Bound, Config, ServeError, conf_file};
use nokv_testkit::Rng;
use nokv_testkit::process::TestProcess;
use nokv_testkit::resp::Client;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A real Redis server.
struct Redis {
    _process: TestProcess,
    at: SocketAddr,
}

impl Redis {
    /// `None` if this machine has none.
    fn start(dir: &Path, more: &[&str]) -> Option<Self> {
        let at = nokv_testkit::reserve_address();
        let mut command = Command::new("redis-server");
        command
            .args(["--port", &at.port().to_string(), "--bind", "127.0.0.1", "--save", "", "--dir"])
            .arg(dir)
            .args(["--repl-diskless-sync-delay", "0"])
            .args(more)
            .stdout(Stdio::null());
        let process = match TestProcess::try_spawn(&mut command) {
            Ok(process) => process,
            Err(error) => {
                eprintln!("NOT run: redis-server does not start ({error})");
                return None;
            }
        };
        let server = Self { _process: process, at };
        let end = Instant::now() + TIMEOUT;
        while TcpStream::connect(at).is_err() {
            assert!(Instant::now() < end, "redis-server does not listen");
            std::thread::yield_now();
        }
        Some(server)
    }
}

/// This server.
struct Ours {
    at: SocketAddr,
    db: Db,
    stop: Option<tokio::sync::oneshot::Sender<()>>,
    thread: Option<JoinHandle<Result<(), ServeError>>>,
}

impl Ours {
    fn start(dir: &Path, conf: &str) -> Self {
        let mut config = Config { port: 0, dir: dir.to_owned(), ..Config::default() };
        conf_file::read(conf, &mut config).expect("settings");
        let db = Db::open(Options::new(dir)).expect("a database");
        let backend = Arc::new(Embedded::new(db.clone()).expect("families"));
        let bound = Bound::bind(config).expect("a port");
        let at = bound.local_addrs()[0];
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let thread = std::thread::spawn(move || bound.run(backend, stopped));
        Self { at, db, stop: Some(stop), thread: Some(thread) }
    }

    fn end(&mut self) {
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            thread.join().expect("no panic").expect("a good end");
            assert_eq!(nokv_redis::store::embedded::faults(&self.db).expect("a check"), [""; 0]);
            self.db.close().expect("a good end");
        }
    }
}

impl Drop for Ours {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.end();
        }
    }
}

trait ClientExt {
    /// Sends a command, and returns the scalars of its reply.
    fn parts(&mut self, command: &str) -> Vec<String>;

    /// Repeats a command until its reply contains `wanted`.
    fn until(&mut self, command: &str, wanted: &str);
}

impl ClientExt for Client {
    fn parts(&mut self, command: &str) -> Vec<String> {
        self.send(command);
        self.read().expect("a reply").parts()
    }

    fn until(&mut self, command: &str, wanted: &str) {
        let end = Instant::now() + TIMEOUT;
        loop {
            let answer = self.parts(command).join(" ");
            if answer.contains(wanted) {
                return;
            }
            assert!(Instant::now() < end, "{command}: no {wanted} in {answer}");
            std::thread::yield_now();
        }
    }
}

/// All keys with databases, types, expiry times and values.
fn everything(at: SocketAddr) -> Vec<String> {
    let mut client = Client::new(at);
    let mut all = Vec::new();
    for db in 0..16 {
        client.ask(&format!("SELECT {db}"));
        let mut keys = client.parts("KEYS *");
        keys.sort();
        for key in keys {
            let kind = client.parts(&format!("TYPE {key}")).concat();
            let mut value = client.parts(&match kind.as_str() {
                "+string" => format!("GET {key}"),
                "+list" => format!("LRANGE {key} 0 -1"),
                "+set" => format!("SMEMBERS {key}"),
                "+zset" => format!("ZRANGE {key} 0 -1 WITHSCORES"),
                "+hash" => format!("HGETALL {key}"),
                other => panic!("{key}: {other}"),
            });
            match kind.as_str() {
                "+set" => value.sort(),
                "+hash" => {
                    let mut pairs: Vec<_> = value.chunks(2).map(<[String]>::to_vec).collect();
                    pairs.sort();
                    value = pairs.concat();
                }
                _ => {}
            }
            let expiry = client.parts(&format!("PEXPIRETIME {key}")).concat();
            all.push(format!("{db} {key} {kind} {expiry} {}", value.join(" ")));
        }
    }
    all
}

fn assert_same(one: SocketAddr, other: SocketAddr) {
    let (one, other) = (everything(one), everything(other));
    for (one, other) in one.iter().zip(&other) {
        assert_eq!(one, other);
    }
    assert_eq!(one.len(), other.len());
    assert!(one.len() > 50, "{}", one.len());
}

/// A random write to a key of any type.
fn random_command(rng: &mut Rng) -> String {
    let (key, n) = (rng.below(40), rng.below(1_000));
    match rng.below(26) {
        0 => format!("SET s{key} {n}"),
        1 => format!("SET s{key} {n} EX 1000"),
        2 => format!("INCRBY n{key} {n}"),
        3 => format!("INCRBYFLOAT f{key} 0.{n}"),
        4 => format!("APPEND a{key} {n}"),
        5 => format!("EXPIRE s{key} {}", 1_000 + n),
        6 => format!("SET gone{key} 1 PX 1"),
        7 => format!("INCR gone{key}"),
        8 | 9 => format!("RPUSH l{key} {n} {}", n + 1),
        10 => format!("LPOP l{key}"),
        11 => format!("LMOVE l{key} l{} LEFT RIGHT", rng.below(40)),
        12 | 13 => format!("SADD m{key} {n} x{n}"),
        14 => format!("SPOP m{key}"),
        15 | 16 => format!("ZADD z{key} {n} {n} 0.5 half"),
        17 => format!("ZPOPMIN z{key}"),
        18 | 19 => format!("HSET h{key} f{n} {n}"),
        20 => format!("HINCRBYFLOAT h{key} f 1.25"),
        21 => format!("SELECT {}", rng.below(3)),
        22 => format!("DEL s{key}"),
        23 => format!("RENAME l{key} l{}", rng.below(40)),
        24 => format!("PERSIST s{key}"),
        _ => format!("SETRANGE a{key} 5 {n}"),
    }
}

/// Writes until it is told to stop, now and then in transactions.
fn write_until(at: SocketAddr, seed: u64, stop: Arc<AtomicBool>) -> JoinHandle<()> {
    std::thread::spawn(move || {
        let (mut client, mut rng) = (Client::new(at), Rng::new(seed));
        while !stop.load(Ordering::Relaxed) {
            let is_transaction = rng.below(10) == 0;
            if is_transaction {
                client.ask("MULTI");
            }
            for _ in 0..rng.below(5) {
                client.ask(&random_command(&mut rng));
            }
            if is_transaction {
                client.ask("EXEC");
            }
        }
    })
}

#[test]
#[ignore = "needs redis-server: .ci/full differential"]
fn live_migration_from_redis_and_back_keeps_the_data() {
    let dirs: Vec<_> = (0..4).map(|_| tempfile::tempdir().expect("a directory")).collect();
    let Some(redis) = Redis::start(dirs[0].path(), &[]) else { return };
    let mut client = Client::new(redis.at);
    let mut rng = Rng::new(1);
    for _ in 0..2_000 {
        client.ask(&random_command(&mut rng));
    }
    // What was there before goes.
    let stop = Arc::new(AtomicBool::new(false));
    let writer = write_until(redis.at, 2, stop.clone());
    let mut ours = Ours::start(dirs[1].path(), "");
    let mut admin = Client::new(ours.at);
    admin.ask("SET before 1");
    let (host, port) = (redis.at.ip(), redis.at.port());
    assert_eq!(admin.parts(&format!("REPLICAOF {host} {port}")), ["+OK"]);
    admin.until("INFO replication", "master_link_status:up");
    assert!(admin.parts("SET k v").concat().starts_with("-READONLY"));
    // It goes on where it was after a restart.
    drop(admin);
    ours.end();
    let full_syncs = |client: &mut Client| {
        let info = client.parts("INFO stats").concat();
        info.split("sync_full:").nth(1).and_then(|rest| rest.split("\r\n").next()).map(str::to_owned)
    };
    assert_eq!(full_syncs(&mut client).as_deref(), Some("1"));
    let ours = Ours::start(dirs[1].path(), &format!("replicaof {host} {port}"));
    let mut admin = Client::new(ours.at);
    admin.until("INFO replication", "master_link_status:up");
    assert_eq!(full_syncs(&mut client).as_deref(), Some("1"));
    stop.store(true, Ordering::Relaxed);
    writer.join().expect("a writer");
    client.ask("SET last 1");
    assert_eq!(client.ask("WAIT 1 0"), ":1");
    assert_eq!(admin.ask("REPLICAOF NO ONE"), "+OK");
    assert_same(redis.at, ours.at);

    // Back, by replication, while clients write.
    let stop = Arc::new(AtomicBool::new(false));
    let writer = write_until(ours.at, 3, stop.clone());
    let (host, port) = (ours.at.ip().to_string(), ours.at.port().to_string());
    let back = Redis::start(dirs[2].path(), &["--replicaof", &host, &port]).expect("it was there before");
    let mut replica = Client::new(back.at);
    replica.until("INFO replication", "master_link_status:up");
    for _ in 0..2_000 {
        admin.ask(&random_command(&mut rng));
    }
    stop.store(true, Ordering::Relaxed);
    writer.join().expect("a writer");
    admin.ask("SET last 2");
    assert_eq!(admin.ask("WAIT 1 0"), ":1");
    assert_same(ours.at, back.at);

    // Back, by a file.
    assert_eq!(admin.ask("SAVE"), "+OK");
    std::fs::copy(dirs[1].path().join("dump.rdb"), dirs[3].path().join("dump.rdb")).expect("a dump");
    let loaded = Redis::start(dirs[3].path(), &[]).expect("it was there before");
    Client::new(loaded.at).until("INFO persistence", "\r\nloading:0");
    assert_same(ours.at, loaded.at);
}

/// A new database takes the `dump.rdb` beside it, once.
#[test]
#[ignore = "needs redis-server: .ci/full differential"]
fn new_database_loads_a_redis_dump_once() {
    let dirs: Vec<_> = (0..2).map(|_| tempfile::tempdir().expect("a directory")).collect();
    let Some(redis) = Redis::start(dirs[0].path(), &[]) else { return };
    let mut client = Client::new(redis.at);
    let mut rng = Rng::new(4);
    for _ in 0..3_000 {
        client.ask(&random_command(&mut rng));
    }
    client.ask("SAVE");
    std::fs::copy(dirs[0].path().join("dump.rdb"), dirs[1].path().join("dump.rdb")).expect("a dump");
    let mut ours = Ours::start(dirs[1].path(), "");
    Client::new(ours.at).until("PING", "+PONG");
    Client::new(ours.at).until("INFO persistence", "\r\nloading:0");
    assert_same(redis.at, ours.at);
    Client::new(ours.at).ask("FLUSHALL");
    ours.end();
    let ours = Ours::start(dirs[1].path(), "");
    Client::new(ours.at).until("DBSIZE", ":0");
}

/// A master that ends in the middle of a first copy takes nothing away.
#[test]
fn interrupted_first_full_sync_keeps_the_old_data() {
    let dir = tempfile::tempdir().expect("a directory");
    let ours = Ours::start(dir.path(), "");
    let mut client = Client::new(ours.at);
    client.ask("SET before 1");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    let master = std::thread::spawn(move || {
        let (stream, _) = listener.accept().expect("a replica");
        let mut replica = Client::over(stream).bare();
        let mut asked = Vec::new();
        for answer in [
            "+PONG",
            "+OK",
            "+OK",
            "+OK",
            "$19\r\ncluster_enabled:1\r\n",
            "+FULLRESYNC 0123456789012345678901234567890123456789 7",
        ] {
            asked.push(replica.reply());
            replica.send_raw(format!("{answer}\r\n").as_bytes()).expect("an answer");
        }
        replica.send_raw(b"$1000\r\nREDIS0009 and no more").expect("a part");
        asked
    });
    client.ask(&format!("REPLICAOF 127.0.0.1 {port}"));
    let asked = master.join().expect("a master");
    assert_eq!((&*asked[0], &*asked[5]), ("PING", "PSYNC ? -1"));
    client.until("INFO replication", "nokv_master_link_error:");
    assert_eq!(client.parts("GET before"), ["1"]);
    assert_eq!(client.ask("REPLICAOF NO ONE"), "+OK");
    assert_eq!(client.ask("INCR before"), ":2");
}

/// The error of a login is over when the master takes the password, although its first copy is still to come.
#[test]
fn successful_login_clears_the_previous_link_error() {
    let dir = tempfile::tempdir().expect("a directory");
    let ours = Ours::start(dir.path(), "");
    let mut client = Client::new(ours.at);
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    client.ask(&format!("REPLICAOF 127.0.0.1 {port}"));
    let talk = |answers: &[&str]| {
        let mut replica = Client::over(listener.accept().expect("a replica").0).bare();
        let mut asked = Vec::new();
        for answer in answers {
            asked.push(replica.reply());
            replica.send_raw(format!("{answer}\r\n").as_bytes()).expect("an answer");
        }
        (replica, asked)
    };
    let refused = ["-NOAUTH Authentication required."; 6];
    talk(&refused);
    client.until("INFO replication", "nokv_master_link_error:the master refuses: NOAUTH");
    client.ask("CONFIG SET masterauth secret");
    // The one in between may have begun before the password was there.
    let (mut replica, asked) = loop {
        let (mut replica, _) = talk(&refused[..1]);
        let asked = replica.reply();
        if asked.starts_with("AUTH") {
            break (replica, asked);
        }
        replica.send_raw(format!("{}\r\n", refused[1..].join("\r\n")).as_bytes()).expect("answers");
        while !replica.reply().starts_with("PSYNC") {}
    };
    assert_eq!(asked, "AUTH secret");
    replica.send_raw(b"+OK\r\n+OK\r\n+OK\r\n+OK\r\n+OK\r\n").expect("answers");
    while !replica.reply().starts_with("PSYNC") {}
    let said = client.parts("INFO replication").join(" ");
    assert!(said.contains("master_link_status:down") && !said.contains("nokv_master_link_error"), "{said}");
}

/// Redis takes longer names than this server, which says so and keeps what it has.
#[test]
#[ignore = "needs redis-server: .ci/full differential"]
fn full_sync_that_cannot_be_stored_keeps_the_old_data() {
    let dirs: Vec<_> = (0..2).map(|_| tempfile::tempdir().expect("a directory")).collect();
    let Some(redis) = Redis::start(dirs[0].path(), &[]) else { return };
    let mut client = Client::new(redis.at);
    assert_eq!(client.parts("EVAL \"return redis.call('SADD', 's', string.rep('x', 70000))\" 0"), [":1"]);
    let mut ours = Ours::start(dirs[1].path(), "");
    let mut admin = Client::new(ours.at);
    admin.ask("SET before 1");
    admin.ask(&format!("REPLICAOF {} {}", redis.at.ip(), redis.at.port()));
    admin.until("INFO replication", "longer than 65500 bytes (key s of database 0)");
    assert_eq!(admin.parts("GET before"), ["1"]);
    // As soon as the master has no such member, all is well.
    client.ask("DEL s");
    client.ask("SET after 1");
    admin.until("INFO replication", "master_link_status:up");
    assert_eq!([admin.parts("GET before"), admin.parts("GET after")].concat(), ["nil", "1"]);
    drop(admin);
    ours.end();
}

/// A copy was stored in part, and its file is gone: the master has the data.
#[test]
fn full_sync_restarts_if_its_file_is_missing() {
    let dirs: Vec<_> = (0..2).map(|_| tempfile::tempdir().expect("a directory")).collect();
    let master = Ours::start(dirs[0].path(), "");
    let mut client = Client::new(master.at);
    client.ask("SET k v");
    let dir = dirs[1].path();
    let db = Db::open(Options::new(dir)).expect("a database");
    let backend = Arc::new(Embedded::new(db.clone()).expect("families"));
    let begun = fill(backend, (dir, "replica.rdb"), 1, Expired::Kept, &Progress::default(), |_, _| {});
    assert!(begun.is_err());
    db.close().expect("a good end");

    // Without a master the server says what to do.
    let mut alone = Ours::start(dir, "");
    let ended = alone.thread.take().expect("a thread").join().expect("no panic");
    let Err(ServeError::Load(why)) = ended else { panic!("{ended:?}") };
    assert!(why.contains("replica.rdb cannot be read") && why.contains("start with replicaof"), "{why}");
    alone.db.close().expect("a good end");

    let replica = Ours::start(dir, &format!("replicaof {} {}", master.at.ip(), master.at.port()));
    let mut admin = Client::new(replica.at);
    admin.until("INFO replication", "master_link_status:up");
    assert_eq!(admin.parts("GET k"), ["v"]);
    // What is durable there is told.
    client.ask("SET k w");
    assert_eq!(client.parts("WAITAOF 0 1 0"), [":1", ":1"]);

    // Values of modules come by a full sync, and by the stream behind it.
    client.ask("JSON.SET j $ [1]");
    client.ask("BF.ADD f a");
    assert_eq!(client.ask("SAVE"), "+OK");
    assert!(client.parts("INFO persistence").concat().contains("nokv_rdb_last_save_left_out:0\r\n"));
    assert_eq!(admin.ask("REPLICAOF NO ONE"), "+OK");
    admin.ask("SET own 1");
    admin.ask(&format!("REPLICAOF {} {}", master.at.ip(), master.at.port()));
    admin.until("EXISTS own", ":0");
    client.ask("BF.ADD f b");
    client.ask("JSON.ARRAPPEND j $ 2");
    admin.until("JSON.GET j", "[1,2]");
    assert_eq!(admin.parts("BF.MEXISTS f a b c"), [":1", ":1", ":0"]);
}

/// CLIENT PAUSE on a replica keeps its data as they are, while the master's stream goes on to arrive.
#[test]
fn a_paused_replica_reads_on_and_changes_nothing() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let master = Ours::start(dirs[0].path(), "");
    let replica = Ours::start(dirs[1].path(), "");
    let (mut there, mut here) = (Client::new(master.at), Client::new(replica.at));
    there.ask("SET k before");
    here.ask(&format!("REPLICAOF 127.0.0.1 {}", master.at.port()));
    here.until("GET k", "before");
    let offset = |of: &mut Client, name: &str| {
        let info = of.parts("INFO replication").concat();
        let line = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        line.and_then(|number| number.parse::<u64>().ok()).expect("an offset")
    };
    assert_eq!(here.ask("CLIENT PAUSE 600000 WRITE"), "+OK");
    there.ask("SET k behind");
    let sent = offset(&mut there, "master_repl_offset");
    let end = Instant::now() + TIMEOUT;
    while offset(&mut here, "slave_read_repl_offset") < sent {
        assert!(Instant::now() < end, "the stream does not arrive");
        std::thread::yield_now();
    }
    assert_eq!(here.parts("GET k"), ["before"]);
    assert!(offset(&mut here, "slave_repl_offset") < sent);
    assert_eq!(here.ask("CLIENT UNPAUSE"), "+OK");
    here.until("GET k", "behind");
}

/// Accepts a replica as a scripted master; gives the connection and the replica's PSYNC request.
fn accept_replica(listener: &TcpListener) -> (Client, String) {
    let mut replica = Client::over(listener.accept().expect("a replica").0).bare();
    loop {
        let asked = replica.reply();
        if asked.starts_with("PSYNC") {
            return (replica, asked);
        }
        replica.send_raw(b"+OK\r\n").expect("an answer");
    }
}

const HISTORY: &str = "0123456789012345678901234567890123456789";

/// The answer to PSYNC with a snapshot of these records.
fn full_sync(records: &[u8]) -> Vec<u8> {
    let file = [b"REDIS0011", records, b"\xff", &[0; 8]].concat();
    [format!("+FULLRESYNC {HISTORY} 0\r\n${}\r\n", file.len()).as_bytes(), &file].concat()
}

/// Sends `bytes`, and gives what the replica sends until it closes the connection.
fn send_until_closed(mut replica: Client, bytes: &[u8]) -> String {
    replica.send_raw(bytes).expect("a stream");
    let mut answered = String::new();
    replica.input().read_to_string(&mut answered).expect("a closed connection");
    answered
}

#[test]
fn a_command_that_cannot_be_applied_is_never_acknowledged_or_skipped() {
    const GOOD: &str = "SET a 1\r\n";
    const BAD: &str = "MULTI\r\nSET half 1\r\nSET a 2 NOPE 1\r\nEXEC\r\nSET after 1\r\nREPLCONF GETACK *\r\n";
    let dir = tempfile::tempdir().expect("a directory");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let conf = format!("replicaof 127.0.0.1 {}", listener.local_addr().expect("an address").port());
    let check = |ours: &Ours, answered: &str| {
        let mut offsets = answered.lines().filter_map(|line| line.parse::<usize>().ok());
        assert!(offsets.all(|offset| offset <= GOOD.len()), "{answered}");
        let mut client = Client::new(ours.at);
        let info = client.parts("INFO replication").concat();
        let why = "cannot apply the master's EXEC after offset 9: ERR syntax error (in SET a)";
        assert!(info.contains("master_link_status:down") && info.contains(why), "{info}");
        assert_eq!(client.parts("MGET a half after"), ["1", "nil", "nil"]);
    };
    let mut ours = Ours::start(dir.path(), &conf);
    let stream = [&full_sync(b""), GOOD.as_bytes(), BAD.as_bytes()].concat();
    check(&ours, &send_until_closed(accept_replica(&listener).0, &stream));

    // It asks for a full sync, and takes no stream in its place.
    let (replica, asked) = accept_replica(&listener);
    assert_eq!(asked, "PSYNC ? -1");
    check(&ours, &send_until_closed(replica, b"+CONTINUE\r\nSET after 1\r\n"));

    // After a restart it resumes before the command, and stops there again.
    let (held, _) = accept_replica(&listener);
    ours.end();
    drop(held);
    let ours = Ours::start(dir.path(), &conf);
    let (replica, asked) = accept_replica(&listener);
    assert_eq!(asked, format!("PSYNC {HISTORY} {}", GOOD.len() + 1));
    check(&ours, &send_until_closed(replica, format!("+CONTINUE\r\n{BAD}").as_bytes()));

    // A full sync brings the command's effect, and invalidates client-side caches.
    let (mut replica, _) = accept_replica(&listener);
    let (mut client, mut cache) = (Client::new(ours.at), Client::new(ours.at));
    let id = cache.parts("CLIENT ID").concat();
    cache.ask("SUBSCRIBE __redis__:invalidate");
    assert_eq!(client.parts(&format!("CLIENT TRACKING ON REDIRECT {}", &id[1..])), ["+OK"]);
    assert_eq!(client.parts("GET a"), ["1"]);
    replica.send_raw(&full_sync(b"\x00\x01a\x012")).expect("a snapshot");
    assert_eq!(cache.reply(), "[message __redis__:invalidate nil]");
    client.until("INFO replication", "master_link_status:up");
    assert_eq!(client.parts("GET a"), ["2"]);
    assert!(!client.parts("INFO replication").concat().contains("nokv_master_link_error"));
}

#[test]
fn a_snapshot_that_would_be_applied_in_part_is_refused() {
    let library = b"#!lua name=l\nnosuch.register_function('f',function() end)";
    for (records, why) in [
        ([&[0xf5, library.len() as u8][..], library].concat(), "function library \"#!lua name=l\""),
        (b"\xfa\x0erepl-stream-db\x0216".to_vec(), "a database above 15"),
    ] {
        let dir = tempfile::tempdir().expect("a directory");
        let ours = Ours::start(dir.path(), "");
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let mut client = Client::new(ours.at);
        client.ask("SET before 1");
        client.ask(&format!("REPLICAOF 127.0.0.1 {}", listener.local_addr().expect("an address").port()));
        let (mut replica, _) = accept_replica(&listener);
        replica.send_raw(&full_sync(&records)).expect("a snapshot");
        client.until("INFO replication", why);
        assert_eq!(client.parts("GET before"), ["1"]);
    }
}

#[test]
fn after_a_failed_load_clients_get_loading_until_the_server_ends() {
    let dir = tempfile::tempdir().expect("a directory");
    let records = (0..30_000).map(|key| format!("\0\x06k{key:05}\x01v"));
    let cut = format!("REDIS0009{}", records.collect::<String>());
    std::fs::write(dir.path().join("dump.rdb"), cut).expect("a file");
    let mut ours = Ours::start(dir.path(), "");
    if let Ok(stream) = TcpStream::connect(ours.at) {
        let mut stream = BufReader::new(stream);
        let mut line = String::new();
        while stream.get_mut().write_all(b"INCR n\r\n").is_ok()
            && matches!(stream.read_line(&mut line), Ok(1..))
        {
            assert!(std::mem::take(&mut line).starts_with("-LOADING"));
        }
    }
    let ended = ours.thread.take().expect("a thread").join().expect("no panic");
    let Err(ServeError::Load(why)) = ended else { panic!("{ended:?}") };
    assert!(why.contains("the file ends early"), "{why}");
    ours.db.close().expect("a good end");
}

/// A script sees one version of the data from its start to its end.
#[test]
fn a_snapshot_waits_for_a_running_script() {
    let dir = tempfile::tempdir().expect("a directory");
    let ours = Ours::start(dir.path(), "busy-reply-threshold 1");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let (mut client, mut script) = (Client::new(ours.at), Client::new(ours.at));
    client.ask("SET before 1");
    client.ask(&format!("REPLICAOF 127.0.0.1 {}", listener.local_addr().expect("an address").port()));
    let (mut replica, _) = accept_replica(&listener);
    let reads = b"EVAL \"while redis.call('GET', 'before') do end\" 0\r\n";
    script.send_raw(reads).expect("a request");
    client.until("GET before", "-BUSY");
    replica.send_raw(&full_sync(b"")).expect("a snapshot");
    // A replica that holds a snapshot sends empty lines, and no acknowledgement.
    for _ in 0..3 {
        assert_eq!(replica.line(), "");
    }
    assert_eq!(client.ask("SCRIPT KILL"), "+OK");
    assert!(script.line().contains("Script killed"));
    client.until("INFO replication", "master_link_status:up");
    assert_eq!(client.ask("GET before"), "nil");
}

#[test]
fn shutdown_save_and_a_signal_with_save_dump_the_last_write() {
    for conf in ["", "shutdown-on-sigterm save"] {
        let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let mut ours = Ours::start(dirs[0].path(), conf);
        let mut client = Client::new(ours.at);
        assert_eq!(["SET k old", "SAVE", "SET k new"].map(|command| client.ask(command)), ["+OK"; 3]);
        if conf.is_empty() {
            assert!(client.call("SHUTDOWN SAVE").is_err(), "the connection ends without a reply");
        } else {
            ours.end();
        }
        std::fs::copy(dirs[0].path().join("dump.rdb"), dirs[1].path().join("dump.rdb")).expect("a dump");
        let copy = Ours::start(dirs[1].path(), "");
        Client::new(copy.at).until("GET k", "new");
    }
}

#[test]
fn shutdown_save_that_cannot_write_fails_unless_it_is_forced() {
    let dir = tempfile::tempdir().expect("a directory");
    let ours = Ours::start(dir.path(), "");
    let mut client = Client::new(ours.at);
    std::fs::create_dir(dir.path().join("dump.rdb.tmp")).expect("a directory");
    assert!(client.ask("SHUTDOWN SAVE").starts_with("-ERR Errors trying to SHUTDOWN"));
    assert_eq!(client.ask("SET k v"), "+OK");
    assert!(client.call("SHUTDOWN SAVE FORCE").is_err());
}

#[test]
fn shutdown_waits_for_a_lagging_replica_and_can_be_aborted() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let master = Ours::start(dirs[0].path(), "shutdown-timeout 120");
    let replica = Ours::start(dirs[1].path(), &format!("replicaof 127.0.0.1 {}", master.at.port()));
    let (mut there, mut here) = (Client::new(master.at), Client::new(replica.at));
    here.until("INFO replication", "master_link_status:up");
    assert_eq!([here.ask("CLIENT PAUSE 600000 WRITE"), there.ask("SET k last")], ["+OK"; 2]);
    there.send("SHUTDOWN");
    Client::new(master.at).until("SHUTDOWN ABORT", "+OK");
    assert!(there.reply().starts_with("-ERR Errors trying to SHUTDOWN"));
    there.send("SHUTDOWN");
    assert_eq!(here.ask("CLIENT UNPAUSE"), "+OK");
    assert!(there.read().is_err());
    assert_eq!(here.parts("GET k"), ["last"]);
}

#[test]
fn shutdown_save_dumps_every_write_that_a_concurrent_client_had_acknowledged() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let ours = Ours::start(dirs[0].path(), "");
    let (mut admin, mut writer) = (Client::new(ours.at), Client::new(ours.at));
    assert_eq!(writer.ask("INCR n"), ":1");
    admin.send("SHUTDOWN SAVE");
    let (mut count, end) = (1, Instant::now() + TIMEOUT);
    while writer.call("INCR n").is_ok() {
        count += 1;
        assert!(Instant::now() < end, "the server does not stop");
    }
    std::fs::copy(dirs[0].path().join("dump.rdb"), dirs[1].path().join("dump.rdb")).expect("a dump");
    let copy = Ours::start(dirs[1].path(), "");
    let mut client = Client::new(copy.at);
    client.until("EXISTS n", "1");
    assert_eq!(client.parts("GET n"), [count.to_string()]);
}

#[test]
fn client_kill_type_master_makes_the_replica_reconnect() {
    let dir = tempfile::tempdir().expect("a directory");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    let ours = Ours::start(dir.path(), &format!("replicaof 127.0.0.1 {port}"));
    let (mut link, mut client) = (accept_replica(&listener).0, Client::new(ours.at));
    link.send_raw(&full_sync(b"")).expect("a snapshot");
    client.until("INFO replication", "master_link_status:up");
    assert_eq!(client.ask("CLIENT KILL TYPE master"), ":1");
    assert_eq!(accept_replica(&listener).1, format!("PSYNC {HISTORY} 1"));
}
