//! What a client reads, in which order, and what is counted of it.

use crate::resp::reply::Protocol;
use crate::testing::{Bench, replies};

fn line(bench: &mut Bench, section: &str, start: &str) -> Option<String> {
    let info = bench.run(&format!("info {section}"));
    info.lines().find_map(|line| line.strip_prefix(start)).map(str::to_owned)
}

#[test]
fn pushes_from_a_clients_own_command_follow_its_reply() {
    let mut bench = Bench::new();
    bench.run("config set notify-keyspace-events KEA");
    bench.speak(Protocol::V3);
    assert_eq!(bench.run("subscribe __keyspace@0__:k"), ">[subscribe __keyspace@0__:k :1]");
    assert_eq!(bench.run("set k v"), "+OK >[message __keyspace@0__:k set]");
    assert_eq!(bench.run("publish __keyspace@0__:k hi"), ":1 >[message __keyspace@0__:k hi]");
    bench.run("multi");
    bench.run("del k");
    bench.run("publish __keyspace@0__:k hi");
    assert_eq!(bench.run("exec"), "[:1 :1] >[message __keyspace@0__:k del] >[message __keyspace@0__:k hi]");
}

#[test]
fn subscription_confirmations_are_sent_with_replies_off() {
    let mut bench = Bench::new();
    bench.speak(Protocol::V3);
    assert_eq!(bench.run("client reply off"), "");
    assert_eq!(bench.run("subscribe c d"), ">[subscribe c :1] >[subscribe d :2]");
    assert_eq!(bench.run("ping"), "");
    assert_eq!(bench.run("unsubscribe c"), ">[unsubscribe c :1]");
    assert_eq!(bench.run("client reply on"), "+OK");
    assert_eq!(bench.run("client reply skip"), "");
    assert_eq!(bench.run("psubscribe p"), ">[psubscribe p :2]");
    assert_eq!(bench.run("ping"), "+PONG");
}

#[test]
fn monitor_does_not_see_its_own_reset() {
    let mut bench = Bench::new();
    assert_eq!(bench.run("monitor"), "+OK");
    let shown = bench.run("ping");
    assert!(shown.starts_with("+PONG +") && shown.ends_with("\"ping\""), "{shown}");
    assert_eq!(bench.run("reset"), "+RESET");
}

#[test]
fn a_refused_call_is_counted() {
    let mut bench = Bench::new();
    assert!(bench.run("set a").starts_with("-ERR wrong number"));
    let counted = line(&mut bench, "commandstats", "cmdstat_set:").expect("a line");
    assert!(
        counted.starts_with("calls=0,") && counted.ends_with("rejected_calls=1,failed_calls=0"),
        "{counted}"
    );
    bench.run("client setname");
    let counted = line(&mut bench, "commandstats", "cmdstat_client|setname:").expect("a line");
    assert!(counted.ends_with("rejected_calls=1,failed_calls=0"), "{counted}");
}

#[test]
fn blocked_command_is_counted_when_it_finishes() {
    let mut bench = Bench::new();
    bench.run("config set slowlog-log-slower-than 0");
    for (end, reply, failed) in [
        ("client unblock ID error", "-UNBLOCKED client unblocked via CLIENT UNBLOCK", 1),
        ("client unblock ID", "nil", 0),
        ("rpush q x", "[q x]", 0),
    ] {
        let client = bench.connect();
        let id = client.borrow().id.to_string();
        bench.run("config resetstat");
        bench.run("slowlog reset");
        assert_eq!(bench.run_as(&client, "blpop q 0"), "");
        assert_eq!(line(&mut bench, "commandstats", "cmdstat_blpop:"), None);
        assert!(!bench.run("slowlog get").contains("blpop"));
        assert_eq!(bench.run(&end.replace("ID", &id)), ":1");
        assert_eq!(replies(&client), reply);
        let counted = line(&mut bench, "commandstats", "cmdstat_blpop:").expect("a line");
        assert!(counted.starts_with("calls=1,"), "{counted}");
        assert!(counted.ends_with(&format!("failed_calls={failed}")), "{counted}");
        assert!(bench.run("slowlog get").contains("[blpop q 0]"));
        let errors = line(&mut bench, "errorstats", "errorstat_UNBLOCKED:");
        assert_eq!(errors, (failed == 1).then(|| "count=1".to_owned()));
    }
}
