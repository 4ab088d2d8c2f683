//! The audit log and the metric of denials, on a server and on the gateway in a node.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use serde_json::Value as Json;

use crate::fixture::until;
use crate::serving::{Server, free, run};

const REDIS: &str = "redis --workdir db --addr 127.0.0.1:0 --logfile log --log-format json";

fn exchange(address: &str, request: &str) -> String {
    let mut stream = until("the server listens", || TcpStream::connect(address).ok());
    stream.write_all(request.as_bytes()).expect("a request");
    let mut replies = String::new();
    stream.read_to_string(&mut replies).expect("replies");
    replies
}

/// Sends lines of commands on a new connection, and waits for all replies.
fn send(address: &str, commands: &str) -> String {
    exchange(address, &format!("{commands}\nQUIT\n"))
}

/// The audit records of one port in the file `log`.
fn records(dir: &Path, port: &str) -> Vec<Json> {
    let log = fs::read_to_string(dir.join("log")).expect("a log");
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Json>(line).ok());
    lines.filter(|line| line["target"] == "nokv::audit" && line["port"] == port).collect()
}

/// Those records as `USER: ACTION: RESULT`.
fn summary(dir: &Path, port: &str) -> Vec<String> {
    let line =
        |record: &Json| ["user", "action", "result"].map(|key| record[key].as_str().expect(key)).join(": ");
    records(dir, port).iter().map(line).collect()
}

fn assert_changes_and_denials_are_recorded_once(dir: &Path, address: &str) {
    let steps = [
        ("CONFIG SET loglevel nothing", "default: config set loglevel nothing: ok"),
        (
            "ACL SETUSER app on >hunter2 ~a* +@all -flushall",
            "default: acl setuser app on (redacted) ~a* +@all -flushall: ok",
        ),
        ("ACL SETUSER app <hunter22", "default: acl setuser app (redacted): failed"),
        ("ACL DELUSER \"a\\n\\x1b[2J\"", r"default: acl deluser a\x0a\x1b[2J: ok"),
        ("SET a 1\nGET a\nFLUSHALL", "default: flushall: ok"),
        ("FLUSHALL never", "default: flushall never: failed"),
        ("MULTI\nFLUSHALL\nDISCARD\nSWAPDB 0 1", "default: swapdb 0 1: ok"),
        ("WATCH a\nSET a 2\nMULTI\nFLUSHALL\nEXEC\nFLUSHDB", "default: flushdb (database 0): ok"),
        ("MULTI\nSELECT 2\nFLUSHDB\nAUTH app hunter2\nEXEC", "default: flushdb (database 2): ok"),
        ("EVAL \"for i = 1, 3 do redis.call('flushall') end\" 0", "default: flushall (3 times): ok"),
        ("AUTH app hunter22", "app: auth: denied"),
        ("HELLO 2 AUTH hunter2 app", "(unknown): hello: denied"),
        ("AUTH app hunter2\nGET b", "app: get: denied"),
        ("AUTH app hunter2\nMULTI\nFLUSHALL\nEXEC", "app: flushall: denied"),
        ("AUTH app hunter2\nEVAL \"redis.call('flushall')\" 0", "app: flushall: denied"),
        ("CONFIG SET requirepass hunter2", "default: config set requirepass (redacted): ok"),
        ("GET a", "(anonymous): get: denied"),
    ];
    let mut expected = Vec::new();
    for (commands, record) in steps {
        let replies = send(address, commands);
        expected.push(record);
        assert_eq!(summary(dir, "redis"), expected, "{commands}: {replies}");
    }
    let is_local = |record: &Json| record["from"].as_str().is_some_and(|from| from.starts_with("127."));
    assert!(records(dir, "redis").iter().all(is_local));
    let log = fs::read_to_string(dir.join("log")).expect("a log");
    assert!(!log.contains("hunter2"), "{log}");
}

#[test]
fn a_server_records_each_change_and_denial_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut server = Server::start(dir.path(), REDIS);
    assert_changes_and_denials_are_recorded_once(dir.path(), &server.address());
}

#[test]
fn a_node_records_its_administration_and_the_commands_of_its_gateway() {
    let (dir, gateway) = (tempfile::tempdir().expect("a directory"), free("127.0.75.1"));
    let flags = "--workdir n --store-id 1 --addr 127.0.75.2:0 --log-file log --log-format json";
    let mut node = Server::start(dir.path(), &format!("serve {flags} --redis-addr {gateway}"));
    let native = node.address();
    for line in [
        "cluster init",
        "cluster split m",
        "cluster backup copies",
        "cluster changes",
        "export --format jsonl",
        "cluster restore copies",
    ] {
        run(dir.path(), &native, line).expect(line);
    }
    let said = summary(dir.path(), "native");
    let copies =
        ["scan from the start", "backup", "feed", "export", "restore"].map(|action| (action, "started"));
    for (action, result) in [("init ", "ok"), ("split:", "ok")].into_iter().chain(copies) {
        let is_it = |line: &String| line.contains(&format!(": {action}")) && line.ends_with(result);
        assert!(said.iter().any(is_it), "{action}: {said:?}");
    }
    assert_changes_and_denials_are_recorded_once(dir.path(), &gateway);
}

#[test]
fn a_flood_of_failed_logins_is_counted_and_hides_no_change() {
    let (dir, metrics) = (tempfile::tempdir().expect("a directory"), free("127.0.75.3"));
    let mut server = Server::start(dir.path(), &format!("{REDIS} --metrics-addr {metrics}"));
    send(&server.address(), &format!("{}SAVE", "AUTH nobody wrong\n".repeat(1000)));
    let page = exchange(&metrics, "GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n");
    assert!(page.contains("\nnokv_access_denied_total{port=\"redis\"} 1000\n"), "{page}");
    assert_eq!(server.stop(), Some(0));
    assert!(summary(dir.path(), "redis").contains(&"default: save: ok".to_owned()));
    let mut denials = records(dir.path(), "redis");
    denials.retain(|record| record["result"] == "denied");
    assert_eq!(denials.iter().map(|record| record["repeated"].as_u64().unwrap_or(1)).sum::<u64>(), 1000);
    assert!(denials.len() < 1000);
}

#[test]
fn only_a_filter_for_its_target_turns_the_audit_log_off() {
    for (level, count) in [("off", 1), ("warn,nokv::audit=off", 0)] {
        let dir = tempfile::tempdir().expect("a directory");
        let mut server = Server::start(dir.path(), &format!("{REDIS} --log {level}"));
        send(&server.address(), "FLUSHALL");
        assert_eq!(records(dir.path(), "redis").len(), count, "{level}");
    }
}
