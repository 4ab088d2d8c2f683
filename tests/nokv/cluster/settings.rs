//! `nokv cluster set` and `nokv cluster settings`, and a cluster that shrinks.

use serde_json::{Value as Json, json};

use crate::fixture::Nodes;

/// The value and the source of a setting.
fn setting(nodes: &Nodes, name: &str) -> Json {
    let all = nodes.json("cluster settings --pd-addr @1");
    let row = all["settings"].as_array().and_then(|rows| rows.iter().find(|row| row["name"] == name));
    json!([row.expect("listed")["value"], row.expect("listed")["source"]])
}

#[test]
fn a_setting_overrides_the_flags_until_it_is_reset() {
    let mut nodes = Nodes::new("127.0.0.121");
    nodes.start(1, "--history 1h --split-load 10");
    nodes.ok("cluster init --pd-addr @1");
    assert_eq!(
        nodes.ok("cluster set gc-lifetime 90s --pd-addr @1"),
        "gc-lifetime is 90s (nokv cluster set)\n"
    );
    nodes.start(2, "--history 1h --join @1");
    nodes.terminate(1);
    nodes.start(1, "--history 1h --split-load 10");
    nodes.ok("cluster status --wait --pd-addr @1");
    assert_eq!(setting(&nodes, "gc-lifetime"), json!([90_000, "set"]));
    assert_eq!(setting(&nodes, "replicas"), json!([3, "init"]));
    assert_eq!(setting(&nodes, "snapshot-rate"), json!([100 << 20, "default"]));
    let text = nodes.ok("cluster settings --pd-addr @1");
    assert!(text.contains("--split-load: 10 on node 1; 3000 on node 2"), "{text}");
    assert_eq!(nodes.json("cluster set split-size 1GiB --pd-addr @1")["value"], 1 << 30);
    nodes.ok("cluster set gc-lifetime default --pd-addr @1");
    assert_eq!(setting(&nodes, "gc-lifetime"), json!([3_600_000, "flag"]));
    for (change, advice) in
        [("replicas 4", "1, 3 or 5"), ("split-size 1KiB", "1MiB"), ("colour 1", "gc-lifetime")]
    {
        let refusal = nodes.run(&format!("cluster set {change} --pd-addr @1")).expect_err("it is invalid");
        assert!(refusal.contains(advice), "{refusal}");
    }
}

#[test]
fn three_nodes_shrink_to_one_by_the_advice_of_drain() {
    let mut nodes = Nodes::new("127.0.0.122");
    (1..=3).for_each(|id| nodes.start(id, "--peer @1,@2,@3"));
    nodes.ok("cluster init --pd-addr @1");
    nodes.ok("set --pd-addr @1 hello world");
    nodes.await_roles("@1", &[1, 2, 3], &[]);
    let refusal = nodes.run("cluster drain 1 --pd-addr @1").expect_err("three replicas need three nodes");
    assert!(refusal.contains("nokv cluster set replicas 1"), "{refusal}");
    nodes.ok("cluster set replicas 1 --pd-addr @1");
    nodes.ok("cluster drain 2 --pd-addr @3");
    for id in [1, 2] {
        nodes.ok(&format!("cluster drain {id} --wait --pd-addr @3"));
        nodes.terminate(id);
    }
    nodes.ok("set --pd-addr @3 other key");
    assert_eq!(nodes.ok("get --pd-addr @3 hello"), "world\n");
}
