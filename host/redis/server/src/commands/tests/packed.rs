//! Small collections that are stored in their key's row.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use nokv_core::Result;
use nokv_core::formats::redis::Kind;
use nokv_core::formats::redis::packed::is_packed;
use nokv_vfs_mem::MemFs;

use crate::store::backend::{Admin, Clock, Placement};
use crate::store::backend::{Backend, CommitError, Conditions, Cursor, Stored, Table, Unchanged};
use crate::store::changes::Changes;
use crate::store::keyspace::Keyspace;
use crate::testing::{Bench, keyspace};

fn packing(fs: &MemFs) -> Bench {
    let mut keys = keyspace(fs);
    keys.set_packing(true);
    Bench::on(keys)
}

/// The stored rows of elements and scores.
fn rows(bench: &mut Bench) -> usize {
    let mut count = 0;
    for table in [Table::Elements, Table::Scores] {
        let mut cursor = bench.server.keys.txn().backend().scan(table, &[], None, false).expect("a scan");
        while cursor.advance().expect("a row") {
            count += 1;
        }
    }
    count
}

/// Whether a key is packed, if it exists.
fn form(bench: &mut Bench, key: &str) -> Option<bool> {
    let stored = bench.server.keys.txn().backend().get(Table::Keys(0), key.as_bytes()).expect("a read");
    stored.map(|stored| is_packed(&stored.value))
}

fn seq(bench: &mut Bench) -> u64 {
    bench.server.keys.txn().backend().seq()
}

#[test]
fn a_small_collection_is_one_row() {
    let mut bench = packing(&MemFs::new());
    // The first commit carries the mark of the format.
    bench.run("SET first 1");
    for command in ["HSET h a 1 b 2 c 3 d 4", "SADD s a b", "ZADD z 1 a 2 b", "RPUSH l a b", "HSET h a 5"] {
        let before = seq(&mut bench);
        bench.run(command);
        assert_eq!(seq(&mut bench), before + 2, "{command}: its row and the counter row");
    }
    assert_eq!(rows(&mut bench), 0);
}

/// Counts the lookups and scans of a backend.
struct Counted {
    inner: Arc<dyn Backend>,
    reads: AtomicUsize,
}

impl Counted {
    fn read(&self) -> &dyn Backend {
        self.reads.fetch_add(1, Ordering::Relaxed);
        &*self.inner
    }
}

impl Backend for Counted {
    fn seq(&self) -> u64 {
        self.inner.seq()
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Stored>> {
        self.read().get(table, key)
    }

    fn expiry_of(&self, table: Table, key: &[u8]) -> Result<Option<u64>> {
        self.read().expiry_of(table, key)
    }

    fn scan(
        &self,
        table: Table,
        lower: &[u8],
        upper: Option<&[u8]>,
        reverse: bool,
    ) -> Result<Box<dyn Cursor>> {
        self.read().scan(table, lower, upper, reverse)
    }

    fn commit(&self, changes: &Changes, unchanged: &Conditions) -> std::result::Result<u64, CommitError> {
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
fn a_command_on_a_small_collection_reads_once() {
    let inner = keyspace(&MemFs::new()).txn().backend().clone();
    let counted = Arc::new(Counted { inner, reads: AtomicUsize::new(0) });
    // A transient keyspace starts no thread that reads too.
    let mut keys = Keyspace::transient(counted.clone(), std::array::from_fn(|space| space as u8), 0..0);
    keys.set_packing(true);
    let mut bench = Bench::on(keys);
    bench.run("SET first 1");
    for command in [
        "HSET h a 1 b 2 c 3 d 4",
        "HSET h a 5 e 6",
        "HGETALL h",
        "ZADD z 1 a 2 b",
        "ZRANGE z 0 -1",
        "RPUSH l a b",
        "LPOP l",
    ] {
        let before = counted.reads.load(Ordering::Relaxed);
        assert!(!bench.run(command).starts_with('-'), "{command}");
        assert_eq!(counted.reads.load(Ordering::Relaxed), before + 1, "{command}");
    }
}

#[test]
fn fields_and_members_keep_the_order_of_redis() {
    let mut bench = packing(&MemFs::new());
    bench.script(
        "> HSET h name Ada city Bern age 36
        :3
        > HSET h name Grace
        :0
        > HGETALL h
        [name Grace city Bern age 36]
        > HSCAN h 0 NOVALUES
        [0 [name city age]]
        > COPY h copy
        :1
        > RENAME copy moved
        +OK
        > HVALS moved
        [Grace Bern 36]
        > EVAL \"redis.call('restore', 'restored', 0, redis.call('dump', 'h'))\" 0
        nil
        > HKEYS restored
        [name city age]
        > SADD s 100 9 20 -1
        :4
        > SSCAN s 0
        [0 [-1 9 20 100]]
        > SADD s x 5
        :2
        > COPY s t
        :1
        > SMEMBERS t
        [-1 9 20 100 x 5]",
    );
}

#[test]
fn a_key_that_changed_its_form_expires_with_its_rows() {
    let mut bench = packing(&MemFs::new());
    let long = "v".repeat(3000);
    for command in ["HSET h a 1", "HSET f a 1 b 2", "PEXPIRE h 100", "PEXPIRE f 100"] {
        bench.run(command);
    }
    bench.run(&format!("HSET h b {long}"));
    assert_eq!(bench.run("HPEXPIRE f 50 FIELDS 1 a"), "[:1]");
    assert_eq!((form(&mut bench, "h"), form(&mut bench, "f")), (Some(false), Some(false)));
    bench.pass(60);
    assert_eq!(bench.run("HGETALL f"), "[b 2]");
    bench.pass(60);
    assert_eq!(bench.run("DEL h f"), ":0");
    assert_eq!(rows(&mut bench), 0);
}

#[test]
fn rows_are_packed_by_a_write() {
    let fs = MemFs::new();
    let mut bench = Bench::on(keyspace(&fs));
    bench.run("ZADD z 1 a 2 b");
    assert_eq!(rows(&mut bench), 4);
    let mut bench = packing(&fs.kill_clone());
    assert_eq!((bench.run("ZADD z 1 a"), rows(&mut bench)), (":0".to_owned(), 4));
    assert_eq!((bench.run("ZADD z 0 c"), rows(&mut bench)), (":1".to_owned(), 0));
    assert_eq!(bench.run("ZRANGE z 0 -1"), "[c a b]");
}

/// The words of a reply in byte order.
fn unordered(reply: &str) -> Vec<&str> {
    let mut words: Vec<&str> = reply.split([' ', '[', ']']).collect();
    words.sort_unstable();
    words
}

/// Each collection grows beyond its limit and shrinks again, twice.
#[test]
fn packed_and_unpacked_collections_give_the_same_replies() {
    let (mut packed, mut plain) = (packing(&MemFs::new()), Bench::new());
    let mut state = 53_u64;
    let mut below = move |bound: u64| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % bound
    };
    let name = |n: u64| format!("{n}{}", "x".repeat(40 + n as usize));
    let mut changes = BTreeSet::new();
    for step in 0..nokv_testkit::sampled(300_u64, 600) {
        let (m, other, n) = (name(step % 50), name(below(50)), below(9));
        let side = if below(2) == 0 { "L" } else { "R" };
        let writes = if step / 150 % 2 == 0 {
            vec![
                format!("HSET h {m} {n}"),
                format!("SADD s {m}"),
                format!("ZINCRBY z {n} {m}"),
                format!("{side}PUSH l {m}"),
                format!("LINSERT l BEFORE {other} {n}"),
                format!("LSET l {n} {other}"),
            ]
        } else {
            vec![
                format!("HDEL h {m}"),
                format!("SREM s {m}"),
                if n == 0 { "ZPOPMAX z".to_owned() } else { format!("ZREM z {m}") },
                format!("{side}POP l"),
                "LPOP l".to_owned(),
                format!("LREM l 1 {other}"),
                "LMOVE l l LEFT RIGHT".to_owned(),
                format!("LTRIM l {} -1", n % 2),
            ]
        };
        let reads = [
            format!("HGET h {other}"),
            format!("SISMEMBER s {other}"),
            format!("ZRANK z {other}"),
            format!("ZREVRANGE z {n} 12 WITHSCORES"),
            format!("ZRANGEBYSCORE z ({n} 9"),
            format!("ZCOUNT z {n} +inf"),
            "ZINTERSTORE both 2 z s".to_owned(),
            "ZRANGE both 0 -1 WITHSCORES".to_owned(),
            format!("LRANGE l {n} 20"),
            format!("LINDEX l -{n}"),
        ];
        for command in writes.iter().chain(&reads) {
            let key = command.split(' ').nth(1).expect("a key");
            let old = form(&mut packed, key);
            assert_eq!(packed.run(command), plain.run(command), "step {step}: {command}");
            if let Some((old, new)) = old.zip(form(&mut packed, key))
                && old != new
                && key != "both"
            {
                changes.insert((key.to_owned(), new));
            }
        }
        for command in ["HGETALL h", "SMEMBERS s"] {
            let (got, wanted) = (packed.run(command), plain.run(command));
            assert_eq!(unordered(&got), unordered(&wanted), "step {step}: {command}");
        }
    }
    assert_eq!(changes.len(), 8, "{changes:?}");
    packed.run("DEL h s z l both");
    assert_eq!(rows(&mut packed), 0);
}

/// Numbers in neither numeric nor byte order, padded to `width`.
fn shuffled(count: usize, width: usize) -> Vec<String> {
    (0..count).map(|nth| format!("{:x>width$}", (nth as i64 * 389) % 1009 - 500)).collect()
}

#[test]
fn hashes_and_sets_keep_their_order_within_the_limits_of_redis() {
    for (kind, most, width) in [("hash", 512, 64), ("set", 128, 64), ("integers", 512, 0)] {
        for is_too_long in [false, true] {
            let fs = MemFs::new();
            let mut bench = packing(&fs);
            let (add, list) = if kind == "hash" { ("HSET", "HKEYS") } else { ("SADD", "SMEMBERS") };
            let element =
                |name: &String| if kind == "hash" { format!("{name} {name}") } else { name.clone() };
            let mut names = shuffled(most + 1, width);
            if kind == "integers" {
                names.iter_mut().for_each(|name| name.push_str("1000"));
                names.iter_mut().for_each(|name| *name = name.trim_start_matches('0').to_owned());
            }
            let mut last = names.pop().expect("a name");
            let all: Vec<String> = names.iter().map(element).collect();
            assert_eq!(bench.run(&format!("{add} old {}", all.join(" "))), format!(":{most}"));
            assert_eq!([bench.run("EXPIRE old 9000"), bench.run("RENAME old k")], [":1", "+OK"]);
            if kind == "integers" {
                names.sort_by_key(|name| name.parse::<i64>().expect("an integer"));
            }

            let mut bench = packing(&fs.kill_clone());
            assert_eq!(bench.run("COPY k copy"), ":1");
            assert_eq!(bench.run(&format!("{list} copy")), format!("[{}]", names.join(" ")), "{kind}");
            bench.run("DEL copy");
            if is_too_long {
                let remove = if kind == "hash" { "HDEL" } else { "SREM" };
                assert_eq!(bench.run(&format!("{remove} k {}", names.remove(0))), ":1");
                last = "y".repeat(65);
            }
            assert_eq!(bench.run(&format!("{add} k {}", element(&last))), ":1");
            names.push(last);
            names.sort();
            assert_eq!(rows(&mut bench), names.len(), "{kind}");
            assert_eq!(bench.run(&format!("{list} k")), format!("[{}]", names.join(" ")), "{kind}");
        }
    }
}

#[test]
fn a_command_with_many_elements_unpacks_only_what_it_saves() {
    let mut bench = packing(&MemFs::new());
    let many = " a".repeat(600);
    bench.run("SADD s a");
    assert_eq!((bench.run(&format!("SADD s{many}")), rows(&mut bench)), (":0".to_owned(), 0));
    // Each collection also gets an order row.
    assert_eq!((bench.run(&format!("SADD s b{many}")), rows(&mut bench)), (":1".to_owned(), 2 + 1));
    assert_eq!((bench.run(&format!("HSET h{many}{many}")), rows(&mut bench)), (":1".to_owned(), 3 + 2));
}

#[test]
fn combined_integers_are_in_numeric_order() {
    packing(&MemFs::new()).script(
        "> SADD a 100 9 20 -1 -30 -4
        :6
        > SADD b 20 100 3 9 x
        :5
        > SINTER a b
        [9 20 100]
        > SDIFF a b
        [-30 -4 -1]
        > SUNION a none
        [-30 -4 -1 9 20 100]",
    );
}

#[test]
fn a_large_transaction_leaves_rows_unpacked() {
    let mut bench = Bench::new();
    bench.run("SADD s a b");
    bench.server.keys.set_packing(true);
    let script = "redis.call('set', 'large', string.rep('x', 1100000)) return redis.call('srem', 's', 'a')";
    assert_eq!((bench.run(&format!("EVAL \"{script}\" 0")), rows(&mut bench)), (":1".to_owned(), 1));
    assert_eq!((bench.run("SADD s c"), rows(&mut bench)), (":1".to_owned(), 0));
}

#[test]
fn a_packed_collection_whose_elements_were_written_as_rows_is_not_saved() {
    let mut bench = packing(&MemFs::new());
    bench.run("SADD s a");
    let keys = &mut bench.server.keys;
    keys.begin(1);
    let mut set = keys.collection(0, b"s", Kind::Set).expect("a read").expect("the set");
    keys.txn().set(Table::Elements, &set.element(b"b"), Vec::new());
    set.head.count += 1;
    assert!(keys.save(&set).is_err());
    assert_eq!(bench.run("SMEMBERS s"), "[a]");
}
