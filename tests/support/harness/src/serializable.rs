//! Random transactions with range reads, from several threads, beside batches, range deletes, flushes and
//! compactions. The checker is [`nokv_testkit::serializable`].

use nokv_db::{CfId, Options};
use nokv_testkit::open_db;
use nokv_testkit::serializable::{Client, check, state_of};
use nokv_vfs_mem::MemFs;

const THREADS: u64 = 4;
const STEPS: u64 = 1500;

/// The outcomes of a run.
#[derive(Debug, Clone, Copy)]
pub struct Counts {
    /// Committed transactions and batches.
    pub committed: u64,
    /// Transactions that conflicted.
    pub conflicts: u64,
}

/// Runs one history and checks it.
///
/// # Panics
/// If it is not serializable.
pub fn run(seed: u64) -> Counts {
    let options = Options { mem_table_bytes: 1 << 20, wal_segment_bytes: 1 << 20, ..Options::new("db") };
    let db = &open_db(MemFs::new(), options).expect("it opens");
    let work = |thread: u64| {
        let mut client = Client::new(db, seed * THREADS + thread, true);
        for step in 1..=STEPS {
            client.step().expect("no error but conflicts");
            // The client has open transactions, so the writes that they must notice move to tables.
            match (thread, step % 50) {
                (0, 0) => db.flush().expect("a flush"),
                (1, 0) => db.compact_range(CfId::DEFAULT, None, None).expect("a compaction"),
                _ => std::thread::yield_now(),
            }
        }
        (client.commits, client.conflicts)
    };
    let (commits, conflicts): (Vec<_>, Vec<_>) = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS).map(|thread| scope.spawn(move || work(thread))).collect();
        threads.into_iter().map(|thread| thread.join().expect("no panic")).unzip()
    });
    let commits = commits.concat();
    let counts = Counts { committed: commits.len() as u64, conflicts: conflicts.iter().sum() };
    check(commits, &state_of(db).expect("a scan")).unwrap_or_else(|what| panic!("{what} (seed {seed})"));
    counts
}
