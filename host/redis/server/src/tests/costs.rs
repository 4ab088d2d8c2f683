//! The cost of a command follows what it changes or returns, not the size of the database.
//!
//! Each operation runs on a database of N and of 10 N keys, and then the background work ends. All costs are
//! counts.

use std::sync::Arc;

use nokv_db::{ManualClock, Options};
use nokv_testkit::{Rng, TestDb};
use nokv_vfs_mem::MemFs;

use self::Cost::{Constant, Linear, Nothing};
use crate::commands::{Flags, Keys, Table};
use crate::server::clock::now_ms;
use crate::testing::{Bench, database_with, keyspace_with};

const SIZES: [u64; 2] = [1000, 10_000];
/// What bytes read, bytes written and rows written may differ by at any size.
const SLACK: [u64; 3] = [256 << 10, 128 << 10, 16];

#[derive(Debug, Clone, Copy)]
enum Cost {
    Nothing,
    /// At most twice as much for ten times the data.
    Constant,
    /// At most twice as much for each key. A larger tree has more levels.
    Linear,
}

/// Steps, their cost in bytes read, bytes written and rows written, and the percentage of the data that may
/// stay stored.
///
/// A step with `#` runs for 20 keys, and one with `%` for all. `$` is a value. The steps in lower case are no
/// commands.
const OPERATIONS: &[(&str, [Cost; 3], u64)] = &[
    ("pass", [Nothing; 3], 100),
    ("DBSIZE;INFO everything;MEMORY STATS", [Nothing; 3], 100),
    ("CONFIG SET maxmemory 1gb;INFO memory", [Nothing; 3], 100),
    ("SET k# $;crash;DBSIZE;INFO;CONFIG SET maxmemory 1gb;crash;DBSIZE", [Constant; 3], 100),
    ("RANDOMKEY;RANDOMKEY;SCAN 0;GET k#;HGET hash #", [Constant, Nothing, Nothing], 100),
    ("KEYS *none", [Linear, Nothing, Nothing], 100),
    ("SET new% $", [Linear; 3], 200),
    ("SET k% $", [Linear; 3], 150),
    ("SET k# $;RENAME hash other;SWAPDB 0 1", [Constant; 3], 100),
    ("EXPIRE k# 10;pass", [Constant; 3], 100),
    ("EXPIRE k% 10;pass", [Linear; 3], 50),
    ("HEXPIRE hash 10 FIELDS 1 #;pass", [Constant; 3], 100),
    ("DEL k#;HDEL hash #", [Constant; 3], 100),
    ("UNLINK k%", [Linear; 3], 50),
    ("DEL hash", [Constant; 3], 75),
    ("EXPIRE hash 10;pass", [Constant; 3], 75),
    ("CONFIG SET maxmemory-policy allkeys-lru;limit;SET new# $", [Constant; 3], 100),
    ("CONFIG SET maxmemory-policy volatile-ttl;limit;SET new# $", [Constant; 3], 100),
    ("FLUSHDB", [Constant; 3], 0),
    ("FLUSHALL;crash;DBSIZE", [Constant; 3], 0),
];

struct Fixture {
    bench: Bench,
    db: TestDb,
    fs: MemFs,
    clock: Arc<ManualClock>,
    keys: u64,
    /// The traffic before the last crash.
    earlier: [u64; 2],
}

impl Fixture {
    fn open(fs: MemFs, keys: u64) -> Self {
        let clock = Arc::new(ManualClock::new(now_ms()));
        let options = Options {
            background_threads: false,
            seed: Some(1),
            clock: Some(clock.clone()),
            keep_expired: true,
            mem_table_bytes: 128 << 10,
            wal_segment_bytes: 256 << 10,
            table_bytes: 64 << 10,
            value_log_segment_bytes: 256 << 10,
            level_base_bytes: 256 << 10,
            block_bytes: 1 << 10,
            block_cache_bytes: 256 << 10,
            ..Options::new("db")
        };
        let db = database_with(&fs, options);
        Self { bench: Bench::on(keyspace_with(db.clone())), db, fs, clock, keys, earlier: [0; 2] }
    }

    fn run(&mut self, steps: &str) {
        let (mut rng, keys) = (Rng::new(1), self.keys);
        for step in steps.split(';') {
            let count = if step.contains('%') {
                self.keys
            } else if step.contains('#') {
                20
            } else {
                1
            };
            for n in (0..count).map(|n| n * keys / count) {
                let value: String = (0..16).map(|_| format!("{:016x}", rng.below(u64::MAX))).collect();
                self.step(&step.replace(['#', '%'], &format!("{n:06}")).replace('$', &value));
            }
        }
        for _ in 0..4 {
            self.clock.advance_ms(30_000);
            self.db.run_background_work().expect("background work");
        }
    }

    fn step(&mut self, step: &str) {
        match step {
            "pass" => {
                self.bench.pass(60_000);
                while !self.bench.server.expire_due(100).expect("expiry") {}
            }
            "crash" => {
                let [read, written, _] = self.costs();
                *self = Self { earlier: [read, written], ..Self::open(self.fs.kill_clone(), self.keys) };
            }
            "limit" => {
                let size = self.bench.server.keys.size().expect("a size");
                self.step(&format!("CONFIG SET maxmemory {size}"));
            }
            command => {
                let reply = self.bench.run(command);
                assert!(!reply.is_empty() && !reply.starts_with('-'), "{command}: {reply}");
            }
        }
        if self.db.engine().has_flush_work() {
            self.db.run_background_work().expect("background work");
        }
    }

    fn costs(&self) -> [u64; 3] {
        let [read, written] = self.fs.traffic();
        [self.earlier[0] + read, self.earlier[1] + written, self.db.published_seq().0]
    }

    fn stored_bytes(&self) -> u64 {
        let space = self.db.stats().engine.space;
        space.table_bytes + space.value_log_bytes
    }
}

#[test]
fn each_operation_stays_within_its_cost_class() {
    let loaded = SIZES.map(|keys| {
        let mut f = Fixture::open(MemFs::new(), keys);
        f.run("SET k% $$ EX 1000000;HSET hash % $");
        f.db.flush().expect("a flush");
        f.run("pass");
        f
    });
    let mut failures = Vec::new();
    for (steps, classes, stored_percent) in OPERATIONS.iter().take(nokv_testkit::sampled(5, OPERATIONS.len()))
    {
        let [small, large] = loaded.each_ref().map(|loaded| {
            let mut f = Fixture::open(loaded.fs.kill_clone(), loaded.keys);
            f.run("pass");
            let before = f.costs();
            f.run(steps);
            if f.stored_bytes() > loaded.stored_bytes() * stored_percent / 100 + SLACK[1] {
                failures.push(format!(
                    "{steps}: {} of {} bytes stay",
                    f.stored_bytes(),
                    loaded.stored_bytes()
                ));
            }
            [0, 1, 2].map(|at| f.costs()[at] - before[at])
        });
        println!("{steps}: {small:?} {large:?}");
        let is_within = |at: usize| match classes[at] {
            Nothing => small[at] + large[at] == 0,
            Constant => large[at] <= 2 * small[at] + SLACK[at],
            Linear => large[at] <= 20 * (small[at] + SLACK[at]),
        };
        if !(0..3).all(is_within) {
            failures.push(format!("{steps}: {small:?} and {large:?} are not {classes:?}"));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn each_command_that_reaches_keys_without_naming_them_has_a_cost_class() {
    for entry in Table::shared().entries().iter().filter(|entry| !entry.full.starts_with("cluster|")) {
        let (flags, name) = (entry.command.flags, entry.full.to_uppercase().replace('|', " "));
        let writes_any = flags.has(Flags::WRITE)
            && matches!(entry.command.keys, Keys::None)
            && entry.command.group != "scripting";
        let is_listed =
            OPERATIONS.iter().flat_map(|(steps, ..)| steps.split(';')).any(|step| step.starts_with(&name));
        assert!(is_listed || !(writes_any || flags.has(Flags::SCANS_KEYS)), "{name}");
    }
}
