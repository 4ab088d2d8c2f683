//! The stream that replicas get, command by command.

use crate::replication::backlog::Backlog;
use crate::testing::{Bench, show};

/// A server that feeds replicas, although there are none yet.
fn master() -> Bench {
    let mut bench = Bench::new();
    bench.server.state.replication.backlog = Some(Backlog::new(0));
    bench
}

/// What the stream says since the last time, a command in brackets each; numbers that are times as T.
fn said(bench: &mut Bench) -> String {
    let of = &mut bench.server.state.replication;
    let bytes =
        of.backlog.replace(Backlog::new(of.offset)).and_then(|backlog| backlog.since(backlog.start()));
    let bytes = bytes.unwrap_or_default();
    let mut rest = &bytes[..];
    let mut shown = Vec::new();
    while !rest.is_empty() {
        shown.push(show(&mut rest));
    }
    let is_time =
        |word: &&str| word.trim_end_matches(']').trim_end_matches("-0").len() == 13 && word.starts_with("1");
    let words: Vec<String> = shown
        .join(" ")
        .split(' ')
        .map(|word| if is_time(&word) { format!("T{}", &word[13..]) } else { word.to_owned() })
        .collect();
    words.join(" ")
}

fn check(bench: &mut Bench, commands: &[(&str, &str)]) {
    for (command, wanted) in commands {
        bench.run(command);
        assert_eq!(said(bench), *wanted, "{command}");
    }
}

#[test]
fn expiries_replicate_as_absolute_times() {
    check(
        &mut master(),
        &[
            ("SET k v", "[SELECT 0] [SET k v]"),
            ("SET k v EX 100", "[SET k v PXAT T]"),
            ("SET k v GET KEEPTTL", "[SET k v KEEPTTL]"),
            ("PSETEX k 100000 w", "[SET k w PXAT T]"),
            ("SET k v NX", ""),
            ("EXPIRE k 200", "[PEXPIREAT k T]"),
            ("EXPIRE k 100 GT", ""),
            ("GETEX k", ""),
            ("GETEX k PX 100000", "[PEXPIREAT k T]"),
            ("GETEX k PERSIST", "[PERSIST k]"),
            ("EXPIREAT k 1", "[DEL k]"),
            ("SET k v", "[SET k v]"),
            ("GETEX k EXAT 1", "[DEL k]"),
        ],
    );
}

/// A replica that runs Redis 8 would delete the key.
#[test]
fn a_delete_that_empties_a_json_document_replicates_as_a_clear() {
    check(
        &mut master(),
        &[
            ("JSON.SET j $ [1,2]", "[SELECT 0] [JSON.SET j $ [1,2]]"),
            ("JSON.DEL j $[0]", "[JSON.DEL j $[0]]"),
            ("JSON.FORGET j $[0]", "[JSON.CLEAR j $]"),
            ("JSON.DEL j $[0]", ""),
            ("JSON.DEL j", "[JSON.DEL j]"),
        ],
    );
}

#[test]
fn random_and_blocking_commands_replicate_as_their_effects() {
    check(
        &mut master(),
        &[
            ("SADD s a", "[SELECT 0] [SADD s a]"),
            ("SADD s a", ""),
            ("SPOP s", "[SREM s a]"),
            ("SADD s a b", "[SADD s a b]"),
            ("SPOP s 5", "[DEL s]"),
            ("SPOP s", ""),
            ("RPUSH l 1 2 3 4 5 6", "[RPUSH l 1 2 3 4 5 6]"),
            ("BLPOP x l 0", "[LPOP l]"),
            ("BLMPOP 0 2 x l RIGHT COUNT 2", "[RPOP l 2]"),
            ("LMPOP 1 l LEFT", "[LPOP l 1]"),
            ("BRPOPLPUSH l m 0", "[RPOPLPUSH l m]"),
            ("BLMOVE l m LEFT RIGHT 0", "[LMOVE l m LEFT RIGHT]"),
            ("ZADD z 1 a 2 b 3 c", "[ZADD z 1 a 2 b 3 c]"),
            ("BZPOPMIN z 0", "[ZPOPMIN z]"),
            ("BZMPOP 0 1 z MAX COUNT 9", "[ZPOPMAX z 2]"),
            ("INCRBYFLOAT f 1.5", "[SET f 1.5 KEEPTTL]"),
            ("HINCRBYFLOAT h f 1.5", "[HSET h f 1.5]"),
            ("GETSET f 2", "[SET f 2]"),
            ("GETDEL f", "[DEL f]"),
            ("GETDEL f", ""),
            ("LREM m 0 none", ""),
            ("HDEL h none", ""),
            ("PUBLISH c m", "[PUBLISH c m]"),
            ("FLUSHALL", "[FLUSHALL]"),
        ],
    );
}

#[test]
fn only_transactions_replicate_as_transactions() {
    let mut bench = master();
    for command in ["MULTI", "SET a 1", "GET a", "SELECT 2", "INCR b", "EXEC"] {
        bench.run(command);
    }
    assert_eq!(said(&mut bench), "[SELECT 0] [MULTI] [SET a 1] [SELECT 2] [INCR b] [EXEC]");
    for command in ["MULTI", "SET a 1", "EXEC", "MULTI", "GET a", "DEL none", "EXEC"] {
        bench.run(command);
    }
    assert_eq!(said(&mut bench), "[SET a 1]");
}

/// Keys that expire are deleted by name, before the command that found them.
#[test]
fn expired_keys_replicate_as_deletes() {
    let mut bench = master();
    bench.run("SET a 1 PX 1000");
    bench.run("SET b 1 PX 1000");
    said(&mut bench);
    bench.pass(2_000);
    bench.run("INCR a");
    assert_eq!(said(&mut bench), "[DEL a] [DEL b] [INCR a]");
    bench.server.state.config.active_expire = false;
    bench.run("SET b 1 PX 1000");
    said(&mut bench);
    bench.pass(2_000);
    bench.run("INCR b");
    assert_eq!(said(&mut bench), "[MULTI] [DEL b] [INCR b] [EXEC]");
}

#[test]
fn function_libraries_are_replicated() {
    let mut bench = master();
    let code = "#!lua name=l\nredis.register_function('f', function() return 1 end)";
    let client = bench.client.clone();
    for _ in 0..2 {
        bench.server.request(&client, &[b"FUNCTION", b"LOAD", code.as_bytes()]);
    }
    assert_eq!(said(&mut bench), format!("[SELECT 0] [FUNCTION LOAD {code}]"));
    bench.run("FUNCTION DELETE l");
    bench.run("FUNCTION DELETE l");
    assert_eq!(said(&mut bench), "[FUNCTION DELETE l]");
}

#[test]
fn nothing_is_recorded_without_a_replica() {
    let mut bench = Bench::new();
    bench.run("SET a 1");
    assert_eq!(bench.server.state.replication.offset, 0);
    assert!(bench.server.keys.effects().stream.said.is_empty());
}

#[test]
fn stream_commands_replicate_with_explicit_ids_and_owners() {
    check(
        &mut master(),
        &[
            ("XADD s 5-1 f v", "[SELECT 0] [XADD s 5-1 f v]"),
            ("XADD s 5-* f v", "[XADD s 5-2 f v]"),
            ("XADD s MAXLEN ~ 1 6-1 f v", "[XADD s 6-1 f v]"),
            ("XGROUP CREATE s g 5-2", "[XGROUP CREATE s g 5-2]"),
            (
                "XREADGROUP GROUP g c STREAMS s >",
                "[MULTI] [XCLAIM s g c 0 6-1 TIME T RETRYCOUNT 1 FORCE JUSTID] [XGROUP SETID s g 6-1 ENTRIESREAD 3] \
                 [XGROUP CREATECONSUMER s g c] [EXEC]",
            ),
            ("XCLAIM s g d 0 6-1 JUSTID", "[XCLAIM s g d 0 6-1 JUSTID TIME T]"),
            ("XAUTOCLAIM s g c 0 0 JUSTID", "[XCLAIM s g c 0 6-1 TIME T JUSTID]"),
            ("XACK s g 6-1", "[XACK s g 6-1]"),
            ("XACK s g 6-1", ""),
            ("XADD s 7-1 f v", "[XADD s 7-1 f v]"),
            (
                "XREADGROUP COUNT 10 GROUP g noack STREAMS s >",
                "[MULTI] [XCLAIM s g noack 0 7-1 TIME T RETRYCOUNT 1 FORCE JUSTID] [XGROUP SETID s g 7-1 ENTRIESREAD 4] \
                 [XGROUP CREATECONSUMER s g noack] [EXEC]",
            ),
            ("XDEL s 7-1", "[XDEL s 7-1]"),
            // What is gone from the stream is pending no more.
            ("XCLAIM s g d 0 7-1", "[MULTI] [XGROUP CREATECONSUMER s g d] [XACK s g 7-1] [EXEC]"),
            (
                "XCLAIM s g d 0 6-1 LASTID 9-0",
                "[MULTI] [XGROUP CREATECONSUMER s g d] [XCLAIM s g d 0 0-0 LASTID 9-0] [EXEC]",
            ),
        ],
    );
}

#[test]
fn commands_that_older_replicas_lack_become_their_results() {
    let mut bench = master();
    check(
        &mut bench,
        &[
            ("MSETEX 2 a ex b 2 EX 100", "[SELECT 0] [MULTI] [SET a ex PXAT T] [SET b 2 PXAT T] [EXEC]"),
            ("SET a 3 IFEQ ex", "[SET a 3]"),
            ("INCREX b BYFLOAT 0.5", "[SET b 2.5 PXAT T]"),
            ("INCREX a UBOUND 3", ""),
            ("BITOP ONE c a", "[SET c 3]"),
            ("DELEX a IFNE 4", "[DEL a]"),
            ("DELIFEQ c 3", "[DEL c]"),
            ("ZADD z 7 m", "[ZADD z 7 m]"),
            ("ZUNIONSTORE z 2 z z AGGREGATE COUNT", "[MULTI] [DEL z] [ZADD z 2 m] [EXEC]"),
        ],
    );
    for id in 1..=5 {
        bench.run(&format!("XADD s {id} f v"));
    }
    bench.run("XGROUP CREATE s g 0");
    bench.run("XREADGROUP GROUP g c STREAMS s >");
    bench.run("XACK s g 1 3");
    said(&mut bench);
    check(
        &mut bench,
        &[
            ("XTRIM s MAXLEN 0 ACKED", "[MULTI] [XTRIM s MINID 2-0] [XDEL s 3-0] [EXEC]"),
            ("XDELEX s DELREF IDS 1 2", "[MULTI] [XACK s g 2-0] [XDEL s 2-0] [EXEC]"),
            (
                "XNACK s g FAIL IDS 1 4",
                "[XCLAIM s g __nokv_released__ 0 4-0 TIME 0 RETRYCOUNT 1 FORCE JUSTID]",
            ),
        ],
    );
}

#[test]
fn a_renamed_command_is_rewritten_like_the_original() {
    let mut bench = master();
    bench.server.state.table = crate::commands::Table::renamed(&[("spop".to_owned(), "take".to_owned())]);
    check(&mut bench, &[("SADD s m", "[SELECT 0] [SADD s m]"), ("TAKE s", "[SREM s m]")]);
}

#[test]
fn an_add_to_a_full_bloom_filter_is_not_sent() {
    check(
        &mut master(),
        &[
            ("BF.RESERVE b 0.01 1 NONSCALING", "[SELECT 0] [BF.RESERVE b 0.01 1 NONSCALING]"),
            ("BF.MADD b a c", "[BF.MADD b a c]"),
            ("BF.ADD b c", ""),
        ],
    );
}

#[test]
fn field_expiry_replicates_as_redis_7_4_commands() {
    let mut bench = master();
    check(
        &mut bench,
        &[
            ("HSET h a 1 b 2 c 3", "[SELECT 0] [HSET h a 1 b 2 c 3]"),
            ("HEXPIRE h 100 NX FIELDS 2 a z", "[HPEXPIREAT h T FIELDS 1 a]"),
            ("HEXPIRE h 100 NX FIELDS 1 a", ""),
            ("HINCRBYFLOAT h a 1", "[MULTI] [HSET h a 2] [HPEXPIREAT h T FIELDS 1 a] [EXEC]"),
            (
                "HSETEX h KEEPTTL FIELDS 2 a 1 b 2",
                "[MULTI] [HSET h a 1 b 2] [HPEXPIREAT h T FIELDS 1 a] [EXEC]",
            ),
            ("HGETEX h PERSIST FIELDS 2 a b", "[HPERSIST h FIELDS 1 a]"),
            ("HGETDEL h FIELDS 2 b z", "[HDEL h b]"),
            ("HEXPIRE h 0 FIELDS 1 c", "[HDEL h c]"),
            ("HSETEX h EX 100 FIELDS 1 n 5", "[MULTI] [HSET h n 5] [HPEXPIREAT h T FIELDS 1 n] [EXEC]"),
        ],
    );
    bench.pass(100_000);
    bench.server.state.config.active_expire = false;
    check(&mut bench, &[("HINCRBY h n 1", "[MULTI] [HDEL h n] [HINCRBY h n 1] [EXEC]")]);
}
