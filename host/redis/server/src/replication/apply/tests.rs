//! A master's stream, run without a connection.

use nokv_core::formats::redis::{Followed, SYSTEM_MASTER};

use super::*;
use crate::replication::replicas::push_command;
use crate::server::clock::now_ms;
use crate::store::backend::Table;
use crate::testing::{Bench, words};

fn replica() -> (Bench, Master) {
    let mut bench = Bench::new();
    bench.server.state.config.replicated.master = Some(("m".to_owned(), 1));
    let master = Master::new(&mut bench.server, 0);
    (bench, master)
}

fn stream(commands: &[&str]) -> Vec<u8> {
    let mut out = Vec::new();
    commands.iter().for_each(|command| push_command(&mut out, &words(command)));
    out
}

/// Offset and database as they are stored.
fn noted(bench: &mut Bench) -> Option<(u64, u8)> {
    let backend = bench.server.keys.txn().backend().clone();
    let row = backend.get(Table::System, SYSTEM_MASTER).expect("a row")?;
    let followed = Followed::decode(&row.value).expect("a place");
    assert_eq!(followed.history[..], *bench.server.state.replication.id.as_bytes());
    Some((followed.offset, followed.db))
}

#[test]
fn commands_on_unsupported_types_stop_the_stream_or_are_skipped() {
    let bytes = stream(&["SET b 1", "ARSET a 0 x", "MULTI", "TS.ADD t 1 1", "SET c 1", "EXEC", "RENAME a b"]);
    let (mut bench, mut master) = replica();
    let error = master.apply(&mut bench.server, &bytes).err().expect("an array");
    assert!(error.contains("ARSET a") && error.contains("type array"), "{error}");

    let (mut bench, mut master) = replica();
    assert_eq!(bench.run("CONFIG SET nokv-skip-unsupported yes"), "+OK");
    assert_eq!(master.apply(&mut bench.server, &bytes).expect("a stream").taken, bytes.len());
    assert_eq!(bench.run("MGET a b c"), "[nil nil 1]");
    assert_eq!(noted(&mut bench), Some((bytes.len() as u64, 0)));
    // An unknown command may write a type that is stored here.
    assert!(master.apply(&mut bench.server, &stream(&["NOSUCH c"])).is_err());
}

#[test]
fn a_skipped_key_replaces_the_target_of_a_copy_or_rename() {
    let replacing = ["RENAME skipped old", "RENAMENX skipped old", "COPY skipped old REPLACE"];
    for command in replacing {
        for commands in [vec![command], vec!["MULTI", command, "EXEC"]] {
            let (mut bench, mut master) = replica();
            assert_eq!(bench.run("CONFIG SET nokv-skip-unsupported yes"), "+OK");
            master.apply(&mut bench.server, &stream(&["SET old 1", "SET other 1"])).expect("a stream");
            master.apply(&mut bench.server, &stream(&commands)).expect(command);
            assert_eq!(bench.run("MGET old other"), "[nil 1]", "{commands:?}");
        }
    }

    // A script may have been sent as it is, with a copy that had no effect.
    let (mut bench, mut master) = replica();
    assert_eq!(bench.run("CONFIG SET nokv-skip-unsupported yes"), "+OK");
    let script = "EVAL redis.call(KEYS[1],KEYS[2],KEYS[3],KEYS[4]) 4 COPY absent old REPLACE";
    master.apply(&mut bench.server, &stream(&["SET old 1", script])).expect("a stream");
    assert_eq!(bench.run("GET old"), "1");
}

#[test]
fn an_emptied_json_document_stays_or_goes_as_on_the_master() {
    for (deletes_empty_json, keys) in [(false, "2"), (true, "1")] {
        let (mut bench, mut master) = replica();
        bench.server.state.replication.link.deletes_empty_json = deletes_empty_json;
        let commands = ["JSON.SET a $ [1]", "JSON.SET b $ [1,2]", "JSON.DEL a $[0]", "JSON.FORGET b $[0]"];
        master.apply(&mut bench.server, &stream(&commands)).expect("a stream");
        assert_eq!(bench.run("EXISTS a b").trim_start_matches(':'), keys);
        assert_eq!(bench.run("INFO modules").contains("deletes_empty_json"), deletes_empty_json);
    }
}

/// A master sends a duplicate with `*`. A replica that has forgotten the original must not add it.
#[test]
fn a_duplicate_of_an_idempotent_entry_adds_nothing() {
    let (mut bench, mut master) = replica();
    let adds = ["XADD s IDMP p i 5-0 f v", "XADD s IDMP p i * f v", "XADD s IDMP p unknown * f v"];
    master.apply(&mut bench.server, &stream(&adds)).expect("a good stream");
    assert_eq!(bench.run("XRANGE s - +"), "[[5-0 [f v]]]");
}

/// However the bytes are cut, each command runs once, and the place that is stored is behind the last change.
#[test]
fn replication_stream_may_be_split_at_any_byte() {
    let parts = [
        stream(&["SELECT 3", "SET a 1"]),
        stream(&["MULTI", "INCR a", "SELECT 5", "RPUSH l x", "EXEC"]),
        stream(&["PING", "RPUSH l y"]),
        stream(&["PING"]),
    ];
    let bytes = parts.concat();
    let changed = bytes.len() - parts[3].len();
    for piece in [1, 7, 50, bytes.len()] {
        let (mut bench, mut master) = replica();
        let mut input = Vec::new();
        for piece in bytes.chunks(piece) {
            input.extend_from_slice(piece);
            let applied = master.apply(&mut bench.server, &input).expect("a good stream");
            input.drain(..applied.taken);
            // Nothing of a transaction is there before its end.
            let offset = bench.server.state.replication.offset as usize;
            let is_within = (parts[0].len()..parts[0].len() + parts[1].len()).contains(&offset);
            assert!(!is_within || offset == parts[0].len());
        }
        assert!(input.is_empty());
        assert_eq!(bench.server.state.replication.offset, bytes.len() as u64);
        assert_eq!(noted(&mut bench), Some((changed as u64, 5)));
        bench.script("> SELECT 3\n+OK\n> GET a\n2\n> SELECT 5\n+OK\n> LRANGE l 0 -1\n[x y]");
    }
}

/// The master deletes what expires; until then its commands find it.
#[test]
fn replica_expires_keys_only_on_command_of_the_master() {
    let (mut bench, mut master) = replica();
    let bytes = stream(&["SET n 5 PXAT 1000", "INCR n", "SET old 1 PX 100000"]);
    master.apply(&mut bench.server, &bytes).expect("a good stream");
    bench.pass_to_system_time();
    assert_eq!(bench.run("GET n"), "nil");
    assert_eq!(bench.run("DBSIZE"), ":2");
    let left: u64 = bench.run("PTTL old").trim_start_matches(':').parse().expect("a time");
    assert!((1..=100_000).contains(&left), "relative to now: {left}");
    master.apply(&mut bench.server, &stream(&["PERSIST n"])).expect("a good stream");
    assert_eq!(bench.run("GET n"), "6");
}

/// A replica that takes writes takes out what its own clients wrote, and nothing else.
#[test]
fn keys_of_a_replicas_own_clients_expire_there() {
    let (mut bench, mut master) = replica();
    bench.server.state.config.replicated.is_read_only = false;
    master.apply(&mut bench.server, &stream(&["SET n 5 PXAT 1000", "SET twice 1"])).expect("a good stream");
    assert_eq!(bench.run("SET own 1 PX 1000"), "+OK");
    assert_eq!(bench.run("SET twice 2 PX 1000"), "+OK");
    master.apply(&mut bench.server, &stream(&["SET twice 3 PXAT 1000"])).expect("a good stream");
    bench.pass(900);
    assert_eq!((bench.run("GET own"), bench.run("DBSIZE")), ("1".to_owned(), ":3".to_owned()));
    bench.pass(200);
    assert_eq!((bench.run("DBSIZE"), bench.run("GET own")), (":2".to_owned(), "nil".to_owned()));
    assert_eq!(bench.server.state.diagnostics.counters.keys.expired, 1);
}

/// What scripts may do on a replica, by what they say of themselves.
const SCRIPTS: &str = r##"
    > EVAL "return redis.pcall('set', KEYS[1], 1)" 1 a
    -READONLY You can't write against a read only replica.
    > EVAL "#!lua\x0areturn 1" 0
    -READONLY You can't write against a read only replica.
    > EVAL "#!lua flags=no-writes\x0areturn 1" 0
    :1
    > MULTI
    +OK
    > EVAL "#!lua flags=no-writes\x0areturn 1" 0
    +QUEUED
    > EXEC
    [:1]
    > CONFIG SET replica-serve-stale-data no
    +OK
    > GET a
    -MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.
    > EVAL "return 1" 0
    -MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.
    > EVAL "#!lua flags=allow-stale,no-writes\x0areturn redis.pcall('get', KEYS[1])" 1 a
    -ERR Can not execute the command on a stale replica
    > EVAL "#!lua flags=allow-stale,no-writes\x0areturn redis.call('echo', 'x')" 0
    x
    > CONFIG SET replica-serve-stale-data yes
    +OK
"##;

#[test]
fn replica_rejects_client_writes_and_stops_at_unknown_commands() {
    let (mut bench, mut master) = replica();
    assert_eq!(bench.run("SET a 1"), "-READONLY You can't write against a read only replica.");
    assert_eq!(bench.run("MULTI"), "+OK");
    assert_eq!(bench.run("GET a"), "+QUEUED");
    assert_eq!(bench.run("EXEC"), "[nil]");
    bench.script(SCRIPTS);
    // A master's data is taken, however much it is.
    bench.server.state.config.eviction.bytes_max = 1;
    let bytes = stream(&["SET a 1", "NOSUCH b"]);
    let error = master.apply(&mut bench.server, &bytes).err().expect("an unknown command");
    assert!(error.contains("unknown command 'NOSUCH'"), "{error}");
    assert_eq!(bench.run("GET a"), "1");
    assert_eq!(bench.server.state.replication.offset, stream(&["SET a 1"]).len() as u64);
    // Now it is a master, with a history of its own.
    assert_eq!(bench.run("REPLICAOF NO ONE"), "+OK");
    assert_eq!(noted(&mut bench), None);
    bench.server.state.config.eviction.bytes_max = 0;
    assert_eq!(bench.run("SET a 2"), "+OK");
}

/// As a master before Redis 7 sends them.
#[test]
fn times_to_live_count_from_now_in_transactions_too() {
    let (mut bench, mut master) = replica();
    let commands = ["MULTI", "SET k v", "EXPIRE k 100", "EXEC", "SET old v PXAT 1000", "EXPIRE old 100"];
    master.apply(&mut bench.server, &stream(&commands)).expect("a good stream");
    bench.pass_to_system_time();
    for key in ["k", "old"] {
        let left: u64 = bench.run(&format!("PTTL {key}")).trim_start_matches(':').parse().expect("a time");
        assert!((1..=100_000).contains(&left), "{key}: {left}");
    }
}

/// Masters before Redis 5 send scripts, not what they did.
#[test]
fn times_to_live_count_from_now_in_scripts_too() {
    let (mut bench, mut master) = replica();
    let script = "redis.call('SET', 'k', 'v') redis.call('EXPIRE', 'k', 100) \
                  redis.call('SET', 'left', redis.call('TTL', 'k')) return redis.call('SETEX', 'l', 100, 'v')";
    let mut bytes = Vec::new();
    push_command(&mut bytes, &[b"EVAL", script.as_bytes(), b"0"]);
    master.apply(&mut bench.server, &bytes).expect("a good stream");
    bench.pass_to_system_time();
    for key in ["k", "l"] {
        let left: u64 = bench.run(&format!("PTTL {key}")).trim_start_matches(':').parse().expect("a time");
        assert!((1..=100_000).contains(&left), "{key}: {left}");
    }
    assert_eq!(bench.run("STRLEN left"), format!(":{}", bench.run("GET left").len()));
    assert!(bench.run("GET left").parse::<u64>().expect("seconds") <= 100);
}

#[test]
fn a_transient_error_keeps_the_offset_for_a_partial_resync() {
    let (mut bench, mut master) = replica();
    bench.server.state.replication.is_anchored = true;
    let bytes = stream(&["XADD s 1-1 f v"]);
    bench.server.state.persistence.loading = Some(std::sync::Arc::default());
    let error = master.apply(&mut bench.server, &bytes).err().expect("a refusal");
    bench.server.state.persistence.loading = None;
    assert!(error.starts_with("cannot apply the master's XADD s after offset 0: LOADING"), "{error}");
    assert!(bench.server.state.replication.is_anchored);
    Master::new(&mut bench.server, 0).apply(&mut bench.server, &bytes).expect("a good stream");
    assert_eq!(bench.server.state.replication.offset, bytes.len() as u64);
    assert_eq!(bench.run("XLEN s"), ":1");
    assert!(is_refusal(&Fail::of("BUSY Redis is busy")) && !is_refusal(&Fail::of("BUSYGROUP name exists")));
}

/// Alone, in a transaction or in a script: nothing of it is stored, and neither is anything after it.
#[test]
fn a_command_that_fails_stops_the_stream_before_it() {
    let long = format!("SADD s short {}", "m".repeat(70_000));
    for (command, why) in [
        (long.as_str(), "longer than 65500 bytes"),
        ("SET before 2 NOSUCH 1", "syntax error"),
        ("LPUSH before x", "WRONGTYPE"),
        ("SELECT 16", "out of range"),
        ("MOVE before 16", "out of range"),
        ("SWAPDB 0 16", "out of range"),
        ("NOSUCH h", "nknown"),
        (r#"RESTORE r 0 "\x00\x01v\x50\x00\x00\x00\x00\x00\x00\x00\x00\x00""#, "version or checksum"),
        (r##"FUNCTION LOAD "#!lua name=l\x0anosuch.register_function('f', function() end)""##, "ERR"),
        (r#"EVAL 'return {1, {err = "ERR nested"}}' 0"#, "ERR nested|not allowed from script"),
        ("EVAL 'return nosuch()' 0", "ERR"),
        ("EVALSHA ffffffffffffffffffffffffffffffffffffffff 0", "ERR|NOSCRIPT"),
    ] {
        let script =
            format!("EVAL \"redis.call('SET', 'half', 1) pcall(redis.pcall, unpack(ARGV))\" 0 {command}");
        for failing in [&[command][..], &["MULTI", "SET half 1", command, "SET half 2", "EXEC"], &[&script]] {
            let (mut bench, mut master) = replica();
            bench.server.state.replication.is_anchored = true;
            let good = stream(&["SET before 1"]);
            let bytes = [good.clone(), stream(failing), stream(&["SET after 1"])].concat();
            let error = master.apply(&mut bench.server, &bytes).err().unwrap_or_default();
            assert!(why.split('|').any(|why| error.contains(why)), "{command:.30}: {error:.300}");
            let of = &bench.server.state.replication;
            assert_eq!((of.offset, of.is_anchored), (good.len() as u64, false), "{command:.30}");
            assert_eq!(noted(&mut bench), Some((good.len() as u64, 0)), "{command:.30}");
            assert_eq!([bench.run("KEYS *"), bench.run("GET before")], ["[before]", "1"], "{command:.30}");
        }
    }
}

/// The master stored what fitted and replied with the same error.
#[test]
fn a_bloom_filter_that_fills_up_does_not_stop_the_stream() {
    let reserve = "BF.RESERVE b 0.01 1 NONSCALING";
    for command in ["BF.INSERT b ITEMS a b c", "BF.MADD b a b c"] {
        let script = format!("EVAL 'return redis.call(unpack(ARGV))' 0 {command}");
        for filling in [&[command][..], &["MULTI", command, "EXEC"], &[&script]] {
            let (mut bench, mut master) = replica();
            let bytes = [stream(&[reserve]), stream(filling), stream(&["SET after 1"])].concat();
            master.apply(&mut bench.server, &bytes).expect("a good stream");
            assert_eq!(bench.server.state.replication.offset, bytes.len() as u64, "{filling:?}");
            assert_eq!([bench.run("BF.CARD b"), bench.run("GET after")], [":1", "1"], "{filling:?}");
        }
    }
    // BF.ADD stores nothing when it fails, so a master that sends it had room.
    for failing in [&["BF.ADD b c"][..], &["MULTI", "BF.ADD b c", "EXEC"]] {
        let (mut bench, mut master) = replica();
        let bytes = [stream(&[reserve, "BF.ADD b a"]), stream(failing)].concat();
        let error = master.apply(&mut bench.server, &bytes).err().unwrap_or_default();
        assert!(error.contains("full"), "{failing:?}: {error}");
    }
}

#[test]
fn a_failed_transaction_leaves_no_functions_and_names_its_command() {
    let (mut bench, mut master) = replica();
    let load = r##"FUNCTION LOAD "#!lua name=l\x0aredis.register_function('f', function() end)""##;
    let bytes = stream(&["MULTI", load, "SET k v NOSUCH w", "EXEC"]);
    let error = master.apply(&mut bench.server, &bytes).err();
    let expected = "cannot apply the master's EXEC after offset 0: ERR syntax error (in SET k)";
    assert_eq!(error.as_deref(), Some(expected));
    assert_eq!(bench.run("FUNCTION LIST"), "[]");
}

/// Redis rewrites an approximate trim to an exact one, and keeps its LIMIT.
#[test]
fn the_limit_of_a_rewritten_trim_is_ignored() {
    let (mut bench, mut master) = replica();
    let adds = ["XADD s 1-1 f v", "XADD s 2-1 f v", "XADD s 3-1 f v", "XADD s MAXLEN = 2 LIMIT 1 4-1 f v"];
    master.apply(&mut bench.server, &stream(&adds)).expect("a good stream");
    assert_eq!(bench.run("XLEN s"), ":2");
    master.apply(&mut bench.server, &stream(&["XTRIM s MINID = 5-0 LIMIT 1"])).expect("a good stream");
    assert_eq!(bench.run("XLEN s"), ":0");
}

#[test]
fn a_transaction_queued_before_a_load_does_not_run_during_it() {
    let (mut bench, _) = replica();
    bench.script("> MULTI\n+OK\n> GET k\n+QUEUED");
    bench.server.state.persistence.loading = Some(std::sync::Arc::default());
    let reply = bench.run("EXEC");
    assert!(reply.starts_with("-EXECABORT Transaction discarded because of: LOADING"), "{reply}");
    assert_eq!(bench.run("EXEC"), "-ERR EXEC without MULTI");
}

#[test]
fn nothing_is_applied_while_a_script_is_busy() {
    let (mut bench, mut master) = replica();
    bench.server.state.config.busy_after_ms = 1;
    let client = bench.client.clone();
    bench.server.request(&client, &[b"EVAL", b"while true do end", b"0"]);
    assert!(bench.server.is_busy());
    let bytes = stream(&["SET k v"]);
    assert_eq!(master.apply(&mut bench.server, &bytes).expect("patience").taken, 0);
    let other = bench.connect();
    assert_eq!(bench.run_as(&other, "SCRIPT KILL"), "+OK");
    while bench.server.is_busy() {
        bench.server.go_on_with_script(&client);
    }
    assert_eq!(master.apply(&mut bench.server, &bytes).expect("a good stream").taken, bytes.len());
    crate::testing::replies(&client);
    assert_eq!(bench.run("GET k"), "v");
}

/// When entries were given counts after this server becomes a master.
#[test]
fn pending_entries_keep_their_times() {
    let (mut bench, mut master) = replica();
    let far = now_ms() + 1_000_000;
    let claim =
        |id: &str, ms: u64| format!("XCLAIM s g c 0 {id} TIME {ms} RETRYCOUNT 1 FORCE JUSTID LASTID {id}");
    let bytes = stream(&[
        "XADD s 1-1 f v",
        "XADD s 2-1 f v",
        "XGROUP CREATE s g 0",
        &claim("1-1", now_ms() - 5_000),
        // By a clock that is ahead.
        &claim("2-1", far),
    ]);
    master.apply(&mut bench.server, &bytes).expect("a good stream");
    bench.pass_to_system_time();
    assert_eq!(bench.run("REPLICAOF NO ONE"), "+OK");
    let idle = |bench: &mut Bench, id: &str| -> u64 {
        let pending = bench.run(&format!("XPENDING s g {id} {id} 1"));
        let idle = pending.split(" :").nth(1).expect("an idle time");
        idle.parse().expect("a number")
    };
    assert!((5_000..1_000_000).contains(&idle(&mut bench, "1-1")));
    assert_eq!(idle(&mut bench, "2-1"), 0);
    let consumers = bench.run("XINFO CONSUMERS s g");
    let seen = consumers.split("idle :").nth(1).and_then(|rest| rest.split([' ', ']']).next());
    assert!(seen.and_then(|ms| ms.parse::<u64>().ok()).is_some_and(|ms| ms < 1_000_000), "{consumers}");
}

#[test]
fn fields_expire_when_the_master_says_so_and_far_times_are_clamped() {
    let (mut bench, mut master) = replica();
    let bytes = stream(&[
        "HSETEX h PXAT 1000 FIELDS 2 old 1 kept 1",
        "HPERSIST h FIELDS 1 kept",
        "HSETEX h PXAT 9223372036854775807 FIELDS 1 far 1",
    ]);
    master.apply(&mut bench.server, &bytes).expect("a good stream");
    assert_eq!(bench.run("HPEXPIRETIME h FIELDS 3 old kept far"), "[:-2 :-1 :70368744177663]");
}

#[test]
fn a_replica_drops_the_slots_that_its_master_gives_up() {
    // The slots of `a`, `b` and `c` are 15495, 3300 and 7365.
    let bytes = stream(&[
        "MSET a 1 b 2 c 3",
        "CLUSTER SYNCSLOTS CONF ASM-TASK x",
        "CLUSTER FLUSHSLOT 7365",
        "MULTI",
        "SET {b}early 1",
        "TRIMSLOTS RANGES 1 3300 3300",
        "SET {b}late 1",
        "EXEC",
    ]);
    let (mut bench, mut master) = replica();
    assert_eq!(master.apply(&mut bench.server, &bytes).expect("a stream").taken, bytes.len());
    assert_eq!(bench.run("MGET a b c {b}early {b}late"), "[1 nil nil nil 1]");
    assert_eq!(noted(&mut bench), Some((bytes.len() as u64, 0)));
}

/// Applies `commands` on a new replica in both stored forms, and returns the replies to `reads`.
fn state_after(commands: &[&str], reads: &[&str]) -> String {
    let [in_rows, packed] = [false, true].map(|packs| {
        let (mut bench, mut master) = replica();
        bench.server.keys.set_packing(packs);
        master.apply(&mut bench.server, &stream(commands)).expect("a stream");
        bench.check_counters();
        Vec::from_iter(reads.iter().map(|read| bench.run(read))).join(" ")
    });
    assert_eq!(in_rows, packed, "{commands:?}");
    packed
}

#[test]
fn moves_between_lists_of_redis_8_10_are_applied() {
    for (arguments, expected) in [
        ("s d LEFT LEFT", "[b c d] [a x y]"),
        ("s d LEFT LEFT COUNT 2 OBO", "[c d] [b a x y]"),
        ("s d LEFT LEFT COUNT 2 BULK", "[c d] [a b x y]"),
        ("s d LEFT RIGHT EXACTLY 2 BULK", "[c d] [x y a b]"),
        ("s d RIGHT LEFT COUNT 2 OBO", "[a b] [c d x y]"),
        ("s d RIGHT RIGHT COUNT 2 OBO", "[a b] [x y d c]"),
        ("s d RIGHT RIGHT COUNT 9 BULK", "[] [x y a b c d]"),
        ("s d LEFT LEFT EXACTLY 9 OBO", "[a b c d] [x y]"),
        ("s s LEFT LEFT COUNT 3 OBO", "[c b a d] [x y]"),
        ("s s LEFT RIGHT COUNT 4 BULK", "[a b c d] [x y]"),
        ("s new LEFT RIGHT COUNT 3 BULK", "[d] [x y]"),
    ] {
        let commands = ["RPUSH s a b c d", "RPUSH d x y", &format!("LMOVEM {arguments}")];
        assert_eq!(state_after(&commands, &["LRANGE s 0 -1", "LRANGE d 0 -1"]), expected, "{arguments}");
    }
}

#[test]
fn moves_between_sorted_sets_of_redis_8_12_are_applied() {
    for (command, expected) in [
        ("ZMOVE s d MIN", "[b c] [a 1 b 9]"),
        ("ZMOVE s d MAX COUNT 2", "[a] [b 2 c 3]"),
        ("ZMOVE s d BYSCORE -inf +inf", "[] [a 1 b 2 c 3]"),
        ("ZMOVE s d BYSCORE (1 3 COUNT 1", "[a c] [b 2]"),
        ("ZMOVE s s MIN", "[a b c] [b 9]"),
        ("ZMOVEMEMBER s d MEMBERS 3 c none c", "[a b] [c 3 b 9]"),
        ("ZMOVEMEMBER s d NX MEMBERS 2 a b", "[b c] [a 1 b 9]"),
        ("ZMOVEMEMBER s d MEMBERS 2 a b XX", "[a c] [b 2]"),
    ] {
        let commands = ["ZADD s 1 a 2 b 3 c", "ZADD d 9 b", command];
        let reads = ["ZRANGE s 0 -1", "ZRANGE d 0 -1 WITHSCORES"];
        assert_eq!(state_after(&commands, &reads), expected, "{command}");
    }
}

#[test]
fn commands_of_current_masters_with_an_equivalent_are_applied() {
    let bitmaps = ["BITCONVERT a", "BITCONVERT b", "SETBIT b 9 1", "BITCONVERT b", "BITROAROP NOT c b"];
    assert_eq!(state_after(&bitmaps, &["EXISTS a", "BITCOUNT b", "BITCOUNT c"]), ":1 :1 :15");

    let sets = ["SADDEX s MNX MEMBERS 2 ex px", "BLESS SET s NO-EVICT", "SPERSIST s MEMBERS 1 ex"];
    assert_eq!(state_after(&sets, &["SMISMEMBER s ex px 2"]), "[:1 :1 :0]");

    let moves = ["SELECT 1", "RPUSH k old", "SELECT 0", "SET k new", "MULTI", "MOVE k 1 REPLACE", "EXEC"];
    assert_eq!(state_after(&moves, &["EXISTS k", "SELECT 1", "GET k"]), ":0 +OK new");
}

#[test]
fn clients_neither_see_nor_run_the_commands_of_masters() {
    let mut bench = Bench::new();
    bench.run("RPUSH s a");
    assert!(bench.run("LMOVEM s d LEFT LEFT").starts_with("-ERR unknown command"));
    assert_eq!(bench.run("COMMAND LIST FILTERBY PATTERN *movem*"), "[]");
}

#[test]
fn a_set_whose_member_gets_an_expiry_stops_the_stream_or_is_deleted() {
    for command in ["SPEXPIREAT s 4102444800000 MEMBERS 1 a", "SADDEX s PXAT 4102444800000 MEMBERS 1 b"] {
        let bytes = stream(&["SADD s a", command]);
        let (mut bench, mut master) = replica();
        let error = master.apply(&mut bench.server, &bytes).err().expect("an expiry");
        assert!(error.contains("set with expiring members"), "{error}");

        let (mut bench, mut master) = replica();
        assert_eq!(bench.run("CONFIG SET nokv-skip-unsupported yes"), "+OK");
        master.apply(&mut bench.server, &bytes).expect("a stream");
        assert_eq!(bench.run("EXISTS s"), ":0");
    }
}
