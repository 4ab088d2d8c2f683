//! Writers wait for a stalled store, and readers do not.

use nokv_db::Options;
use nokv_db::core::engine::Stall;
use nokv_db::internal::WritePace;
use nokv_vfs_mem::Op;

use super::harness::Server;
use super::repeat;

fn with_small_memtables(conf: &str) -> Server {
    let options = Options {
        mem_table_bytes: 256 << 10,
        sealed_mem_tables_max: 1,
        wal_segment_bytes: 4 << 20,
        ..Options::new("db")
    };
    Server::start_with(conf, options)
}

#[test]
fn a_write_stall_parks_every_kind_of_writer_and_no_reader() {
    let server = with_small_memtables("enable-debug-command yes");
    server.store(&["SET hot 0", "DEBUG SET-ACTIVE-EXPIRE 0", "SET gone x PX 1"]);

    // A probe of the disk also stops writers, but only for a moment. Its file must exist before creations are
    // held, so that the stall that lasts is the flush's.
    let filler = format!("SET filler {}", "x".repeat(3000));
    server.store_cold(&[filler.as_str(); 200]);
    server.close(&[Op::Create]);
    while server.db.engine().stall() != Stall::Stop {
        server.store(&[&filler]);
    }
    assert_eq!(server.db.write_pace(), WritePace::Stopped);

    let writes = [
        "INCR hot",
        "INCR hot\r\nINCR hot",
        "XADD stream * a b",
        "EVAL \"return redis.call('INCR', 'hot')\" 0",
    ];
    let mut writers = writes.map(|command| server.pending(command));
    server.store(&["DEBUG SET-ACTIVE-EXPIRE 1", "WATCH gone", "GET gone", "INFO", "DBSIZE"]);
    assert_eq!(server.ask("GET hot"), "0");
    server.release();
    assert!(writers.iter_mut().all(|writer| !writer.reply().starts_with('-')));
    server.until("GET hot", "4");
}

#[test]
fn a_stalled_replica_serves_reads_and_then_catches_up() {
    let master = Server::start("");
    master.store(&["SET hot 0"]);
    let replica = with_small_memtables(&format!("replicaof 127.0.0.1 {}", master.at.port()));
    replica.until("INFO replication", "master_link_status:up");
    replica.close(&[Op::Create]);
    (0..300).for_each(|n| master.store(&[&format!("SET {n} {}", "x".repeat(3000))]));
    while replica.db.write_pace() != WritePace::Stopped {
        assert_eq!(replica.ask("GET hot"), "0");
    }
    assert_eq!(replica.ask("GET hot"), "0");
    replica.release();
    master.assert_equals_replica(&replica);
}

#[test]
fn a_cold_pipeline_is_answered_in_order_and_sees_its_own_writes() {
    let server = Server::start("");
    server.store_cold(&[&repeat(100, "redis.call('SET', 'k' .. i, i)")]);
    let requests: String = (1..=100)
        .map(|n| format!("k{n}"))
        .map(|key| format!("*2\r\n$4\r\nINCR\r\n${}\r\n{key}\r\n", key.len()).repeat(2))
        .collect();
    let mut client = server.hold(&format!("{requests}PING"));
    server.open();
    for n in 1..=100 {
        assert_eq!([client.reply(), client.reply()], [n + 1, n + 2].map(|value| value.to_string()));
    }
}

#[test]
fn a_large_write_holds_no_snapshot_while_its_commit_waits() {
    let server = Server::start("");
    server.close(&[Op::Create]);
    let mut writer = server.client();
    writer.send("EVAL \"return redis.call('SET', 'k', string.rep('v', 2000000))\" 0");
    server.until_held(1);
    assert_eq!(server.db.stats().engine.pins.snapshots, 0);
    server.release();
    assert_eq!(writer.reply(), "OK");
}

#[test]
fn eviction_of_cold_keys_parks_the_writer_and_reads_on_a_worker() {
    for policy in ["allkeys-lru", "allkeys-lfu", "allkeys-random", "volatile-lru", "volatile-ttl"]
        .into_iter()
        .take(nokv_testkit::sampled(1, 5))
    {
        let server = Server::start(&format!("maxmemory 200000\nmaxmemory-policy {policy}"));
        let hash = "redis.call('HSET', 'k' .. i, 'a', string.rep('a', 900), 'b', i) redis.call('EXPIRE', 'k' .. i, 9000)";
        server.store_cold(&[&repeat(180, hash)]);
        let replica = server.replica();
        server.store(&["SET last-write 0", "SET new 0", "DEL last-write"]);
        server.close(&[Op::Read]);
        server.store(&["CONFIG SET maxmemory 100000"]);
        let mut writer = server.pending("SET new 1");
        server.open();
        assert_eq!(writer.reply(), "OK", "{policy}");
        while server.ask("DBSIZE").parse::<u32>().expect("a count") > 105 {
            std::thread::yield_now();
        }
        server.store(&["CONFIG SET maxmemory 0"]);
        assert!(server.contents().len() > 85, "{policy}");
        server.assert_equals_replica(&replica);
    }
}

#[test]
fn a_write_is_refused_once_the_last_cold_volatile_key_is_evicted() {
    let server = Server::start("maxmemory 1mb\nmaxmemory-policy volatile-lru");
    server.store_cold(&["SETRANGE kept 2000 x", "SET volatile x EX 9000"]);
    server.store(&["CONFIG SET maxmemory 1000"]);
    server.until("DBSIZE", "1");
    (0..3).for_each(|_| assert!(server.ask("SET new 1").starts_with("-OOM")));
}

#[test]
fn save_is_answered_after_its_client_has_closed_the_sending_side() {
    let server = Server::start("");
    let mut client = server.client();
    client.send("SAVE");
    client.stream().shutdown(std::net::Shutdown::Write).expect("a shutdown");
    assert_eq!(client.reply(), "OK");
}
