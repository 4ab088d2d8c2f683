//! Servers as a service manager runs them: SIGHUP, lost output, a configuration file, the gateway inside a
//! node, the memory budget and `NOKV_CLUSTER`.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};

use nokv_testkit::process::{TestProcess, signal};
use serde_json::Value as Json;

use crate::fixture::{NOKV, Redis, Supervisor, until};

fn command(dir: &Path, line: &str) -> Command {
    let mut command = Command::new(NOKV);
    command.args(line.split(' ')).current_dir(dir).env_remove("NOKV_CLUSTER");
    command
}

/// The output of a command, or its error.
pub fn run(dir: &Path, cluster: &str, line: &str) -> Result<String, String> {
    let output = command(dir, line).env("NOKV_CLUSTER", cluster).output().expect("nokv runs");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// A free address on `host`, a loopback address that no other test uses.
pub fn free(host: &str) -> String {
    let [address] = nokv_testkit::reserve_addresses(host);
    address.to_string()
}

/// A server process, killed on drop.
pub struct Server {
    process: TestProcess,
}

impl Server {
    pub fn start(dir: &Path, line: &str) -> Self {
        Self::spawn(command(dir, line).stdout(Stdio::piped()))
    }

    fn spawn(command: &mut Command) -> Self {
        Self { process: TestProcess::spawn(command.stdin(Stdio::piped())) }
    }

    /// The address in the next line of its output.
    pub fn address(&mut self) -> String {
        let line = self.process.read_line();
        let address = line.split_whitespace().find(|word| word.starts_with("127."));
        address.unwrap_or_else(|| panic!("no address: {line:?}")).trim_end_matches(':').to_owned()
    }

    pub fn pid(&self) -> u64 {
        self.process.id().into()
    }

    pub fn signal(&self, name: &str) {
        self.process.signal(name);
    }

    /// Sends SIGTERM, and returns the exit code.
    pub fn stop(mut self) -> Option<i32> {
        self.process.terminate().code()
    }
}

fn connect(address: &str) -> Redis {
    until("the server listens", || TcpStream::connect(address).ok());
    Redis::new(address)
}

fn stats(address: &str) -> Json {
    let mut stream = TcpStream::connect(address).expect("a connection");
    write!(stream, "GET /debug/vars HTTP/1.1\r\nHost: {address}\r\n\r\n").expect("a request");
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("an answer");
    let vars: Json = serde_json::from_str(text.split_once("\r\n\r\n").expect("HTTP").1).expect("JSON");
    vars["NoKV.Stats"].clone()
}

fn setting(redis: &mut Redis, name: &str) -> u64 {
    let reply = redis.ask(&format!("CONFIG GET {name}"));
    reply.replace(|c: char| !c.is_ascii_digit(), "").parse().unwrap_or_else(|_| panic!("{reply}"))
}

#[test]
fn a_server_starts_although_its_output_is_blocked() {
    use std::os::unix::net::UnixStream;

    let dir = tempfile::tempdir().expect("a directory");
    let (mut full, _unread) = UnixStream::pair().expect("a socket pair");
    full.set_nonblocking(true).expect("a mode");
    while full.write(&[0; 4096]).is_ok() {}
    full.set_nonblocking(false).expect("a mode");
    let mut server = Command::new(NOKV)
        .args(["redis", "--workdir", "db", "--addr", "127.0.0.1:0", "--unixsocket", "socket"])
        .current_dir(dir.path())
        .stdout(std::os::fd::OwnedFd::from(full))
        .spawn()
        .expect("a server");
    let mut client = until("it listens", || UnixStream::connect(dir.path().join("socket")).ok());
    client.set_read_timeout(Some(std::time::Duration::from_secs(60))).expect("a timeout");
    client.write_all(b"PING\r\n").expect("a command");
    let reply = BufReader::new(client).lines().next();
    server.kill().and_then(|()| server.wait()).expect("it ends");
    assert_eq!(reply.and_then(Result::ok).as_deref(), Some("+PONG"));
}

#[test]
fn sighup_ends_no_server_and_reopens_its_log() {
    for line in [
        "redis --workdir db --addr 127.0.0.1:0 --logfile log",
        "serve --workdir n --store-id 1 --addr 127.0.0.1:0 --log info --log-file log",
        "pd --addr 127.0.0.1:0 --log info --log-file log",
    ] {
        let dir = tempfile::tempdir().expect("a directory");
        let mut server = Server::start(dir.path(), line);
        server.process.read_line();
        let log = dir.path().join("log");
        fs::rename(&log, dir.path().join("log.1")).expect("a log file");
        server.signal("HUP");
        until(line, || fs::read_to_string(&log).ok().filter(|text| text.contains("received SIGHUP")));
        server.signal("USR1");
        until(line, || fs::read_to_string(&log).ok().filter(|text| text.contains("received SIGUSR1")));
        assert_eq!(server.stop(), Some(0), "{line}");
    }
    let dir = tempfile::tempdir().expect("a directory");
    let mut workload = Server::start(dir.path(), "workload --workdir db --ops 1 --hold");
    workload.process.read_line();
    workload.signal("HUP");
    assert_eq!(workload.process.wait().code(), Some(0), "it exits when its input is closed");
}

#[test]
fn a_local_cluster_survives_sighup_and_divides_its_memory() {
    let dir = tempfile::tempdir().expect("a directory");
    let refused =
        run(dir.path(), "", "cluster --memory 1GiB --redis-addr 127.0.0.1:0").expect_err("too small");
    assert!(
        refused.contains("use at least 1574MiB") && !dir.path().join("nokv-cluster").exists(),
        "{refused}"
    );
    let cluster = Supervisor::start_with(dir.path(), &["--memory", "2GiB", "--metrics-addr", "0"], 5);
    let nodes = cluster.nodes();
    fs::remove_file(dir.path().join("node-1.log")).expect("a log file");
    nodes.iter().map(|(_, pid)| *pid).chain([cluster.pid()]).for_each(|pid| signal(pid, "HUP"));
    until("a new log file", || dir.path().join("node-1.log").exists().then_some(()));
    let mut redis = Redis::new(cluster.redis());
    assert_eq!((redis.ask("SET a 1").as_str(), cluster.nodes()), ("+OK", nodes));
    let memory = |node: &Json| {
        stats(node["metrics"].as_str().expect("an address"))["engine"]["memory"]["budget_bytes"].as_u64()
    };
    for node in nokv::cluster::local::read_nodes(dir.path()) {
        assert!(memory(&node).expect("a size") < 200 << 20, "{node}");
    }
    assert!(setting(&mut redis, "maxmemory-clients") < 200 << 20);
    assert_eq!(cluster.stop(), Some(0));
}

#[test]
fn closed_and_unread_output_neither_ends_nor_blocks_a_server() {
    let dir = tempfile::tempdir().expect("a directory");
    for is_closed in [true, false] {
        let (address, (reader, mut writer)) = (free("127.0.71.1"), std::io::pipe().expect("a pipe"));
        let mut server = command(dir.path(), &format!("redis --workdir db --addr {address}"));
        server.stdout(std::io::pipe().expect("a pipe").1).stderr(writer.try_clone().expect("a descriptor"));
        let _unread = (!is_closed).then_some(reader);
        // It fills the pipe, and ends when the reader is dropped.
        std::thread::spawn(move || while writer.write_all(&[b'\n'; 4096]).is_ok() {});
        let server = Server::spawn(&mut server);
        let mut redis = connect(&address);
        let logs = "EVAL \"redis.log(redis.LOG_WARNING, string.rep('x', 900)) return 1\" 0";
        (0..100).for_each(|_| assert_eq!(redis.ask(logs), ":1"));
        assert_eq!(server.stop(), Some(0));
    }
}

#[test]
fn a_node_serves_redis_from_one_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let (dir, metrics) = (dir.path(), free("127.0.71.2"));
    let file = format!(
        "workdir = 'data'\nstore_id = 1\naddr = '127.0.71.2:0'\nredis_addr = '127.0.71.2:0'\nmemory = '600MiB'\n\
         metrics_addr = '{metrics}'\nredis_password_file = 'password'\nbloom_cache_bytes = '3MiB'\n\
         [redis]\nmaxclients = 77\n"
    );
    fs::write(dir.join("node.toml"), file).expect("a file");
    fs::write(dir.join("password"), "se cret\r\n").expect("a file");

    // A node that is in no cluster yet stops cleanly, and does not take NOKV_CLUSTER for its PD.
    let mut serve = command(dir, "serve --config node.toml");
    let mut node = Server::spawn(serve.env("NOKV_CLUSTER", free("127.0.71.2")).stdout(Stdio::piped()));
    node.address();
    assert_eq!(node.stop(), Some(0));

    let mut node = Server::start(dir, "serve --config node.toml");
    let (address, gateway) = (node.address(), node.address());
    let mut redis = Redis::new(&gateway);
    redis.send("GET a");
    run(dir, &address, "cluster init").expect("a cluster");
    assert!(redis.reply().contains("NOAUTH"));
    assert_eq!(redis.pipeline("AUTH \"se cret\"\nSET a 1"), ["+OK", "+OK"]);
    assert_eq!(setting(&mut redis, "maxclients"), 77);
    assert!(setting(&mut redis, "maxmemory-clients") < 32 << 20);
    until("the gateway's counters", || {
        stats(&metrics)["redis"]["commands_total"].as_u64().filter(|n| *n > 0)
    });

    // SHUTDOWN stops neither the node nor, for long, its gateway.
    redis.send("SHUTDOWN");
    assert_eq!(redis.input().read(&mut [0]).expect("the end"), 0);
    assert_eq!(connect(&gateway).pipeline("AUTH \"se cret\"\nINCR a"), ["+OK", ":2"]);

    // A directory overrides the variable, and a flag does too.
    let get = "get a --token-file data/SECRET";
    assert_eq!(run(dir, &address, get).as_deref(), Ok("2\n"));
    assert_eq!(run(dir, "nonsense", &format!("{get} --cluster {address}")).as_deref(), Ok("2\n"));
    run(dir, &address, "set --workdir own a local").expect("a write");
    fs::write(dir.join("own.toml"), "work_dir = 'own'").expect("a file");
    assert_eq!(run(dir, &address, "get a --config own.toml").as_deref(), Ok("local\n"));
    assert_eq!(run(dir, &address, get).as_deref(), Ok("2\n"));

    assert!(run(dir, "", "options --config node.toml").expect("options").contains("* bloom_cache_bytes"));
    let refused = run(dir, &address, "redis --config node.toml").expect_err("a node's file");
    assert!(refused.contains("workdir is a key for nokv serve: node.toml line 1"), "{refused}");
    assert_eq!(node.stop(), Some(0));
}

#[test]
fn redis_clients_leave_the_node_its_file_descriptors() {
    let dir = tempfile::tempdir().expect("a directory");
    let serve = "ulimit -n 4000 && exec \"$0\" serve --workdir n --addr 127.0.71.7:0 --redis-addr 127.0.71.7:0 \
                 --max-clients 100";
    let mut shell = Command::new("sh");
    let mut node = Server::spawn(shell.args(["-c", serve, NOKV]).current_dir(&dir).stdout(Stdio::piped()));
    let (address, gateway) = (node.address(), node.address());
    run(dir.path(), &address, "cluster init").expect("a cluster");
    let clients = setting(&mut Redis::new(&gateway), "maxclients");
    // The node has 1,024 files, 100 clients and 256 unauthenticated connections, and more for its peers.
    assert!((2000..4000 - 1024 - 100 - 256).contains(&clients), "{clients}");
}

#[test]
fn the_budget_sizes_an_embedded_server() {
    let dir = tempfile::tempdir().expect("a directory");
    let (dir, metrics) = (dir.path(), free("127.0.71.3"));
    for (line, minimum) in [("redis --workdir db", "64MiB"), ("serve --workdir db --store-id 1", "512MiB")] {
        let refused =
            run(dir, "", &format!("{line} --addr 127.0.71.3:0 --memory 63M")).expect_err("too small");
        assert!(
            refused.contains(&format!("use at least {minimum}")) && !dir.join("db").exists(),
            "{refused}"
        );
    }
    let line = format!("redis --workdir db --addr 127.0.71.3:0 --memory 64MiB --metrics-addr {metrics}");
    let mut server = Server::start(dir, &line);
    let mut redis = Redis::new(server.address());
    assert_eq!(setting(&mut redis, "maxmemory-clients"), 16 << 20);
    let parts = &stats(&metrics)["engine"]["memory"]["consumers"];
    let sizes = ["memtables", "block_cache", "filters"].map(|part| parts[part]["budget_bytes"].as_u64());
    let [memtables, blocks, filters] = sizes.map(|size| size.expect("a size"));
    assert_eq!((memtables, filters), (16 << 20, 2 << 20));
    assert!((8 << 20..=16 << 20).contains(&blocks), "{blocks}: idle clients lend up to half of their memory");
    let greedy =
        redis.ask("EVAL \"local t = {} for i = 1, 40 do t[i] = string.rep('x', 1e6) .. i end return 1\" 0");
    assert!(greedy.contains("memory"), "{greedy}");
}
