//! Smoke test of a cluster of three real node processes. The suite `cluster` has the rest.

use std::io::{Read, Write};
use std::net::TcpStream;

#[path = "../cluster/process.rs"]
#[expect(dead_code, reason = "shared with the suite `cluster`")]
mod process;

use process::{Cluster, ok};

/// The reply of the Redis gateway to one command.
fn redis(cluster: &Cluster, command: &str) -> String {
    let mut stream = TcpStream::connect(cluster.redis()).expect("a connection");
    write!(stream, "{command}\r\nQUIT\r\n").expect("the command is sent");
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("a reply");
    text.strip_suffix("+OK\r\n").expect("the reply to QUIT").to_owned()
}

#[test]
fn three_nodes_keep_acknowledged_writes_when_each_is_killed_and_when_all_are() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::start(dir.path());
    assert_eq!(cluster.nodes().len(), 3);
    for node in 0..3 {
        ok(&["cluster", "status", "--wait", "--pd-addr", &cluster.addresses()]);
        assert_eq!(redis(&cluster, &format!("SET key{node} {node}")), "+OK\r\n");
        cluster.kill(node);
    }
    cluster.kill_all();

    let cluster = Cluster::start(dir.path());
    assert_eq!(ok(&["scan", "--pd-addr", &cluster.addresses()]), b"key0\t0\nkey1\t1\nkey2\t2\n");
    assert_eq!(redis(&cluster, "INCR key2"), ":3\r\n");

    crate::keys::check(&["--pd-addr", &cluster.addresses()]);
    let run = |args: &[&str]| ok(&[args, &["--pd-addr", &cluster.addresses()]].concat());
    run(&["set", "--ttl", "100h", "r:text", "a"]);
    let ttl: u64 = redis(&cluster, "TTL r:text").trim_matches([':', '\r', '\n']).parse().expect("a TTL");
    assert!((99 * 3600..=100 * 3600).contains(&ttl), "{ttl}");
    assert_eq!(redis(&cluster, "HSET r:hash a b"), ":1\r\n");
    assert_eq!(run(&["scan", "--prefix", "r:"]), b"r:text\ta\n");
    assert_eq!(run(&["scan", "--prefix", "r:", "--keys-only"]), b"r:hash\nr:text\n");
    assert_eq!(run(&["del", "--prefix", "r:"]), b"2\n");
    assert_eq!(redis(&cluster, "EXISTS r:text r:hash"), ":0\r\n");
    assert_eq!(cluster.stop(), Some(0));
}
