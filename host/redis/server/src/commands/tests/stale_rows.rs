//! Pops and trims that leave their rows for a later range delete.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use nokv_core::formats::redis::SYSTEM_STALE;
use nokv_db::Options;
use nokv_testkit::open_db;
use nokv_vfs_mem::{FaultFs, MemFs};

use crate::rdb::dump::{Source, write};
use crate::store::backend::Table;
use crate::store::embedded::Embedded;
use crate::store::keyspace::Keyspace;
use crate::testing::{Bench, database, keyspace, keyspace_with};

pub(super) fn optimized(fs: &MemFs) -> Bench {
    let mut keys = keyspace(fs);
    keys.set_packing(true);
    Bench::on(keys)
}

/// The stored rows of a table whose keys start with `prefix`.
pub(super) fn rows(bench: &mut Bench, table: Table, prefix: &[u8]) -> usize {
    let mut cursor = bench.server.keys.txn().backend().scan(table, prefix, None, false).expect("a scan");
    let mut count = 0;
    while cursor.advance().expect("a row") && cursor.key().starts_with(prefix) {
        count += 1;
    }
    count
}

pub(super) fn rdb_file(bench: &mut Bench) -> Vec<u8> {
    let source = Source::new(&mut bench.server.keys, 1_000).expect("a view").expect("a store with views");
    let mut file = Vec::new();
    write(&source, &mut file, &AtomicBool::new(false)).expect("a file");
    file
}

fn elements(bench: &mut Bench) -> usize {
    rows(bench, Table::Elements, b"")
}

fn repeat(bench: &mut Bench, times: usize, command: &str) {
    for _ in 0..times {
        assert!(!bench.run(command).starts_with('-'), "{command}");
    }
}

/// Fills the list `l` with 0 to `len - 1`, and pops 300 elements from the left. A busy list leaves 44 stale
/// rows.
fn queue(mut bench: Bench, len: usize) -> Bench {
    let all: Vec<String> = (0..len).map(|n| n.to_string()).collect();
    bench.run(&format!("RPUSH l {}", all.join(" ")));
    repeat(&mut bench, 300, "LPOP l");
    bench
}

#[test]
fn a_busy_queue_writes_one_range_delete_for_hundreds_of_pops() {
    for (bench, writes) in [(optimized(&MemFs::new()), 1024 + 2), (Bench::new(), 2 * 1024)] {
        let mut bench = queue(bench, 1500);
        let before = bench.server.keys.txn().backend().seq();
        repeat(&mut bench, 1024, "LPOP l");
        // Each commit has a counter row too.
        assert_eq!(bench.server.keys.txn().backend().seq() - before, writes + 1024);
        assert!(elements(&mut bench) <= 176 + 44);
    }
}

#[test]
fn large_elements_leave_no_rows() {
    for (bytes, stale) in [(2048, 45), (2049, 0)] {
        let mut bench = queue(optimized(&MemFs::new()), 400);
        bench.run(&format!("RPUSH l {}", "v".repeat(bytes)));
        bench.run("LPOP l");
        assert_eq!(elements(&mut bench), 100 + stale);
    }
}

#[test]
fn an_idle_list_is_swept_without_aborting_a_watch_and_after_a_crash() {
    let fs = MemFs::new();
    let running = queue(optimized(&fs), 400);
    let crashed = Bench::on(keyspace(&fs.kill_clone()));
    for mut bench in [crashed, running] {
        assert_eq!((elements(&mut bench), rows(&mut bench, Table::System, SYSTEM_STALE)), (144, 1));
        bench.run("WATCH l");
        bench.server.keys.sweep_stale_rows(10_000).expect("a sweep");
        assert_eq!((elements(&mut bench), rows(&mut bench, Table::System, SYSTEM_STALE)), (100, 0));
        bench.run("MULTI");
        bench.run("LPOP l");
        assert_eq!(bench.run("EXEC"), "[300]");
    }
}

#[test]
fn a_cold_head_is_swept_elsewhere_and_keeps_what_was_pushed_meanwhile() {
    let fs = MemFs::new();
    let db = database(&fs);
    let mut keys = keyspace_with(db.clone());
    keys.set_packing(true);
    let mut bench = queue(Bench::on(keys), 400);
    // With stored counts and sizes, the next start reads no head.
    bench.server.keys.need_size().expect("a thread");
    bench.wait_for_size();
    bench.server.finish();
    db.flush().expect("a flush");
    // Without a block cache, and on a file system that declines reads from memory, every head is cold.
    let options = Options { block_cache_bytes: 0, ..Options::new("db") };
    let db = open_db(FaultFs::new(fs.kill_clone()), options).expect("the database");
    let backend = Embedded::new(db).expect("the families");
    let mut keys = Keyspace::open(Arc::new(backend), 1_000).expect("the keys");
    assert!(keys.set_blocking(false));
    keys.sweep_stale_rows(10_000).expect("a sweep");
    keys.set_blocking(true);
    let sweep = keys.take_cold_sweep().expect("work for another thread");
    let mut bench = Bench::on(keys);
    bench.run("LPUSH l a");
    assert_eq!(elements(&mut bench), 144);
    sweep().expect("a sweep");
    assert_eq!((elements(&mut bench), rows(&mut bench, Table::System, SYSTEM_STALE)), (101, 0));
    assert_eq!(bench.run("LRANGE l 0 1"), "[a 300]");
}

#[test]
fn stale_list_rows_are_hidden_and_eventually_deleted() {
    for commands in [
        "LPUSH l a b c",
        "LINSERT l AFTER 300 x;LPOP l;LPUSH l a b c",
        "LREM l 1 350;LINDEX l 60",
        "LPOP l 99;LMOVE l l LEFT LEFT;LPUSH l a",
        "LPOP l 100;LPUSH l a",
        "LTRIM l 98 -1;LPUSH l a;LPOP l;RPUSH l b",
        "RPOP l;RPOP l 3;RPUSH l a;LPOS l 399;LPOS l 299",
        "SORT l;SORT l BY nosort DESC;DUMP l",
        "COPY l m;LPUSH m a;LRANGE m 0 -1",
        "LTRIM l 0 1;COPY l m;LRANGE m 0 -1",
        "RENAME l m;LPUSH m a;LRANGE m 0 -1",
        "SET l v",
    ] {
        let (mut lazy, mut plain) = (queue(optimized(&MemFs::new()), 400), queue(Bench::new(), 400));
        assert_eq!((elements(&mut lazy), elements(&mut plain)), (144, 100));
        for command in commands.split(';').chain(["LRANGE l 0 -1"]) {
            assert_eq!(lazy.run(command), plain.run(command), "{commands}: {command}");
        }
        assert_eq!(rdb_file(&mut lazy), rdb_file(&mut plain), "{commands}");
        lazy.server.keys.sweep_stale_rows(10_000).expect("a sweep");
        assert!(elements(&mut lazy) <= elements(&mut plain), "{commands}");
        lazy.run("DEL l m");
        assert_eq!(elements(&mut lazy), 0, "{commands}");
    }
}

#[test]
fn list_used_at_both_ends_matches_a_deque() {
    let mut bench = queue(optimized(&MemFs::new()), 700);
    let mut model: std::collections::VecDeque<u64> = (300..700).collect();
    let mut state = 53_u64;
    for step in 1000..4000 {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let shown = |popped: Option<u64>| popped.map_or("nil".to_owned(), |n| n.to_string());
        match state >> 62 {
            0 => assert_eq!(bench.run("LPOP l"), shown(model.pop_front())),
            1 => assert_eq!(bench.run("RPOP l"), shown(model.pop_back())),
            2 => {
                model.push_front(step);
                bench.run(&format!("LPUSH l {step}"));
            }
            _ => {
                model.push_back(step);
                bench.run(&format!("RPUSH l {step}"));
            }
        }
        if step % 100 == 99 {
            let all: Vec<String> = model.iter().map(u64::to_string).collect();
            assert_eq!(bench.run("LRANGE l 0 -1"), format!("[{}]", all.join(" ")), "step {step}");
        }
    }
}

#[test]
fn stale_stream_entries_are_hidden_and_eventually_deleted() {
    for commands in [
        "DUMP s;XDEL s 290-1;XLEN s",
        "COPY s t;XRANGE t - +",
        "XTRIM s MAXLEN 0;XSETID s 1-1;XADD s 2-2 f v;XADD s 400-1 f v",
        "XTRIM s MAXLEN 1;XDEL s 310-1;XADD s 400-1 f v",
    ] {
        let (mut lazy, mut plain) = (optimized(&MemFs::new()), Bench::new());
        for n in 1..=310 {
            let command = format!("XADD s MAXLEN 10 {n}-1 f v");
            assert_eq!(lazy.run(&command), plain.run(&command));
        }
        assert_eq!((elements(&mut lazy), elements(&mut plain)), (54, 10));
        for command in commands.split(';').chain(["XRANGE s - +", "XREVRANGE s + -"]) {
            assert_eq!(lazy.run(command), plain.run(command), "{commands}: {command}");
        }
        assert_eq!(rdb_file(&mut lazy), rdb_file(&mut plain), "{commands}");
        lazy.server.keys.sweep_stale_rows(10_000).expect("a sweep");
        assert_eq!(elements(&mut lazy), elements(&mut plain), "{commands}");
    }
}
