//! The bytes that a command reads and logs grow no faster with its object than Redis documents.

pub(crate) mod check;

use nokv_db::Options;
use nokv_testkit::TestDb;
use nokv_vfs_mem::MemFs;

use self::check::{Target, assert_costs, cases};
use crate::commands::Table;
use crate::testing::{Bench, database_with, keyspace_with};

struct Embedded {
    bench: Bench,
    db: TestDb,
    fs: MemFs,
}

impl Target for Embedded {
    const NAME: &'static str = "standalone";
    /// A scan returns a hash of 500 fields whole.
    const CONSTANT: [u64; 2] = [64 << 10, 2560];

    fn string(len: u64) -> String {
        "v".repeat(len as usize)
    }

    fn open() -> Self {
        crate::types::random::seed(1);
        let fs = MemFs::new();
        let options =
            Options { background_threads: false, seed: Some(1), block_bytes: 1 << 10, ..Options::new("db") };
        let db = database_with(&fs, options);
        let mut keys = keyspace_with(db.clone());
        keys.set_packing(true);
        Self { bench: Bench::on(keys), db, fs }
    }

    fn run(&mut self, command: &str) {
        let reply = self.bench.run(command);
        assert!(!reply.starts_with('-'), "{command:.80}: {reply}");
    }

    fn flush(&mut self) {
        self.db.flush().expect("a flush");
        self.db.run_background_work().expect("background work");
    }

    fn bytes(&self) -> [u64; 2] {
        let stats = self.db.engine().stats();
        let blocks: u64 =
            [stats.cache.level_0, stats.cache.deeper].iter().map(|of| of.hits + of.misses).sum();
        [(blocks << 10) + self.fs.traffic()[0], stats.counters.log_bytes + stats.counters.value_log_bytes]
    }
}

#[test]
fn each_command_stays_within_its_documented_complexity() {
    assert_costs::<Embedded>();
}

#[test]
fn each_data_command_has_a_cost_case() {
    let (table, cases) = (Table::shared(), cases());
    let missing: Vec<String> = table
        .listed()
        // Help and the self-test access no key.
        .filter(|entry| table.data(entry).is_some() && !["help", "pfselftest"].contains(&entry.command.name))
        .map(|entry| entry.full.to_uppercase().replace('|', " "))
        .filter(|name| !cases.iter().any(|case| case.measures(name)))
        .collect();
    assert!(missing.is_empty(), "table.txt lacks {missing:?}");
}

#[test]
fn metadata_and_expiry_of_8_mib_cost_as_much_as_of_one_byte() {
    let commands =
        ["EXISTS k", "TYPE k", "STRLEN k", "EXPIRE k 1000", "EXPIRE k 2000", "TTL k", "PERSIST k", "DEL k"];
    let [small, large] = [1, 8 << 20].map(|len| {
        let mut store = Embedded::open();
        store.run(&format!("SET k {}", "v".repeat(len)));
        commands.map(|command| {
            store.flush();
            let before = store.bytes();
            store.run(command);
            [0, 1].map(|at| store.bytes()[at] - before[at])
        })
    });
    for ((command, small), large) in commands.into_iter().zip(small).zip(large) {
        assert!(small[0] > 0, "{command}: reads are not counted");
        assert!(large[0] <= 3 * small[0] && large[1] <= 3 * small[1], "{command}: {small:?} and {large:?}");
    }
}

#[test]
fn joins_skip_the_ranges_that_cannot_match() {
    let mut store = Embedded::open();
    let members = |prefix: &str, score: &str| -> String {
        (0..10_000).map(|n| format!(" {score} {prefix}{n}{}", "x".repeat(40))).collect()
    };
    // Only `shared` is in both, and it follows all members of `low` and precedes all of `high`.
    for (key, prefix) in [("low", "a"), ("high", "z")] {
        store.run(&format!("SADD {key} shared{}", members(prefix, "")));
        store.run(&format!("ZADD z{key} 0 shared{}", members(prefix, "1")));
    }
    store.flush();

    for command in [
        "SINTERCARD 2 low high",
        "SINTERCARD 2 high low",
        "ZINTERCARD 2 zlow zhigh",
        "ZINTERCARD 2 zhigh low",
    ] {
        let before = store.bytes()[0];
        assert_eq!(store.bench.run(command), ":1", "{command}");
        let read_bytes = store.bytes()[0] - before;
        assert!(read_bytes <= Embedded::CONSTANT[0], "{command} read {read_bytes} bytes");
    }
}
