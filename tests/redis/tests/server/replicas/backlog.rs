//! Replicas that are further behind than memory holds, and dumps that they do not read.

use std::io::Read;

use nokv_testkit::resp::Client;

use super::node::{Node, pair, until};

/// Adds 30 MB to the stream, in `keys` values, and 600 to `count`.
fn write_much(master: &mut Node, keys: usize) {
    let value = "v".repeat(50_000);
    for n in 0..600 {
        let client = master.client();
        client.push(&[
            b"SET".to_vec(),
            format!("large{}", n % keys).into_bytes(),
            value.clone().into_bytes(),
        ]);
        client.flush().unwrap();
        assert_eq!(client.reply(), "+OK");
        assert!(client.ask("INCR count").starts_with(':'));
    }
}

/// Returns the master's number of full syncs once the replica is back.
fn miss_much(conf: &str, meanwhile: impl FnOnce(&mut Node)) -> String {
    let (mut master, mut replica) = pair(conf);
    // The database is in memory here. On a real server it is in this directory too.
    std::fs::write(master.dir.path().join("CURRENT"), "").unwrap();
    replica.stop();
    until("the master notices", || master.info("connected_slaves") == "0");
    write_much(&mut master, 1);
    meanwhile(&mut master);
    replica.start(&master.as_master());
    replica.catch_up(&mut master);
    assert_eq!(replica.ask("GET count"), "601");
    until("the replica acknowledges all", || {
        master.info("slave0").contains(&format!("offset={},", master.info("master_repl_offset")))
    });
    let full_syncs = master.info("sync_full");
    master.stop();
    assert!(master.files().is_empty() && replica.files().is_empty());
    full_syncs
}

fn await_files(master: &mut Node) {
    until("the backlog is on the disk", || master.files().len() == 1);
}

#[test]
fn an_absent_replica_continues_from_the_disk() {
    assert_eq!(miss_much("", await_files), "1");
}

#[test]
fn configured_backlog_size_is_enforced() {
    assert_eq!(miss_much("repl-backlog-size 20mb", await_files), "2");
    assert_eq!(miss_much("repl-backlog-size 40mb", await_files), "1");
}

#[test]
fn an_erasure_deletes_the_backlog_on_disk() {
    let erase = |master: &mut Node| {
        await_files(master);
        master.ask("BGREWRITEAOF");
        until("the erasure ends", || master.info("aof_rewrites") == "1");
        assert!(master.files().is_empty());
    };
    assert_eq!(miss_much("", erase), "2");
}

#[test]
fn disk_backlog_is_deleted_when_space_is_low() {
    let fill = |master: &mut Node| {
        await_files(master);
        master.disk.set_capacity(master.disk.used());
        until("the backlog is deleted", || master.files().is_empty());
        master.disk.set_capacity(u64::MAX);
    };
    assert_eq!(miss_much("", fill), "2");
}

#[test]
fn a_damaged_backlog_causes_a_full_sync() {
    let damage = |master: &mut Node| {
        await_files(master);
        let dir = master.dir.path().join(&master.files()[0]).join("log");
        let segments = || {
            let paths = std::fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path());
            Vec::from_iter(paths.filter(|path| path.extension().is_some_and(|it| it == "wal")))
        };
        until("the first segment is full", || dir.exists() && segments().len() > 1);
        let first = segments().into_iter().min().unwrap();
        let mut bytes = std::fs::read(&first).unwrap();
        bytes[500_000] ^= 1;
        std::fs::write(first, bytes).unwrap();
    };
    assert_eq!(miss_much("", damage), "2");
}

/// Asks for a full sync, and returns the connection and the mark at the end of its dump.
fn request_dump(master: &Node) -> (Client, String) {
    let mut link = Client::new(master.at);
    assert_eq!(link.ask("REPLCONF listening-port 1 capa eof"), "+OK");
    assert!(link.ask("PSYNC ? -1").starts_with("+FULLRESYNC"));
    let header = std::iter::repeat_with(|| link.line()).find(|line| !line.is_empty()).unwrap();
    (link, header.strip_prefix("$EOF:").unwrap().to_owned())
}

#[test]
fn a_replica_counts_and_gets_the_stream_only_after_it_has_loaded_its_dump() {
    let mut master = Node::new("");
    let (mut link, mark) = request_dump(&master);
    master.ask("INCR count");
    master.ask("CONFIG SET min-replicas-to-write 1");
    let mut dump = Vec::new();
    while !dump.ends_with(mark.as_bytes()) {
        assert_eq!(link.input().take(1).read_to_end(&mut dump).unwrap(), 1);
    }
    assert!(master.info("slave0").contains("state=send_bulk"));
    assert!(master.ask("INCR count").starts_with("-NOREPLICAS") && link.is_silent());
    link.send("REPLCONF ACK 0");
    assert_eq!([link.reply(), link.reply()], ["[SELECT 0]", "[INCR count]"]);
    assert_eq!(master.ask("INCR count"), ":2");
}

#[test]
fn a_replica_that_stops_reading_its_dump_is_dropped() {
    let mut master = Node::new("");
    write_much(&mut master, 600);
    let _link = request_dump(&master);
    assert!(master.files().is_empty());
    master.ask("CONFIG SET repl-timeout 1");
    until("the master drops it", || master.info("connected_slaves") == "0");
}

#[test]
fn only_a_chosen_output_limit_drops_a_replica_that_is_behind() {
    let mut master = Node::new("");
    let _link = request_dump(&master);
    write_much(&mut master, 1);
    assert_eq!(master.info("connected_slaves"), "1");
    assert_eq!(master.ask("CONFIG SET client-output-buffer-limit \"replica 20mb 0 0\""), "+OK");
    until("the master drops it", || master.info("connected_slaves") == "0");
}
