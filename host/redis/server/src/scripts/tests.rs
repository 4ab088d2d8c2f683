//! Scripts as applications have them, and what the server makes of those that go wrong.

use nokv_vfs_mem::MemFs;

use crate::resp::reply::Protocol;
use crate::server::clients::client::ClientRef;
use crate::testing::{Bench, events, keyspace, replies};

/// Compares and deletes: only who took a lock may give it back.
const UNLOCK: &str =
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0";

/// So many calls within a window of milliseconds: `{is allowed, calls left}`.
const LIMITER: &str = r"
    local key, now, window, most = KEYS[1], tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
    redis.call('zremrangebyscore', key, '-inf', now - window)
    local used = redis.call('zcard', key)
    if used >= most then return {0, 0} end
    redis.call('zadd', key, now, now .. ':' .. redis.call('incr', key .. ':id'))
    redis.call('pexpire', key, window)
    return {1, most - used - 1}";

/// Takes the oldest job, notes who has it, and gives it as JSON.
const TAKE: &str = r"
    local id = redis.call('rpoplpush', KEYS[1], KEYS[2])
    if not id then return nil end
    local job = cmsgpack.unpack(redis.call('hget', KEYS[3], id))
    job.worker, job.tries = ARGV[1], (job.tries or 0) + 1
    redis.call('hset', KEYS[3], id, cmsgpack.pack(job))
    return cjson.encode({id = id, name = job.name, tries = job.tries, opts = job.opts})";

/// Arguments as they are, whatever is in them.
fn run_as(bench: &mut Bench, client: &ClientRef, args: &[&str]) -> String {
    let args: Vec<&[u8]> = args.iter().map(|arg| arg.as_bytes()).collect();
    bench.server.request(client, &args);
    replies(client)
}

fn run(bench: &mut Bench, args: &[&str]) -> String {
    let client = bench.client.clone();
    run_as(bench, &client, args)
}

fn eval(bench: &mut Bench, script: &str) -> String {
    run(bench, &["EVAL", script, "0"])
}

#[test]
fn lock_script_releases_only_for_the_owner() {
    let mut bench = Bench::new();
    let name = run(&mut bench, &["SCRIPT", "LOAD", UNLOCK]);
    bench.run("SET lock mine NX PX 10000");
    assert_eq!(run(&mut bench, &["EVALSHA", &name, "1", "lock", "yours"]), ":0");
    assert_eq!(bench.run("GET lock"), "mine");
    assert_eq!(run(&mut bench, &["EVALSHA", &name.to_uppercase(), "1", "lock", "mine"]), ":1");
    assert_eq!(bench.run("EXISTS lock"), ":0");
    bench.run("SCRIPT FLUSH");
    let gone = "-NOSCRIPT No matching script. Please use EVAL.";
    assert_eq!(run(&mut bench, &["EVALSHA", &name, "1", "lock", "mine"]), gone);
}

#[test]
fn rate_limiter_script_counts_within_its_window() {
    let mut bench = Bench::new();
    let mut call = |now: &str| run(&mut bench, &["EVAL", LIMITER, "1", "user", now, "1000", "2"]);
    let got = ["5000", "5400", "5900", "6100", "6300", "6500"].map(&mut call);
    assert_eq!(got, ["[:1 :1]", "[:1 :0]", "[:0 :0]", "[:1 :0]", "[:0 :0]", "[:1 :0]"]);
    assert_eq!(bench.run("ZCARD user"), ":2");
}

#[test]
fn queue_script_moves_its_jobs() {
    let mut bench = Bench::new();
    let add = "local id = redis.call('incr', 'id') redis.call('hset', 'jobs', id, cmsgpack.pack(cjson.decode(ARGV[1]))) \
               return redis.call('lpush', 'waiting', id)";
    run(&mut bench, &["EVAL", add, "0", r#"{"name": "mail", "opts": {"to": ["a", "b"]}}"#]);
    run(&mut bench, &["EVAL", add, "0", r#"{"name": "clean", "opts": {}}"#]);
    let mut take = || run(&mut bench, &["EVAL", TAKE, "3", "waiting", "active", "jobs", "w1"]);
    let first = take();
    assert!(first.contains(r#""name":"mail""#) && first.contains(r#""to":["a","b"]"#), "{first}");
    assert!(take().contains(r#""id":"2""#));
    assert_eq!(take(), "nil");
    assert_eq!(bench.run("LRANGE active 0 -1"), "[2 1]");
}

#[test]
fn replies_convert_to_lua_values_and_back() {
    let mut bench = Bench::new();
    bench.run("SET n 5");
    bench.run("HSET h f v");
    for (script, reply) in [
        ("return 3.99", ":3"),
        ("return {1, 'two', {3}, nil, 5}", "[:1 two [:3]]"),
        ("return {true, false, redis.call('get', 'no') == false}", "[:1 nil :1]"),
        ("return redis.call('incr', 'n') + 1", ":7"),
        ("return redis.call('set', 'x', 1.5).ok", "OK"),
        ("return redis.status_reply('FINE')", "+FINE"),
        ("return redis.error_reply('MINE is bad')", "-MINE is bad"),
        ("return redis.error_reply('bad')", "-ERR bad"),
        (
            "return redis.pcall('incr', 'h').err",
            "WRONGTYPE Operation against a key holding the wrong kind of value",
        ),
        ("return redis.call('hgetall', 'h')", "[f v]"),
        ("redis.setresp(3) return redis.call('hgetall', 'h').map.f", "v"),
        ("return redis.sha1hex('')", "da39a3ee5e6b4b0d3255bfef95601890afd80709"),
        ("return {double = 1.5}", "1.5"),
        ("return {server.call('echo', 0.1), redis.call('echo', 1e18)}", "[0.1 1000000000000000000]"),
        ("return {pcall(redis.call, 'nope')}", "[nil ERR Unknown Redis command called from script]"),
        ("return select('#', pcall(error, {}))", ":3"),
        ("local t = {} t[1] = t return #tostring(t) > 0", ":1"),
    ] {
        assert_eq!(eval(&mut bench, script), reply, "{script}");
    }
    bench.speak(Protocol::V3);
    for (script, reply) in [
        ("redis.setresp(3) return redis.call('hgetall', 'h')", "%[f v]"),
        ("return {double = 1.5}", ",1.5"),
        ("redis.setresp(3) return true", "#t"),
        ("return {big_number = '123'}", "(123"),
        ("return false", "nil"),
    ] {
        assert_eq!(eval(&mut bench, script), reply, "{script}");
    }
}

#[test]
fn script_errors_match_redis() {
    let mut bench = Bench::new();
    bench.run("HSET h f v");
    for (script, error) in [
        ("return foo", "ERR user_script:1: Script attempted to access nonexistent global variable 'foo'"),
        ("foo = 1", "ERR user_script:1: Attempt to modify a readonly table"),
        ("redis.call = nil", "ERR user_script:1: Attempt to modify a readonly table"),
        ("getmetatable('').__index = nil", "ERR user_script:1: Attempt to modify a readonly table"),
        ("\nredis.call('incr', 'h')", "WRONGTYPE Operation against a key holding the wrong kind of value"),
        ("redis.call('nope')", "ERR Unknown Redis command called from script"),
        ("redis.call('get')", "ERR Wrong number of args calling Redis command from script"),
        ("redis.call()", "ERR Please specify at least one argument for this redis lib call"),
        ("redis.call('get', {})", "ERR Lua redis lib command arguments must be strings or integers"),
        ("redis.call('watch', 'k')", "ERR This Redis command is not allowed from script"),
        ("error('mine')", "ERR user_script:1: mine"),
        ("error({err = 'CODE mine'})", "CODE mine"),
    ] {
        let reply = eval(&mut bench, script);
        let line = if script.starts_with('\n') { 2 } else { 1 };
        let name = run(&mut bench, &["SCRIPT", "LOAD", script]);
        assert_eq!(reply, format!("-{error} script: {name}, on @user_script:{line}."), "{script}");
    }
    let syntax = "-ERR Error compiling script (new function): user_script:1: '<eof>' expected near 'end'";
    assert_eq!(eval(&mut bench, "return 1 end"), syntax);
    assert_eq!(bench.run("EVAL 'return 1' 2 a"), "-ERR Number of keys can't be greater than number of args");
    assert_eq!(bench.run("EVAL 'return 1' -1"), "-ERR Number of keys can't be negative");
}

/// What a script wrote before an error stays, as in Redis; one that must not write does not.
#[test]
fn a_failed_script_keeps_what_it_wrote() {
    let mut bench = Bench::new();
    assert!(
        eval(&mut bench, "redis.call('set', 'a', 1) error('late')").starts_with("-ERR user_script:1: late")
    );
    assert_eq!(bench.run("GET a"), "1");
    let refused = "-ERR Write commands are not allowed from read-only scripts.";
    assert!(run(&mut bench, &["EVAL_RO", "return redis.call('set', 'a', 2)", "0"]).starts_with(refused));
    assert!(eval(&mut bench, "#!lua flags=no-writes\nreturn redis.call('set', 'a', 2)").starts_with(refused));
    assert_eq!(eval(&mut bench, "#!lua flags=no-writes\nreturn redis.call('get', 'a')"), "1");
    assert_eq!(bench.run("GET a"), "1");
}

#[test]
fn script_is_atomic_for_transactions_subscribers_and_blocked_clients() {
    let mut bench = Bench::new();
    let listener = bench.listen("KEA");
    let waiting = bench.connect();
    assert_eq!(bench.run_as(&waiting, "BLPOP l 0"), "");
    let script =
        "redis.call('rpush', 'l', 'a') redis.call('lpop', 'l') redis.call('rpush', 'l', 'b') return 1";
    assert_eq!(eval(&mut bench, script), ":1");
    assert_eq!(replies(&waiting), "[l b]");
    assert_eq!(events(&listener), "rpush l, lpop l, del l, rpush l, lpop l, del l");

    bench.run("WATCH k");
    let other = bench.connect();
    run_as(&mut bench, &other, &["EVAL", "redis.call('set', KEYS[1], 1)", "1", "k"]);
    bench.run("MULTI");
    bench.run("SET k 2");
    assert_eq!(bench.run("EXEC"), "nil");
    bench.run("MULTI");
    assert_eq!(eval(&mut bench, "return redis.call('incr', 'k')"), "+QUEUED");
    bench.run("INCR k");
    assert_eq!(bench.run("EXEC"), "[:2 :3]");
}

#[test]
fn a_script_has_the_rights_of_its_caller() {
    let mut bench = Bench::new();
    bench.run("ACL SETUSER bob on nopass ~own* +@scripting +get +set");
    let bob = bench.connect();
    bench.run_as(&bob, "AUTH bob x");
    let mut call = |script: &str, key: &str| run_as(&mut bench, &bob, &["EVAL", script, "1", key]);
    assert_eq!(call("return redis.call('set', KEYS[1], 1).ok", "own1"), "OK");
    assert!(call("return 1", "other").starts_with("-NOPERM"));
    assert!(call("return redis.call('get', 'other')", "own1").starts_with("-NOPERM ACL failure in script: "));
    assert!(
        call("return redis.call('del', KEYS[1])", "own1").contains("no permissions to run the 'del' command")
    );
    assert_eq!(call("return redis.acl_check_cmd('del', 'own1') == false", "own1"), ":1");
}

/// A script that takes long: others hear so, and it can be ended as long as it has not written.
#[test]
fn acl_denial_in_a_script_is_logged_with_its_caller() {
    let mut bench = Bench::new();
    bench.run("ACL SETUSER u on nopass ~* +@all -incr");
    bench.run("AUTH u x");
    let id = bench.client.borrow().id;
    assert!(bench.run("EVAL \"return redis.call('incr','k')\" 0").contains("NOPERM"));
    let log = bench.run("ACL LOG");
    for part in ["context lua object incr username u", &format!("client-info id={id} "), "cmd=eval "] {
        assert!(log.contains(part), "{part}: {log}");
    }
}

#[test]
fn blocking_commands_do_not_wait_in_a_script() {
    let mut bench = Bench::new();
    bench.run("XGROUP CREATE s g $ MKSTREAM");
    bench.run("RPUSH l a b");
    for (command, reply) in [
        ("XREAD BLOCK 0 STREAMS s $", "nil"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "nil"),
        ("BLPOP l 0", "[l a]"),
        ("BLMOVE l m LEFT LEFT 0", "b"),
        ("BRPOP l 0", "nil"),
        ("BRPOPLPUSH l m 0", "nil"),
        ("BZPOPMIN z 0", "nil"),
    ] {
        assert_eq!(
            bench.run(&format!("EVAL 'return redis.call(unpack(ARGV))' 0 {command}")),
            reply,
            "{command}"
        );
    }
}

#[test]
fn a_long_script_can_be_killed() {
    let mut bench = Bench::new();
    bench.server.state.config.busy_after_ms = 1;
    let other = bench.connect();
    let client = bench.client.clone();
    let busy = "-BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.";
    assert_eq!(bench.run_as(&other, "SCRIPT KILL"), "-NOTBUSY No scripts in execution right now.");
    for script in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "return pcall(string.find, ('a'):rep(60), ('a-'):rep(30) .. 'b')",
    ] {
        assert_eq!(eval(&mut bench, script), "");
        assert_eq!(bench.run_as(&other, "GET a"), busy);
        assert_eq!(bench.run_as(&other, "FUNCTION KILL"), busy);
        bench.server.go_on_with_script(&client);
        assert_eq!(replies(&client), "");
        assert_eq!(bench.run_as(&other, "SCRIPT KILL"), "+OK");
        bench.server.go_on_with_script(&client);
        assert!(replies(&client).contains("Script killed by user with SCRIPT KILL"));
        assert_eq!(bench.run_as(&other, "GET a"), "nil");
    }

    // One that has written goes on to its end, within a transaction, too.
    bench.run("MULTI");
    bench.run("SET a 1");
    eval(&mut bench, "redis.call('incr', 'a') for i = 1, 3e6 do end return redis.call('incr', 'a')");
    bench.run("INCR a");
    assert_eq!(bench.run("EXEC"), "");
    assert!(bench.run_as(&other, "SCRIPT KILL").starts_with("-UNKILLABLE"));
    while bench.server.is_busy() {
        bench.server.go_on_with_script(&client);
    }
    assert_eq!(replies(&client), "[+OK :3 :4]");
    assert_eq!(bench.run_as(&other, "GET a"), "4");

    // Nothing is written before the end: if that never comes, there was nothing.
    assert_eq!(eval(&mut bench, "redis.call('set', 'a', 'lost') while true do end"), "");
    bench.server.forget(&client);
    assert_eq!(bench.run_as(&other, "GET a"), "4");
    assert_eq!(bench.run_as(&other, "EVAL 'return 7' 0"), ":7");
}

const LIBRARY: &str = "#!lua name=counters\n\
    local function add(keys, args) return redis.call('incrby', keys[1], args[1]) end\n\
    redis.register_function('add', add)\n\
    redis.register_function{function_name='look', callback=function(keys) return redis.call('get', keys[1]) end, \
    flags={'no-writes'}}";

#[test]
fn functions_are_there_after_a_restart() {
    let fs = MemFs::new();
    {
        let mut bench = Bench::on(keyspace(&fs));
        assert_eq!(run(&mut bench, &["FUNCTION", "LOAD", LIBRARY]), "counters");
        assert_eq!(bench.run("FCALL add 1 k 5"), ":5");
        assert_eq!(bench.run("FCALL_RO LOOK 1 k"), "5");
        assert!(
            bench.run("FCALL_RO add 1 k 5").contains("Can not execute a script with write flag using *_ro")
        );
        assert!(
            run(&mut bench, &["FUNCTION", "LOAD", LIBRARY]).contains("Library 'counters' already exists")
        );
    }
    let keys = keyspace(&fs);
    let mut bench = Bench::on(keys);
    let backend = bench.server.keys.txn().backend().clone();
    bench.server.state.scripts.libraries.restore(backend.as_ref()).expect("libraries");
    assert_eq!(bench.run("FCALL add 1 k 5"), ":10");

    // What a payload brings is all there, or nothing of it is.
    let client = bench.client.clone();
    let dump = {
        bench.server.request(&client, &[b"FUNCTION", b"DUMP"]);
        let out = std::mem::take(&mut client.borrow_mut().output.buffer);
        let start = out.iter().position(|byte| *byte == b'\n').expect("a length") + 1;
        out[start..out.len() - 2].to_vec()
    };
    bench.server.request(&client, &[b"FUNCTION", b"RESTORE", &dump]);
    assert_eq!(replies(&client), "-ERR Library counters already exists");
    assert_eq!(bench.run("FCALL add 1 k 5"), ":15");
    bench.run("FUNCTION FLUSH");
    assert_eq!(bench.run("FCALL add 1 k 5"), "-ERR Function not found");
    bench.server.request(&client, &[b"FUNCTION", b"RESTORE", &dump]);
    assert_eq!(replies(&client), "+OK");
    assert_eq!(bench.run("FCALL add 1 k 5"), ":20");
    assert_eq!(bench.run("FUNCTION DELETE counters"), "+OK");
    assert_eq!(bench.run("FUNCTION LIST"), "[]");
}

#[test]
fn a_library_that_fails_leaves_nothing() {
    let mut bench = Bench::new();
    for (code, error) in [
        ("return 1", "Missing library metadata"),
        ("#!lua name=a\nreturn 1", "No functions registered"),
        (
            "#!lua name=a\nredis.register_function('f', function() end) error('no')",
            "Error registering functions: ",
        ),
        ("#!lua name=a\nredis.call('get', 'x')", "nonexistent global variable 'call'"),
        ("#!lua name=a\nx = 1", "Attempt to modify a readonly table"),
        ("#!lua name=a-b\n", "Library names can only contain"),
        ("#!js name=a\n", "Engine 'js' not found"),
        ("#!lua name=a\nwhile true do end", "FUNCTION LOAD timeout"),
    ] {
        let reply = run(&mut bench, &["FUNCTION", "LOAD", code]);
        assert!(reply.starts_with("-ERR ") && reply.contains(error), "{code}: {reply}");
    }
    assert_eq!(bench.run("FUNCTION LIST"), "[]");
}

#[test]
fn strings_and_numbers_keep_their_order_in_short_and_long_calls() {
    let mut bench = Bench::new();
    // With the command and its key, six values are the most that need no allocation.
    for (values, expected) in [
        ("1, 'a b', -2.5, '', 30, 'c'", "1|a b|-2.5||30|c"),
        ("1, 'a b', -2.5, '', 30, 'c', 4", "1|a b|-2.5||30|c|4"),
    ] {
        let script = format!(
            "redis.call('del', 'l') redis.call('rpush', 'l', {values})
             return table.concat(redis.call('lrange', 'l', 0, -1), '|')"
        );
        assert_eq!(eval(&mut bench, &script), expected);
    }
}

#[test]
fn eval_evicts_the_least_recently_used_of_500_scripts_and_no_loaded_one() {
    let mut bench = Bench::new();
    let evalsha = |number: usize| {
        format!("EVALSHA {} 0", super::sha1::name_of(format!("return {number}").as_bytes()).escape_ascii())
    };
    bench.run("SCRIPT LOAD 'return 0'");
    bench.run("EVAL 'return 1' 0");
    bench.run("SCRIPT LOAD 'return 1'");
    (0..502).for_each(|number| drop(bench.run(&format!("EVAL 'return {number}' 0"))));
    bench.run(&evalsha(2));
    bench.run("EVAL 'return 502' 0");
    assert!(bench.run(&evalsha(3)).starts_with("-NOSCRIPT"));
    for number in (0..=502).filter(|number| *number != 3) {
        assert_eq!(bench.run(&evalsha(number)), format!(":{number}"));
    }
    assert_eq!(bench.server.state.scripts.cache.evicted, 1);
    bench.run("CONFIG RESETSTAT");
    assert_eq!(bench.server.state.scripts.cache.evicted, 0);
}
