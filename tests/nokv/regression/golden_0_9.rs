//! The directories of release 0.9.0 open with all their content, and their marks keep their meaning.

use nokv::{Db, Options};
use nokv_db::internal::State;
use tempfile::TempDir;

use crate::fixture::{Nodes, Server, nokv, ok, wait_until};
use crate::golden::{compare, open_cluster, unpack};

fn unpacked(archive: &str) -> TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    unpack(archive, dir.path());
    dir
}

fn path(dir: &TempDir, name: &str) -> String {
    dir.path().join(name).display().to_string()
}

fn assert_idempotence_is_set(server: &Server) {
    let info = server.connect().pipeline("SELECT 3\nXINFO STREAM idempotent").remove(1);
    assert!(info.contains("idmp-duration :5000"), "{info}");
}

#[test]
fn a_switched_pair_keeps_its_roles() {
    let dir = unpacked("v0_9/pair");
    let [master, replica] = ["master", "replica"].map(|name| path(&dir, name));
    for workdir in [&master, &replica] {
        ok(&["take-over", "--workdir", workdir]);
        ok(&["check", "--workdir", workdir]);
    }

    // Each starts with the settings that it had before the switch. Nothing listens on that host.
    let master = Server::with_settings("--workdir", &master, &["--replicaof", "127.0.0.229", "6380"]);
    assert!(master.connect().ask("ROLE").starts_with("[master"));
    assert_idempotence_is_set(&master);
    compare(&master, &dir.path().join("expected.txt"));

    let replica = Server::start("--workdir", &replica);
    assert!(replica.connect().ask("ROLE").starts_with("[slave 127.0.0.229 :6381"));
    assert_eq!(replica.connect().ask("REPLICAOF NO ONE"), "+OK");
    assert_idempotence_is_set(&replica);
    compare(&replica, &dir.path().join("expected.txt"));
}

#[test]
fn a_dump_is_loaded_with_the_idempotence_of_its_stream() {
    let dir = unpacked("v0_9/pair");
    let server = Server::with_settings("--workdir", &path(&dir, "dump"), &[]);
    wait_until("the dump is loaded", || server.connect().ask("PING") == "+PONG");
    assert_idempotence_is_set(&server);
    compare(&server, &dir.path().join("expected.txt"));
}

#[test]
fn a_checkpoint_from_s3_is_restored_as_a_base() {
    let dir = unpacked("v0_9/s3-checkpoint");
    let [objects, workdir] = ["objects", "db"].map(|name| path(&dir, name));
    ok(&["restore", &objects, "--workdir", &workdir]);

    let server = Server::start("--workdir", &workdir);
    assert_idempotence_is_set(&server);
    compare(&server, &dir.path().join("expected.txt"));
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn a_killed_cluster_opens_with_its_chunked_strings_and_compact_sizes() {
    let nodes = open_cluster("127.0.0.238", "v0_9/cluster");
    assert_idempotence_is_set(&Server::start("--pd-addr", &nodes.expand("@1")));
}

#[test]
fn repaired_and_restored_databases_keep_their_state() {
    let dir = unpacked("v0_9/marks");
    for (name, state, keys) in [("repaired", State::Repaired, 1), ("restored", State::Restored, 2)] {
        let db = Db::open(Options::new(path(&dir, name))).expect("a database");
        assert_eq!(db.state().expect("a state"), state);
        assert_eq!(db.get("kept").expect("a read").as_deref(), Some(&b"value"[..]));
        assert_eq!(db.prefix("").expect("an iterator").count(), keys);
    }
}

#[test]
fn an_interrupted_import_is_refused_until_its_dump_is_imported_again() {
    let dir = unpacked("v0_9/marks");
    let workdir = path(&dir, "importing");
    let get = ["get", "a:string", "--workdir", &workdir];
    let refusal = String::from_utf8(nokv(&get).stderr).expect("text");
    assert!(refusal.contains("only a part of a dump"), "{refusal}");

    ok(&["import", &path(&dir, "dump.rdb"), "--format", "rdb", "--workdir", &workdir]);
    assert_eq!(ok(&get), b"in-0\n");
}

#[test]
fn a_node_stays_closed_by_its_secret() {
    let mut nodes = Nodes::new("127.0.0.239");
    unpack("v0_9/marks", nodes.dir.path());
    let workdir = nodes.workdir(1).display().to_string();
    ok(&["take-over", "--workdir", &workdir]);
    nodes.start(1, "");

    assert_eq!(nodes.ok(&format!("get kept --pd-addr @1 --token-file {workdir}/SECRET")), "value\n");
    let refusal = nodes.run("get kept --pd-addr @1").expect_err("the port is closed");
    assert!(refusal.contains("token"), "{refusal}");
}

#[test]
fn the_close_mark_of_a_log_tells_damage_from_a_torn_write() {
    let dir = unpacked("v0_9/marks");
    let log = path(&dir, "log");
    ok(&["wal", "verify", &log]);

    let segment = dir.path().join("log/000000001.wal");
    let mut bytes = std::fs::read(&segment).expect("a segment");
    let at = bytes.windows(4).position(|word| word == b"last").expect("the last record");
    bytes[at] ^= 1;
    std::fs::write(&segment, bytes).expect("a write");
    assert_eq!(nokv(&["wal", "verify", &log]).status.code(), Some(1));
}
