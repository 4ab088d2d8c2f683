use std::time::{Duration, Instant};

use nokv_vfs_mem::MemFs;

use crate::testing::{Bench, database, keyspace_with};

const MINUTE: Duration = Duration::from_secs(60);

/// EXEC of a transaction of one PING, after WATCH, what `between` does as another client, and its time.
fn exec(before: &[&str], watched: &str, between: &[&str], passes_ms: u64, active: bool) -> String {
    let mut bench = Bench::new();
    bench.server.state.config.active_expire = active;
    let other = bench.connect();
    for command in before {
        match command.strip_prefix("pass ") {
            Some(ms) => bench.pass(ms.parse().expect("milliseconds")),
            None => assert!(!bench.run_as(&other, command).starts_with('-'), "{command}"),
        }
    }
    assert_eq!(bench.run(&format!("WATCH {watched}")), "+OK");
    bench.pass(passes_ms);
    for command in between {
        assert!(!bench.run_as(&other, command).starts_with('-'), "{command}");
    }
    bench.run("MULTI");
    bench.run("PING");
    bench.run("EXEC")
}

#[test]
fn expired_watched_key_aborts_exec_even_before_its_deletion() {
    for active in [true, false] {
        let set = ["SET k 1 PX 50"];
        assert_eq!(exec(&set, "k", &[], 10, active), "[+PONG]");
        assert_eq!(exec(&set, "k", &[], 100, active), "nil");
        // More than are taken out before a command, and all before it.
        let mut many: Vec<String> = (0..200).map(|i| format!("SET a{i} 1 PX 50")).collect();
        many.push("SET k 1 PX 50".to_owned());
        let many: Vec<&str> = many.iter().map(String::as_str).collect();
        assert_eq!(exec(&many, "k", &[], 100, active), "nil");
        // It was over at WATCH: that it goes, changes nothing.
        assert_eq!(exec(&["SET k 1 PX 50", "pass 100"], "k", &["PING", "DEL k"], 100, active), "[+PONG]");
        assert_eq!(exec(&["SET k 1 PX 50", "pass 100"], "k", &["SET k 2"], 100, active), "nil");
    }
}

#[test]
fn watched_key_created_and_deleted_at_once_aborts_exec() {
    assert_eq!(exec(&[], "k", &["MULTI", "SET k 1", "DEL k", "EXEC"], 0, true), "nil");
    assert_eq!(exec(&[], "k", &["MULTI", "SET l 1", "DEL l", "EXEC"], 0, true), "[+PONG]");
}

#[test]
fn flush_aborts_exec_only_for_existing_watched_keys() {
    for flush in ["FLUSHALL", "FLUSHDB"] {
        assert_eq!(exec(&[], "k", &[flush], 0, true), "[+PONG]", "{flush}");
        assert_eq!(exec(&["SET k 1"], "k", &[flush], 0, true), "nil", "{flush}");
        assert_eq!(exec(&[], "k", &[flush, "SET k 1"], 0, true), "nil", "{flush}");
        assert_eq!(exec(&[], "k", &["SET k 1", flush], 0, true), "nil", "{flush}");
        assert_eq!(exec(&[], "k", &[flush, flush, "SELECT 1", "SET k 1", flush], 0, true), "[+PONG]");
        for (inside, wanted) in [
            (["PING", flush], "[+PONG]"),
            (["SET k 1", flush], "nil"),
            ([flush, "SET k 1"], "nil"),
            ([flush, flush], "[+PONG]"),
        ] {
            let between = ["MULTI", inside[0], inside[1], "EXEC"];
            assert_eq!(exec(&[], "k", &between, 0, true), wanted, "{inside:?}");
        }
        assert_eq!(exec(&[], "k", &["MULTI", flush, "SET k 1", flush, "EXEC"], 0, true), "nil");
    }
    assert_eq!(exec(&["SET k 1"], "k", &["SELECT 1", "FLUSHDB"], 0, true), "[+PONG]");
}

#[test]
fn swapdb_aborts_exec_for_watched_keys_in_either_database() {
    let swap = "SWAPDB 0 1";
    assert_eq!(exec(&[], "k", &[swap], 0, true), "[+PONG]");
    assert_eq!(exec(&[], "k", &[swap, swap], 0, true), "[+PONG]");
    assert_eq!(exec(&[], "k", &["MULTI", swap, swap, "EXEC"], 0, true), "[+PONG]");
    assert_eq!(exec(&["SET k 1"], "k", &[swap], 0, true), "nil");
    assert_eq!(exec(&["SET k 1"], "k", &[swap, swap], 0, true), "nil");
    assert_eq!(exec(&["SELECT 1", "SET k 1"], "k", &[swap], 0, true), "nil");
    assert_eq!(exec(&["SELECT 1", "SET k 1"], "k", &[swap, swap], 0, true), "nil");
    assert_eq!(exec(&["SET k 1"], "k", &["SWAPDB 1 2"], 0, true), "[+PONG]");
    // It is watched where it is then.
    assert_eq!(exec(&[], "k", &[swap, "SET k 1"], 0, true), "nil");
    assert_eq!(exec(&[], "k", &[swap, "SELECT 1", "SET k 1"], 0, true), "[+PONG]");
    assert_eq!(exec(&[], "k", &["MULTI", swap, "SET k 1", "EXEC"], 0, true), "nil");
    assert_eq!(exec(&[], "k", &["MULTI", "SET k 1", "DEL k", swap, "EXEC"], 0, true), "nil");
}

#[test]
fn exec_after_compactions_fails_only_if_the_watched_key_was_written() {
    for (before, between, wanted) in [
        ("PING", ["SET other 1", "DEL other"], "[+OK]"),
        ("SET k 1", ["SET other 1", "DEL other"], "[+OK]"),
        ("PING", ["SET other 1", "FLUSHALL"], "[+OK]"),
        ("PING", ["SET k 1", "DEL k"], "nil"),
        ("PING", ["SET k 1", "FLUSHALL"], "nil"),
        ("SET k 1", ["DEL k", "SET k 1"], "nil"),
    ] {
        for renewals in 0..3 {
            let db = database(&MemFs::new());
            let mut bench = Bench::on(keyspace_with(db.clone()));
            bench.run(before);
            bench.run("WATCH k");
            between.iter().for_each(|command| drop(bench.run(command)));
            db.compact().expect("a compaction");
            for minutes in 1..=renewals {
                bench.server.renew_watches(Instant::now() + minutes * MINUTE);
                bench.run("SET later 1");
                bench.run("DEL later");
                db.compact().expect("a compaction");
            }
            bench.run("MULTI");
            bench.run("SET k 2");
            assert_eq!(bench.run("EXEC"), wanted, "{between:?}, {renewals} renewals");
        }
    }
}

#[test]
fn erasure_finishes_beside_an_idle_watcher_and_its_exec_succeeds() {
    let mut bench = Bench::new();
    for command in ["WATCH k", "SET other 1", "DEL other"] {
        bench.run(command);
    }
    // A request that never ends must not keep old pins either.
    bench.connect().borrow_mut().enter(crate::server::request::Phase::InFlight);
    let started = Instant::now();
    bench.server.renew_watches(started + MINUTE);
    let is_stuck = || started.elapsed() > MINUTE;
    bench.server.keys.txn().backend().erase(&is_stuck).expect("an erasure");
    assert!(!is_stuck());
    bench.run("MULTI");
    bench.run("SET k 1");
    assert_eq!(bench.run("EXEC"), "[+OK]");
}
