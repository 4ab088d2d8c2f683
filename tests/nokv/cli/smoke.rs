//! Smoke test of a cluster of three real node processes. The suite `cluster` has the rest.

#[path = "../fixture/mod.rs"]
#[expect(dead_code, unused_imports, reason = "shared with the suite `cluster`")]
mod fixture;

use fixture::{Redis, Supervisor, ok};

/// The reply of the Redis gateway to one command.
fn redis(cluster: &Supervisor, command: &str) -> String {
    Redis::new(cluster.redis()).ask(command)
}

#[test]
fn three_nodes_keep_acknowledged_writes_when_each_is_killed_and_when_all_are() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Supervisor::start(dir.path());
    assert_eq!(cluster.nodes().len(), 3);
    for node in 0..3 {
        ok(&["cluster", "status", "--wait", "--pd-addr", &cluster.addresses()]);
        assert_eq!(redis(&cluster, &format!("SET key{node} {node}")), "+OK");
        cluster.kill(node);
    }
    cluster.kill_all();

    let cluster = Supervisor::start(dir.path());
    assert_eq!(ok(&["scan", "--pd-addr", &cluster.addresses()]), b"key0\t0\nkey1\t1\nkey2\t2\n");
    assert_eq!(redis(&cluster, "INCR key2"), ":3");

    crate::keys::check(&["--pd-addr", &cluster.addresses()]);
    let run = |args: &[&str]| ok(&[args, &["--pd-addr", &cluster.addresses()]].concat());
    run(&["set", "--ttl", "100h", "r:text", "a"]);
    let ttl: u64 = redis(&cluster, "TTL r:text").trim_start_matches(':').parse().expect("a TTL");
    assert!((99 * 3600..=100 * 3600).contains(&ttl), "{ttl}");
    assert_eq!(redis(&cluster, "HSET r:hash a b"), ":1");
    assert_eq!(run(&["scan", "--prefix", "r:"]), b"r:text\ta\n");
    assert_eq!(run(&["scan", "--prefix", "r:", "--keys-only"]), b"r:hash\nr:text\n");
    assert_eq!(run(&["del", "--prefix", "r:"]), b"2\n");
    assert_eq!(redis(&cluster, "EXISTS r:text r:hash"), ":0");
    assert_eq!(cluster.stop(), Some(0));
}
