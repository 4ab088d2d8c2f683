//! Routine operations on manually started nodes: one joins, one is drained, one dies, and no data is lost.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use serde_json::Value as Json;

use crate::fixture::{NOKV, Nodes, nokv, ok, until};

/// Starts a cluster of three nodes. The first serves its metrics at `@9`.
fn three() -> Nodes {
    let mut nodes = Nodes::new("127.0.0.151");
    nodes.start(1, "--peer=2=@2 --peer=3=@3 --metrics-addr @9");
    nodes.start(2, "--peer=1=@1 --peer=3=@3");
    nodes.start(3, "--peer=1=@1 --peer=2=@2");
    nodes.ok("cluster init --pd-addr @1,@2,@3");
    nodes
}

fn json(args: &[&str]) -> Json {
    serde_json::from_slice(&ok(&[args, &["--json"]].concat())).expect("JSON")
}

/// What a command says that fails.
fn refused(args: &[&str]) -> String {
    let output = nokv(args);
    assert!(!output.status.success(), "{args:?}");
    String::from_utf8(output.stderr).expect("text")
}

fn stores_of(at: &str, region: u64) -> Vec<u64> {
    let regions = json(&["cluster", "regions", "--pd-addr", at]);
    let regions = regions["regions"].as_array().expect("regions").clone();
    let region = regions.into_iter().find(|r| r["id"] == region).expect("the region");
    region["stores"].as_array().expect("stores").iter().filter_map(Json::as_u64).collect()
}

#[test]
fn a_node_joins_one_is_drained_one_dies_and_the_data_stays() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut nodes = three();
    let (at, metrics) = (nodes.expand("@1"), nodes.expand("@9"));
    let on = |args: &[&str]| ok(&[&["cluster"], args, &["--pd-addr", &at, "--timeout", "5m"]].concat());
    on(&["status", "--wait"]);
    let records = dir.path().join("records.tsv");
    let text: String = (0..500).map(|i| format!("key-{i:03}\tvalue {i}\n")).collect();
    std::fs::write(&records, &text).expect("a file");
    ok(&["import", "--pd-addr", &at, "--format", "tsv", records.to_str().expect("UTF-8")]);
    let check = || {
        let found = ok(&["export", "--pd-addr", &at, "--format", "tsv"]);
        assert!(String::from_utf8(found).expect("text") == text, "records changed");
    };

    on(&["split", "key-250"]);
    let regions = json(&["cluster", "regions", "--pd-addr", &at]);
    let boundaries: Vec<&Json> =
        regions["regions"].as_array().expect("regions").iter().map(|r| &r["start"]).collect();
    assert_eq!(boundaries, ["control", "", "key-250"]);
    check();

    // Nobody could take what store 3 has.
    let said = refused(&["cluster", "drain", "3", "--pd-addr", &at]);
    assert!(said.contains("no other node can take") && said.contains("nokv serve --join"), "{said}");
    let said = refused(&["cluster", "remove", "3", "--pd-addr", &at]);
    assert!(said.contains("node 3 works") && said.contains("--force"), "{said}");
    let said = refused(&["cluster", "add", "9", "--pd-addr", &at]);
    assert!(said.contains("the cluster has no node 9"), "{said}");

    nodes.start_with(4, "--store-id 4 --addr 127.0.0.1:0 --join @1");
    let stores = json(&["cluster", "stores", "--pd-addr", &at]);
    assert_eq!(stores["stores"].as_array().map(Vec::len), Some(4), "{stores}");
    // A number that somebody has is refused, and leaves the cluster as it was.
    let dir_of_other = dir.path().join("other");
    let said = refused(&[
        "serve",
        "--store-id",
        "4",
        "--addr",
        "127.0.0.1:0",
        "--join",
        &at,
        "--workdir",
        dir_of_other.to_str().expect("UTF-8"),
    ]);
    assert!(said.contains("choose another --store-id"), "{said}");

    on(&["drain", "3", "--wait"]);
    nodes.kill(3);
    check();
    assert!(!stores_of(&at, 2).contains(&3));

    // One that was not drained.
    nodes.start_with(5, "--store-id 5 --addr 127.0.0.1:0 --join @1");
    nodes.kill(2);
    on(&["remove", "2", "--wait"]);
    on(&["status", "--wait"]);
    check();
    let mut stores = stores_of(&at, 2);
    stores.sort_unstable();
    assert_eq!(stores, [1, 4, 5]);

    on(&["lead", "2", "5"]);
    assert_eq!(stores_of(&at, 2).first(), Some(&5));
    // The same words as on the page.
    let line = until("the metric of store 2", || {
        let mut stream = TcpStream::connect(&metrics).ok()?;
        write!(stream, "GET /metrics HTTP/1.1\r\nHost: {metrics}\r\n\r\n").ok()?;
        let mut text = String::new();
        stream.read_to_string(&mut text).ok()?;
        text.lines().find(|line| line.starts_with("nokv_cluster_store_good{store=\"2\"}")).map(str::to_owned)
    });
    assert_eq!(line, "nokv_cluster_store_good{store=\"2\"} 0");
}

#[test]
fn commands_say_what_to_do_without_a_cluster() {
    let mut nodes = Nodes::new("127.0.0.152");
    let address = nodes.start_with(1, "--store-id 1 --addr @1");
    let said = refused(&["cluster", "status", "--pd-addr", &address]);
    assert!(said.contains("belongs to no cluster yet") && said.contains("nokv cluster init"), "{said}");
    let said = refused(&["cluster", "status", "--workdir", nodes.dir.path().to_str().expect("UTF-8")]);
    assert!(said.contains("no cluster specified") && said.contains("--pd-addr"), "{said}");
    let mut set = Command::new(NOKV)
        .args(["set", "a", "1", "--cluster", &address])
        .stderr(Stdio::piped())
        .spawn()
        .expect("nokv runs");
    let mut note = String::new();
    BufReader::new(set.stderr.as_mut().expect("a pipe")).read_line(&mut note).expect("a note");
    set.kill().expect("it is our child");
    set.wait().expect("it ends");
    assert!(note.contains("nokv cluster init"), "{note}");
    ok(&["cluster", "init", "--pd-addr", &address]);
    let said = refused(&["cluster", "init", "--pd-addr", &address]);
    assert!(said.contains("part of a cluster already"), "{said}");
}

#[test]
fn a_cluster_has_the_replicas_that_init_names_and_none_of_data_on_pd() {
    let dir = tempfile::tempdir().expect("a directory");
    let options = nokv::cluster::NodeOptions::new(9, dir.path().join("pd"));
    let options = nokv::cluster::NodeOptions { no_data: true, first_id: 200_000, ..options };
    let pd = nokv::cluster::Node::start(options).expect("a node");
    let mut nodes = Nodes::new("127.0.0.153");
    let address = nodes.start_with(1, "--store-id 1 --addr @1 --history 1h");
    let all = format!("{},{address}", pd.address());
    assert!(refused(&["cluster", "init", "--replicas", "2", "--pd-addr", &all]).contains("1, 3 or 5"));
    ok(&["cluster", "init", "--replicas", "1", "--pd-addr", &all]);
    assert_eq!(json(&["cluster", "status", "--wait", "--pd-addr", &all])["replicas"], 1);
    assert_eq!(stores_of(&all, 2), [1]);
    assert!(refused(&["cluster", "merge", "77", "--pd-addr", &all]).contains("no region 77"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let ids = runtime.block_on(async {
        let pd = nokv_proto::pb::pd_client::PdClient::connect(format!("http://{}", pd.address())).await;
        pd.expect("PD").alloc_id(nokv_proto::pb::AllocIdRequest::default()).await.expect("an id")
    });
    assert!(ids.into_inner().first_id >= 200_000);
}
