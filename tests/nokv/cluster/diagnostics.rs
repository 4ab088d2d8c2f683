//! What real nodes report about latencies, events and busy keys: in `stores`, `top`, the page's data and the
//! metrics.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::fixture::{Nodes, Server, until};
use crate::page::get;

fn metrics(at: &str) -> String {
    let mut stream = TcpStream::connect(at).expect("a connection");
    write!(stream, "GET /metrics HTTP/1.1\r\nHost: {at}\r\nConnection: close\r\n\r\n").expect("a request");
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("a response");
    text
}

fn value(text: &str, series: &str) -> u64 {
    let found = text.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok());
    found.unwrap_or_else(|| panic!("no {series} in {text}"))
}

#[test]
fn a_hot_key_and_the_stages_of_its_writes_are_reported() {
    let mut nodes = Nodes::new("127.0.0.141");
    let (of_node, of_gateway) = (nodes.expand("@8"), nodes.expand("@9"));
    let file = nodes.workdir(1).with_extension("toml").display().to_string();
    std::fs::write(&file, "hot_ring_enabled = true\n").expect("a file");
    nodes.start(1, &format!("--metrics-addr @8 --config {file}"));
    nodes.ok("cluster init --replicas 1 --pd-addr @1");
    let server = Server::with_settings(
        "--pd-addr",
        &nodes.expand("@1"),
        &["--metrics-addr", &of_gateway, "--config", &file],
    );
    let (mut client, mut sent) = (server.connect(), 0);
    // The statistics cover only the last seconds, so every look follows new writes.
    let mut write = || {
        (0..100).for_each(|_| assert!(client.ask("INCR hot").starts_with(':')));
        sent += 100;
    };
    until("the page has the key", || {
        write();
        (get(&of_gateway, "/debug/vars").1["NoKV.Cluster"]["busy_keys"][0]["key"] == "hot").then_some(())
    });
    until("top has the key", || {
        write();
        let top = nodes.ok("top --once --pd-addr @1");
        (top.contains("\np99 ") && top.contains("\nhot ")).then_some(())
    });
    until("stores has the stages", || {
        write();
        let latency = nodes.json("cluster stores --pd-addr @1")["stores"][0]["recent"]["latency"].take();
        let is_timed = |name: &&str| latency[name]["p99_ns"].as_u64() > Some(0);
        ["sync", "commit", "apply", "redis"].iter().all(is_timed).then_some(())
    });
    let text = until("the metrics have the key", || {
        write();
        Some(metrics(&of_node))
            .filter(|text| text.contains("nokv_cluster_key_accesses_per_second{key=\"hot\"}"))
    });
    // Commands that ran as transactions are other kinds of requests.
    let at_leaders = value(&client.ask("INFO stats"), "commands_at_leaders:");
    let requests = value(&text, "nokv_node_request_duration_seconds_count{request=\"redis\"}");
    assert!(
        at_leaders > 0 && requests >= at_leaders,
        "{requests} requests, {at_leaders} of {sent} at the leader"
    );
    assert!(value(&text, "nokv_node_stage_duration_seconds_count{stage=\"sync\"}") >= sent);
    assert!(value(&text, "nokv_node_events_total{event=\"election\"}") >= 1);
    let series = format!("nokv_redis_command_duration_seconds_count{{command=\"incr\"}} {sent}\n");
    until("the gateway has counted every command", || metrics(&of_gateway).contains(&series).then_some(()));
}

#[test]
fn only_the_native_port_names_a_hot_key_by_default() {
    let mut nodes = Nodes::new("127.0.3.141");
    let (of_node, of_gateway) = (nodes.expand("@8"), nodes.expand("@9"));
    nodes.start(1, "--metrics-addr @8");
    nodes.ok("cluster init --replicas 1 --pd-addr @1");
    let server = Server::with_settings("--pd-addr", &nodes.expand("@1"), &["--metrics-addr", &of_gateway]);
    let mut client = server.connect();
    until("top has the key before and after a look at the metrics", || {
        (0..100).for_each(|_| assert!(client.ask("INCR session4711").starts_with(':')));
        let is_hot = || nodes.ok("top --once --pd-addr @1").contains("session4711");
        let was_hot = is_hot();
        for at in [&of_node, &of_gateway] {
            let shown = metrics(at) + &get(at, "/debug/vars").1.to_string();
            assert!(!shown.contains("session4711"), "{shown}");
        }
        (was_hot && is_hot()).then_some(())
    });
}

#[test]
fn a_node_counts_only_the_keys_of_clients_and_delays_writes_above_the_limit() {
    let (mut nodes, dir) = (Nodes::new("127.0.1.141"), tempfile::tempdir().expect("a directory"));
    let file = dir.path().join("node.toml");
    let options =
        "hot_ring_enabled = true\nhot_ring_window_slot_duration = \"1h\"\nwrite_hot_key_limit = 20\n";
    std::fs::write(&file, options).expect("a file");
    nodes.start(1, &format!("--metrics-addr @8 --config {}", file.display()));
    nodes.ok("cluster init --replicas 1 --pd-addr @1");
    let server = Server::start("--pd-addr", &nodes.expand("@1"));
    let (mut client, mut writer) = (server.connect(), server.connect());
    let hot = || nodes.json("hot --expvar @8")["hot"].take();
    (0..5).for_each(|_| drop(client.ask("GET read")));
    // It ends with the first write that fails, when the server stops.
    std::thread::spawn(move || while writer.ask("INCR busy").starts_with(':') {});
    until("the limit is reached", || {
        (get(&nodes.expand("@8"), "/debug/vars").1["NoKV.Stats"]["write"]["hot_key_limited"].as_u64()
            > Some(2))
        .then_some(())
    });
    assert_eq!(hot()["write_keys"], serde_json::json!([{"key": "\u{1}busy", "count": 20}]));
    assert!(hot()["write_ring"]["clamps"].as_u64() > Some(2));
    for command in ["hot --expvar @8", "top --once --expvar @8"] {
        let shown = nodes.ok(command);
        assert!(shown.split_whitespace().any(|word| word == "busy"), "{shown}");
    }
    let read = hot()["read_keys"].take();
    let read = Vec::from_iter(
        read.as_array().expect("a list").iter().map(|hot| &hot["key"]).filter(|key| *key != "\u{1}busy"),
    );
    assert_eq!(read, ["\u{1}read"]);
    assert!(client.ask("GET busy").parse::<u32>().is_ok_and(|count| count <= 20));
    assert_eq!(client.ask("INCR other"), ":1");
}

#[test]
fn top_and_hot_name_the_same_key_of_another_database() {
    let (mut nodes, dir) = (Nodes::new("127.0.2.141"), tempfile::tempdir().expect("a directory"));
    let file = dir.path().join("node.toml");
    std::fs::write(&file, "hot_ring_enabled = true\n").expect("a file");
    nodes.start(1, &format!("--metrics-addr @8 --config {}", file.display()));
    nodes.ok("cluster init --replicas 1 --pd-addr @1");
    let server = Server::start("--pd-addr", &nodes.expand("@1"));
    let mut client = server.connect();
    assert_eq!(client.ask("SELECT 3"), "+OK");
    for command in ["top --once --pd-addr @1", "top --once --expvar @8", "hot --expvar @8"] {
        until(command, || {
            (0..100).for_each(|_| assert!(client.ask("INCR busy").starts_with(':')));
            nodes.ok(command).contains(r"redis: \x03busy ").then_some(())
        });
    }
    assert!(nodes.run("hot --cluster @1").expect_err("it asks one node").contains("--expvar"));
}
