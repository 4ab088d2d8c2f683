//! Values at each limit at which their stored form changes. With and without the optimized format, a server
//! that crashes after every write must give the replies of one that has only rows and never crashes.

use nokv_core::formats::redis::chunked::CHUNK_BYTES;
use nokv_core::formats::redis::packed::is_packed;
use nokv_core::formats::redis::value::StoredValue;
use nokv_vfs_mem::MemFs;

use super::stale_rows::{optimized, rows};
use crate::store::backend::{Stored, Table};
use crate::testing::{Bench, keyspace};

const WHOLE_BYTES_MAX: usize = 4 << 10;

/// Both servers, in database 1. They have only the key `k`.
struct Pair {
    fs: MemFs,
    crashing: Bench,
    is_optimized: bool,
    reference: Bench,
}

impl Pair {
    fn new(is_optimized: bool) -> Self {
        let fs = MemFs::new();
        let crashing = if is_optimized { optimized(&fs) } else { Bench::on(keyspace(&fs)) };
        let mut pair = Self { fs, is_optimized, crashing, reference: Bench::new() };
        pair.run("SELECT 1");
        pair
    }

    fn run(&mut self, command: &str) {
        let wanted = self.reference.run(command);
        assert!(!wanted.starts_with('-'), "{command:.60}: {wanted}");
        assert!(self.crashing.run(command) == wanted, "{command:.60}");
    }

    /// Writes, and reads before and after a crash.
    fn step(&mut self, write: &str, read: &str) {
        self.run(write);
        self.run(read);
        self.crashing.check_data();
        self.fs = self.fs.kill_clone();
        self.crashing = Bench::on(keyspace(&self.fs));
        self.crashing.server.keys.set_packing(self.is_optimized);
        self.run("SELECT 1");
        self.run(read);
    }

    fn stored(&mut self) -> Stored {
        self.crashing.server.keys.txn().backend().get(Table::Keys(1), b"k").expect("a read").expect("a key")
    }

    fn delete(&mut self) {
        self.run("DEL k");
        assert_eq!(
            [Table::Elements, Table::Scores].map(|table| rows(&mut self.crashing, table, b"")),
            [0, 0]
        );
    }
}

/// Replaces `#` by a number, and `@` by that number padded to `width`. Elements sort in the order of their
/// creation.
fn element(form: &str, nth: usize, width: usize) -> String {
    let number = (1000 + nth).to_string();
    form.replace('#', &number).replace('@', &format!("{number:x>width$}"))
}

/// Takes a collection to a limit or beyond it, and back to two elements. A case has the number and width of
/// the first elements, the width of one more, and whether they all fit in the key's row.
fn check_collection([add, added, remove, removed, read]: [&str; 5], cases: &[(usize, usize, usize, bool)]) {
    for is_optimized in [false, true] {
        let mut pair = Pair::new(is_optimized);
        for &(count, width, last_width, fits) in cases {
            let nth = |form: &str, at: usize| element(form, at, if at < count { width } else { last_width });
            let first: Vec<String> = (0..count).map(|at| nth(added, at)).collect();
            let others: Vec<String> = (1..=count).map(|at| nth(removed, at)).collect();
            let others = if remove == "LTRIM" { "0 0".to_owned() } else { others.join(" ") };
            let add_last = format!("{add} k {}", nth(added, count));
            for (step, (write, is_small)) in [
                (format!("{add} k {}", first.join(" ")), count * (width.max(4) + 2) <= 2048),
                (add_last.clone(), fits),
                (format!("{remove} k {others}"), fits),
                (add_last, true),
            ]
            .into_iter()
            .enumerate()
            {
                pair.step(&write, read);
                let case = format!("{count} of {width} bytes, one of {last_width}, step {step}");
                assert_eq!(is_packed(&pair.stored().value), is_optimized && is_small, "{case}");
            }
            pair.delete();
        }
    }
}

#[test]
fn a_hash_at_its_limits() {
    let (fields, length) =
        ([(511, 8, 8, false), (512, 8, 8, false)], [(40, 64, 64, false), (40, 64, 65, false)]);
    let bytes = [(15, 125, 125, true), (15, 125, 126, false)];
    check_collection(["HSET", "@ 1", "HDEL", "@", "HGETALL k"], &[fields, length, bytes].concat());
    check_collection(["HSET", "# @", "HDEL", "#", "HGETALL k"], &length);
}

#[test]
fn a_set_at_its_limits() {
    let members = [(127, 64, 64, false), (128, 64, 64, false)];
    let length = [(40, 64, 64, false), (40, 64, 65, false)];
    let bytes = [(15, 126, 126, true), (15, 126, 127, false)];
    check_collection(["SADD", "@", "SREM", "@", "SMEMBERS k"], &[members, length, bytes].concat());
}

#[test]
fn a_set_of_integers_at_its_limits() {
    let cases =
        [(340, 0, 0, true), (341, 0, 0, false), (511, 0, 0, false), (512, 0, 0, false), (400, 0, 8, false)];
    check_collection(["SADD", "@", "SREM", "@", "SMEMBERS k"], &cases);
}

#[test]
fn a_sorted_set_at_its_limit() {
    let cases = [(15, 54, 54, true), (15, 54, 55, false)];
    check_collection(["ZADD", "# @", "ZREM", "@", "ZRANGE k 0 -1 WITHSCORES"], &cases);
}

#[test]
fn a_list_at_its_limit() {
    check_collection(["RPUSH", "@", "LTRIM", "", "LRANGE k 0 -1"], &[(7, 54, 54, true), (7, 54, 55, false)]);
}

#[test]
fn a_string_at_its_limit_and_at_the_ends_of_chunks() {
    let text: String = ('a'..='w').cycle().take(WHOLE_BYTES_MAX - 1).collect();
    let mut writes = vec![format!("SET k {text}"), "APPEND k 1".to_owned(), "APPEND k 2".to_owned()];
    for end in [CHUNK_BYTES, WHOLE_BYTES_MAX, WHOLE_BYTES_MAX + 2 * CHUNK_BYTES] {
        let parts = [(end - 1, "3"), (end, "4"), (end - 1, "56")];
        writes.extend(parts.map(|(at, part)| format!("SETRANGE k {at} {part}")));
    }
    for is_optimized in [false, true] {
        let mut pair = Pair::new(is_optimized);
        for (step, write) in writes.iter().enumerate() {
            pair.step(write, "GET k");
            let stored = pair.stored();
            assert_eq!(
                matches!(
                    StoredValue::decode(stored.kind, &stored.value),
                    Ok(StoredValue::ChunkedString { .. })
                ),
                step >= 2,
                "step {step}"
            );
        }
        pair.delete();
    }
}
