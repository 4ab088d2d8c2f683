//! The directories of release 0.10.0 open with all their content, and their records keep their meaning.

use nokv::CoreApi;
use nokv::cluster::Client;
use nokv_proto::features::NEWEST_VERSION;

use crate::fixture::{Nodes, Server, client_options, nokv, ok, wait_until};
use crate::golden::{compare, open_cluster, unpack};

#[test]
#[ignore = "long: .ci/run runs it"]
fn a_killed_cluster_of_version_9_opens_with_its_families_and_its_saved_user() {
    let nodes = open_cluster("127.0.0.243", "v0_10/cluster");
    assert_eq!(nodes.json("cluster status --wait --pd-addr @1")["cluster_version"], NEWEST_VERSION);

    let client = Client::new(&[nodes.expand("@1")], client_options(30_000)).expect("a client");
    let orders = client.family("orders").expect("a family");
    assert_eq!(client.get_cf(orders, b"first").expect("a read").expect("a value").value[..], *b"paid");

    // The file is older than the save, so its lack of the user deletes nothing.
    let older = nodes.dir.path().join("older.acl").display().to_string();
    let gateway = Server::with_settings("--pd-addr", &nodes.expand("@1"), &["--aclfile", &older]);
    assert_eq!(gateway.connect().ask("AUTH ada golden"), "+OK");
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn a_node_that_follows_a_master_still_refuses_other_writes() {
    let mut nodes = Nodes::new("127.0.0.242");
    unpack("v0_10/following", nodes.dir.path());
    ok(&["take-over", "--workdir", &nodes.workdir(1).display().to_string()]);
    nodes.start(1, "");

    let client = Client::new(&[nodes.expand("@1")], client_options(30_000)).expect("a client");
    assert_eq!(client.get(b"kept").expect("a read").expect("a value").value[..], *b"value");
    let refusal = client.set(b"kept", b"other").expect_err("a refusal").to_string();
    assert!(refusal.contains("follows a master"), "{refusal}");

    let gateway = Server::start("--pd-addr", &nodes.expand("@1"));
    assert_eq!(gateway.connect().ask("REPLICAOF NO ONE"), "+OK");
    client.set(b"kept", b"other").expect("a write");
}

#[test]
fn a_server_opens_beside_its_own_dump_and_its_copy_keeps_its_write() {
    let dir = tempfile::tempdir().expect("a directory");
    unpack("v0_10/server", dir.path());
    let [original, copy] = ["original", "copy"].map(|name| dir.path().join(name).display().to_string());

    let server = Server::start("--workdir", &original);
    wait_until("the server is ready", || server.connect().ask("PING") == "+PONG");
    compare(&server, &dir.path().join("expected.txt"));
    assert_eq!(server.connect().ask("SAVE"), "+OK", "the dump is known, so a save may replace it");

    ok(&["check", "--workdir", &copy]);
    assert_eq!(ok(&["get", "a:string", "--workdir", &copy]), b"of-the-copy\n");
}

#[test]
fn each_history_of_a_backup_is_restored() {
    let dir = tempfile::tempdir().expect("a directory");
    unpack("v0_10/server", dir.path());
    let [backup, first, second] =
        ["backup", "first", "second"].map(|name| dir.path().join(name).display().to_string());

    // The original has stored nothing since the copy began, so either may be the production server.
    assert_eq!(nokv(&["restore", &backup, "--workdir", &first]).status.code(), Some(1));
    ok(&["restore", &backup, "--history", "first", "--workdir", &first]);
    compare(&Server::start("--workdir", &first), &dir.path().join("expected.txt"));

    let mut histories = std::fs::read_dir(dir.path().join("backup/histories")).expect("a directory");
    let name = histories.next().expect("a history").expect("an entry").file_name();
    ok(&["restore", &backup, "--history", &name.to_string_lossy(), "--workdir", &second]);
    assert_eq!(ok(&["get", "a:string", "--workdir", &second]), b"of-the-copy\n");
}
