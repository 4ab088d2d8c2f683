//! `FAILOVER`, and what a server offers to Sentinel.

use std::net::TcpListener;

use nokv_testkit::resp::Client;

use super::node::{Node, pair, until};

fn await_state(node: &mut Node, state: &str) {
    until(state, || node.info("master_failover_state") == state);
}

/// Connects a replica that announces `port` and never catches up, and forces a switch to it.
fn force_switch(master: &mut Node, port: u16) {
    let [id, offset] = ["master_replid", "master_repl_offset"].map(|name| master.info(name));
    let mut link = Client::new(master.at);
    link.ask(&format!("REPLCONF listening-port {port}"));
    link.send(&format!("PSYNC {id} {}", offset.parse::<u64>().unwrap() + 1));
    until("the replica is online", || {
        link.send("REPLCONF ACK 0");
        master.info("slave0").contains("state=online")
    });
    assert_eq!(master.ask(&format!("FAILOVER TO 127.0.0.1 {port} FORCE TIMEOUT 1")), "+OK");
}

/// A pair whose replica lacks one write until `CLIENT UNPAUSE`.
fn lagging_pair() -> (Node, Node) {
    let (mut master, mut replica) = pair("");
    replica.ask("CLIENT PAUSE 600000 WRITE");
    assert_eq!(master.ask("INCR count"), ":2");
    (master, replica)
}

#[test]
fn failover_waits_for_the_replica_and_copies_no_data() {
    let (mut first, mut second) = lagging_pair();
    assert_eq!(first.ask("FAILOVER"), "+OK");
    let mut writer = Client::new(first.at);
    writer.send("INCR count");
    assert_eq!(first.ask("CLIENT UNPAUSE"), "+OK");
    assert_eq!([first.info("master_failover_state"), first.ask("GET count")], ["waiting-for-sync", "2"]);

    second.ask("CLIENT UNPAUSE");
    assert!(writer.reply().starts_with("-READONLY"));
    await_state(&mut first, "no-failover");
    assert_eq!(second.ask("INCR count"), ":3");
    first.catch_up(&mut second);
    assert_eq!([first.ask("GET count"), second.info("sync_full")], ["3", "0"]);
}

#[test]
fn an_abort_or_a_timeout_lets_the_paused_writes_run() {
    for (start, end) in [("FAILOVER", "FAILOVER ABORT"), ("FAILOVER TIMEOUT 1", "PING")] {
        let (mut master, mut replica) = lagging_pair();
        assert_eq!(master.ask(start), "+OK");
        let mut writer = Client::new(master.at);
        writer.send("INCR count");
        assert!(master.ask(end).starts_with('+'));
        assert_eq!(writer.reply(), ":3");

        replica.ask("CLIENT UNPAUSE");
        replica.catch_up(&mut master);
        assert_eq!([master.info("role"), master.info("master_failover_state")], ["master", "no-failover"]);
    }
}

#[test]
fn failover_goes_on_after_its_caller_has_left() {
    let (mut first, mut second) = lagging_pair();
    assert_eq!(Client::new(first.at).ask("FAILOVER"), "+OK");
    second.ask("CLIENT UNPAUSE");
    until("the replica takes over", || second.info("role") == "master");
    first.catch_up(&mut second);
    assert_eq!(second.ask("GET count"), "2");
}

#[test]
fn a_forced_failover_to_a_dead_replica_leaves_a_master() {
    let mut master = Node::new("");
    force_switch(&mut master, nokv_testkit::reserve_address().port());
    await_state(&mut master, "no-failover");
    assert_eq!(master.ask("INCR count"), ":1");
}

#[test]
fn a_master_whose_request_got_no_reply_takes_no_writes_until_an_abort() {
    let mut master = Node::new("");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    force_switch(&mut master, listener.local_addr().unwrap().port());

    // Each connection ends once the request has arrived. The second one shows that the master has not given
    // up.
    for stream in listener.incoming().take(2) {
        let mut peer = Client::over(stream.unwrap());
        while !peer.reply().ends_with(" FAILOVER]") {
            peer.send_raw(b"+OK\r\n").unwrap();
        }
    }
    assert_eq!(
        [master.info("role"), master.info("master_failover_state")],
        ["slave", "failover-in-progress"]
    );
    assert_eq!([master.ask("FAILOVER ABORT"), master.ask("INCR count")], ["+OK", ":1"]);
}

#[test]
fn failover_to_a_server_that_ignores_the_request_leaves_the_master() {
    let mut master = Node::new("");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    force_switch(&mut master, listener.local_addr().unwrap().port());
    let mut peer = Client::over(listener.accept().unwrap().0);
    while !peer.reply().ends_with(" FAILOVER]") {
        peer.send_raw(b"+OK\r\n").unwrap();
    }
    peer.send_raw(format!("+CONTINUE {}\r\n", master.info("master_replid")).as_bytes()).unwrap();
    await_state(&mut master, "no-failover");
    assert_eq!(master.ask("INCR count"), ":1");
}

#[test]
fn failover_to_an_unrelated_master_keeps_the_data() {
    let (mut master, stranger) = (Node::new(""), Node::new(""));
    master.ask("INCR count");
    force_switch(&mut master, stranger.at.port());
    await_state(&mut master, "no-failover");
    assert_eq!(master.ask("INCR count"), ":2");
}

#[test]
fn failover_waits_for_a_replica_that_reconnects() {
    let (mut first, mut second) = lagging_pair();
    assert_eq!([first.ask("FAILOVER"), first.ask("CLIENT KILL TYPE replica")], ["+OK", ":1"]);
    second.ask("CLIENT UNPAUSE");
    until("the replica takes over", || second.info("role") == "master");
    assert_eq!(second.ask("GET count"), "2");
}

#[test]
fn failover_refuses_what_redis_refuses() {
    let (mut master, mut replica) = lagging_pair();
    for (command, refusal) in [
        ("FAILOVER ABORT", "No failover in progress"),
        ("FAILOVER TIMEOUT 0", "greater than 0"),
        ("FAILOVER FORCE", "requires both"),
        ("FAILOVER TO 127.0.0.1 1", "is not a replica"),
        ("FAILOVER TO 127.0.0.1", "syntax"),
    ] {
        assert!(master.ask(command).contains(refusal), "{command}");
    }
    assert!(Node::new("").ask("FAILOVER").contains("requires connected replicas"));
    assert!(replica.ask("FAILOVER").contains("is a replica"));

    assert_eq!(master.ask("FAILOVER"), "+OK");
    assert!(master.ask("FAILOVER").contains("already in progress"));
    assert!(master.ask(&replica.as_master()).contains("while failing over"));
}

#[test]
fn a_replica_has_priority_zero_until_it_has_a_whole_copy() {
    let mut master = Node::new("");
    master.stop();
    let mut replica = Node::new(&master.as_master());
    assert_eq!(replica.info("slave_priority"), "0");

    master.start("");
    replica.catch_up(&mut master);
    assert_eq!(replica.info("slave_priority"), "100");

    master.stop();
    replica.stop();
    replica.start(&master.as_master());
    assert_eq!(replica.info("slave_priority"), "100");
}
