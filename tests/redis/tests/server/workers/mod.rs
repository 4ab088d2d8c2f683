//! The worker route of the embedded server. A test holds a worker at a disk read, and acts beside it.

use nokv_vfs_mem::Op;

use self::harness::Server;

mod backpressure;
mod bursts;
mod cold;
mod differential;
mod disk_waits;
mod harness;
mod io_threads;
mod leases;
mod scripts;

/// A server whose key `cold` is on disk, and whose key `hot` is in memory.
fn server(conf: &str) -> Server {
    let server = Server::start(conf);
    server.store_cold(&["SET cold c"]);
    server.store(&["SET hot 0"]);
    server
}

/// A script that runs `body` for each `i` up to `count`.
fn repeat(count: usize, body: &str) -> String {
    format!("EVAL \"for i = 1, {count} do {body} end\" 0")
}

#[test]
fn other_clients_are_served_while_a_read_waits_for_the_disk() {
    let server = server("");
    let mut slow = server.hold("GET cold\r\nGET hot");
    assert_eq!(server.ask("PING"), "PONG");
    assert_eq!(server.ask("INCR hot"), "1");
    assert_eq!(server.ask("EVAL \"return redis.call('INCR', 'hot')\" 0"), "2");
    let mut usage = server.pending("MEMORY USAGE cold");
    server.open();
    assert_eq!([slow.reply(), slow.reply()], ["c", "2"]);
    assert!(usage.reply().parse::<u64>().is_ok());
}

#[test]
fn cold_reads_overlap() {
    let server = Server::start("");
    server.store_cold(&[&repeat(8, "redis.call('SET', 'k' .. i, i)")]);
    assert_eq!(server.ask("GET k1"), "1");
    server.close(&[Op::Read]);
    let clients: Vec<_> = (1..=8).map(|n| server.pending(&format!("GET k{n}"))).collect();
    server.until_held(8);
    server.open();
    (1..).zip(clients).for_each(|(n, mut client)| assert_eq!(client.reply(), n.to_string()));
}

const APPEND_SLOWLY: &str = "EVAL \"local old = redis.call('GET', 'hot'); redis.call('GET', 'cold'); \
                             return redis.call('SET', 'hot', old .. 's')\"";

#[test]
fn writers_queue_behind_a_slow_unit_and_readers_do_not() {
    let server = server("");
    let mut slow = server.hold(&format!("{APPEND_SLOWLY} 1 hot"));
    let mut writers = ["APPEND hot a", "APPEND hot b"].map(|command| server.pending(command));
    assert_eq!(server.ask("GET hot"), "0");
    server.open();
    assert_eq!([slow.reply(), writers[0].reply(), writers[1].reply()], ["OK", "3", "4"]);
    assert_eq!(server.ask("GET hot"), "0sab");
}

#[test]
fn a_slow_unit_owns_an_undeclared_key_after_one_conflict() {
    let server = server("");
    let reads = server.reads_of("GET cold");
    let mut slow = server.hold(&format!("{APPEND_SLOWLY} 0"));
    assert_eq!(server.ask("APPEND hot a"), "2");
    server.pass(reads);
    let mut writer = server.pending("APPEND hot b");
    server.open();
    assert_eq!([slow.reply(), writer.reply()], ["OK", "4"]);
    assert_eq!(server.ask("GET hot"), "0asb");
}

/// An inline read does not wait for the owner of its key. So a read that waits has left the connection
/// thread.
#[test]
fn large_commands_leave_the_connection_thread() {
    let server = server("");
    server.store(&[
        "SETRANGE text 2000 x",
        &format!("SADD set x {}", "a".repeat(3000)),
        "SADD few a b",
        "PFADD hll a",
        "EVAL \"redis.call('JSON.SET', 'json', '$', '[' .. string.rep('1,', 99999) .. '1]')\" 0",
    ]);
    let mut owner = server.hold("EVAL \"return redis.call('GET', 'cold')\" 5 text set few hll json");
    assert_eq!(server.ask("STRLEN text"), "2001");
    let mut clients = [
        "LCS text text LEN",
        "SRANDMEMBER few -50000",
        &format!("PFCOUNT{}", " hll".repeat(200)),
        "JSON.ARRLEN json",
        &format!("SSCAN set 0 MATCH *{}b", "a?".repeat(500)),
        "EVAL \"for i = 1, 2000 do redis.call('PING') end\" 1 text",
    ]
    .map(|command| server.pending(command));
    server.open();
    assert_eq!(owner.reply(), "c");
    let [lcs, members, count, len, scan, script] = clients.each_mut().map(|client| client.reply());
    assert_eq!([lcs, count, len, scan, script], ["2001", "1", "100000", "0 ", "nil"]);
    assert_eq!(members.split(' ').count(), 50_000);
}

#[test]
fn a_script_of_150_calls_stays_inline_and_one_that_ran_out_of_steps_starts_on_a_worker() {
    let server = server("");
    let script =
        |calls: usize| format!("EVAL \"for i = 1, ARGV[1] do redis.call('GET', 'hot') end\" 1 hot {calls}");
    let mut owner = server.hold("EVAL \"return redis.call('GET', 'cold')\" 1 hot");
    assert_eq!(server.ask(&script(150)), "nil");
    let mut waiting = [1500, 1].map(|calls| server.pending(&script(calls)));
    assert_eq!(server.ask(&script(1)), "nil");
    server.open();
    assert_eq!([owner.reply(), waiting[0].reply(), waiting[1].reply()], ["c", "nil", "nil"]);
}

/// A server on which it takes a disk read to see that `gone` does not exist.
fn server_with_deleted_key() -> Server {
    let server = Server::start("");
    server.store_cold(&["SET gone 1"]);
    server.store_cold(&["DEL gone"]);
    server.store(&["SET queue 1", "DEL queue"]);
    server
}

#[test]
fn a_push_during_a_cold_blocking_pop_wakes_it() {
    let server = server_with_deleted_key();
    let mut waiter = server.hold("BLPOP queue gone 0");
    let mut pusher = server.pending("RPUSH queue job");
    server.open();
    assert_eq!([pusher.reply(), waiter.reply()], ["1", "queue job"]);
}

#[test]
fn a_swap_that_overtakes_a_cold_blocking_pop_wakes_it() {
    let server = server_with_deleted_key();
    server.store(&["SELECT 1", "RPUSH queue job"]);
    let mut waiter = server.hold("BLPOP queue gone 0");
    assert_eq!(server.ask("SWAPDB 0 1"), "OK");
    server.open();
    assert_eq!(waiter.reply(), "queue job");
}

#[test]
fn a_woken_client_that_needs_the_disk_keeps_its_element() {
    let server = Server::start("");
    server.store_cold(&["RPUSH done old"]);
    server.store(&["RPUSH queue x", "DEL queue"]);
    let mut waiter = server.pending("BLMOVE queue done LEFT RIGHT 0");
    server.until("INFO clients", "blocked_clients:1");
    let mut pusher = server.hold("RPUSH queue job\r\nLPOP queue");
    server.open();
    assert_eq!([pusher.reply(), pusher.reply(), waiter.reply()], ["1", "nil", "job"]);
    assert_eq!(server.ask("LRANGE done 0 -1"), "old job");
}

#[test]
fn a_woken_client_that_is_killed_takes_nothing() {
    let server = Server::start("");
    server.store_cold(&["RPUSH done old"]);
    server.store(&["RPUSH queue x", "DEL queue"]);
    let mut waiter = server.client();
    let id = waiter.ask("CLIENT ID");
    waiter.send("BLMOVE queue done LEFT RIGHT 0");
    server.until("INFO clients", "blocked_clients:1");
    server.hold("RPUSH queue job");
    assert_eq!(server.ask(&format!("CLIENT KILL ID {id}")), "1");
    server.open();
    assert_eq!(server.ask("LPOP queue"), "job");
}

#[test]
fn reads_and_writes_on_workers_invalidate_cached_keys() {
    let server = server("");
    let mut cache = server.client();
    cache.ask("HELLO 3");
    assert_eq!([cache.ask("CLIENT TRACKING ON"), cache.ask("GET cold")], ["OK", "c"]);
    assert_eq!(server.ask("APPEND cold d"), "2");
    assert_eq!(cache.reply(), "invalidate cold");

    // The reply must not be older than an invalidation that was sent before it.
    server.store_cold(&[]);
    server.hold_on(&mut cache, "GET cold");
    assert_eq!(server.ask("FLUSHALL"), "OK");
    server.open();
    assert_eq!([cache.reply(), cache.reply()], ["invalidate nil", "nil"]);
}

#[test]
fn watch_sees_the_commit_of_a_worker_and_a_flush_beside_one() {
    let server = server("");
    let mut client = server.client();
    assert_eq!(client.ask("WATCH cold"), "OK");
    assert_eq!(server.ask("APPEND cold d"), "2");
    assert_eq!(["MULTI", "INCR hot", "EXEC"].map(|command| client.ask(command)), ["OK", "QUEUED", "nil"]);

    server.store_cold(&[]);
    server.store(&["SET hot 0"]);
    for command in ["WATCH hot", "MULTI", "GET cold", "SET hot 1"] {
        client.ask(command);
    }
    server.hold_on(&mut client, "EXEC");
    assert_eq!(server.ask("FLUSHALL"), "OK");
    server.open();
    assert_eq!([client.reply(), client.ask("DBSIZE")], ["nil", "0"]);
}

#[test]
fn a_write_beside_a_flush_does_not_bring_old_data_back() {
    let server = server("");
    let mut writer = server.hold("APPEND cold d");
    assert_eq!(server.ask("FLUSHALL"), "OK");
    server.open();
    assert_eq!(writer.reply(), "1");
    assert_eq!(server.contents(), ["0 GET cold -1 d"]);
}

#[test]
fn a_write_beside_a_swap_goes_to_the_database_that_the_replica_sees() {
    let server = server("");
    let replica = server.replica();
    let mut writer = server.hold("APPEND cold d");
    assert_eq!(server.ask("SWAPDB 0 1"), "OK");
    server.open();
    assert_eq!(writer.reply(), "1");
    assert_eq!(server.contents(), ["0 GET cold -1 d", "1 GET cold -1 c", "1 GET hot -1 0"]);
    server.assert_equals_replica(&replica);
}

#[test]
fn a_replica_that_attaches_beside_a_worker_gets_its_write() {
    let server = server("");
    let mut writer = server.hold("APPEND cold d");
    let replica = server.new_replica();
    server.until("INFO replication", "repl_backlog_active:1");
    server.release();
    assert_eq!(writer.reply(), "2");
    server.assert_equals_replica(&replica);
}

#[test]
fn counts_expiry_and_replicas_are_exact_after_large_commits() {
    let server = server("");
    let replica = server.replica();
    // These commit on a worker. The list is rebuilt ahead of its commit.
    server.store(&[
        &repeat(1500, "redis.call('SET', 'short' .. i, i, 'PX', 1)"),
        &repeat(3000, "redis.call('SADD', 'set', i)"),
        &repeat(3000, "redis.call('RPUSH', 'list', i .. string.rep('x', 1500))"),
    ]);
    server.until("INFO stats", "expired_keys:1500\r");
    server.store_cold(&["SUNIONSTORE copy set", "PEXPIRE copy 100000000"]);
    server.store(&["SPOP set 2000", "RENAME cold renamed", "LSET list 7 new", "LPOP list 5"]);
    assert_eq!([server.ask("DBSIZE"), server.ask("LINDEX list 2")], ["5", "new"]);
    server.assert_equals_replica(&replica);
}

#[test]
fn cold_keys_expire_on_a_worker() {
    let server = server("notify-keyspace-events Ex\nenable-debug-command local");
    server.store_cold(&["DEBUG SET-ACTIVE-EXPIRE 0", "SET short 1 PX 1"]);
    server.store(&["SET hot 0"]);
    let mut events = server.client();
    events.ask("SUBSCRIBE __keyevent@0__:expired");
    server.hold("DEBUG SET-ACTIVE-EXPIRE 1");
    assert_eq!(server.ask("INCR hot"), "1");
    server.open();
    assert_eq!(events.reply(), "message __keyevent@0__:expired short");
    assert_eq!(server.ask("DBSIZE"), "2");
}

#[test]
fn reads_go_on_during_a_commit_on_a_worker_and_counts_wait_for_it() {
    let server = server("");
    let replica = server.replica();
    server.close(&[Op::Create, Op::Write, Op::Allocate, Op::SetLen, Op::Map]);
    // The first large value creates the value log.
    let mut large = server.pending(
        r#"EVAL "redis.call('SET', 'large', string.rep('x', 2000001)) return redis.call('STRLEN', 'large')" 0"#,
    );
    server.until_held(1);
    assert_eq!([server.ask("GET hot"), server.ask("GET cold")], ["0", "c"]);
    let mut waiting = ["DBSIZE", "INCR hot"].map(|command| server.pending(command));
    server.open();
    assert_eq!([large.reply(), waiting[0].reply(), waiting[1].reply()], ["2000001", "3", "1"]);
    server.assert_equals_replica(&replica);
}

#[test]
fn a_pause_holds_back_the_commit_of_a_worker_and_no_reader() {
    let server = server("");
    let mut writer = server.hold("APPEND cold d");
    assert_eq!(server.ask("CLIENT PAUSE 600000 WRITE"), "OK");
    server.open();
    assert_eq!([server.ask("GET cold"), server.ask("KEYS *")], ["c", "cold hot"]);
    assert_eq!(server.ask("CLIENT UNPAUSE"), "OK");
    assert_eq!([writer.reply(), server.ask("GET cold")], ["2", "cd"]);
}

#[test]
fn a_streamed_reply_is_read_on_workers_at_one_snapshot() {
    let server = Server::start("");
    server.store_cold(&[&repeat(6000, "redis.call('RPUSH', 'list', i .. string.rep('x', 100))")]);
    let (expected, reads) = (server.ask("LRANGE list 0 -1"), server.reads_of("LRANGE list 0 -1"));
    assert_eq!(expected.split(' ').count(), 6000);
    let mut reader = server.hold("LRANGE list 0 -1\r\nPING");
    server.pass(reads / 2);
    assert_eq!(server.ask("FLUSHALL"), "OK");
    server.open();
    assert!(reader.reply() == expected);
    assert_eq!(reader.reply(), "PONG");
}

#[test]
fn a_wait_that_has_timed_out_does_not_answer_a_later_command() {
    let server = server("");
    let mut client = server.client();
    assert_eq!([client.ask("INCR hot"), client.ask("WAIT 1 1")], ["1", "0"]);
    client.send("BLPOP queue 0");
    server.until("INFO clients", "blocked_clients:1");
    let _replica = server.replica();
    let mut pusher = server.client();
    assert_eq!([pusher.ask("INCR hot"), pusher.ask("WAIT 1 0")], ["2", "1"]);
    assert_eq!([pusher.ask("RPUSH queue job"), client.reply()], ["1", "queue job"]);
}

#[test]
fn a_pipeline_is_one_commit_beside_a_replica() {
    let server = server("");
    let (replica, mut client, before) = (server.replica(), server.client(), server.db.published_seq().0);
    client.send(&["INCR hot"; 9].join("\r\n"));
    (1..=9).for_each(|n| assert_eq!(client.reply(), n.to_string()));
    // The key, and the row of the counters.
    assert_eq!(server.db.published_seq().0, before + 2);
    server.assert_equals_replica(&replica);
}

#[test]
fn the_option_sync_writes_syncs_each_write_before_its_reply() {
    let server =
        Server::start_with("", nokv_db::Options { sync_writes: true, ..nokv_db::Options::new("db") });
    assert_eq!(server.ask("CONFIG GET appendfsync"), "appendfsync always");
    assert_eq!(server.ask("SET k v"), "OK");
    assert_eq!(server.db.durable_seq(), server.db.published_seq());
}

#[test]
fn expiry_stays_within_max_batch_count() {
    let options = nokv_db::Options { max_batch_count: 16, ..nokv_db::Options::new("db") };
    let server = Server::start_with("enable-debug-command yes", options);
    server.store(&["DEBUG SET-ACTIVE-EXPIRE 0"]);
    (0..100).for_each(|n| server.store(&[&format!("SET k{n} v PX 1")]));
    server.store(&["DEBUG SET-ACTIVE-EXPIRE 1"]);
    server.until("INFO stats", "expired_keys:100\r");
}

#[test]
fn write_hot_key_limit_does_not_stop_a_replica() {
    let options = nokv_db::Options {
        hot_ring_enabled: true,
        write_hot_key_limit: 10,
        hot_ring_window_slots: 0,
        ..nokv_db::Options::new("db")
    };
    let server = server("");
    let replica = Server::start_with(&format!("replicaof 127.0.0.1 {}", server.at.port()), options);
    (0..30).for_each(|_| replica.until("GET hot", &server.ask("INCR hot")));
    server.assert_equals_replica(&replica);
}
