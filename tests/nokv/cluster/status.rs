//! `status`, `stores`, `regions`, `top` and the health endpoints of real nodes, through failures and
//! replacements.

use serde_json::{Value as Json, json};

use crate::fixture::{Nodes, Redis, Server, nokv, until};
use crate::page::get;

/// The exit code, standard output and standard error of a command.
fn outcome(nodes: &Nodes, line: &str) -> (Option<i32>, String, String) {
    let output = nokv(&nodes.expand(line).split(' ').collect::<Vec<_>>());
    let text = |bytes| String::from_utf8(bytes).expect("text");
    (output.status.code(), text(output.stdout), text(output.stderr))
}

fn parsed(text: &str) -> Json {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

fn column(rows: &Json, key: &str) -> Json {
    rows.as_array().expect("rows").iter().map(|row| row[key].clone()).collect()
}

#[test]
fn failures_show_at_once_also_without_a_majority() {
    let mut nodes = Nodes::new("127.0.0.111");
    let metrics = nodes.expand("@9");
    let code = |path| get(&metrics, path).0;
    nodes.start(1, "--peer 2=@2 --peer 3=@3 --metrics-addr @9");
    assert_eq!([code("/live"), code("/health"), code("/ready")], [200, 200, 503]);
    (2..=3).for_each(|id| nodes.start(id, "--peer 1=@1"));
    nodes.ok("cluster init --pd-addr @1,@2,@3");
    let status = nodes.json("cluster status --wait --pd-addr @1");
    assert_eq!((&status["tolerated_failures"], &status["may_stop"]), (&json!(1), &json!([1, 2, 3])));
    until("node 1 is ready", || (code("/ready") == 200).then_some(()));

    nodes.kill(3);
    let (exit, out, _) = outcome(&nodes, "cluster status --json --pd-addr @1");
    let status = parsed(&out);
    assert_eq!((exit, &status["down"], &status["may_stop"]), (Some(1), &json!([3]), &json!([])), "{out}");
    let stores = &nodes.json("cluster stores --pd-addr @1")["stores"];
    assert_eq!(column(stores, "state"), json!(["good", "good", "down"]));
    assert_eq!((&stores[2]["leads"], &stores[2]["free_bytes"]), (&json!(0), &Json::Null));

    nodes.kill(2);
    for (command, shown) in
        [("status", "answers come from node 1"), ("stores", " down "), ("regions", "down: 2,3")]
    {
        let (exit, out, err) = outcome(&nodes, &format!("cluster {command} --pd-addr @1"));
        assert!(exit == Some(2) && out.contains(shown), "{command}: {out}{err}");
        assert!(err.contains("nodes 2, 3 are down") && err.contains("nokv cluster recover"), "{err}");
    }
    assert!(nodes.ok("top --once --pd-addr @1").contains("3 nodes (2 down)"));
    assert_eq!([code("/live"), code("/health"), code("/ready")], [200, 200, 503]);
    let summary =
        until("a summary", || Some(get(&metrics, "/health").1["cluster"].take()).filter(Json::is_object));
    assert_eq!((&summary["available"], &summary["down"]), (&json!(false), &json!([2, 3])));

    // From their directories alone, the nodes know the whole cluster.
    nodes.kill(1);
    nodes.start_with(1, "--metrics-addr @9");
    assert_eq!(column(&get(&metrics, "/debug/vars").1["NoKV.Cluster"]["nodes"], "id"), json!([1, 2, 3]));
    (2..=3).for_each(|id| drop(nodes.start_with(id, "")));
    assert!(nodes.ok("cluster status --wait --pd-addr @3").contains("1 more node may fail"));
    until("node 1 is ready", || (code("/ready") == 200).then_some(()));
}

#[test]
fn a_node_is_ready_once_it_is_assigned_an_id_and_while_its_gateway_serves() {
    let mut nodes = Nodes::new("127.0.0.113");
    let (metrics, gateway) = (nodes.expand("@9"), nodes.expand("@8"));
    let await_cause = |cause: Json| {
        let code = if cause.is_null() { 200 } else { 503 };
        let what = format!("/ready has the cause {cause}");
        until(&what, || {
            Some(get(&metrics, "/ready")).filter(|(got, body)| *got == code && body["cause"] == cause)
        });
    };
    let (sockets, file) = (nodes.dir.path().join("sockets"), nodes.dir.path().join("node.toml"));
    std::fs::create_dir(&sockets).expect("a directory");
    std::fs::write(&file, format!("[redis]\nunixsocket = '{}/redis'\n", sockets.display())).expect("a file");
    nodes.start_with(1, &format!("--addr @1 --redis-addr @8 --metrics-addr @9 --config {}", file.display()));
    await_cause(json!("this node belongs to no cluster yet"));
    nodes.ok("cluster init --pd-addr @1");
    await_cause(Json::Null);

    // Without the directory of its socket, the gateway cannot start again.
    std::fs::remove_dir_all(&sockets).expect("removed");
    let mut client = Redis::new(&gateway);
    client.send("SHUTDOWN");
    await_cause(json!("the Redis gateway of this node is not serving"));
    assert_eq!([get(&metrics, "/live").0, get(&metrics, "/health").0], [200, 200]);
    std::fs::create_dir(&sockets).expect("a directory");
    await_cause(Json::Null);
    assert_eq!(Redis::new(&gateway).ask("SET a 1"), "+OK");
}

#[test]
fn a_gateway_follows_its_cluster_when_every_node_is_replaced() {
    let mut nodes = Nodes::new("127.0.0.112");
    let metrics = nodes.expand("@9");
    nodes.start(1, "");
    nodes.ok("cluster init --replicas 1 --pd-addr @1");
    let server = Server::with_settings("--pd-addr", &nodes.expand("@1"), &["--metrics-addr", &metrics]);
    assert_eq!(server.connect().ask("SET a 1"), "+OK");
    nodes.start(2, "--join @1");
    nodes.ok("cluster drain 1 --wait --timeout 3m --pd-addr @2");
    assert_eq!(server.connect().ask("SET a 2"), "+OK");
    nodes.kill(1);

    let status = nodes.json("cluster status --wait --pd-addr @2");
    assert_eq!((&status["stores"], &status["down"]), (&json!(1), &json!([])));
    let drained = &nodes.json("cluster stores --pd-addr @2")["stores"][0];
    let shown = ["state", "up", "replicas", "leads", "bytes"].map(|key| drained[key].clone());
    assert_eq!(json!(shown), json!(["leaving", false, 0, 0, 0]));
    let codes = || ["/live", "/health", "/ready"].map(|path| get(&metrics, path).0);
    until("the gateway is healthy", || (codes() == [200; 3]).then_some(()));
    assert_eq!(column(&get(&metrics, "/debug/vars").1["NoKV.Cluster"]["nodes"], "id"), json!([2]));
    nodes.kill(2);
    assert_eq!(codes(), [200, 503, 503]);
}

#[test]
fn sizes_include_an_import_that_fills_no_memtable() {
    let mut nodes = Nodes::new("127.0.0.114");
    nodes.start(1, "");
    nodes.ok("cluster init --replicas 1 --pd-addr @1");
    let file = nodes.workdir(1).with_extension("tsv");
    let row = |n: u64| format!("k{n}\t{:016x}\n", n.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    std::fs::write(&file, (0..10_000).map(row).collect::<String>()).expect("a file");
    nodes.ok(&format!("import {} --pd-addr @1", file.display()));
    let bytes = || nodes.json("cluster status --wait --pd-addr @1")["bytes"].as_u64();
    until("the size has grown", || bytes().filter(|bytes| *bytes > 80_000));
}

#[test]
fn a_nodes_health_warns_while_a_backup_follower_is_stopped() {
    let mut nodes = Nodes::new("127.0.0.189");
    nodes.start(1, "--metrics-addr @9");
    nodes.ok("cluster init --pd-addr @1");
    let client = nokv_client::Client::new(&[nodes.expand("@1")], Default::default()).expect("a client");
    for (lag_ms_max, is_stopped) in [(0, true), (3_600_000, false)] {
        let at = client.wait(client.cluster().timestamps(1)).expect("a timestamp");
        client.wait(client.cluster().report_follower(7, at, lag_ms_max)).expect("a report");
        until("the warning follows the report", || {
            let (code, health) = get(&nodes.expand("@9"), "/health");
            assert_eq!(code, 200);
            (health["warnings"].to_string().contains("backup --follow") == is_stopped).then_some(())
        });
    }
}
