//! The Redis server over sockets: limits, access control, Pub/Sub and shutdown.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nokv_db::Options;
use nokv_redis::store::embedded::Embedded;
use nokv_redis::{Bound, Config, ServeError, conf_file};
use nokv_testkit::resp::Client;
use nokv_testkit::{TestDb, open_db};
use nokv_vfs_mem::MemFs;

/// Turns a hang into a failure.
const TIMEOUT: Duration = Duration::from_secs(300);
/// The pause between polls, which leaves the processor to the server.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

struct Server {
    at: SocketAddr,
    db: TestDb,
    stop: Option<tokio::sync::oneshot::Sender<()>>,
    thread: Option<JoinHandle<Result<(), ServeError>>>,
}

fn server(conf: &str) -> Server {
    let mut config = Config { port: 0, ..Config::default() };
    conf_file::read(conf, &mut config).expect("settings");
    let db = open_db(MemFs::new(), Options::new("db")).expect("a database");
    let backend = Arc::new(Embedded::new(db.clone()).expect("families"));
    let bound = Bound::bind(config).expect("a port");
    let at = bound.local_addrs()[0];
    let (stop, stopped) = tokio::sync::oneshot::channel();
    let thread = std::thread::spawn(move || bound.run(backend, stopped));
    Server { at, db, stop: Some(stop), thread: Some(thread) }
}

impl Server {
    fn end(&mut self) {
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            thread.join().expect("no panic").expect("a good end");
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.end();
    }
}

impl Server {
    fn client(&self) -> Client {
        let stream = TcpStream::connect(self.at).expect("a connection");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        // Under Wine, a blocked write does not end when the server closes the connection.
        stream.set_write_timeout(cfg!(windows).then_some(Duration::from_secs(20))).expect("a timeout");
        Client::over(stream).bare()
    }

    /// Asks until the answer is this one.
    fn until(&self, command: &str, is_it: impl Fn(&str) -> bool) {
        let mut client = self.client();
        let end = Instant::now() + TIMEOUT;
        loop {
            let answer = client.ask(command);
            if is_it(&answer) {
                return;
            }
            assert!(Instant::now() < end, "{command}: {answer}");
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Sends bytes, and ignores errors: the server may close the connection before it has read them all.
fn send(client: &mut Client, bytes: impl AsRef<[u8]>) {
    let _ = client.send_raw(bytes.as_ref());
}

fn is_closed(client: &mut Client) -> bool {
    client.input().read_to_end(&mut Vec::new()).is_ok() || client.input().read(&mut [0]).is_err()
}

#[test]
fn unauthenticated_client_is_disconnected_above_its_request_limits() {
    let server = server("requirepass secret");
    let words = |count: usize, bytes: usize| {
        let word = format!("${bytes}\r\n{}\r\n", "x".repeat(bytes));
        format!("*{count}\r\n{}", word.repeat(count))
    };
    let mut client = server.client();
    send(&mut client, words(10, 1));
    assert!(client.reply().starts_with("-ERR unknown command"));
    send(&mut client, words(1, 16 << 10));
    assert!(client.reply().starts_with("-ERR unknown command"));
    assert_eq!(client.ask("get a"), "-NOAUTH Authentication required.");
    assert!(client.ask("hello 3").starts_with("-NOAUTH HELLO must be called"));
    assert!(client.ask("auth wrong").starts_with("-WRONGPASS"));
    assert_eq!(client.ask("auth secret"), "OK");
    send(&mut client, words(11, 1));
    assert!(client.reply().starts_with("-ERR unknown command"));
    for (request, what) in [
        ("*11\r\n".to_owned(), "-ERR Protocol error: unauthenticated multibulk length"),
        ("*1\r\n$16385\r\n".to_owned(), "-ERR Protocol error: unauthenticated bulk length"),
    ] {
        let mut client = server.client();
        send(&mut client, request);
        assert_eq!(client.reply(), what);
        assert!(is_closed(&mut client));
    }
}

#[test]
fn headers_of_large_requests_allocate_nothing() {
    let server = server("");
    let mut waiting: Vec<Client> = (0..20).map(|_| server.client()).collect();
    waiting.iter_mut().for_each(|client| send(client, "*1048576\r\n$536870912\r\n"));
    server.until("info clients", |info| info.contains("connected_clients:21"));
    server.until("info memory", |info| {
        let line = info.lines().find_map(|line| line.strip_prefix("mem_clients_normal:"));
        line.and_then(|bytes| bytes.trim().parse::<u64>().ok())
            // The room for what arrives next is small, whatever is declared.
            .is_some_and(|bytes| (400..21 * (17 << 10)).contains(&bytes))
    });
    for (request, what) in [
        ("*1048577\r\n", "-ERR Protocol error: invalid multibulk length"),
        ("*1\r\n$536870913\r\n", "-ERR Protocol error: invalid bulk length"),
    ] {
        let mut client = server.client();
        send(&mut client, request);
        assert_eq!(client.reply(), what);
        assert!(is_closed(&mut client));
    }
}

#[test]
fn a_transaction_and_a_command_are_bounded_by_the_query_buffer() {
    let server = server("client-query-buffer-limit 1mb");
    let value = "x".repeat(300_000);
    let set = format!("*3\r\n$3\r\nset\r\n$1\r\nk\r\n${}\r\n{value}\r\n", value.len());
    let mut client = server.client();
    assert_eq!(client.ask("multi"), "OK");
    for _ in 0..3 {
        send(&mut client, &set);
        assert_eq!(client.reply(), "QUEUED");
    }
    assert_eq!(client.ask("discard"), "OK");
    assert_eq!(client.ask("multi"), "OK");
    for _ in 0..3 {
        send(&mut client, &set);
        assert_eq!(client.reply(), "QUEUED");
    }
    send(&mut client, &set);
    assert!(is_closed(&mut client));
    let mut client = server.client();
    send(&mut client, "*2\r\n$3\r\nget\r\n$2000000\r\n");
    send(&mut client, vec![b'x'; 2_000_000]);
    assert!(is_closed(&mut client));
}

#[test]
fn stalled_subscriber_is_disconnected_and_others_are_served() {
    let server = server("client-output-buffer-limit pubsub 1mb 0 0");
    let mut slow = server.client();
    assert_eq!(slow.ask("subscribe c"), "subscribe c 1");
    let mut client = server.client();
    let publish = format!("*3\r\n$7\r\npublish\r\n$1\r\nc\r\n$100000\r\n{}\r\n", "m".repeat(100_000));
    let mut delivered = 0;
    loop {
        send(&mut client, &publish);
        if client.reply() != "1" {
            break;
        }
        delivered += 1;
        assert!(delivered < 2000, "it is still there");
    }
    assert!(delivered >= 10);
    assert_eq!(client.ask("ping"), "PONG");
}

#[test]
fn a_client_that_does_not_read_its_replies_waits_with_bounded_memory() {
    let server = server("");
    let mut client = server.client();
    let value = "x".repeat(100_000);
    send(&mut client, format!("*3\r\n$3\r\nset\r\n$1\r\nk\r\n${}\r\n{value}\r\n", value.len()));
    assert_eq!(client.reply(), "OK");
    send(&mut client, "get k\r\n".repeat(1000));
    let most = |info: &str| {
        let line = info.lines().find_map(|line| line.strip_prefix("client_recent_max_output_buffer:"));
        line.and_then(|bytes| bytes.trim().parse::<usize>().ok()).unwrap_or(usize::MAX)
    };
    server.until("info clients", |info| most(info) > 100_000);
    server.until("info clients", |info| {
        assert!(most(info) < (32 << 20) + 300_000, "{}", most(info));
        true
    });
    for _ in 0..1000 {
        assert_eq!(client.reply().len(), value.len());
    }
}

#[test]
fn a_streamed_reply_waits_for_its_reader_and_arrives_whole() {
    let server = server("");
    let mut client = server.client();
    let fill = "eval \"for i = 1, 1024 do redis.call('rpush', 'l', ('x'):rep(40000)) end return 1\" 0";
    // 195 MiB: more than 128 MiB stay unread even if the kernel grows the socket buffers to 36 MiB.
    (0..5).for_each(|_| assert_eq!(client.ask(fill), "1"));
    send(&mut client, "lrange l 0 -1\r\n");
    server.until("info clients", |info| {
        let line = info.lines().find_map(|line| line.strip_prefix("client_recent_max_output_buffer:"));
        let unread: usize = line.and_then(|bytes| bytes.trim().parse().ok()).expect("a number");
        assert!(unread < 130 << 20, "{unread}");
        unread > 128 << 20
    });
    assert_eq!(client.line(), "*5120");
    (0..5120).for_each(|_| assert_eq!(client.reply().len(), 40_000));
    assert_eq!(client.ask("ping"), "PONG");
}

#[test]
fn a_client_may_send_all_of_its_requests_before_it_reads() {
    let server = server("");
    let mut client = server.client();
    client.stream().set_write_timeout(Some(TIMEOUT)).expect("a timeout");
    let value = "x".repeat(50_000);
    let set = format!("*3\r\n$3\r\nset\r\n$1\r\nk\r\n${}\r\n{value}\r\n", value.len());
    // More than the sockets hold, both ways.
    const PAIRS: usize = 400;
    client
        .stream()
        .write_all(format!("{set}get k\r\n").repeat(PAIRS).as_bytes())
        .expect("the server takes all");
    client.stream().shutdown(std::net::Shutdown::Write).expect("an end");
    for _ in 0..PAIRS {
        assert_eq!((client.reply().as_str(), client.reply().len()), ("OK", value.len()));
    }
    assert!(is_closed(&mut client));
}

#[test]
fn http_request_is_disconnected_before_its_commands_run() {
    let server = server("");
    for line in ["POST / HTTP/1.1", "Host: localhost"] {
        let mut page = server.client();
        send(&mut page, format!("{line}\r\nset planted 1\r\n"));
        assert!(is_closed(&mut page));
        assert_eq!(server.client().ask("exists planted"), "0");
    }
}

#[test]
fn connections_are_bounded() {
    let server = server("maxclients 2");
    let (mut one, _two) = (server.client(), server.client());
    assert_eq!(one.ask("ping"), "PONG");
    let mut third = server.client();
    assert_eq!(third.line(), "-ERR max number of clients reached");
}

#[test]
fn other_machines_are_refused_without_a_password() {
    let bind = |conf: &str| {
        let mut config = Config { port: 0, ..Config::default() };
        conf_file::read(conf, &mut config).expect("settings");
        Bound::bind(config).map(|_| ()).map_err(|e| e.to_string())
    };
    let refused = bind("bind 0.0.0.0").expect_err("a refusal");
    assert!(refused.contains("requirepass"), "{refused}");
    assert_eq!(bind("bind 0.0.0.0\nprotected-mode no"), Ok(()));
    assert_eq!(bind("bind 0.0.0.0\nrequirepass p"), Ok(()));
    assert!(bind("bind 0.0.0.0\nrequirepass p\nuser bob on nopass ~* +@all").is_err());
    assert!(bind("tls-port 1").is_err());
}

/// As the file that comes with Redis has it.
#[test]
fn unavailable_optional_bind_address_is_skipped() {
    let bind = |conf: &str| {
        let mut config = Config { port: 0, ..Config::default() };
        conf_file::read(conf, &mut config).expect("settings");
        Bound::bind(config).map(|bound| bound.local_addrs().len())
    };
    // An address for documentation, which no machine has.
    assert_eq!(bind("bind 127.0.0.1 -192.0.2.1\nrequirepass p").ok(), Some(1));
    assert!(bind("bind 127.0.0.1 192.0.2.1\nrequirepass p").is_err());
    assert!(bind("bind -192.0.2.1\nrequirepass p").is_err());
    assert!(bind("bind 127.0.0.1 -::1").is_ok_and(|count| count >= 1));
    assert!(bind("bind *").is_err_and(|error| error.to_string().contains("requirepass")));
    assert_eq!(bind("bind *\nrequirepass p").ok(), Some(1));
}

#[test]
fn the_port_changes_while_the_server_runs() {
    let server = server("");
    let mut client = server.client();
    let free = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let new = free.local_addr().expect("an address");
    let refused = client.ask(&format!("config set port {}", new.port()));
    assert!(refused.contains("Unable to listen on this port"), "{refused}");
    assert_eq!(server.client().ask("ping"), "PONG");
    nokv_testkit::close_and_reserve(free);
    assert_eq!(client.ask(&format!("config set port {}", new.port())), "OK");
    let mut other = Client::new(new).bare();
    assert_eq!((other.ask("ping"), client.ask("ping")), ("PONG".into(), "PONG".into()));
    assert!(TcpStream::connect(server.at).is_err());
}

#[cfg(unix)]
#[test]
fn unix_socket_serves_without_tcp() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("s");
    let mut config = Config::default();
    let conf =
        format!("port 0\nunixsocket {}\nunixsocketperm 700\nenable-debug-command local", path.display());
    conf_file::read(conf, &mut config).expect("settings");
    let bound = Bound::bind(config).expect("a socket");
    assert!(bound.local_addrs().is_empty());
    let db = open_db(MemFs::new(), Options::new("db")).expect("a database");
    let backend = Arc::new(Embedded::new(db).expect("families"));
    let (stop, stopped) = tokio::sync::oneshot::channel();
    let thread = std::thread::spawn(move || bound.run(backend, stopped));
    let mut client = std::os::unix::net::UnixStream::connect(&path).expect("a connection");
    client.write_all(b"PING\r\nDEBUG SLEEP 0\r\nCLIENT LIST\r\nQUIT\r\n").expect("a request");
    let mut answer = String::new();
    client.read_to_string(&mut answer).expect("an answer");
    assert!(answer.starts_with("+PONG\r\n+OK\r\n") && answer.contains(" flags=U "), "{answer}");
    drop(stop);
    thread.join().expect("no panic").expect("a good end");
    assert!(!path.exists());
}

#[test]
fn acl_rules_are_enforced() {
    let server = server("user bob on >p ~a* &c* +@all -@dangerous\n");
    let mut bob = server.client();
    assert_eq!(bob.ask("auth bob p"), "OK");
    assert_eq!(bob.ask("acl whoami"), "bob");
    assert_eq!(bob.ask("set a1 x"), "OK");
    assert_eq!(bob.ask("set b x"), "-NOPERM No permissions to access a key");
    assert_eq!(bob.ask("publish d x"), "-NOPERM No permissions to access a channel");
    assert_eq!(
        bob.ask("config get a"),
        "-NOPERM User bob has no permissions to run the 'config|get' command"
    );
    // What is queued is checked again when it runs.
    assert_eq!(bob.ask("multi"), "OK");
    assert_eq!(bob.ask("set a1 y"), "QUEUED");
    let mut root = server.client();
    assert_eq!(root.ask("acl setuser bob -set"), "OK");
    assert!(bob.ask("exec").contains("NOPERM"));
    assert_eq!(root.ask("get a1"), "x");
    assert!(root.ask("acl log").contains("config|get"));
    assert_eq!(root.ask("acl deluser bob"), "1");
    assert!(is_closed(&mut bob));
}

#[test]
fn messages_and_events_arrive_in_both_protocols() {
    let server = server("notify-keyspace-events KEA");
    let (mut two, mut three, mut client) = (server.client(), server.client(), server.client());
    assert_eq!(two.ask("psubscribe __key*"), "psubscribe __key* 1");
    assert!(three.ask("hello 3").starts_with("server redis"));
    send(&mut three, "subscribe __keyevent@0__:set\r\n");
    assert_eq!(three.line(), ">3");
    assert_eq!([three.reply(), three.reply(), three.reply()], ["subscribe", "__keyevent@0__:set", "1"]);
    assert_eq!(client.ask("set k v"), "OK");
    assert_eq!(two.reply(), "pmessage __key* __keyspace@0__:k set");
    assert_eq!(two.reply(), "pmessage __key* __keyevent@0__:set k");
    assert_eq!(three.reply(), "message __keyevent@0__:set k");
    assert!(two.ask("get k").starts_with("-ERR Can't execute 'get'"));
    assert_eq!(three.ask("get k"), "v");
    assert_eq!(two.ask("ping"), "pong ");
    assert_eq!(two.ask("reset"), "RESET");
    assert_eq!(two.ask("get k"), "v");
    assert_eq!(client.ask("pubsub numpat"), "0");
}

#[test]
fn client_pause_delays_writes() {
    let server = server("");
    let (mut one, mut two) = (server.client(), server.client());
    assert_eq!(one.ask("client pause 100000 write"), "OK");
    assert_eq!(two.ask("get k"), "nil");
    send(&mut two, "set k v\r\nget k\r\n");
    assert_eq!(one.ask("get k"), "nil");
    assert_eq!(one.ask("client unpause"), "OK");
    assert_eq!((two.reply(), two.reply()), ("OK".to_owned(), "v".to_owned()));
}

#[test]
fn disconnect_of_a_blocked_client_is_seen_behind_a_large_request() {
    let server = server("");
    let set = format!("*3\r\n$3\r\nset\r\n$1\r\nk\r\n$3000000\r\n{}\r\n", "x".repeat(3_000_000));
    let mut blocked = server.client();
    send(&mut blocked, "blpop q 0\r\n");
    server.until("info clients", |info| info.contains("blocked_clients:1"));
    send(&mut blocked, &set);
    drop(blocked);
    server.until("info clients", |info| info.contains("blocked_clients:0"));
    let mut client = server.client();
    assert_eq!(client.ask("rpush q v"), "1");
    assert_eq!(client.ask("llen q"), "1");

    // So is one that CLIENT PAUSE holds up.
    assert_eq!(client.ask("client pause 1000000 write"), "OK");
    let mut paused = server.client();
    assert_eq!(paused.ask("client setname paused"), "OK");
    send(&mut paused, "set a b\r\n");
    send(&mut paused, &set);
    // A client that closes without waiting is served.
    server.until("client list", |list| {
        ["0", "1"].iter().all(|age| !list.contains(&format!("name=paused age={age} ")))
    });
    drop(paused);
    server.until("client list", |list| !list.contains("name=paused"));
    assert_eq!(client.ask("client unpause"), "OK");
    assert_eq!(client.ask("exists a k"), "0");
}

#[test]
fn input_of_a_blocked_client_is_accounted_and_run_afterwards() {
    let server = server("client-query-buffer-limit 2mb");
    let mut client = server.client();
    let mut waits = server.client();
    send(&mut waits, "blpop q 0\r\n");
    send(&mut waits, format!("rpush list {}\r\n", "x".repeat(70)).repeat(20_000));
    server.until("client list", |list| {
        let sizes = list.split(' ').filter_map(|field| field.strip_prefix("tot-mem=")?.parse::<u64>().ok());
        sizes.max() > Some(83 * 20_000)
    });
    assert_eq!(client.ask("exists list"), "0");
    assert_eq!(client.ask("rpush q v"), "1");
    assert_eq!(waits.reply(), "q v");
    assert!((1..=20_000).all(|n| waits.reply() == n.to_string()));
    send(&mut waits, "blpop q 0\r\n");
    send(&mut waits, "ping\r\n".repeat(400_000));
    assert!(is_closed(&mut waits));
    assert_eq!(client.ask("rpush q v"), "1");
    assert_eq!(client.ask("llen q"), "1");
}

#[test]
fn client_reply_suppresses_replies_and_names_are_validated() {
    let server = server("");
    let mut client = server.client();
    send(&mut client, "client reply skip\r\nset a 1\r\nget a\r\n");
    assert_eq!(client.reply(), "1");
    send(&mut client, "client reply off\r\nping\r\nclient reply on\r\n");
    assert_eq!(client.reply(), "OK");
    assert!(client.ask("client setname \"a b\"").starts_with("-ERR Client names"));
    assert_eq!(client.ask("client setinfo lib-name x"), "OK");
    assert!(client.ask("client list").contains("lib-name=x"));
    assert!(client.ask("client no-evict maybe").starts_with("-ERR syntax"));
}

#[test]
fn statistics_include_the_counters_and_shutdown_is_clean() {
    let mut server = server("");
    let mut client = server.client();
    assert_eq!(client.ask("set a 1"), "OK");
    assert!(client.ask("nonsense").starts_with("-ERR unknown"));
    let end = Instant::now() + TIMEOUT;
    while server.db.stats().redis.errors_total == 0 {
        assert!(Instant::now() < end);
        std::thread::sleep(POLL_INTERVAL);
    }
    let stats = server.db.stats().redis;
    assert_eq!((stats.commands_total, stats.connections_active), (1, 1));
    assert_eq!(stats.commands_per_operation.get("set"), Some(&1));

    assert_eq!(client.ask("config resetstat"), "OK");
    assert_eq!(client.ask("get a"), "1");
    while !server.db.stats().redis.commands_per_operation.contains_key("get") {
        assert!(Instant::now() < end);
        std::thread::sleep(POLL_INTERVAL);
    }
    assert_eq!(server.db.stats().redis.commands_per_operation.get("set"), Some(&0));
    send(&mut client, "shutdown\r\n");
    assert!(is_closed(&mut client));
    server.end();
    assert_eq!(server.db.get(b"a").expect("a read").as_deref(), Some(&b"1"[..]));
}
