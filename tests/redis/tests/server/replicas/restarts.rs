//! Which restarts and changes of role continue the stream, and which need a full sync.

use nokv_db::CfId;

use super::node::{Node, pair, until};

#[test]
fn a_rolling_restart_with_a_swap_of_roles_needs_no_full_sync() {
    let (mut first, mut second) = pair("");
    first.stop();
    first.start("");
    assert_eq!(first.ask("INCR count"), ":2");
    second.catch_up(&mut first);
    second.stop();
    assert_eq!(first.ask("INCR count"), ":3");
    second.start(&first.as_master());
    second.catch_up(&mut first);
    assert_eq!([first.info("sync_full"), first.info("sync_partial_ok")], ["0", "2"]);

    first.stop();
    assert_eq!([second.ask("REPLICAOF NO ONE"), second.ask("INCR count")], ["+OK", ":4"]);
    first.start(&second.as_master());
    first.catch_up(&mut second);
    assert_eq!([second.info("sync_full"), first.ask("GET count")], ["0", "4"]);
}

#[test]
fn a_repaired_master_replaces_no_replicas_data_until_the_operator_chooses() {
    for keeps_replica in [true, false] {
        let (mut master, mut replica) = pair("");
        master.stop();
        master.damage_and_repair();
        for _ in 0..2 {
            master.start("");
            replica.stop();
            replica.start(&master.as_master());
            until("the refusal", || replica.is_refused_for_repair());
            assert_eq!([replica.ask("GET count"), master.info("sync_full")], ["1", "0"]);
            master.stop();
        }

        if keeps_replica {
            assert_eq!(replica.ask("REPLICAOF NO ONE"), "+OK");
            master.start(&replica.as_master());
            master.catch_up(&mut replica);
            assert_eq!(master.ask("GET count"), "1");
            assert_eq!(master.ask("REPLICAOF NO ONE"), "+OK");
        } else {
            master.start("");
            let mut empty = Node::new(&master.as_master());
            until("the refusal", || empty.is_refused_for_repair());
            assert_eq!(master.ask("REPLICAOF NO ONE"), "+OK");
        }
        master.crash("");
        assert!(replica.ask(&master.as_master()).starts_with("+OK"));
        replica.catch_up(&mut master);
    }
}

#[test]
fn a_new_repl_timeout_applies_to_the_present_link() {
    let mut master = Node::new("");
    let mut replica = Node::new(&format!("repl-timeout 3600\n{}", master.as_master()));
    replica.catch_up(&mut master);
    // The master pings once an hour.
    assert_eq!(replica.ask("CONFIG SET repl-timeout 1"), "+OK");
    until("the replica reconnects", || master.info("sync_partial_ok") != "0");
}

#[test]
fn a_promoted_replica_applies_nothing_that_it_had_already_received() {
    for _ in 0..8 {
        let (mut master, mut replica) = pair("");
        replica.ask("CLIENT PAUSE 600000 WRITE");
        master.client().pipeline(&"INCR count\n".repeat(5000));
        until("the writes arrive", || {
            replica.info("slave_read_repl_offset") == master.info("master_repl_offset")
        });
        replica.ask("CLIENT UNPAUSE");
        master.ask("INCR count");
        until("the replica applies them", || replica.ask("GET count") != "1");
        let replies = replica.client().pipeline("REPLICAOF NO ONE\nGET count");
        assert_eq!(replica.ask("GET count"), replies[1]);
    }
}

#[test]
fn a_killed_replica_continues_after_a_long_stream_without_writes() {
    let (mut master, mut replica) = pair("repl-backlog-size 512kb");
    master.client().pipeline(&format!("PUBLISH news {}\n", "x".repeat(1000)).repeat(1500));
    replica.catch_up(&mut master);
    let disk = replica.disk.kill_clone();
    replica.stop();
    replica.disk = disk;
    replica.start(&master.as_master());
    replica.catch_up(&mut master);
    assert_eq!(master.info("sync_full"), "1");
}

#[test]
fn an_offline_write_to_a_master_reaches_its_replica() {
    let (mut master, mut replica) = pair("");
    master.stop();
    master.open_db().set(b"count", b"7").unwrap();
    master.start("");
    replica.catch_up(&mut master);
    assert_eq!([replica.ask("GET count"), master.info("sync_partial_err")], ["7", "1"]);
}

#[test]
fn a_replica_whose_expired_key_another_program_dropped_syncs_fully() {
    let (mut master, mut replica) = pair("");
    master.ask("SET session kept EX 1000");
    replica.catch_up(&mut master);
    replica.stop();
    master.ask("PERSIST session");
    let later = nokv_db::ManualClock::new(nokv_redis::internal::now_ms() + 2_000_000);
    let options = nokv_db::Options { clock: Some(std::sync::Arc::new(later)), ..nokv_db::Options::new("db") };
    let db = nokv_testkit::open_db(replica.disk.clone(), options).unwrap();
    db.compact_range(CfId::DEFAULT, None, None).unwrap();
    db.engine().compact_all(&|| false, &|| Ok(())).unwrap();
    db.close().unwrap();
    replica.start(&master.as_master());
    replica.catch_up(&mut master);
    assert_eq!([replica.ask("GET session"), master.info("sync_full")], ["kept", "2"]);
}

#[test]
fn a_start_deletes_the_temporary_files_of_a_crash_and_no_others() {
    let mut node = Node::new("");
    node.stop();
    for name in ["replica.rdb.tmp", "replica-1.rdb.tmp", "replica.rdb"] {
        std::fs::write(node.dir.path().join(name), "REDIS").unwrap();
    }
    std::fs::create_dir_all(node.dir.path().join("replica-2.backlog.tmp/below")).unwrap();
    node.start("");
    node.ask("PING");
    assert_eq!(node.files(), ["replica.rdb"]);
}

#[test]
fn a_former_master_that_is_demoted_after_its_start_continues_unless_it_has_written() {
    for (command, full_syncs) in [("PUBLISH __sentinel__:hello x", "0"), ("INCRBY count 5", "1")] {
        let (mut first, mut second) = pair("");
        first.stop();
        second.ask("REPLICAOF NO ONE");
        second.ask("INCR count");
        first.start("");
        first.ask(command);
        first.ask(&second.as_master());
        first.catch_up(&mut second);
        assert_eq!([second.info("sync_full"), first.ask("GET count")], [full_syncs, "2"]);
    }
}

#[test]
fn the_local_writes_of_a_promoted_replica_reach_its_former_master() {
    let (mut first, mut second) = pair("");
    second.client().pipeline("CONFIG SET replica-read-only no\nINCR count\nREPLICAOF NO ONE");
    first.ask(&second.as_master());
    first.catch_up(&mut second);
    assert_eq!(first.ask("GET count"), "2");
}

#[test]
fn a_full_sync_includes_keys_that_have_expired_but_are_not_deleted() {
    let (mut master, mut old) = pair("");
    master.client().pipeline("MULTI\nSET session 5 PX 1\nCLIENT PAUSE 600000 WRITE\nEXEC");
    until("the key expires", || master.ask("GET session") == "nil");
    let mut new = Node::new(&master.as_master());
    new.catch_up(&mut master);
    old.catch_up(&mut master);
    assert_eq!([new.ask("REPLICAOF NO ONE"), new.ask("INCR session")], ["+OK", ":1"]);
    old.ask(&new.as_master());
    old.catch_up(&mut new);
    assert_eq!(old.ask("GET session"), "1");
}

/// Stops a master whose replica lacks 1,000 writes, and returns its number of full syncs once both are back.
fn stop_ahead_of_replica(meanwhile: impl FnOnce(&std::path::Path)) -> String {
    let (mut master, mut replica) = pair("");
    replica.stop();
    master.client().pipeline(&"INCR count\n".repeat(1000));
    master.stop();
    meanwhile(&master.dir.path().join("replica.backlog"));

    master.start("");
    replica.start(&master.as_master());
    replica.catch_up(&mut master);
    assert_eq!(replica.ask("GET count"), "1001");
    assert!(master.files().is_empty());
    master.info("sync_full")
}

#[test]
fn a_clean_stop_keeps_the_backlog_that_a_replica_needs() {
    assert_eq!(stop_ahead_of_replica(|_| {}), "0");
}

#[test]
fn a_kept_backlog_that_is_damaged_causes_a_full_sync() {
    let damages: [fn(&mut Vec<u8>); 4] =
        [|file| file[5000] ^= 1, |file| file[40] ^= 1, |file| file.truncate(5000), Vec::clear];
    for damage in damages {
        let full_syncs = stop_ahead_of_replica(|path| {
            let mut file = std::fs::read(path).unwrap();
            damage(&mut file);
            std::fs::write(path, file).unwrap();
        });
        assert_eq!(full_syncs, "1");
    }
}

#[test]
fn a_replica_knows_after_a_restart_whether_it_has_local_writes() {
    for (command, count, full_syncs) in [("INCR count", "2", "1"), ("GET count", "1", "0")] {
        let (mut first, mut second) = pair("");
        second.client().pipeline(&format!("CONFIG SET replica-read-only no\n{command}"));
        second.stop();
        second.start(&first.as_master());
        second.catch_up(&mut first);

        second.ask("REPLICAOF NO ONE");
        first.ask(&second.as_master());
        first.catch_up(&mut second);
        assert_eq!([first.ask("GET count"), second.info("sync_full")], [count, full_syncs]);
    }
}

#[test]
fn a_clean_stop_keeps_no_backlog_from_before_an_erasure() {
    let (mut master, mut replica) = pair("");
    replica.stop();
    master.client().pipeline("SET secret x\nDEL secret\nBGREWRITEAOF");
    until("the erasure ends", || master.info("aof_rewrites") == "1");
    master.stop();
    assert!(master.files().is_empty());
}
