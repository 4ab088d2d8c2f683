use crate::store::counts::Counts;
use crate::testing::{Bench, events, replies};

#[test]
fn overwritten_expired_key_counts_once_and_emits_expired_first() {
    let mut bench = Bench::new();
    bench.server.state.config.active_expire = false;
    for i in 0..300 {
        bench.run(&format!("SET k{i} v PX 50"));
    }
    bench.run("RPUSH l a b c");
    bench.run("PEXPIRE l 50");
    bench.pass(100);
    let listener = bench.listen("EAn");
    assert_eq!(bench.run("DBSIZE"), ":301");
    assert_eq!(bench.run("SET k299 w"), "+OK");
    assert_eq!(events(&listener), "expired k299, new k299, set k299");
    assert_eq!(bench.run("RPUSH l d"), ":1");
    assert_eq!(events(&listener), "expired l, new l, rpush l");
    assert_eq!(bench.run("LRANGE l 0 -1"), "[d]");
    assert_eq!(bench.run("DEL k298"), ":0");
    assert_eq!(events(&listener), "expired k298");
    // Reads write nothing, and see nothing.
    bench.server.begin();
    let keys = &mut bench.server.keys;
    assert!(keys.find(0, b"k297").expect("a lookup").is_none() && keys.txn().changes().is_empty());
    assert_eq!(bench.run("DBSIZE"), ":300");
    // What they met goes behind them.
    assert_eq!(bench.run("MGET k297 k299 k296 k297"), "[nil w nil nil]");
    assert_eq!(events(&listener), "expired k297, expired k296");
    assert_eq!(bench.run("DBSIZE"), ":298");
    // What a walk passes goes, too.
    bench.run("SELECT 1");
    bench.run("SET a 1 PX 50");
    bench.run("SET ab 1 PX 50");
    bench.pass(100);
    assert_eq!(bench.run("SCAN 0 MATCH a*"), "[0 []]");
    assert_eq!(bench.run("DBSIZE"), ":0");
    bench.run("SELECT 0");
    // Not while writes are paused.
    bench.run("CLIENT PAUSE 100000 WRITE");
    assert_eq!(bench.run("GET k295"), "nil");
    assert_eq!((events(&listener), bench.run("DBSIZE")), (String::new(), ":298".to_owned()));
    bench.run("CLIENT UNPAUSE");
    bench.server.state.config.active_expire = true;
    while !bench.server.expire_due(100).expect("keys that expire") {}
    assert_eq!(bench.run("DBSIZE"), ":2");
    assert_eq!(events(&listener).matches("expired").count(), 296);
    assert_eq!(bench.run("GET k299"), "w");
    assert_eq!(bench.server.state.diagnostics.counters.keys.expired, 303);
}

#[test]
fn keys_that_expire_together_are_deleted_in_batches() {
    let mut bench = Bench::new();
    for chunk in (0..6_000).collect::<Vec<_>>().chunks(500) {
        bench.run("MULTI");
        for i in chunk {
            bench.run(&format!("SET k{i} v PXAT 99999999999999"));
        }
        bench.run("EXEC");
    }
    let now = 99_999_999_999_999;
    let mut batches = 0;
    loop {
        bench.server.keys.begin(now);
        let taken = bench.server.keys.expire_due(128).expect("keys that expire");
        bench.server.keys.commit().expect("a commit");
        batches += 1;
        if taken < 128 {
            break;
        }
        // A transaction that fails forgets how far it came, and nothing is left behind.
        if batches == 5 {
            bench.server.keys.begin(now);
            assert_eq!(bench.server.keys.expire_due(128).expect("keys that expire"), 128);
        }
    }
    assert_eq!(batches, 6_000 / 128 + 1);
    assert_eq!(bench.run("DBSIZE"), ":0");
}

#[test]
fn new_key_event_precedes_the_event_of_its_command() {
    let mut bench = Bench::new();
    let listener = bench.listen("EAn");
    let mut check = |command: &str, wanted: &str| {
        let reply = bench.run(command);
        assert!(!reply.starts_with('-'), "{command}: {reply}");
        assert_eq!(events(&listener), wanted, "{command}");
    };
    // As redis-server 7.0.15 tells them.
    check("SET a 1", "new a, set a");
    check("SET a 2", "set a");
    check("SETEX e 100 1", "new e, set e, expire e");
    check("MSET m 1 a 1", "new m, set m, set a");
    check("APPEND p x", "new p, append p");
    check("SETBIT b 3 1", "new b, setbit b");
    check("BITOP AND o a b", "new o, set o");
    check("BITOP AND o a b", "set o");
    check("HSET h f v", "new h, hset h");
    check("HSET h g v", "hset h");
    check("RPUSH l 1 2", "new l, rpush l");
    check("LMOVE l l2 LEFT LEFT", "new l2, lpush l2, lpop l");
    check("LMOVE l l2 LEFT LEFT", "lpush l2, lpop l, del l");
    check("SADD s 1 2 3", "new s, sadd s");
    check("SMOVE s t 1", "srem s, new t, sadd t");
    check("SUNIONSTORE d s", "new d, sunionstore d");
    check("SUNIONSTORE d s", "sunionstore d");
    check("SDIFFSTORE d s s", "del d");
    check("ZADD z 1 a 2 b", "new z, zadd z");
    check("ZUNIONSTORE y 1 z", "new y, zunionstore y");
    check("ZRANGESTORE y z 0 -1", "zrangestore y");
    check("SORT s STORE so", "new so, sortstore so");
    check("SORT s STORE so", "sortstore so");
    check("RENAME a m", "new m, rename_from a, rename_to m");
    check("COPY m c", "new c, copy_to c");
    check("COPY m c REPLACE", "new c, copy_to c");
    check("SET x 1 PXAT 1", "new x, set x, expire x, expired x");
    bench.listen("EA");
    bench.run("SET no 1");
    assert_eq!(replies(&listener).matches("new").count(), 0);
}

#[test]
fn only_dbsize_waits_for_the_key_count() {
    let mut bench = Bench::new();
    bench.run("SET a 1");
    let (counts, known) = Counts::known_later();
    *bench.server.keys.counts() = counts;
    assert_eq!(bench.run("DBSIZE"), "");
    let other = bench.connect();
    assert_eq!(bench.run_as(&other, "SET b 1"), "+OK");
    assert_eq!(bench.run_as(&other, "RANDOMKEY").len(), 1);
    assert!(!bench.run_as(&other, "INFO keyspace").contains("db0"));
    for (command, reply) in [
        ("MULTI", "+OK"),
        ("DBSIZE", "+QUEUED"),
        ("EXEC", "[-LOADING The keys are being counted; try again]"),
    ] {
        assert_eq!(bench.run_as(&other, command), reply);
    }
    bench.server.serve_counted();
    assert_eq!(replies(&bench.client), "");
    // The count says that there was none at the start; one came since.
    known.send(Ok(Default::default())).expect("somebody who waits");
    bench.server.serve_counted();
    assert_eq!(replies(&bench.client), ":1");
    assert_eq!(bench.run("DBSIZE"), ":1");
    assert!(!bench.server.state.clients.common.waiting.is_for_count());
}

#[test]
fn unlink_of_a_large_key_counts_as_lazyfreed() {
    let mut bench = Bench::new();
    let pairs: String = (0..100).map(|i| format!(" {i} m{i}")).collect();
    bench.run(&format!("ZADD large{pairs}"));
    bench.run("SADD small a b c");
    assert_eq!(bench.run("UNLINK large small"), ":2");
    let info = bench.run("INFO memory");
    assert!(info.contains("lazyfreed_objects:1\r\n"), "{info}");
}
