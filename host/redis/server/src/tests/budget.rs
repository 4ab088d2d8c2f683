//! Small requests that would take much memory or time are refused with the limit that applies, and change
//! nothing.

use crate::server::clients::client::Close;
use crate::testing::{Bench, replies};

const LIMIT: usize = 8 << 20;
const MEMORY: &str = "would exceed the memory limit of one request (8388608 bytes); no key was changed";

/// A server with a small limit, and one value of 60,000 bytes in each type.
fn bench() -> Bench {
    let mut bench = Bench::new();
    bench.server.state.ledger.request_bytes_min = LIMIT;
    bench.server.state.config.clients_bytes_max = 0;
    let large = "x".repeat(60_000);
    for command in [
        "SET k V",
        "SET w_1 V",
        "HSET h f V",
        "SADD s V",
        "ZADD z 1 V",
        "XADD x 1-1 f V",
        "JSON.SET j $ '[\"V\"]'",
    ] {
        assert!(!bench.run(&command.replace('V', &large)).starts_with('-'), "{command}");
    }
    bench
}

fn many(word: &str) -> String {
    format!("{word} ").repeat(400)
}

#[track_caller]
fn refused(bench: &mut Bench, command: &str, error: &str) {
    let said = bench.run(command);
    assert!(said.starts_with("-ERR") && said.contains(error), "{command:.80}: {said:.200}");
}

fn eval(script: &str) -> String {
    format!("EVAL \"local s = ('x'):rep(60000) {script}\" 0")
}

/// Commands with a reply of 24 MB or more.
fn large_replies(bench: &mut Bench) -> Vec<String> {
    bench.run(&format!("RPUSH ones {}", many("1")));
    bench.run("XGROUP CREATE x g 0");
    bench.run("XREADGROUP GROUP g c STREAMS x >");
    vec![
        format!("MGET {}", many("k")),
        format!("HMGET h {}", many("f")),
        "SRANDMEMBER s -400".to_owned(),
        "HRANDFIELD h -400 WITHVALUES".to_owned(),
        "ZRANDMEMBER z -400".to_owned(),
        "SORT ones GET w_*".to_owned(),
        format!("XREAD STREAMS {} {}", many("x"), many("0")),
        format!("XREADGROUP GROUP g c STREAMS {} {}", many("x"), many("0")),
        format!("XCLAIM x g d 0 {}", many("1-1")),
        format!("JSON.MGET {} $", many("j")),
        format!("JSON.GET j $[{}0]", "0,".repeat(400)),
        format!("JSON.RESP j $[{}0]", "0,".repeat(400)),
        format!("JSON.GET deep INDENT {}", "_".repeat(60_000)),
        eval("local t = {} for i = 1, 400 do t[i] = s end return t"),
        eval("local t = {} for i = 1, 400 do t[i] = {ok = s} end return {map = t}"),
    ]
}

fn deep(bench: &mut Bench) {
    assert_eq!(bench.run(&format!("JSON.SET deep $ {}{}", "[".repeat(40), "]".repeat(40))), "+OK");
}

#[test]
fn a_reply_is_refused_with_the_limit_that_applies() {
    let mut bench = bench();
    deep(&mut bench);
    let commands = large_replies(&mut bench);
    for (setting, error) in [
        ("maxmemory-clients 0", MEMORY),
        ("maxmemory-clients 4mb", "the reply would exceed maxmemory-clients (4194304 bytes)"),
        (
            "client-output-buffer-limit 'normal 2mb 0 0'",
            "the reply would exceed client-output-buffer-limit (2097152 bytes)",
        ),
    ] {
        assert_eq!(bench.run(&format!("CONFIG SET {setting}")), "+OK");
        commands.iter().for_each(|command| refused(&mut bench, command, error));
    }
    assert_eq!(bench.run("XPENDING x g"), "[:1 1-1 1-1 [[c 1]]]");
}

#[test]
fn whole_collection_reads_count_toward_the_budget() {
    let mut bench = bench();
    for from in (0..100).step_by(10) {
        let script = format!(
            "for i = {from}, {from} + 9 do local m = s .. i redis.call('rpush', 'L', m, m) redis.call('sadd', 'S', m .. 'a', m .. 'b') end"
        );
        assert_eq!(bench.run(&eval(&script)), "nil");
    }
    for command in [
        "LRANGE L 0 -1",
        "LPOP L 200",
        "SORT L ALPHA",
        "SMEMBERS S",
        "SPOP S 200",
        "SUNION S s",
        "ZUNION 1 S",
        "SSCAN S 0 COUNT 999",
    ] {
        refused(&mut bench, command, MEMORY);
    }
    assert_eq!((bench.run("LLEN L"), bench.run("SCARD S")), (":200".to_owned(), ":200".to_owned()));
    bench.run("CONFIG SET maxmemory-clients 2mb");
    refused(&mut bench, "DUMP S", "the reply would exceed maxmemory-clients");
    // More memory for all clients is more for one request.
    bench.run("CONFIG SET maxmemory-clients 256mb");
    assert!(bench.run("LRANGE L 0 -1").len() > 12_000_000);
}

#[test]
fn unsent_replies_do_not_count_as_output() {
    let mut bench = bench();
    bench.run("CONFIG SET client-output-buffer-limit 'normal 1mb 0 0'");
    assert_eq!(bench.run(&eval("return #redis.call('srandmember', 's', -50)")), ":50");
    bench.run(&format!("RPUSH ones {}", "1 ".repeat(50)));
    assert_eq!(bench.run("SORT ones GET w_* STORE to"), ":50");
    assert_eq!(bench.run("HRANDFIELD h -400").len(), 801);
}

#[test]
fn a_refused_transaction_changes_nothing() {
    let mut bench = bench();
    for command in ["GET k", "COPY k copy-N", "BITOP NOT not-N k", "BITOP OR or-N k k"] {
        bench.run("MULTI");
        bench.run("SET marker 1");
        (0..400).for_each(|n| drop(bench.run(&command.replace("-N", &n.to_string()))));
        refused(&mut bench, "EXEC", MEMORY);
        assert_eq!((bench.run("EXISTS marker"), bench.run("DBSIZE")), (":0".to_owned(), ":7".to_owned()));
    }
}

#[test]
fn a_refused_script_changes_nothing_whatever_it_catches() {
    let mut bench = bench();
    let listener = bench.connect();
    bench.run_as(&listener, "SUBSCRIBE c");
    for (script, what) in [
        ("for i = 1, 1e9 do redis.pcall('set', i, s) end", "pending"),
        ("for i = 1, 1e9 do pcall(redis.call, 'publish', 'c', s) end", "pending"),
        ("for i = 1, 1e9 do redis.pcall('get', s) end", "pending"),
        ("local t = {} for i = 1, 400 do t[i] = s end redis.pcall('rpush', 'l', unpack(t))", "arguments"),
        ("redis.pcall('srandmember', 's', -400)", "reply"),
        ("local t = {} for i = 1, 60 do t = {t, t} end return t", "reply"),
        ("local t = {} t[1], t[2] = t, t return t", "reply"),
        ("pcall(function() while true do s = s .. s end end)", "not enough memory"),
        ("error(('\\\\255'):rep(2e6), 0)", "reply"),
        ("return {ok = ('\\\\255'):rep(2e6)}", "reply"),
    ] {
        let said = bench.run(&eval(&format!("redis.call('set', 'marker', 1) {script}")));
        assert!(said.contains(MEMORY) && said.contains(what), "{script}: {said:.200}");
        assert_eq!(bench.run("DBSIZE"), ":7");
    }
    assert_eq!(replies(&listener), "");
}

#[test]
fn freed_and_received_bytes_do_not_count_toward_the_budget() {
    let mut bench = bench();
    assert_eq!(
        bench.run(&eval(
            "for i = 1, 400 do redis.call('set', 'k', s .. i) redis.call('mget', 'k', 'k') end return 1"
        )),
        ":1"
    );
    // One value may be larger than the limit.
    for command in ["MULTI", "SETRANGE large 9000000 x", "EXPIRE large 100"] {
        bench.run(command);
    }
    assert_eq!(bench.run("EXEC"), "[:9000001 :1]");
    assert_eq!(bench.run("EVAL \"return #redis.call('get', 'large')\" 0"), ":9000001");
    bench.run("MULTI");
    (0..200).for_each(|n| drop(bench.run(&format!("SET sent{n} {}", "x".repeat(60_000)))));
    assert_eq!(bench.run("EXEC").matches("+OK").count(), 200);
}

#[test]
fn a_master_has_no_limit() {
    let mut bench = bench();
    bench.client.borrow_mut().replication.is_master = true;
    assert_eq!(bench.run(&eval("for i = 1, 200 do redis.call('set', i, s) end return 1")), ":1");
}

#[test]
fn naming_a_key_many_times_is_bounded() {
    let mut bench = bench();
    let again = "reading the same keys repeatedly would exceed the limit of one command (16777216 bytes)";
    assert_eq!(bench.run(&format!("EXISTS {}", many("k"))), ":400", "it reads no value");
    for command in
        ["BITOP OR to K", "SORT ones BY w_* ALPHA LIMIT 0 1"].map(|command| command.replace('K', &many("k")))
    {
        bench.run(&format!("RPUSH ones {}", many("1")));
        refused(&mut bench, &command, if command.starts_with("SORT") { MEMORY } else { again });
    }
    refused(&mut bench, &format!("SUNIONSTORE to {}", many("s")), again);
    refused(&mut bench, &format!("SORT ones GET {}*", "p".repeat(60_000)), MEMORY);
    bench.run("ZADD small 1 a");
    refused(&mut bench, &format!("ZUNIONSTORE to 4000 {}", many("small").repeat(10)), MEMORY);
    refused(&mut bench, &format!("COMMAND DOCS {}", many("client").repeat(10)), MEMORY);
    assert_eq!(bench.run("EXISTS to"), ":0");
}

#[test]
fn strings_grow_only_to_the_configured_length() {
    let mut bench = bench();
    bench.run("CONFIG SET proto-max-bulk-len 1mb");
    assert_eq!(bench.run("SETRANGE a 1048575 x"), ":1048576");
    for command in
        ["SETRANGE b 1048576 x", "SETBIT b 8388608 1", "BITFIELD b SET u8 8388601 1", "APPEND a x", "LCS a a"]
    {
        refused(&mut bench, command, "proto-max-bulk-len");
    }
    assert_eq!(bench.run("EXISTS b"), ":0");
}

#[test]
fn a_bloom_filter_with_many_hashes_is_bounded() {
    let mut bench = bench();
    assert_eq!(bench.run("BF.RESERVE b 1e-300 100000000"), "+OK");
    let items: Vec<String> = (0..100).map(|n| n.to_string()).collect();
    refused(&mut bench, &format!("BF.MADD b {}", items.join(" ")), MEMORY);
    assert_eq!(bench.run("BF.CARD b"), ":0");
}

#[test]
fn json_paths_and_writes_are_bounded() {
    let mut bench = bench();
    deep(&mut bench);
    let before = bench.run("JSON.GET deep");
    let (doubling, repeated) = (format!("${}", "[0,0]".repeat(35)), format!("$[{}0]", "0,".repeat(400)));
    let large = format!("'\"{}\"'", "y".repeat(60_000));
    for command in [
        "TYPE deep P",
        "GET deep P",
        "MGET deep P",
        "DEL deep P",
        "SET deep P 1",
        "CLEAR deep P",
        "ARRLEN deep P",
    ] {
        refused(&mut bench, &format!("JSON.{}", command.replace(" P", &format!(" {doubling}"))), MEMORY);
    }
    for command in ["SET deep", "MERGE deep", "ARRAPPEND deep", "STRAPPEND j", "MSET j $ 1 deep"] {
        refused(&mut bench, &format!("JSON.{command} {repeated} {large}"), MEMORY);
    }
    refused(&mut bench, &format!("JSON.SET deep $ [{}0]", "0,".repeat(100_000)), MEMORY);
    refused(&mut bench, &format!("JSON.GET deep ${}", ".a".repeat(600_000)), "limit of 1048576 bytes");
    let filter = format!("$[{}0][?({}@.a)]", "0,".repeat(2000), "@.a||".repeat(2000));
    refused(&mut bench, &format!("JSON.MGET deep {filter}"), "JSON path exceeds the limit of 2099712 steps");
    assert_eq!((bench.run("JSON.GET deep"), bench.run("JSON.ARRLEN j")), (before, ":1".to_owned()));
}

#[test]
fn a_stored_document_can_always_be_parsed() {
    let mut bench = bench();
    let nested = |levels| format!("{}{}", "[".repeat(levels), "]".repeat(levels));
    assert_eq!(bench.run(&format!("JSON.SET d $ {}", nested(127))), "+OK");
    refused(&mut bench, &format!("JSON.SET d $[0] {}", nested(127)), "too many levels");
    // An error of one key leaves the others of JSON.MSET alone, in a transaction too.
    bench.run("MULTI");
    bench.run(&format!("JSON.MSET a $ 1 d $[0] {}", nested(127)));
    assert_eq!(bench.run("EXEC"), "[-ERR the document would have too many levels]");
    assert_eq!((bench.run("EXISTS a"), bench.run("JSON.GET d")), (":0".to_owned(), nested(127)));
    let append = format!("JSON.ARRAPPEND j $ [{}0]", "0,".repeat(50_000));
    assert_eq!(bench.run(&append), "[:2]");
    refused(&mut bench, &append, "the parsed document would exceed");
}

/// A pattern, and a name that matches it after more than the steps of one command.
fn expensive_match() -> (String, String) {
    (format!("*[{}]b", "a".repeat(2000)), format!("{}b", "a".repeat(20_000)))
}

#[test]
fn pattern_over_its_budget_is_an_error() {
    let mut bench = bench();
    let (pattern, name) = expensive_match();
    bench.run(&format!("SET {name} 1"));
    bench.run(&format!("SADD names {name}"));
    for command in ["KEYS P", "SCAN 0 COUNT 99 MATCH P", "SSCAN names 0 MATCH P"] {
        refused(
            &mut bench,
            &command.replace(" P", &format!(" {pattern}")),
            "limit of 33554432 matching steps",
        );
    }
    bench.run(&format!("ACL SETUSER u on nopass +@all ~{pattern}"));
    bench.run("AUTH u any");
    assert_eq!(bench.run("GET aab"), "nil");
    assert!(bench.run(&format!("GET {name}")).starts_with("-NOPERM"));
}

#[test]
fn no_subscriber_misses_a_message_silently() {
    let mut bench = bench();
    let (pattern, name) = expensive_match();
    let listener = bench.connect();
    bench.run_as(&listener, &format!("PSUBSCRIBE {pattern}"));
    refused(&mut bench, &format!("PUBLISH {name} m"), "matching steps");
    assert_eq!((replies(&listener), listener.borrow().close), (String::new(), None));
    // An event has no publisher to tell.
    bench.run("CONFIG SET notify-keyspace-events KA");
    assert_eq!(bench.run(&format!("SET {name} 1")), "+OK");
    assert!(replies(&listener).starts_with("-ERR glob pattern exceeds"));
    assert_eq!(listener.borrow().close, Some(Close::AfterReplies));
}

#[test]
fn fan_out_is_bounded_while_it_happens() {
    let mut bench = bench();
    let listeners: Vec<_> = (0..100).map(|_| bench.connect()).collect();
    listeners.iter().for_each(|listener| drop(bench.run_as(listener, "SUBSCRIBE c")));
    let waiting = || listeners.iter().map(|listener| listener.borrow().waiting_bytes()).sum::<usize>();
    refused(
        &mut bench,
        &format!("PUBLISH c {}", "m".repeat(100_000)),
        "100 copies of the message would exceed",
    );
    assert_eq!(waiting(), 0);
    bench.run("CONFIG SET maxmemory-clients 2mb");
    assert_eq!(bench.run(&format!("PUBLISH c {}", "m".repeat(60_000))), ":100");
    assert!((1..=2 << 20).contains(&waiting()), "{}", waiting());
}

#[test]
fn one_write_that_answers_many_blocked_clients_is_bounded() {
    let mut bench = bench();
    bench.run("CONFIG SET maxmemory-clients 2mb");
    let readers: Vec<_> = (0..100).map(|_| bench.connect()).collect();
    readers.iter().for_each(|reader| drop(bench.run_as(reader, "XREAD BLOCK 0 STREAMS x $")));
    assert_eq!(bench.run(&format!("XADD x 2-1 f {}", "v".repeat(60_000))), "2-1");
    let waiting: usize = readers.iter().map(|reader| reader.borrow().waiting_bytes()).sum();
    assert!((1..=2 << 20).contains(&waiting), "{waiting}");
}

#[test]
fn the_default_limit_names_the_setting_that_raises_it() {
    let refusal =
        |bytes| crate::budget::Budget::new(bytes, None).refuse_memory("the reply").line().into_owned();
    let error = refusal(crate::budget::REQUEST_BYTES);
    assert!(
        error.contains("(402653184 bytes, or an eighth of maxmemory-clients if that is more)"),
        "{error}"
    );
    assert!(refusal(LIMIT).ends_with(MEMORY));
}
