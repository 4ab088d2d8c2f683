//! Changes of a master's data that its commands alone do not reproduce on a replica.

use std::time::Duration;

use nokv_db::Expiry;
use nokv_testkit::resp::Reply;

use super::node::{Node, pair, until};

#[test]
fn a_key_that_expires_by_a_tools_ttl_is_gone_for_the_next_write_on_both() {
    let mut master = Node::new("");
    master.stop();
    let db = master.open_db();
    db.set_with_ttl(b"session", b"5", Expiry::In(Duration::from_secs(2))).unwrap();
    db.close().unwrap();
    master.start("");
    let mut replica = Node::new(&master.as_master());
    replica.catch_up(&mut master);

    until("the key expires", || master.ask("GET session") == "nil");
    let offset = master.info("master_repl_offset");
    assert_eq!([master.ask("LPOP missing"), master.info("master_repl_offset")], ["nil", &offset]);
    assert_eq!(master.ask("INCR session"), ":1");
    replica.catch_up(&mut master);
    assert_eq!([replica.ask("GET session"), replica.ask("TTL session")], ["1", ":-1"]);
}

#[test]
fn a_released_entry_that_was_deleted_stays_pending_on_both() {
    let (mut master, mut replica) = pair("");
    master
        .client()
        .pipeline("XADD s 1-1 a b\nXGROUP CREATE s g 0\nXREADGROUP GROUP g c STREAMS s >\nXDEL s 1-1");
    assert_eq!(master.ask("XNACK s g FAIL IDS 1 1-1"), ":1");
    replica.catch_up(&mut master);
    assert!(master.ask("XPENDING s g").contains("1-1"));
    assert_eq!(replica.ask("XPENDING s g"), master.ask("XPENDING s g"));
}

#[test]
fn a_restored_hash_with_field_expiry_is_equal_on_both() {
    let (mut master, mut replica) = pair("");
    master.client().pipeline("HSET h a 1 b 2\nHPEXPIREAT h 99999999999999 FIELDS 1 a\nHSET copy old 0");
    let Ok(Reply::Bulk(payload)) = master.client().call("DUMP h") else { panic!("no payload") };
    let client = master.client();
    client.push(&[&b"RESTORE"[..], b"copy", b"9999999", &payload, b"REPLACE"].map(<[u8]>::to_vec));
    client.flush().unwrap();
    assert_eq!(client.reply(), "+OK");

    replica.catch_up(&mut master);
    let reads = "HGETALL copy\nHPEXPIRETIME copy FIELDS 2 a b\nPEXPIRETIME copy";
    assert_eq!(replica.client().pipeline(reads), master.client().pipeline(reads));
    assert_eq!(replica.ask("HLEN copy"), ":2");
}
