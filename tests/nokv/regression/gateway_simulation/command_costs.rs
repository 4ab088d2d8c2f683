//! The bytes that a command reads and writes on a store grow no faster with its object than Redis documents.

#[path = "../../../../host/redis/server/src/tests/command_costs/check.rs"]
pub mod check;

use nokv_sim::WorldOptions;

use self::check::{Target, assert_costs};
use super::lab::{Lab, Shared};

const BLOCK_BYTES: u64 = 4 << 10;
const INLINE_BYTES_MAX: usize = 60_000;

struct OneStore {
    lab: Lab,
    redis: Shared,
}

/// Encodes a long command, which has no quotes, as an array. The connection adds the last line feed.
fn request(command: &str) -> String {
    if command.len() <= INLINE_BYTES_MAX {
        return command.to_owned();
    }
    let words: Vec<String> =
        command.split(' ').map(|word| format!("\n${}\r\n{word}\r", word.len())).collect();
    format!("*{}\r{}", words.len(), words.concat())
}

impl Target for OneStore {
    const NAME: &'static str = "cluster";
    /// A lookup reads a block of several families and tables. A write also stores its commit record and the
    /// applied index.
    const CONSTANT: [u64; 2] = [64 * BLOCK_BYTES, 8 << 10];

    fn open() -> Self {
        nokv::redis::types::random::seed(1);
        let mut lab =
            Lab::with(WorldOptions { stores: 1, mem_table_bytes: 32 << 20, ..WorldOptions::default() });
        let cluster = lab.cluster.clone();
        lab.wait(async move { cluster.allow_attached().await }).expect("the cluster version");
        let (_, redis) = lab.gateway();
        lab.clients.run(5_000);
        lab.ask(&redis, "HSET probe b 1 a 1").expect("a write");
        let fields = lab.ask(&redis, "HKEYS probe").expect("a read");
        assert_eq!(fields.parts()[0].word(), "b", "the optimized format is off");
        Self { lab, redis }
    }

    fn run(&mut self, command: &str) {
        let answer = self.lab.ask(&self.redis, &request(command));
        assert!(answer.is_ok(), "{command:.80}: {answer:?}");
    }

    fn flush(&mut self) {
        self.lab.clients.run(330);
        for store in self.lab.clients.world.running() {
            store.db().flush().expect("a flush");
            store.db().run_background_work().expect("background work");
        }
    }

    fn bytes(&self) -> [u64; 2] {
        let store = self.lab.clients.world.running().next().expect("a store");
        let (stats, [read, _]) = (store.db().engine().stats(), store.db().engine().fs().traffic());
        let blocks: u64 =
            [stats.cache.level_0, stats.cache.deeper].iter().map(|of| of.hits + of.misses).sum();
        [blocks * BLOCK_BYTES + read, stats.counters.written_bytes + stats.counters.value_log_bytes]
    }
}

#[test]
fn each_command_stays_within_its_documented_complexity() {
    assert_costs::<OneStore>();
}

#[test]
fn parts_of_a_large_string_share_one_request_to_its_leader() {
    let text = String::from_iter((0..20_000).map(|number| format!("{number:05}")));
    for expiry in ["", " EX 1000"] {
        let mut lab = Lab::new();
        let (gateway, redis) = lab.gateway();
        lab.ask(&redis, &format!("SET k {text}{expiry}")).expect("a write");
        let reads = Vec::from_iter((0..100).map(|n| format!("GETRANGE k {} {}", 1000 * n, 1000 * n + 4)));
        lab.pipeline(&redis, &reads);

        gateway.start_trace();
        let (replies, _) = lab.pipeline(&redis, &reads);
        let numbers = Vec::from_iter(replies.into_iter().map(|reply| reply.expect("a reply").number()));
        assert_eq!(numbers, Vec::from_iter((0..100).map(|n| 200 * n)));
        assert_eq!(gateway.trace().requests.get("Run"), Some(&1), "{expiry}");
    }
}
