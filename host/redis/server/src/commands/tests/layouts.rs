//! The optimized format makes no unit fail, and its conversions are atomic.

use std::sync::Arc;

use nokv_core::formats::redis::SYSTEM_BUILDING;
use nokv_db::Options;
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs};
use parking_lot::Mutex;

use super::stale_rows::rows;
use crate::replication::apply::Master;
use crate::replication::replicas::push_command;
use crate::store::backend::Table;
use crate::testing::{Bench, database_with, keyspace_with, words};

/// The packed rows, order rows or chunks of this many keys exceed a batch.
const KEYS: usize = 36;

/// Commands in which `#` is the key. Names ascend, so both formats give one order.
struct Case {
    name: &'static str,
    setup: String,
    change: &'static str,
    read: &'static str,
}

fn cases() -> Vec<Case> {
    let fill = |command: &str, count: usize, each: &str| {
        let all: Vec<String> = (0..count).map(|n| each.replace('@', &format!("{n:03}"))).collect();
        format!("{command} # {}", all.join(" ").replace('~', &"x".repeat(59)))
    };
    let string = format!("SET # {}", "0123456789".repeat(1800));
    let case = |name, setup, change, read| Case { name, setup, change, read };
    vec![
        case("packed hash", fill("HSET", 30, "@ ~"), "HSET # 007 new", "HGETALL #"),
        case("packed set", fill("SADD", 30, "@~"), "SADD # new", "SMEMBERS #"),
        case("packed sorted set", fill("ZADD", 13, "1 @~"), "ZADD # 0 new", "ZRANGE # 0 -1"),
        case("packed list", fill("RPUSH", 7, "@~"), "LSET # 0 new", "LRANGE # 0 -1"),
        case("expiry", fill("HSET", 30, "@ ~"), "PEXPIREAT # 88888888888888", "HGETALL #"),
        case("unpack", fill("HSET", 32, "@ ~"), "HSET # new 1", "HGETALL #"),
        case("pack", fill("RPUSH", 9, "@~") + ";LTRIM # 0 1", "RPUSH # new", "LRANGE # 0 -1"),
        case("order row", fill("HSET", 120, "@ twenty-bytes-of-text"), "HDEL # 007", "HGETALL #"),
        case("split", string.clone(), "APPEND # new", "GET #"),
        case("chunk", string + ";APPEND # x", "SETRANGE # 100 new", "GET #"),
    ]
}

fn for_keys(count: usize, steps: &str) -> Vec<String> {
    (0..count).flat_map(|n| steps.split(';').map(move |step| step.replace('#', &format!("k{n}")))).collect()
}

impl Case {
    fn open(&self, fs: &MemFs, is_optimized: bool) -> Bench {
        let options = Options {
            // `max_batch_bytes` also counts separated values, so whole strings are limited by the memtable
            // instead.
            max_batch_bytes: if self.read == "GET #" { 0 } else { 10 << 10 },
            mem_table_bytes: 64 << 10,
            wal_segment_bytes: 256 << 10,
            background_threads: false,
            ..Options::new("db")
        };
        let mut keys = keyspace_with(database_with(fs, options));
        if is_optimized {
            keys.set_packing(true);
        }
        let mut bench = Bench::on(keys);
        bench.run("SELECT 1");
        bench
    }

    fn prepare(&self, fs: &MemFs, is_optimized: bool, count: usize) -> Bench {
        let mut bench = self.open(fs, is_optimized);
        for command in for_keys(count, &self.setup) {
            let reply = bench.run(&command);
            assert!(!reply.starts_with('-'), "{}: {reply}", self.name);
        }
        assert_eq!(bench.run("PEXPIREAT k0 99999999999999"), ":1");
        bench
    }

    /// Reads all keys. Then checks the counters, and that no row outlives the keys.
    fn drain(&self, bench: &mut Bench, count: usize) -> Vec<String> {
        let reads = for_keys(count, &format!("{};PEXPIRETIME #", self.read));
        let state = reads.iter().map(|command| bench.run(command)).collect();
        bench.check_counters();
        // A key with an expiry loses its rows by the collection number in the expiry index.
        bench.pass(99_999_999_999_999);
        for command in for_keys(count, "DEL #") {
            bench.run(&command);
        }
        let left = [Table::Elements, Table::Scores, Table::Expiries].map(|table| rows(bench, table, b""));
        assert_eq!((left, rows(bench, Table::System, SYSTEM_BUILDING)), ([0; 3], 0), "{}", self.name);
        state
    }
}

fn transaction(bench: &mut Bench, commands: &[String]) -> String {
    bench.run("MULTI");
    for command in commands {
        assert_eq!(bench.run(command), "+QUEUED");
    }
    bench.run("EXEC")
}

fn assert_same_in_both_formats(unit: fn(&mut Bench, &[String]) -> String) {
    for case in cases() {
        let [plain, optimized] = [false, true].map(|is_optimized| {
            let mut bench = case.prepare(&MemFs::new(), is_optimized, KEYS);
            let reply = unit(&mut bench, &for_keys(KEYS, case.change));
            assert!(!reply.contains("ERR"), "{}, optimized {is_optimized}: {reply}", case.name);
            (reply, case.drain(&mut bench, KEYS))
        });
        assert!(plain == optimized, "{}", case.name);
    }
}

#[test]
fn a_transaction_that_fits_without_the_optimized_format_fits_with_it() {
    assert_same_in_both_formats(transaction);
}

#[test]
fn a_script_that_fits_without_the_optimized_format_fits_with_it() {
    assert_same_in_both_formats(|bench, commands| {
        let calls: Vec<String> =
            commands.iter().map(|command| format!("redis.call('{}')", command.replace(' ', "','"))).collect();
        bench.run(&format!("EVAL \"return {{{}}}\" 0", calls.join(",")))
    });
}

#[test]
fn a_masters_transaction_that_fits_without_the_optimized_format_fits_with_it() {
    assert_same_in_both_formats(|bench, commands| {
        let mut stream = Vec::new();
        for command in ["MULTI"].into_iter().chain(commands.iter().map(String::as_str)).chain(["EXEC"]) {
            push_command(&mut stream, &words(command));
        }
        bench.server.state.config.replicated.master = Some(("m".to_owned(), 1));
        let applied = Master::new(&mut bench.server, 1).apply(&mut bench.server, &stream);
        bench.server.state.config.replicated.master = None;
        match applied {
            Ok(applied) => {
                assert_eq!(applied.taken, stream.len());
                String::new()
            }
            Err(error) => format!("-ERR {error}"),
        }
    });
}

/// Cuts the power at each file system call of a transaction on `count` keys.
fn assert_atomic(case: &Case, count: usize) {
    let (fs, images) = (MemFs::new(), Arc::new(Mutex::new(Vec::new())));
    let mut bench = case.prepare(&fs, true, count);
    bench.server.keys.txn().backend().sync().expect("a sync");
    let old = case.drain(&mut case.open(&fs.kill_clone(), true), count);
    let (seen, disk) = (images.clone(), fs.clone());
    fs.set_call_hook(Box::new(move |call, _, _| {
        let cuts = [CrashImage::All, CrashImage::Random]
            .map(|image| disk.crash_clone(call, CrashMode::Posix, image));
        seen.lock().extend(cuts);
    }));
    let reply = transaction(&mut bench, &for_keys(count, case.change));
    bench.server.keys.txn().backend().sync().expect("a sync");
    fs.clear_call_hook();
    let new = case.drain(&mut bench, count);
    assert!(old != new, "{}: {reply}", case.name);
    let (images, mut outcomes) = (std::mem::take(&mut *images.lock()), [false; 2]);
    for (nth, image) in images.into_iter().enumerate() {
        let mut bench = case.open(&image, true);
        bench.check_data();
        let state = case.drain(&mut bench, count);
        assert!(state == old || state == new, "{}: image {nth}", case.name);
        outcomes[usize::from(state == new)] = true;
    }
    assert_eq!(outcomes, [true; 2], "{}: the cuts must lie on both sides of the commit", case.name);
}

#[test]
fn a_power_cut_inside_a_conversion_leaves_the_old_or_the_new_value() {
    cases().iter().for_each(|case| assert_atomic(case, 1));
}

#[test]
fn a_power_cut_while_layouts_are_written_ahead_leaves_all_or_nothing() {
    for case in cases().iter().filter(|case| ["packed hash", "unpack"].contains(&case.name)) {
        assert_atomic(case, 6);
    }
    // A string below the piece size writes no piece by itself.
    let setup = format!("SET # {}", "0123456789".repeat(1200));
    assert_atomic(&Case { name: "small split", setup, change: "APPEND # new", read: "GET #" }, 6);
}
