//! The cluster version and a database's format, as `status`, `INFO` and `stats` show them.

use nokv::cluster::{Node, NodeOptions};
use nokv_proto::features::NEWEST_VERSION;
use serde_json::{Value as Json, json};

use crate::fixture::{Nodes, Server, ok, wait_until};

fn stats(dir: &str) -> Json {
    serde_json::from_slice(&ok(&["stats", "--workdir", dir, "--json"])).expect("JSON")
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
    nodes.start(1, "");
    nodes.ok("set --pd-addr @1 key 2");
    nodes.terminate(1);
    assert_eq!(stats(&dir)["cluster_version"], NEWEST_VERSION);
}

#[test]
fn status_and_info_show_the_cluster_version() {
    let mut nodes = Nodes::new("127.0.0.187");
    nodes.start(1, "--cluster-version 8");
    nodes.ok("cluster init --pd-addr @1");
    let status = nodes.json("cluster status --wait --pd-addr @1");
    assert_eq!(json!([status["cluster_version"], status["cluster_version_held_back_by"]]), json!([8, [1]]));
    let server = Server::start("--pd-addr", &nodes.expand("@1"));
    wait_until("INFO has it", || server.connect().ask("INFO server").contains("nokv_cluster_version:8"));
}

#[test]
fn the_version_rises_when_the_last_node_supports_it() {
    let mut nodes = Nodes::new("127.0.0.190");
    nodes.start(1, "--peer 2=@2");
    nodes.start(2, "--peer 1=@1 --cluster-version 8");
    nodes.ok("cluster init --pd-addr @1,@2");
    let line = format!("cluster version 8 of {NEWEST_VERSION}, held back by node 2 ");
    wait_until("status names node 2", || nodes.ok("cluster status --wait --pd-addr @1").contains(&line));
    let server = Server::start("--pd-addr", &nodes.expand("@1"));
    let shows = |field: &str| server.connect().ask("INFO server").contains(field);
    wait_until("INFO names node 2", || shows("nokv_cluster_version_held_back_by:2"));

    nodes.terminate(2);
    assert_eq!(stats(nodes.workdir(2).to_str().expect("text"))["cluster_version"], 8);
    nodes.start(2, "--peer 1=@1");
    wait_until("the version rises", || shows(&format!("nokv_cluster_version:{NEWEST_VERSION}")));
    let status = nodes.json("cluster status --wait --pd-addr @1");
    assert_eq!(status["cluster_version"], NEWEST_VERSION);
    assert_eq!(status["cluster_version_held_back_by"], json!([]));
}

#[test]
fn a_node_refuses_a_cap_below_the_oldest_version() {
    let dir = tempfile::tempdir().expect("a directory");
    let options = NodeOptions { level: Some(7), ..NodeOptions::new(1, dir.path()) };
    let error = Node::start(options).err().expect("a refusal").to_string();
    assert!(error.contains("the lowest cluster version is 8"), "{error}");
}
