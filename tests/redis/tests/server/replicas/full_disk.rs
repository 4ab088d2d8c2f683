//! A replica whose disk is smaller than its master's.

use nokv_testkit::Rng;

use super::node::{Node, pair, until};

fn pair_with_full_replica() -> (Node, Node) {
    let (mut master, mut replica) = pair("");
    replica.disk.set_capacity(replica.disk.used() + (16 << 20));
    let mut rng = Rng::new(1);
    for n in 0..400 {
        let client = master.client();
        client.push(&[b"SET".to_vec(), format!("large{n}").into_bytes(), rng.bytes(50_000)]);
        client.flush().unwrap();
        assert_eq!(client.reply(), "+OK");
    }
    until("the replica says why it is behind", || replica.info("nokv_master_link_error").contains("space"));
    assert_eq!(replica.ask("GET count"), "1");
    (master, replica)
}

#[test]
fn a_full_replica_continues_the_stream_once_it_has_space() {
    let (mut master, mut replica) = pair_with_full_replica();
    replica.disk.set_capacity(u64::MAX);
    replica.catch_up(&mut master);
    assert_eq!([replica.ask("DBSIZE"), master.info("sync_full")], [":401", "1"]);
}

#[test]
fn a_full_replica_catches_up_once_its_master_has_shrunk() {
    let (mut master, mut replica) = pair_with_full_replica();
    master.client().pipeline("FLUSHALL\nSET count 7");
    replica.catch_up(&mut master);
    assert_eq!([replica.ask("DBSIZE"), replica.ask("GET count")], [":1", "7"]);
}

#[test]
fn a_master_with_a_full_disk_counts_without_a_write() {
    let mut master = Node::new("");
    assert_eq!(master.ask("PFADD visitors a b"), ":1");
    master.disk.set_capacity(master.disk.used());
    // Bit 120 says that no count is cached.
    assert_eq!([master.ask("PFCOUNT visitors"), master.ask("GETBIT visitors 120")], [":2", ":1"]);
    master.disk.set_capacity(u64::MAX);
}
