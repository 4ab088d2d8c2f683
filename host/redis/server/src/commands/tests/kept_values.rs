//! Writes that leave all or most of a large string in place.

use nokv_db::Options;
use nokv_vfs_mem::MemFs;

use super::stale_rows::{optimized, rows};
use crate::store::backend::Table;
use crate::testing::{Bench, database_with, keyspace_with};

#[test]
fn commands_after_an_expire_in_the_same_transaction_see_the_value() {
    let value = "0123456789".repeat(1000);
    // The command, its reply, and then the values of `k` and `t`. `$` is the first value.
    for (command, reply, values) in [
        ("GET k", "$", "$ nil"),
        ("STRLEN k", ":10000", "$ nil"),
        ("GETRANGE k -2 -1", "89", "$ nil"),
        ("GETEX k EX 1000", "$", "$ nil"),
        ("SCAN 0 TYPE string", "[0 [k]]", "$ nil"),
        ("RENAME k t", "+OK", "nil $"),
        ("COPY k t", ":1", "$ $"),
        ("APPEND k x", ":10001", "$x nil"),
        ("SET k v KEEPTTL GET", "$", "v nil"),
        ("DEL k", ":1", "nil nil"),
        ("FLUSHDB", "+OK", "nil nil"),
    ] {
        for select in ["SELECT 0", "SELECT 1"] {
            let fs = MemFs::new();
            let mut bench = optimized(&fs);
            for step in [select, &format!("SET k {value}"), "MULTI", "EXPIRE k 1000", command] {
                bench.run(step);
            }
            assert_eq!(
                bench.run("EXEC").replace(&value, "$"),
                format!("[:1 {reply}]"),
                "{select}: {command}"
            );
            for mut bench in [optimized(&fs.kill_clone()), bench] {
                bench.run(select);
                assert_eq!(
                    bench.run("MGET k t").replace(&value, "$"),
                    format!("[{values}]"),
                    "{select}: {command}"
                );
                bench.check_counters();
                bench.pass(2_000_000);
                assert_eq!(bench.run("EXISTS k t"), ":0", "{select}: {command}");
            }
        }
    }
}

#[test]
fn a_dense_hyperloglog_in_chunks_equals_a_whole_one() {
    // `PFCOUNT` stores its count only if no writer has to wait, which would depend on a background thread.
    let options = || Options { background_threads: false, ..Options::new("db") };
    let [mut chunked, mut whole] = [true, false].map(|is_packing| {
        let mut keys = keyspace_with(database_with(&MemFs::new(), options()));
        keys.set_packing(is_packing);
        Bench::on(keys)
    });
    let mut both = |command: &str| {
        let reply = chunked.run(command);
        assert!(!reply.starts_with('-') && reply == whole.run(command), "{command}");
        rows(&mut chunked, Table::Elements, b"")
    };
    for command in ["SELECT 1", "PFADD k first", "PFDEBUG TODENSE k", "PEXPIREAT k 99999999999999"] {
        assert_eq!(both(command), 0);
    }
    for n in 0..20 {
        // A chunk of zeros is not stored.
        assert!((4..=7).contains(&both(&format!("PFADD k a{n} b{n} c{n}"))));
        both("PFCOUNT k");
        both("DIGEST k");
    }
    assert_eq!(both("PFCOUNT k"), 7);
    for command in ["PFMERGE t k", "PFCOUNT k t", "PFMERGE k t", "DIGEST k", "PEXPIRETIME k"] {
        both(command);
    }
    assert_eq!(both("DEL k t"), 0);
    chunked.check_counters();
}
