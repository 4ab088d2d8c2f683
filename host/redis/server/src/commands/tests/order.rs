//! Hashes and sets keep Redis's order across the limits of their stored forms.

use nokv_vfs_mem::MemFs;

use super::stale_rows::{optimized, rdb_file, rows};
use crate::rdb::load::{Expired, Loaded, load};
use crate::store::backend::Table;
use crate::testing::Bench;

/// The collection `k`, and the order that it must have.
struct Model {
    bench: Bench,
    is_hash: bool,
    names: Vec<String>,
}

impl Model {
    fn new(is_hash: bool, names: &[String]) -> Self {
        let mut model = Self { bench: optimized(&MemFs::new()), is_hash, names: Vec::new() };
        model.add(names);
        model
    }

    fn add(&mut self, names: &[String]) {
        let (command, gap) = if self.is_hash { ("HSET", " '' ") } else { ("SADD", " ") };
        let reply = self.bench.run(&format!("{command} k {}{gap}", names.join(gap)));
        assert_eq!(reply, format!(":{}", names.len()));
        self.names.extend_from_slice(names);
    }

    fn remove(&mut self, names: &[String]) {
        let command = if self.is_hash { "HDEL" } else { "SREM" };
        assert_eq!(self.bench.run(&format!("{command} k {}", names.join(" "))), format!(":{}", names.len()));
        self.names.retain(|name| !names.contains(name));
    }

    fn order_rows(&mut self) -> usize {
        rows(&mut self.bench, Table::Scores, b"")
    }

    /// Checks the order of the collection and of each kind of copy, and the number of order rows.
    #[track_caller]
    fn check(&mut self, order_rows: usize) {
        let (list, scan) =
            if self.is_hash { ("HKEYS", "HSCAN k 0 NOVALUES") } else { ("SMEMBERS", "SSCAN k 0") };
        let (bench, wanted) = (&mut self.bench, format!("[{}]", self.names.join(" ")));
        assert_eq!(bench.run(scan), format!("[0 {wanted}]"));
        let (file, mut other) = (rdb_file(bench), optimized(&MemFs::new()));
        load(
            &file[..],
            &mut other.server.keys,
            1_000,
            Expired::Kept,
            &mut Loaded::default(),
            &mut |_| Ok(()),
        )
        .expect("a load");
        assert_eq!(other.run(&format!("{list} k")), wanted, "from an RDB file");
        bench.run("COPY k copy");
        bench.run("RENAME copy renamed");
        bench.run("EVAL \"redis.call('restore', 'restored', 0, redis.call('dump', 'k'))\" 0");
        for key in ["k", "renamed", "restored"] {
            assert_eq!(bench.run(&format!("{list} {key}")), wanted, "{key}");
        }
        bench.run("DEL renamed restored");
        bench.check_counters();
        assert_eq!(self.order_rows(), order_rows);
    }
}

/// Numbers in neither numeric nor byte order, padded to `width`.
fn shuffled(count: usize, width: usize) -> Vec<String> {
    (0..count).map(|nth| format!("{:x>width$}", (nth as i64 * 389 % 1009 - 500) * 1001)).collect()
}

#[test]
fn the_order_survives_unpacking_and_packing() {
    for is_hash in [true, false] {
        // 32 elements take exactly 2 KiB.
        let names = shuffled(33, 62);
        let mut model = Model::new(is_hash, &names[..32]);
        model.check(0);
        model.add(&names[32..]);
        model.check(1);
        model.remove(&names[3..5]);
        model.add(&names[3..5]);
        model.check(1);
        model.remove(&names[8..]);
        model.add(&names[20..21]);
        model.check(0);
        assert_eq!(rows(&mut model.bench, Table::Elements, b""), 0);
    }
}

#[test]
fn the_order_row_is_kept_up_to_the_limits_of_redis_and_deleted_beyond_them() {
    for (is_hash, count, last_width) in [(true, 512, 64), (false, 128, 64), (true, 40, 65), (false, 40, 65)] {
        let mut model = Model::new(is_hash, &shuffled(count, 64));
        model.check(1);
        model.add(&["y".repeat(last_width)]);
        assert_eq!((model.order_rows(), rows(&mut model.bench, Table::Elements, b"")), (0, count + 1));
    }
}

#[test]
fn integers_in_rows_are_in_numeric_order_which_a_string_continues() {
    let names = shuffled(512, 0);
    let mut model = Model::new(false, &names);
    model.names.sort_by_key(|name| name.parse::<i64>().expect("an integer"));
    model.check(0);
    model.remove(&names[126..]);
    model.add(&["text".to_owned(), "5".to_owned()]);
    model.check(1);
}

#[test]
fn the_order_row_is_deleted_with_its_key() {
    for is_hash in [true, false] {
        for command in ["DEL k", "SET k v", "PEXPIRE k 10", "FLUSHDB", "remove all"] {
            let names = shuffled(40, 64);
            let mut model = Model::new(is_hash, &names);
            assert_eq!(model.order_rows(), 1);
            match command {
                "remove all" => model.remove(&names),
                _ => drop(model.bench.run(command)),
            }
            model.bench.pass(60_000);
            while !model.bench.server.expire_due(100).expect("expiry") {}
            assert_eq!(
                (model.order_rows(), rows(&mut model.bench, Table::Elements, b"")),
                (0, 0),
                "{command}"
            );
        }
    }
}
