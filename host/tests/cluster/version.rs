//! The cluster version and a database's format, as `status`, `INFO` and `stats` show them.

use nokv_proto::features::NEWEST_VERSION;
use serde_json::{Value as Json, json};

use crate::fixture::{Nodes, Server, ok, wait_until};

fn stats(dir: &str) -> Json {
    serde_json::from_slice(&ok(&["stats", "--workdir", dir, "--json"])).expect("JSON")
}

#[test]
fn status_and_info_name_the_store_that_holds_the_version_back() {
    let mut nodes = Nodes::new("127.0.0.187");
    nodes.start(1, "--peer 2=@2");
    nodes.start(2, "--peer 1=@1 --level 5");
    nodes.ok("cluster init --pd-addr @1,@2");
    let line = format!("cluster version 5 of {NEWEST_VERSION}, held back by node 2 ");
    wait_until("status names store 2", || nodes.ok("cluster status --wait --pd-addr @1").contains(&line));
    let server = Server::start("--pd-addr", &nodes.expand("@1"));
    let shows = |field: &str| server.connect().ask("INFO server").contains(field);
    wait_until("INFO names store 2", || shows("nokv_cluster_version_held_back_by:2"));
    assert!(shows("nokv_cluster_version:5"));

    nodes.terminate(2);
    assert_eq!(stats(nodes.workdir(2).to_str().expect("text"))["cluster_version"], 5);
    nodes.start(2, "--peer 1=@1");
    wait_until("the version rises", || shows(&format!("nokv_cluster_version:{NEWEST_VERSION}")));
    let status = nodes.json("cluster status --wait --pd-addr @1");
    assert_eq!(status["cluster_version"], NEWEST_VERSION);
    assert_eq!(status["cluster_version_held_back_by"], json!([]));
}

#[test]
fn stats_of_a_new_redis_database_show_the_optimized_format() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().to_str().expect("text");
    let server = Server::start("--workdir", path);
    assert_eq!(server.connect().ask("HSET h a 1"), ":1");
    assert_eq!(stats(path)["redis_format"], "optimized");
}

#[test]
fn a_promoted_database_has_its_version_at_its_first_write() {
    let mut nodes = Nodes::new("127.0.0.188");
    let dir = nodes.workdir(1).display().to_string();
    ok(&["set", "--workdir", &dir, "key", "1"]);
    ok(&["cluster", "promote", "--workdir", &dir]);
    nodes.start(1, "--level 6");
    nodes.ok("set --pd-addr @1 key 2");
    nodes.terminate(1);
    assert_eq!(stats(&dir)["cluster_version"], 6);
}
