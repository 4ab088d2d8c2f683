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
fn a_master_whose_request_got_no_reply_takes_no_writes_until_it_is_forced() {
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
    assert_eq!([master.ask("REPLICAOF NO ONE"), master.ask("INCR count")], ["+OK", ":1"]);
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
fn a_clean_stop_finishes_the_switch_and_both_restart_in_their_new_roles() {
    for is_signalled in [false, true] {
        let (mut first, mut second) = lagging_pair();
        assert_eq!([first.ask("CONFIG SET shutdown-timeout 600"), first.ask("FAILOVER")], ["+OK", "+OK"]);
        let mut operator = Client::new(first.at);
        if is_signalled {
            first.signal();
        } else {
            operator.send("SHUTDOWN");
            until("the shutdown begins", || first.ask("CLIENT LIST").contains("cmd=shutdown"));
        }
        second.ask("CLIENT UNPAUSE");
        first.await_end();
        assert!(operator.read().is_err());
        assert_eq!(second.ask("INCR count"), ":3");

        first.start("");
        first.catch_up(&mut second);
        assert_eq!([first.ask("GET count"), second.info("sync_full")], ["3", "0"]);
        second.stop();
        second.start(&first.as_master());
        assert_eq!(second.ask("INCR count"), ":4");
    }
}

#[test]
fn a_later_change_of_the_role_survives_a_restart_too() {
    let (mut first, mut second) = pair("");
    assert_eq!(first.ask("FAILOVER"), "+OK");
    await_state(&mut first, "no-failover");
    assert_eq!([first.ask("REPLICAOF NO ONE"), second.ask(&first.as_master())], ["+OK", "+OK"]);
    first.crash("");
    assert_eq!([first.info("role"), format!("{:?}", first.files())], ["master", "[]"]);
}

#[test]
fn paused_writes_do_not_become_local_writes() {
    let (mut first, mut second) = lagging_pair();
    assert_eq!(first.ask("CONFIG SET replica-read-only no"), "+OK");
    let mut transaction = Client::new(first.at);
    transaction.pipeline("MULTI\nINCR count");
    assert_eq!(first.ask("FAILOVER"), "+OK");
    let writes = ["INCR count\nINCR count", "EVAL \"return redis.call('INCR', 'count')\" 0"];
    let mut writers = writes.map(|write| {
        let mut writer = Client::new(first.at);
        writer.send(&format!("PING\n{write}"));
        writer.reply();
        writer
    });

    second.ask("CLIENT UNPAUSE");
    for reply in [writers[0].reply(), writers[0].reply(), writers[1].reply(), transaction.ask("EXEC")] {
        assert!(reply.contains("READONLY"), "{reply}");
    }
    assert_eq!([first.ask("GET count"), first.ask("SET local 1")], ["2", "+OK"]);
}

/// Redis answers `REPLCONF GETACK` with the offset before that command.
#[test]
fn a_replica_that_acknowledges_as_redis_does_is_asked_without_a_further_acknowledgement() {
    let (mut master, _replica) = pair("");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let mut offset: u64 = master.info("master_repl_offset").parse().unwrap();
    let mut link = Client::new(master.at);
    link.ask(&format!("REPLCONF listening-port {port}"));
    link.ask(&format!("PSYNC {} {}", master.info("master_replid"), offset + 1));

    assert_eq!(master.ask(&format!("FAILOVER TO 127.0.0.1 {port}")), "+OK");
    for _ in 0..2 {
        assert_eq!(link.reply(), "[REPLCONF GETACK *]");
        assert_eq!(master.info("master_failover_state"), "waiting-for-sync");
        link.send(&format!("REPLCONF ACK {offset}"));
        offset += b"*3\r\n$8\r\nREPLCONF\r\n$6\r\nGETACK\r\n$1\r\n*\r\n".len() as u64;
    }
    await_state(&mut master, "failover-in-progress");
    assert_eq!(master.info("master_repl_offset"), offset.to_string());
}

#[test]
fn an_error_of_a_server_that_has_taken_over_does_not_end_the_switch() {
    let mut master = Node::new("");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    force_switch(&mut master, listener.local_addr().unwrap().port());
    let mut peer = Client::over(listener.accept().unwrap().0);
    while !peer.reply().ends_with(" FAILOVER]") {
        peer.send_raw(b"+OK\r\n").unwrap();
    }
    peer.send_raw(b"-ERR the dump cannot be written\r\n$11\r\nrole:master\r\n").unwrap();
    until("the link fails", || master.info("nokv_master_link_error").contains("unknown whether"));
    assert_eq!(master.info("role"), "slave");
}

#[test]
fn counting_leaves_master_and_replica_equal() {
    let (mut first, mut second) = pair("");
    assert_eq!([first.ask("PFADD a x"), first.ask("PFADD b x"), first.ask("WAIT 1 0")], [":1", ":1", ":1"]);
    assert_eq!([first.ask("PFCOUNT a"), second.ask("PFCOUNT b")], [":1", ":1"]);
    assert_eq!(first.ask("FAILOVER"), "+OK");
    await_state(&mut first, "no-failover");
    assert_eq!([second.ask("MGET a b"), second.info("sync_full")], [first.ask("MGET a b"), "0".to_owned()]);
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
