//! What clients that cache keys are told.

use crate::resp::reply::Protocol;
use crate::server::clients::client::ClientRef;
use crate::testing::{Bench, replies};

/// A client that tracks, in version 3 of the protocol.
fn tracks(bench: &mut Bench, options: &str) -> ClientRef {
    let client = bench.connect();
    client.borrow_mut().protocol = Protocol::V3;
    assert_eq!(bench.run_as(&client, &format!("client tracking on {options}")), "+OK");
    client
}

/// What `client` is told of what `command` of another client does.
fn told(bench: &mut Bench, client: &ClientRef, command: &str) -> String {
    let reply = bench.run(command);
    assert!(!reply.starts_with('-'), "{reply}");
    replies(client)
}

#[test]
fn reader_gets_one_invalidation_when_its_key_changes() {
    let mut bench = Bench::new();
    let reader = tracks(&mut bench, "");
    for (before, read, change) in [
        ("xadd k 1-1 a 1", "xlen k", "xdel k 1-1"),
        ("xadd k 2-1 a 1", "xlen k", "xtrim k maxlen 0"),
        ("xadd k 3-1 a 1", "xlen k", "xdelex k ids 1 3-1"),
        ("del k", "get k", "set k v"),
        ("set k v", "mget other k", "append k v"),
        ("set k v", "strlen k", "expire k 1000"),
        ("set k v", "type k", "rename k l"),
        ("set l v", "exists k", "copy l k"),
        ("set k v", "getrange k 0 1", "del k"),
        ("hset k f v", "hgetall k", "hset k f w"),
        ("hset k f v g v", "hget k f", "hdel k f"),
    ] {
        bench.run("del k");
        bench.run(before);
        assert_eq!(told(&mut bench, &reader, "set unread v"), "");
        bench.run_as(&reader, read);
        assert_eq!(told(&mut bench, &reader, change), ">[invalidate [k]]", "{change}");
        assert_eq!(told(&mut bench, &reader, "del k"), "", "it did not read again");
    }
}

#[test]
fn own_invalidations_follow_the_reply_unless_noloop_is_set() {
    let mut bench = Bench::new();
    let reader = tracks(&mut bench, "");
    bench.run_as(&reader, "get k");
    assert_eq!(bench.run_as(&reader, "set k v"), "+OK >[invalidate [k]]");
    bench.run_as(&reader, "get k");
    bench.run_as(&reader, "multi");
    bench.run_as(&reader, "append k w");
    bench.run_as(&reader, "get k");
    // It read the new value.
    assert_eq!(bench.run_as(&reader, "exec"), "[:2 vw] >[invalidate [k]]");
    assert_eq!(told(&mut bench, &reader, "del k"), ">[invalidate [k]]");

    let quiet = tracks(&mut bench, "noloop");
    bench.run_as(&quiet, "get k");
    assert_eq!(bench.run_as(&quiet, "set k v"), "+OK");
    bench.run_as(&quiet, "get k");
    assert_eq!(told(&mut bench, &quiet, "set k v"), ">[invalidate [k]]");
}

#[test]
fn resp2_client_gets_invalidations_by_redirect() {
    let mut bench = Bench::new();
    let listener = bench.connect();
    bench.run_as(&listener, "subscribe __redis__:invalidate");
    let id = listener.borrow().id;
    let reader = tracks(&mut bench, &format!("redirect {id}"));
    assert_eq!(bench.run_as(&reader, "client getredir"), format!(":{id}"));
    bench.run_as(&reader, "get k");
    assert_eq!(told(&mut bench, &listener, "set k v"), "[message __redis__:invalidate [k]]");
    bench.run_as(&reader, "get k");
    assert_eq!(told(&mut bench, &listener, "flushall"), "[message __redis__:invalidate nil]");
    // Who is gone hears nothing.
    bench.run_as(&reader, "get k");
    bench.server.forget(&listener);
    assert_eq!(told(&mut bench, &reader, "set k v"), format!(">[tracking-redir-broken :{id}]"));
    let info = bench.run_as(&reader, "client trackinginfo");
    assert_eq!(info, format!("%[flags ~[on broken_redirect] redirect :{id} prefixes []]"));
}

#[test]
fn client_caching_selects_the_tracked_keys() {
    let mut bench = Bench::new();
    let chooses = tracks(&mut bench, "optin");
    bench.run_as(&chooses, "get k");
    assert_eq!(told(&mut bench, &chooses, "set k v"), "");
    assert_eq!(bench.run_as(&chooses, "client caching yes"), "+OK");
    let info = bench.run_as(&chooses, "client trackinginfo");
    assert_eq!(info, "%[flags ~[on optin caching-yes] redirect :0 prefixes []]");
    bench.run_as(&chooses, "get k");
    bench.run_as(&chooses, "get l");
    assert_eq!(told(&mut bench, &chooses, "mset k v l v"), ">[invalidate [k]]");
    // For a transaction it is said once.
    for command in ["client caching yes", "multi", "get k", "get l", "exec"] {
        bench.run_as(&chooses, command);
    }
    assert_eq!(told(&mut bench, &chooses, "mset k v l v"), ">[invalidate [k]] >[invalidate [l]]");

    let refuses = tracks(&mut bench, "optout");
    bench.run_as(&refuses, "client caching no");
    bench.run_as(&refuses, "get k");
    bench.run_as(&refuses, "get l");
    assert_eq!(told(&mut bench, &refuses, "mset k v l v"), ">[invalidate [l]]");
    assert!(
        bench.run_as(&refuses, "client caching yes").starts_with("-ERR CLIENT CACHING YES is only valid")
    );
    assert!(bench.run("client caching yes").starts_with("-ERR CLIENT CACHING can be called only"));
}

#[test]
fn broadcast_prefixes_invalidate_unread_keys() {
    let mut bench = Bench::new();
    let client = tracks(&mut bench, "bcast prefix a: prefix b: noloop");
    assert_eq!(
        told(&mut bench, &client, "mset a:2 v c:1 v a:1 v b:1 v"),
        ">[invalidate [a:1 a:2]] >[invalidate [b:1]]"
    );
    assert_eq!(bench.run_as(&client, "set a:1 v"), "+OK");
    for (options, error) in [
        ("on", "You can't switch BCAST mode on/off"),
        ("on bcast prefix a:1", "Prefix 'a:1' overlaps with an existing prefix 'a:'"),
        ("on bcast prefix xy prefix x", "Prefix 'xy' overlaps with another provided prefix 'x'"),
        ("on bcast prefix x prefix xy", "Prefix 'x' overlaps with another provided prefix 'xy'"),
        ("on bcast optin", "OPTIN and OPTOUT are not compatible with BCAST"),
        ("on bcast redirect 12345", "The client ID you want redirect to does not exist"),
        ("on bcast prefix", "syntax error"),
    ] {
        let reply = bench.run_as(&client, &format!("client tracking {options}"));
        assert!(reply.starts_with(&format!("-ERR {error}")), "{options}: {reply}");
    }
    assert_eq!(bench.run_as(&client, "client tracking on bcast prefix c:"), "+OK");
    assert_eq!(told(&mut bench, &client, "mset a:2 v c:1 v"), ">[invalidate [a:2]] >[invalidate [c:1]]");
    assert_eq!(bench.run_as(&client, "client tracking off"), "+OK");
    assert_eq!(told(&mut bench, &client, "set a:2 v"), "");
    assert_eq!(bench.server.state.clients.tracking.sizes(), [0; 3]);
}

#[test]
fn expiry_invalidates_keys_for_all_clients() {
    let mut bench = Bench::new();
    let client = tracks(&mut bench, "noloop");
    bench.run_as(&client, "set k v px 100");
    assert_eq!(bench.run_as(&client, "get k"), "v");
    bench.pass(200);
    assert_eq!(bench.run_as(&client, "append k w"), ":1 >[invalidate [k]]");
}

#[test]
fn full_tracking_table_invalidates_the_keys_it_evicts() {
    let mut bench = Bench::new();
    assert_eq!(bench.run("config set tracking-table-max-keys 2"), "+OK");
    let client = tracks(&mut bench, "");
    assert_eq!(bench.run_as(&client, "mget a b"), "[nil nil]");
    assert_eq!(bench.run_as(&client, "get c"), "nil >[invalidate [a]]");
    assert_eq!(bench.run_as(&client, "get a"), "nil >[invalidate [b]]");
    assert_eq!(bench.server.state.clients.tracking.sizes(), [2, 2, 0]);
    // Long names take the place of several.
    let long = "n".repeat(2_000);
    assert_eq!(bench.run_as(&client, &format!("get {long}")).matches("invalidate").count(), 2);
    bench.run_as(&client, "reset");
    assert_eq!(bench.server.state.clients.tracking.sizes(), [0; 3]);
    assert!(!bench.server.state.clients.tracking.is_on());
}

#[test]
fn a_script_tracks_the_keys_that_it_reads_and_not_those_it_declares() {
    let mut bench = Bench::new();
    let reader = tracks(&mut bench, "");
    for (script, tracked) in [
        ("EVAL \"return redis.call('set', 'other', 1)\" 2 a b", [false, false]),
        ("EVAL \"return redis.call('get', 'b')\" 1 a", [false, true]),
        ("EVAL_RO \"return redis.call('get', KEYS[1])\" 2 a b", [true, false]),
    ] {
        bench.run_as(&reader, script);
        let heard = told(&mut bench, &reader, "MSET b 1 a 1");
        assert_eq!([heard.contains("[a]"), heard.contains("[b]")], tracked, "{script}: {heard}");
    }
}

/// Keys that go because the client looks for them are told to it, too, and more than go before every command
/// are due.
#[test]
fn lazy_expiry_invalidation_follows_the_reply() {
    let mut bench = Bench::new();
    let reader = tracks(&mut bench, "");
    for i in 0..100 {
        bench.run(&format!("set a{i} v px 50"));
    }
    bench.run("set k v px 60");
    bench.run_as(&reader, "get k");
    bench.pass(100);
    assert_eq!(bench.run_as(&reader, "watch k"), "+OK >[invalidate [k]]");
    bench.server.state.config.active_expire = false;
    bench.run("mset x 1 y 2");
    bench.run("pexpire y 50");
    bench.run_as(&reader, "get y");
    bench.pass(100);
    assert_eq!(bench.run_as(&reader, "mget x y"), "[1 nil] >[invalidate [y]]");
}

#[test]
fn table_over_its_memory_limit_invalidates_all_surplus_keys_at_once() {
    let mut bench = Bench::new();
    let reader = tracks(&mut bench, "");
    let keys: String = (1000..4000).map(|number| format!(" {number}")).collect();
    bench.run_as(&reader, &format!("mget{keys}"));
    let tenth = bench.server.state.clients.tracking.memory_bytes() / 10;
    bench.server.state.shrink_tracking_to(tenth);
    assert_eq!(bench.server.state.clients.tracking.sizes()[0], 300);
    assert_eq!(replies(&reader).matches("invalidate").count(), 2700);
}
