use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use serde_json::Value as Json;

use crate::fixture::{NOKV, Supervisor, ok, until};

/// Status and JSON of a path.
pub fn get(at: &str, path: &str) -> (u16, Json) {
    let mut stream = TcpStream::connect(at).expect("a connection");
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {at}\r\n\r\n").expect("a request is sent");
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("an answer");
    let (head, body) = text.split_once("\r\n\r\n").expect("HTTP");
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
    (status, serde_json::from_str(body).unwrap_or_default())
}

/// HOST:PORT behind `http://` in a line.
fn address(line: &str) -> String {
    let rest = line.split("http://").nth(1).unwrap_or_else(|| panic!("no address: {line}"));
    rest.split([' ', '/']).next().unwrap_or_default().trim_end_matches(':').to_owned()
}

#[test]
fn a_cluster_reports_its_nodes_and_region_leaders() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Supervisor::start_with(dir.path(), &["--metrics-addr", "0"], 5);
    let at = address(&cluster.greeting[4]);
    // It greets before its first leaders are there, and two of its three nodes make it writable.
    let vars = until("the cluster is healthy", || {
        let (status, vars) = get(&at, "/debug/vars");
        assert_eq!(status, 200);
        let are_all_up = vars["NoKV.Cluster"]["nodes"].as_array()?.iter().all(|node| node["is_up"] == true);
        let is_serving = vars["NoKV.Redis"].is_object() && vars["NoKV.Health"]["writable"] == true;
        (are_all_up && is_serving).then_some(vars)
    });
    assert!(vars["NoKV.Stats"]["redis"].is_object() && vars["NoKV.Redis"]["slow"].is_array());
    let (nodes, regions) = (&vars["NoKV.Cluster"]["nodes"], &vars["NoKV.Cluster"]["regions"]);
    for (node, (addr, pid)) in nodes.as_array().expect("nodes").iter().zip(cluster.nodes()) {
        assert_eq!((&node["is_up"], &node["addr"], &node["pid"]), (&true.into(), &addr.into(), &pid.into()));
        assert_eq!(node["vars"]["NoKV.Process"]["pid"], pid, "its own numbers");
    }
    for region in regions.as_array().expect("regions") {
        let leader = region["leader"].as_u64().expect("a leader");
        let leads = &nodes[leader as usize - 1]["leads"];
        assert!(leads.as_array().is_some_and(|leads| leads.contains(&region["id"])), "{region} {leads}");
        assert_eq!(region["nodes"].as_array().map(Vec::len), Some(3), "{region}");
    }
    assert_eq!(regions.as_array().map(Vec::len), Some(2), "control and data");
    assert_eq!(get(&at, "/health"), (200, vars["NoKV.Health"].clone()));
    assert!(ok(&["hot", "--expvar", &at]).starts_with(b"the nodes count the hot keys"));
    assert_eq!(cluster.stop(), Some(0));
    assert!(TcpStream::connect(&at).is_err(), "the page outlives its cluster");
}

#[test]
fn a_node_alone_reports_which_others_are_down() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut node = Command::new(NOKV)
        .args([
            "serve",
            "--store-id",
            "2",
            "--addr",
            "127.0.0.1:0",
            "--metrics-addr",
            "0",
            "--end-with-stdin",
        ])
        // Nobody listens there.
        .args(["--peer", "1=127.0.0.1:1", "--workdir"])
        .arg(dir.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .expect("nokv runs");
    let mut line = String::new();
    BufReader::new(node.stderr.take().expect("its notes")).read_line(&mut line).expect("a note");
    let (_, vars) = get(&address(&line), "/debug/vars");
    let nodes = vars["NoKV.Cluster"]["nodes"].as_array().expect("nodes");
    let up: Vec<(&Json, &Json)> = nodes.iter().map(|node| (&node["id"], &node["is_up"])).collect();
    assert_eq!(up, [(&1.into(), &false.into()), (&2.into(), &true.into())]);
    assert!(nodes[0]["why_down"].as_str().is_some_and(|why| !why.is_empty()), "{nodes:?}");
    drop(node.stdin.take());
    assert!(node.wait().expect("it ends").success());
}
