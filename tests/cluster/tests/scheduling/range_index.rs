//! Range indexes over rows that are not in memory.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use nokv_db::Db;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Request, Run};
use nokv_raftstore::group::coprocessor::{CoprocessorRows, Evaluator};
use nokv_vfs_mem::MemFs;

use super::*;

/// Enough rows for three steps of an index build.
const MEMBERS: u64 = 9_000;

/// Replies with the number of rows once they are indexed.
#[derive(Default)]
struct Counter {
    db: OnceLock<Db<MemFs>>,
    /// The blocks that were loaded while a request ran.
    loaded_in_requests: AtomicU64,
}

impl Counter {
    /// The number of blocks in the block cache, which has room for all.
    fn blocks(&self) -> u64 {
        self.db.get().expect("a database").engine().stats().cache.blocks as u64
    }
}

impl std::fmt::Debug for Counter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Counter")
    }
}

impl Evaluator for Counter {
    fn run(&self, _: &Bytes, _: u64, mut rows: CoprocessorRows) -> Option<(CoprocessorRows, Bytes)> {
        let before = self.blocks();
        let rank = rows.rank((&key(0), &key(MEMBERS)), &key(MEMBERS)).ok().flatten();
        self.loaded_in_requests.fetch_add(self.blocks() - before, Relaxed);
        Some((rows, rank.map(|rank| rank.to_string()).unwrap_or_default().into()))
    }
}

#[test]
fn the_read_pool_loads_every_part_of_a_cold_index() {
    // With such small memtables, the store parks every request twice.
    let counter = Arc::new(Counter::default());
    let evaluator = Some(counter.clone() as Arc<dyn Evaluator>);
    let mut clients = regions(
        1,
        WorldOptions { stores: 1, mem_table_bytes: 256 << 10, evaluator, ..WorldOptions::default() },
    );
    let start = with(&mut clients, async |cluster| {
        for first in (0..MEMBERS).step_by(250) {
            cluster
                .write((first..first + 250).map(|number| put(key(number), vec![7; 120])).collect())
                .await?;
        }
        cluster.timestamps(1).await
    })
    .expect("written");
    let db = clients.world.store(1).expect("it runs").db();
    db.compact_range(CfId::DEFAULT, None, None).expect("a compaction");
    clients.world.kill(1);
    clients.world.start(1);
    clients.run(5_000);
    let store = clients.world.store(1).expect("it runs");
    counter.db.get_or_init(|| store.db().clone());
    let command = Some(Command::Run(Run { start, key: key(0), ..Run::default() }));
    let request =
        Request { cluster: store.cluster(), region: 2, region_version: 1, command, ..Request::default() };
    for wanted in ["", "", &MEMBERS.to_string()] {
        let (before, call) = (counter.blocks(), clients.world.call(1, request.clone()));
        let answer = clients.world.wait(call, 1_000);
        assert!(matches!(&answer, Some(Answer::Ran(ran)) if ran.reply == wanted), "{answer:?}");
        assert!(counter.blocks() > before, "the rows were among {before} cached blocks");
    }
    assert_eq!(counter.loaded_in_requests.load(Relaxed), 0);
}
