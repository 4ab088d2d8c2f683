//! What Redis commands read at a leader whose rows are on the disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use nokv::Options;
use nokv::cluster::redis::Commands;
use nokv_client::unix_ms;
use nokv_raftstore::server::{Server, ServerOptions};
use nokv_testkit::{TestDb, open_db};
use nokv_vfs_mem::{FaultFs, MemFs, Op};

use super::cluster_of;
use crate::fixture::{self, Redis, await_programs, until};

/// A store without a block cache, and a gateway.
struct Cold {
    redis: Redis,
    files: MemFs,
    db: TestDb,
    /// The reads of tables and of the value log.
    reads: Arc<AtomicUsize>,
    _running: (fixture::Server, Server),
}

impl Cold {
    fn new() -> Self {
        let files = MemFs::new();
        let fs = FaultFs::new(files.clone());
        let sizes = Options { mem_table_bytes: 32 << 20, wal_segment_bytes: 4 << 20, ..Options::new("db") };
        let db = open_db(fs.clone(), Options { block_cache_bytes: 0, ..sizes }).expect("a database");
        let options = ServerOptions {
            split_load: 0,
            evaluator: Some(Arc::new(Commands)),
            ..ServerOptions::new(1, ([127, 0, 0, 1], 0).into(), 1)
        };
        let store = Server::start(db.clone(), options, |_, _, _| Vec::new()).expect("a store");
        let client = cluster_of(store.address());
        await_programs(&client);
        until("the fence", || client.wait(client.cluster().allow_attached()).ok());
        let gateway =
            fixture::Server::with_settings("--cluster", &store.address().to_string(), &["--insecure"]);

        // For four seconds of cluster time after its first command, a leader also looks up status records.
        let mut redis = gateway.connect();
        assert_eq!(redis.pipeline("SET first 1\nDEL first"), ["+OK", ":1"]);
        let now_ms = || unix_ms(client.wait(client.cluster().timestamps(1)).expect("a timestamp"));
        let settled_ms = now_ms() + 4500;
        until("the leader knows its recent writes", || (now_ms() > settled_ms).then_some(()));

        let reads = Arc::new(AtomicUsize::new(0));
        let counted = reads.clone();
        fs.observe(move |op, path| {
            if op == Op::Read && (path.ends_with(".sst") || path.ends_with(".vlog")) {
                counted.fetch_add(1, Ordering::Relaxed);
            }
        });
        Self { redis, files, db, reads, _running: (gateway, store) }
    }

    /// Sends one command for each number in a pipeline. Returns the replies.
    fn each(
        &mut self,
        numbers: impl Iterator<Item = usize>,
        command: impl Fn(usize) -> String,
    ) -> Vec<String> {
        self.redis.pipeline(&Vec::from_iter(numbers.map(command)).join("\n"))
    }

    /// Returns the fewest reads and bytes of three calls of `work`, because background work reads too.
    fn cost(&mut self, mut work: impl FnMut(&mut Self, usize)) -> (usize, u64) {
        let so_far = |cold: &Self| (cold.reads.load(Ordering::Relaxed), cold.files.traffic()[0]);
        let costs = [0, 1, 2].map(|round| {
            let before = so_far(self);
            work(self, round);
            (so_far(self).0 - before.0, so_far(self).1 - before.1)
        });
        costs.into_iter().min().expect("three rounds")
    }
}

#[test]
fn a_pipeline_reads_each_old_row_once_and_nothing_for_new_keys() {
    const KEYS: usize = 50;
    /// The keys of a pipeline lie this far apart, so that each is in another block.
    const STEP: usize = 60;
    let value = |number: usize| format!("{number:01000}");
    let spread = |first: usize| (0..KEYS).map(move |at| at * STEP + first);

    let mut cold = Cold::new();
    for first in (0..KEYS * STEP).step_by(100) {
        cold.each(first..first + 100, |number| format!("SET k{number:05} {}", value(number)));
    }
    cold.db.flush().expect("a flush");

    let (gets, _) = cold.cost(|cold, round| {
        let replies = cold.each(spread(round), |number| format!("GET k{number:05}"));
        assert_eq!(replies, Vec::from_iter(spread(round).map(value)));
    });
    let (overwrites, _) = cold.cost(|cold, round| {
        assert_eq!(cold.each(spread(round), |number| format!("SET k{number:05} new")), ["+OK"; KEYS]);
    });
    let (new_keys, _) = cold.cost(|cold, round| {
        assert_eq!(cold.each(spread(round), |number| format!("SET k{number:05}x new")), ["+OK"; KEYS]);
    });

    // Each request and each step of the background work may read a row of its own.
    let counts = [gets, overwrites, new_keys];
    assert_eq!(counts.map(|reads| reads / KEYS), [1, 1, 0], "{counts:?}");
    assert!(counts.iter().all(|reads| reads % KEYS < KEYS / 2), "{counts:?}");
    assert_eq!(cold.redis.ask("DBSIZE"), format!(":{}", KEYS * (STEP + 3)));
}

#[test]
fn only_a_command_that_needs_a_large_value_reads_it() {
    const BYTES: usize = 200_000;
    let value =
        String::from_iter(nokv_testkit::Rng::new(1).bytes(BYTES).iter().map(|b| char::from(b'a' + b % 26)));
    let mut cold = Cold::new();
    let commands = [
        ("SET KEY new", "+OK"),
        ("SET KEY new EX 900", "+OK"),
        ("DEL KEY", ":1"),
        ("EXISTS KEY", ":1"),
        ("TYPE KEY", "+string"),
        ("STRLEN KEY", ":200000"),
        ("SETNX KEY new", ":0"),
    ];
    let key = |number: usize| format!("k{number}");
    // An inline command cannot be this long.
    let set = |cold: &mut Cold, args: &[&str]| {
        cold.redis.push(&Vec::from_iter(args.iter().map(|arg| Vec::from(*arg))));
        cold.redis.flush().expect("a request");
        assert_eq!(cold.redis.reply(), "+OK");
    };
    for number in 0..=3 * commands.len() {
        set(&mut cold, &["SET", &key(number), &value]);
    }
    cold.db.flush().expect("a flush");

    for (at, (command, reply)) in commands.into_iter().enumerate() {
        let (_, bytes) = cold.cost(|cold, round| {
            assert_eq!(cold.redis.ask(&command.replace("KEY", &key(3 * at + round))), reply);
        });
        assert!(bytes < BYTES as u64 / 4, "{command} has read {bytes} bytes");
    }

    // A new expiry is stored with the value.
    let last = key(3 * commands.len());
    for command in ["EXPIRE KEY 900", "PERSIST KEY", "EXPIRE KEY 800", "EXPIRE KEY 700"] {
        assert_eq!(cold.redis.ask(&command.replace("KEY", &last)), ":1");
        assert!(cold.redis.ask(&format!("GET {last}")) == value, "{command} has changed the value");
    }

    // An expiry counts only with the checksum of the whole value.
    let expiring = [0, 1, 2].map(|round| format!("expiring{round}"));
    for name in &expiring {
        set(&mut cold, &["SET", name, &value, "EX", "900"]);
    }
    cold.db.flush().expect("a flush");
    let (_, bytes) =
        cold.cost(|cold, round| assert_eq!(cold.redis.ask(&format!("EXISTS {}", expiring[round])), ":1"));
    assert!(bytes > BYTES as u64 / 2, "only {bytes} bytes were read");
}
