//! Scripts on workers.

use super::server;

const ENDLESS: &str = "EVAL \"while true do end\" 0";

#[test]
fn a_long_script_delays_nobody() {
    let server = server("");
    let _script = server.pending("EVAL \"redis.call('SET', 'hot', 9); while true do end\" 0");
    assert_eq!(["GET cold", "INCR hot", "DBSIZE"].map(|command| server.ask(command)), ["c", "1", "2"]);
    assert_eq!(server.ask("EVAL \"for i = 1, 100000 do end return 7\" 0"), "7");
}

#[test]
fn a_slow_script_makes_the_server_busy_until_it_is_killed() {
    let server = server("busy-reply-threshold 1");
    assert!(server.ask("SCRIPT KILL").starts_with("-NOTBUSY"));
    let mut script = server.client();
    script.send(ENDLESS);
    server.until("GET hot", "-BUSY");
    assert!(server.ask("FUNCTION KILL").starts_with("-BUSY"));
    assert_eq!([server.ask("SCRIPT KILL"), server.ask("GET hot")], ["OK", "0"]);
    assert!(script.reply().contains("Script killed"));
    assert_eq!(script.ask("EVAL \"return redis.call('GET', 'cold')\" 0"), "c");
}

#[test]
fn a_slow_function_is_shown_and_killed() {
    let server = server("busy-reply-threshold 1");
    server.store(&[
        r##"FUNCTION LOAD "#!lua name=lib\nredis.register_function('spin', function() while true do end end)""##,
    ]);
    let mut function = server.client();
    function.send("FCALL spin 0 argument");
    server.until("GET hot", "FUNCTION KILL");
    let stats = server.ask("FUNCTION STATS");
    assert!(
        stats.starts_with("running_script name spin command FCALL spin 0 argument duration_ms"),
        "{stats}"
    );
    assert!(server.ask("SCRIPT KILL").starts_with("-BUSY"));
    assert_eq!(server.ask("FUNCTION KILL"), "OK");
    assert!(function.reply().contains("killed"));
    assert!(server.ask("FUNCTION STATS").starts_with("running_script nil"));
}

#[test]
fn a_script_that_has_written_ends_only_with_the_server_and_leaves_nothing() {
    let mut server = server("busy-reply-threshold 1");
    let mut script = server.client();
    script.send("EVAL \"redis.call('SET', 'hot', 9); while true do end\" 0");
    server.until("GET hot", "-BUSY");
    assert!(server.ask("SCRIPT KILL").starts_with("-UNKILLABLE"));
    assert!(server.ask("SHUTDOWN").starts_with("-BUSY"));
    let mut admin = server.client();
    admin.send("SHUTDOWN NOSAVE");
    server.join();
    assert_eq!(server.db.get(b"hot").expect("a read").as_deref(), Some(&b"0"[..]));
}

/// The script runs three times: inline, on a worker until a conflict, and on a worker again.
#[test]
fn retried_script_publishes_its_effects_once() {
    let server = server("");
    let (mut subscriber, mut monitor, mut other) = (server.client(), server.client(), server.client());
    subscriber.ask("SUBSCRIBE news");
    assert_eq!([other.ask("CONFIG RESETSTAT"), monitor.ask("MONITOR")], ["OK", "OK"]);
    let mut script = server.hold(
        "EVAL \"local n = redis.call('INCR', 'hot'); redis.call('PUBLISH', 'news', n); \
         redis.log(redis.LOG_WARNING, 'counted ' .. n); redis.pcall('LLEN', 'hot'); redis.call('GET', 'cold'); return n\" 0",
    );
    assert_eq!(other.ask("SET hot 10"), "OK");
    server.open();
    assert_eq!([script.reply(), other.ask("PUBLISH news end")], ["11", "1"]);
    assert_eq!([subscriber.reply(), subscriber.reply()], ["message news 11", "message news end"]);
    for name in ["SET", "EVAL", "INCR", "PUBLISH", "LLEN", "GET", "PUBLISH"] {
        let line = monitor.reply();
        assert!(line.contains(&format!("] \"{name}\"")), "{name}: {line}");
    }
    let info = other.ask("INFO everything");
    for part in
        ["eval:calls=1,", "incr:calls=1,", "publish:calls=2,", "WRONGTYPE:count=1\r", "keyspace_hits:2\r"]
    {
        assert!(info.contains(part), "{part}: {info}");
    }
    let log = server.log();
    assert_eq!((log.matches("counted ").count(), log.matches("counted 11").count()), (1, 1), "{log}");
}

/// The other transaction does not see the count, so it comes first, and the count has to include its key.
#[test]
fn a_writing_script_that_lists_or_counts_keys_is_atomic() {
    for count in ["#redis.call('KEYS', '*')", "redis.call('DBSIZE')"] {
        let server = server("");
        server.store(&["SET new 1", "DEL new"]);
        let mut script = server.hold(&format!(
            "EVAL \"local n = {count}; redis.call('GET', 'cold'); redis.call('SET', 'hot', n); return n\" 0"
        ));
        let mut other = server.client();
        let replies = ["MULTI", "GET hot", "SET new 1", "EXEC"].map(|command| other.ask(command));
        assert_eq!(replies[3], "0 OK");
        server.open();
        assert_eq!(script.reply(), "3", "{count}");
    }
}

#[test]
fn a_transaction_that_pauses_in_a_script_is_still_above_maxmemory() {
    let server = server("");
    assert_eq!(server.ask("CONFIG SET maxmemory 1"), "OK");
    server.until("SET more 1", "OOM");
    let mut client = server.client();
    let long = "EVAL \"for i = 1, 3000000 do end return 7\" 0";
    let grows = "EVAL \"return redis.call('SET', 'more', 1)\" 0";
    let replies = ["MULTI", "CLIENT ID", long, grows, "EXEC"].map(|command| client.ask(command));
    assert!(replies[4].contains(" 7 ") && replies[4].contains("OOM"), "{replies:?}");
}

#[test]
fn a_script_that_needs_the_disk_and_the_server_runs_once() {
    let server = server("");
    let script = "EVAL \"redis.call('APPEND', 'cold', 'd'); return #redis.call('INFO', 'server') > 0\" 0";
    assert_eq!([server.ask(script), server.ask("GET cold")], ["1", "cd"]);
}
