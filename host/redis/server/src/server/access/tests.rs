//! Who may run what, and when.

use crate::server::clients::client::Close;
use crate::testing::{Bench, replies};

/// A page of any site may make a browser send lines to this machine.
#[test]
fn http_request_runs_no_command() {
    for line in ["POST / HTTP/1.1", "post /", "Host: localhost:6379"] {
        let mut bench = Bench::new();
        let client = bench.connect();
        assert_eq!(bench.run_as(&client, line), "");
        assert_eq!(client.borrow().close, Some(Close::Now), "{line}");
        assert_eq!(bench.run("ping"), "+PONG");
    }
}

#[test]
fn blocked_client_that_loses_permission_gets_no_element() {
    for (rule, error) in [
        ("resetkeys ~other", "-NOPERM No permissions to access a key"),
        ("-blpop", "-NOPERM User bob has no permissions to run the 'blpop' command"),
    ] {
        let mut bench = Bench::new();
        bench.run("acl setuser bob on nopass ~* &* +@all");
        let bob = bench.connect();
        bench.run_as(&bob, "auth bob x");
        assert_eq!(bench.run_as(&bob, "blpop q 0"), "");
        bench.run(&format!("acl setuser bob {rule}"));
        assert_eq!(bench.run("rpush q x"), ":1");
        assert_eq!(replies(&bob), error);
        assert_eq!(bench.run("lrange q 0 -1"), "[x]");
        assert!(bench.server.state.clients.common.waiting.is_empty());
    }
}

#[test]
fn exec_reports_a_revoked_permission_and_aborts() {
    for (rule, start, end) in [
        ("-exec", "-EXECABORT Transaction discarded because of: NOPERM", "the 'exec' command"),
        ("-set", "[-NOPERM ACLs rules changed", "execute the command or subcommand]"),
        ("resetkeys", "[-NOPERM ACLs rules changed", "touch the specified keys]"),
    ] {
        let mut bench = Bench::new();
        bench.run("acl setuser bob on nopass ~* +@all");
        let bob = bench.connect();
        for command in ["auth bob x", "multi", "set k v"] {
            bench.run_as(&bob, command);
        }
        bench.run(&format!("acl setuser bob {rule}"));
        let reply = bench.run_as(&bob, "exec");
        assert!(reply.starts_with(start) && reply.ends_with(end), "{reply}");
        assert_eq!(bench.run_as(&bob, "ping"), "+PONG");
        assert_eq!(bench.run("get k"), "nil");
    }
}

#[test]
fn client_pause_postpones_only_valid_commands() {
    let mut bench = Bench::new();
    let client = bench.connect();
    bench.run("acl setuser default -del");
    bench.run("client pause 100000 write");
    let waits = |bench: &Bench, command: &str| {
        let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        bench.server.is_postponed(&client, &args)
    };
    for (command, is_postponed) in [
        ("set k v", true),
        ("publish c m", true),
        ("set k", false),
        ("nothing", false),
        ("del k", false),
        ("get k", false),
    ] {
        assert_eq!(waits(&bench, command), is_postponed, "{command}");
    }
    bench.run("client pause 100000 all");
    assert!(waits(&bench, "get k") && !waits(&bench, "get"));
}
