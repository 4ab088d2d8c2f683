//! Large strings that are stored in chunks.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use nokv_core::Result;
use nokv_core::formats::redis::value::StoredValue;
use nokv_vfs_mem::MemFs;

use super::stale_rows::{optimized, rdb_file, rows};
use crate::rdb::load::{Expired, Loaded, load};
use crate::store::backend::{Admin, Clock, Placement};
use crate::store::backend::{Backend, CommitError, Conditions, Cursor, Stored, Table, Unchanged};
use crate::store::changes::Changes;
use crate::store::keyspace::Keyspace;
use crate::testing::{Bench, keyspace};

const WHOLE_MAX: usize = 4 << 10;

fn in_database_1(mut bench: Bench) -> Bench {
    assert_eq!(bench.run("SELECT 1"), "+OK");
    bench
}

fn is_chunked(bench: &mut Bench, space: u8, key: &str) -> bool {
    let stored = bench.server.keys.txn().backend().get(Table::Keys(space), key.as_bytes()).expect("a read");
    stored.is_some_and(|stored| {
        matches!(StoredValue::decode(stored.kind, &stored.value), Ok(StoredValue::ChunkedString { .. }))
    })
}

fn text(len: usize) -> String {
    (0..len).map(|at| char::from(b'a' + (at % 23) as u8)).collect()
}

#[test]
fn only_a_large_string_is_split_and_only_when_it_changes() {
    for (db, len, is_split) in [(1, WHOLE_MAX, true), (1, WHOLE_MAX - 1, false), (0, WHOLE_MAX, true)] {
        let mut bench = optimized(&MemFs::new());
        bench.run(&format!("SELECT {db}"));
        bench.run(&format!("SET s {}", text(len)));
        bench.run("APPEND s x");
        assert_eq!(is_chunked(&mut bench, db, "s"), is_split, "database {db}, {len} bytes");
        bench.run(&format!("SET s {}", text(2 * WHOLE_MAX)));
        assert_eq!(bench.run("SETBIT s 0 0"), ":0");
        assert_eq!(bench.run("EXPIRE s 100"), ":1");
        assert_eq!((is_chunked(&mut bench, db, "s"), rows(&mut bench, Table::Elements, b"")), (false, 0));
    }
}

/// Counts the bytes of point reads and commits.
struct Counted {
    inner: Arc<dyn Backend>,
    bytes: AtomicUsize,
}

impl Backend for Counted {
    fn seq(&self) -> u64 {
        self.inner.seq()
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Stored>> {
        let stored = self.inner.get(table, key)?;
        self.bytes.fetch_add(stored.as_ref().map_or(0, |stored| stored.value.len()), Ordering::Relaxed);
        Ok(stored)
    }

    fn expiry_of(&self, table: Table, key: &[u8]) -> Result<Option<u64>> {
        self.inner.expiry_of(table, key)
    }

    fn scan(
        &self,
        table: Table,
        lower: &[u8],
        upper: Option<&[u8]>,
        reverse: bool,
    ) -> Result<Box<dyn Cursor>> {
        // A scan of chunks counts as reading all of them.
        self.bytes.fetch_add(if table == Table::Elements { 1 << 20 } else { 0 }, Ordering::Relaxed);
        self.inner.scan(table, lower, upper, reverse)
    }

    fn commit(&self, changes: &Changes, unchanged: &Conditions) -> std::result::Result<u64, CommitError> {
        self.bytes.fetch_add(changes.bytes(), Ordering::Relaxed);
        self.inner.commit(changes, unchanged)
    }

    fn is_unchanged(&self, condition: &Unchanged) -> Result<bool> {
        self.inner.is_unchanged(condition)
    }
}

impl Placement for Counted {}

impl Clock for Counted {
    fn keep_expired_from(&self, unix_ms: u64) {
        self.inner.keep_expired_from(unix_ms);
    }
}

impl Admin for Counted {
    fn sync(&self) -> Result<u64> {
        self.inner.sync()
    }

    fn failure(&self) -> Option<String> {
        self.inner.failure()
    }
}

#[test]
fn a_command_reads_and_writes_only_the_chunk_that_it_needs() {
    let inner = keyspace(&MemFs::new()).txn().backend().clone();
    let counted = Arc::new(Counted { inner, bytes: AtomicUsize::new(0) });
    // A transient keyspace starts no thread that reads too.
    let mut keys = Keyspace::transient(counted.clone(), std::array::from_fn(|space| space as u8), 1..100);
    keys.set_packing(true);
    let mut bench = in_database_1(Bench::on(keys));
    bench.run(&format!("SETRANGE s 0 {}", text(200_000)));
    for (command, chunks) in [
        ("APPEND s more", 2),
        ("SETRANGE s 5000 new", 2),
        ("SETBIT s 80000 1", 3),
        ("SETBIT s 4294967295 1", 1),
        ("BITFIELD s INCRBY u8 #9000 1", 3),
        ("GETRANGE s 5000 5010", 1),
        ("GETBIT s 80000", 1),
        ("STRLEN s", 0),
        ("EXPIRE s 100", 0),
        ("TTL s", 0),
        ("PERSIST s", 0),
        ("RENAME s t", 0),
    ] {
        counted.bytes.store(0, Ordering::Relaxed);
        assert!(!bench.run(command).starts_with('-'), "{command}");
        let bytes = counted.bytes.load(Ordering::Relaxed);
        assert!(bytes <= chunks * 2048 + 256, "{command}: {bytes} bytes");
    }
}

#[test]
fn chunks_survive_a_crash_count_as_their_string_and_expire_with_it() {
    let fs = MemFs::new();
    let mut bench = in_database_1(optimized(&fs));
    bench.server.keys.need_size().expect("a thread");
    bench.wait_for_size();
    // More than one piece of a build.
    let value = text(1_200_000);
    bench.run(&format!("SET s {value} PX 1000000"));
    assert_eq!(bench.run("PEXPIRE s 2000000"), ":1");
    bench.run("APPEND s x");
    assert!(is_chunked(&mut bench, 1, "s"));
    let size = bench.server.keys.size().expect("a size");
    assert!((1_200_000..1_201_000).contains(&size), "{size}");
    let mut bench = in_database_1(Bench::on(keyspace(&fs.kill_clone())));
    bench.server.keys.need_size().expect("a thread");
    bench.wait_for_size();
    assert_eq!(bench.server.keys.size(), Some(size));
    assert!(bench.run("GET s") == value + "x");
    bench.pass(3_000_000);
    assert_eq!(bench.run("DEL s"), ":0");
    assert_eq!((rows(&mut bench, Table::Elements, b""), bench.server.keys.size()), (0, Some(0)));
}

#[test]
fn chunked_and_plain_strings_give_the_same_replies() {
    let (mut split, mut whole) = (in_database_1(optimized(&MemFs::new())), in_database_1(Bench::new()));
    let mut state = 53_usize;
    let mut below = move |bound: usize| {
        state = (state * 75 + 74) % 65_537;
        state % bound
    };
    let others = [
        "TYPE s",
        "BITCOUNT s",
        "BITPOS s 1 2047",
        "DUMP s",
        "OBJECT ENCODING s",
        "SCAN 0 TYPE string",
        "INCR s",
        "LPUSH s a",
        "BF.ADD s a",
        "COPY s t REPLACE",
        "RENAME t s",
        "RENAME s t",
        "BITOP XOR t s t",
        "MGET s t",
        "GETEX s PXAT 99999999999999",
        "PEXPIREAT s 88888888888888",
        "PERSIST s",
        "GETSET s short",
        "GETDEL s",
    ];
    let mut chunked_steps = 0;
    for step in 0..10 * others.len() {
        // Offsets and lengths around the ends of chunks, and around the limit of a whole string.
        let at = [1, 7, 8, 8, 9, 12][below(6)] * 2048 + below(3) - 1;
        let len = [1, 2, 2047, 2048, 2049, 4097][below(6)];
        let bit = 8 * at + below(8);
        for command in [
            format!("SETBIT s {bit} {}", below(2)),
            format!("GETRANGE s {at} {}", at + len - 1),
            format!("BITFIELD s INCRBY i33 {} 77 GET u16 {bit} SET u5 {} 9", bit - 20, bit + 3),
            format!("SETRANGE s {} {}", at + 1 - below(3), text(len)),
            format!("APPEND s {}", text(len)),
            format!("BITFIELD_RO s GET i64 {bit} GET u8 4000000"),
            format!("GETBIT s {bit}"),
            others[step % others.len()].to_owned(),
            "STRLEN s".to_owned(),
            "PEXPIRETIME s".to_owned(),
            "GET s".to_owned(),
        ] {
            assert!(split.run(&command) == whole.run(&command), "step {step}: {command:.60}");
        }
        chunked_steps += usize::from(is_chunked(&mut split, 1, "s"));
        assert!(rdb_file(&mut split) == rdb_file(&mut whole), "step {step}");
    }
    assert!(chunked_steps > 50, "{chunked_steps}");
    split.run("DEL s t");
    assert_eq!((rows(&mut split, Table::Elements, b""), rows(&mut split, Table::Expiries, b"")), (0, 0));
}

#[test]
fn swapped_databases_keep_their_chunks_apart() {
    let mut bench = in_database_1(optimized(&MemFs::new()));
    bench.run("SETRANGE s 20000 x");
    assert_eq!(bench.run("SWAPDB 0 1"), "+OK");
    bench.run("SETRANGE s 20000 y");
    bench.run("SELECT 0");
    assert_eq!(bench.run("GETRANGE s -1 -1"), "x");
    assert_eq!((is_chunked(&mut bench, 0, "s"), is_chunked(&mut bench, 1, "s")), (true, true));
    bench.run("FLUSHDB");
    assert_eq!(rows(&mut bench, Table::Elements, b""), 1);
    bench.run("SELECT 1");
    assert_eq!(bench.run("GETRANGE s -1 -1"), "y");
}

#[test]
fn a_sparse_string_is_copied_moved_dumped_and_loaded_as_its_chunks() {
    for len in [10 << 20, 100 << 20] {
        let mut bench = optimized(&MemFs::new());
        for command in [
            &format!("SETRANGE s {} x", len - 1),
            "SETRANGE s 5000 y",
            "EXPIRE s 100",
            "COPY s t",
            "MOVE s 1",
        ] {
            assert!(!bench.run(command).starts_with('-'), "{command}");
        }
        assert_eq!(rows(&mut bench, Table::Elements, b""), 4);
        assert_eq!(
            [bench.run("STRLEN t"), bench.run("GETRANGE t 5000 5000")],
            [format!(":{len}"), "y".into()]
        );
        assert_ne!(bench.run("TTL t"), ":-1");
        bench.check_counters();

        let dump = rdb_file(&mut bench);
        let mut loaded = optimized(&MemFs::new());
        let keys = &mut loaded.server.keys;
        load(&dump[..], keys, 1_000, Expired::LeftOut, &mut Loaded::default(), &mut |_| Ok(()))
            .expect("a load");
        assert_eq!(rows(&mut loaded, Table::Elements, b""), 4);
        assert_eq!([loaded.run("BITCOUNT t"), loaded.run("GETRANGE t -1 -1")], [":9", "x"]);
        loaded.check_counters();
    }
}

#[test]
fn single_additions_give_a_dense_hyperloglog_the_bytes_of_one_large_addition() {
    for mut bench in [in_database_1(optimized(&MemFs::new())), Bench::new()] {
        let elements: Vec<String> = (0..6000).map(|n| n.to_string()).collect();
        let (first, rest) = elements.split_at(4000);
        for key in ["single", "large"] {
            bench.run(&format!("PFADD {key} {}", first.join(" ")));
            bench.run(&format!("PFCOUNT {key}"));
        }
        assert_eq!(bench.run("STRLEN single"), ":12304");

        let changed =
            rest.chunks(2).filter(|two| bench.run(&format!("PFADD single {}", two.join(" "))) == ":1");
        assert!((900..1000).contains(&changed.count()));
        bench.run(&format!("PFADD large {}", rest.join(" ")));
        assert_eq!(bench.run("DIGEST single"), bench.run("DIGEST large"));
        let count = bench.run("PFCOUNT large");
        assert_eq!([bench.run("PFCOUNT single"), bench.run("PFCOUNT single")], [count.clone(), count]);
    }
}

/// Deletes the chunk with this index behind the server's back.
fn lose_chunk(bench: &mut Bench, index: usize) {
    let backend = bench.server.keys.txn().backend().clone();
    let mut chunks = backend.scan(Table::Elements, &[], None, false).expect("a cursor");
    let part = nokv_core::formats::redis::chunked::part_at(index * 2048);
    while chunks.advance().expect("a row") && !chunks.key().ends_with(&part) {}
    let mut changes = Changes::default();
    changes.delete(Table::Elements, chunks.key());
    backend.commit(&changes, &Conditions::NONE).expect("a commit");
}

#[test]
fn a_lost_chunk_is_an_error_and_not_zeros() {
    let value = text(20_000);
    let builds = [
        vec![format!("SETRANGE s 0 {value}")],
        vec![format!("SET s {value}"), "APPEND s x".to_owned()],
        vec![format!("APPEND s {}", text(1_000)); 20],
        vec![format!("SETRANGE other 0 {value}"), "COPY other s".to_owned(), "DEL other".to_owned()],
    ];
    for build in builds {
        let mut bench = optimized(&MemFs::new());
        for command in &build {
            assert!(!bench.run(command).starts_with('-'));
        }
        lose_chunk(&mut bench, 3);

        let of_the_chunk =
            ["GETBIT s 50000", "GETRANGE s 6000 6200", "SETRANGE s 6200 x", "SETBIT s 50000 1"];
        for command in of_the_chunk.into_iter().chain(["GET s", "BITCOUNT s", "DUMP s", "COPY s t"]) {
            assert!(bench.run(command).contains("has lost a chunk"), "{command} after {:.20}", build[0]);
        }
        assert!(!bench.run("GETRANGE s 0 6000").starts_with('-'));
        assert_eq!(bench.run("DEL s"), ":1");
    }
}

#[test]
fn a_hole_of_a_sparse_string_is_zeros_but_a_lost_chunk_fails_a_whole_read() {
    let mut bench = optimized(&MemFs::new());
    for bit in [100_000, 0, 100_001, 800_000] {
        assert_eq!(bench.run(&format!("SETBIT s {bit} 1")), ":0");
    }
    assert_eq!([bench.run("GETBIT s 400000"), bench.run("BITCOUNT s")], [":0", ":4"]);

    lose_chunk(&mut bench, 6);
    for command in ["GET s", "GETRANGE s 0 -1", "DUMP s", "COPY s t", "BITOP OR t s"] {
        assert!(bench.run(command).contains("has lost a chunk"), "{command}");
    }
}

/// Runs a command with binary arguments.
fn run_bytes(bench: &mut Bench, args: &[&[u8]]) -> Vec<u8> {
    let client = bench.client.clone();
    bench.server.request(&client, args);
    while bench.server.go_on(&client) {}
    std::mem::take(&mut client.borrow_mut().output.buffer)
}

fn value_of(bench: &mut Bench, key: &str) -> Vec<u8> {
    bench.server.keys.begin(0);
    let found = bench.server.keys.find(0, key.as_bytes()).expect("a read");
    found.map_or_else(Vec::new, |found| found.value.into_vec())
}

#[test]
fn bitop_gives_the_same_bytes_for_every_form_of_its_sources() {
    const WINDOW: usize = 1 << 20;
    let mut bench = optimized(&MemFs::new());
    let pattern = |len: usize, step: usize| Vec::from_iter((0..len).map(|at| (at * step % 251) as u8));
    run_bytes(&mut bench, &[b"SET", b"short", &pattern(100, 3)]);
    run_bytes(&mut bench, &[b"SET", b"whole", &pattern(WINDOW + 3000, 5)]);
    run_bytes(&mut bench, &[b"SETRANGE", b"dense", b"0", &pattern(WINDOW + 9000, 7)]);
    for at in [50, WINDOW - 2, WINDOW + 8000, 2 * WINDOW + 5000] {
        bench.run(&format!("SETRANGE sparse {at} some"));
    }

    for (operation, sources) in [
        ("AND", "dense sparse"),
        ("AND", "sparse whole"),
        ("AND", "dense missing"),
        ("OR", "short sparse"),
        ("XOR", "dense whole dense sparse"),
        ("NOT", "sparse"),
        ("DIFF", "dense short sparse"),
        ("DIFF1", "whole sparse"),
        ("ANDOR", "sparse whole dense"),
        ("ONE", "dense whole sparse result"),
    ] {
        let values = Vec::from_iter(sources.split(' ').map(|key| value_of(&mut bench, key)));
        let len = values.iter().map(Vec::len).max().expect("a source");
        let byte_at = |at: usize| {
            let mut bytes = values.iter().map(|value| value.get(at).copied().unwrap_or(0));
            let first = bytes.next().expect("a source");
            let others = bytes.clone().fold(0, |all, byte| all | byte);
            match operation {
                "AND" => bytes.fold(first, |all, byte| all & byte),
                "OR" => first | others,
                "XOR" => bytes.fold(first, |all, byte| all ^ byte),
                "NOT" => !first,
                "DIFF" => first & !others,
                "DIFF1" => !first & others,
                "ANDOR" => first & others,
                _ => {
                    bytes.fold((first, first), |(once, any), byte| (once & !byte | byte & !any, any | byte)).0
                }
            }
        };

        assert_eq!(bench.run(&format!("BITOP {operation} result {sources}")), format!(":{len}"));
        let result = value_of(&mut bench, "result");
        assert!(result.into_iter().eq((0..len).map(byte_at)), "{operation} {sources}");
        assert!(is_chunked(&mut bench, 0, "result"));
    }
    bench.check_counters();
}

#[test]
fn a_transaction_builds_chunked_strings_after_a_flush() {
    let mut bench = optimized(&MemFs::new());
    bench.run("SETRANGE old 20000 x");
    for command in ["MULTI", "FLUSHDB", "SETBIT s 24000000 1", "BITOP NOT t s", "SETBIT t 0 0"] {
        bench.run(command);
    }
    assert_eq!(bench.run("EXEC"), "[+OK :0 :3000001 :1]");
    assert_eq!(
        [bench.run("DBSIZE"), bench.run("BITCOUNT s"), bench.run("BITCOUNT t")],
        [":2", ":1", ":24000006"]
    );
    assert_eq!(rows(&mut bench, Table::Elements, b""), 1 + 3_000_001_usize.div_ceil(2048));
    bench.check_counters();
}

#[test]
fn a_bit_of_a_loaded_or_restored_string_costs_one_chunk() {
    let mut source = optimized(&MemFs::new());
    source.run(&format!("SET dense {}", text(70_000)));
    source.run("SETRANGE sparse 6000000 x");
    let dump = rdb_file(&mut source);

    let inner = keyspace(&MemFs::new()).txn().backend().clone();
    let counted = Arc::new(Counted { inner, bytes: AtomicUsize::new(0) });
    let mut keys = Keyspace::transient(counted.clone(), std::array::from_fn(|space| space as u8), 1..100);
    load(&dump[..], &mut keys, 1_000, Expired::LeftOut, &mut Loaded::default(), &mut |_| Ok(()))
        .expect("a load");
    let mut bench = Bench::on(keys);

    for key in ["dense", "sparse"] {
        let reply = run_bytes(&mut source, &[b"DUMP", key.as_bytes()]);
        let payload =
            &reply[reply.iter().position(|byte| *byte == b'\n').expect("a length") + 1..reply.len() - 2];
        assert!(payload.len() < 100_000, "the holes of a payload are compressed");
        assert_eq!(run_bytes(&mut bench, &[b"RESTORE", b"copy", b"0", payload, b"REPLACE"]), b"+OK\r\n");

        for name in [key, "copy"] {
            assert!(value_of(&mut bench, name) == value_of(&mut source, key));
            counted.bytes.store(0, Ordering::Relaxed);
            bench.run(&format!("GETBIT {name} 500000"));
            assert!(counted.bytes.load(Ordering::Relaxed) <= 2048 + 256, "{name} of {key}");
        }
    }
}
