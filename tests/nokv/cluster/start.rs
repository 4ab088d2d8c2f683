use std::io::{Read, Write};
use std::net::TcpStream;

use crate::fixture::{Supervisor, nokv, ok};

/// The answer of the Redis server to one command.
fn redis(at: &str, command: &str) -> String {
    let mut stream = TcpStream::connect(at).expect("a connection");
    write!(stream, "{command}\r\nQUIT\r\n").expect("a command is sent");
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("an answer");
    text.trim_end_matches("+OK\r\n").to_owned()
}

#[test]
fn redis_and_native_clients_see_each_others_keys_also_after_a_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Supervisor::start(dir.path());
    assert!(cluster.greeting[0].contains("3 nodes"), "{:?}", cluster.greeting);
    assert_eq!(redis(&cluster.redis(), "SET a 1"), "");
    let addresses = cluster.addresses();
    assert_eq!(ok(&["get", "--pd-addr", &addresses, "a"]), b"1\n");
    ok(&["set", "--pd-addr", &addresses, "b", "2"]);
    assert_eq!(redis(&cluster.redis(), "GET b"), "$1\r\n2\r\n");
    assert_eq!(nokv(&["get", "--pd-addr", &addresses, "c"]).status.code(), Some(1));
    assert_eq!(cluster.stop(), Some(0));

    let cluster = Supervisor::start(dir.path());
    let addresses = cluster.addresses();
    assert_eq!(ok(&["scan", "--pd-addr", &addresses]), b"a\t1\nb\t2\n");
    ok(&["del", "--pd-addr", &addresses, "a"]);
    assert_eq!(redis(&cluster.redis(), "EXISTS a b"), ":1\r\n");
}

#[test]
fn errors_for_node_and_stopped_cluster_directories_point_to_the_cluster() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Supervisor::start(dir.path());
    let node = dir.path().join("node-1");
    let (node, whole) = (node.to_str().expect("UTF-8"), dir.path().to_str().expect("UTF-8"));
    let refusal = |args: &[&str]| {
        let output = nokv(args);
        assert_eq!((output.status.code(), output.stdout.len()), (Some(2), 0), "{args:?}");
        String::from_utf8(output.stderr).expect("UTF-8")
    };
    let (first, _) = cluster.nodes().remove(0);
    let use_address = format!("use --cluster {first} instead of --workdir");
    let beside = refusal(&["get", "--workdir", node, "a"]);
    assert!(beside.contains("has the database open") && beside.contains(&use_address), "{beside}");
    assert_eq!(cluster.stop(), Some(0));
    for args in [&["del", "a"][..], &["set", "a", "1"]] {
        let said = refusal(&[&["--workdir", node][..], args].concat());
        assert!(said.contains("one node of a cluster") && said.contains(&use_address), "{args:?}: {said}");
    }
    let said = refusal(&["get", "--workdir", whole, "a"]);
    assert!(said.contains("the directory of a cluster") && said.contains(&use_address), "{said}");
    // Statistics of one node are those of its files.
    assert!(!ok(&["stats", "--workdir", node]).is_empty());

    let said = refusal(&["get", "--pd-addr", &first, "a"]);
    let lines: Vec<&str> = said.lines().collect();
    assert_eq!(lines.len(), 2, "{said}");
    assert_eq!(lines[0], format!("nokv: note: still trying to reach the cluster: {first}"));
    // A command that retries until its deadline fails with another message.
    assert!(lines[1].starts_with(&format!("nokv: no node listens there: {first}: ")), "{said}");
}

#[test]
fn a_node_refuses_the_directory_of_another_one_and_other_machines() {
    let dir = tempfile::tempdir().expect("a directory");
    Supervisor::start(dir.path()).stop();
    let node = dir.path().join("node-1");
    let node = node.to_str().expect("UTF-8");
    let refusal = |args: &[&str]| {
        let output = nokv(&[&["serve", "--workdir", node], args].concat());
        assert_eq!(output.status.code(), Some(2));
        String::from_utf8(output.stderr).expect("UTF-8")
    };
    let other = refusal(&["--store-id", "2", "--addr", "127.0.0.1:0"]);
    assert!(other.contains("node 1"), "{other}");
    let open = refusal(&["--store-id", "1", "--addr", "0.0.0.0:0"]);
    assert!(open.contains("--insecure"), "{open}");
}

#[test]
fn a_cluster_starts_without_a_broken_node_and_is_not_reported_healthy() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Supervisor::start(dir.path());
    ok(&["cluster", "status", "--wait", "--pd-addr", &cluster.addresses()]);
    // Node 2 has both regions then.
    for region in ["1", "2"] {
        ok(&["cluster", "lead", region, "2", "--pd-addr", &cluster.addresses()]);
    }
    assert_eq!(redis(&cluster.redis(), "SET a 1"), "");
    assert_eq!(cluster.stop(), Some(0));
    let third = dir.path().join("node-3");
    std::fs::remove_dir_all(&third).expect("it is there");
    let embedded = tempfile::tempdir().expect("a directory");
    ok(&["set", "--workdir", embedded.path().to_str().expect("UTF-8"), "no", "store"]);
    std::fs::rename(embedded.path(), third).expect("one file system");

    let cluster = Supervisor::start(dir.path());
    let addresses = cluster.addresses();
    assert!(
        !nokv(&["cluster", "status", "--wait", "--timeout", "4s", "--pd-addr", &addresses]).status.success()
    );
    assert_eq!(ok(&["get", "--pd-addr", &addresses, "a"]), b"1\n");
}
