//! Keys that are being read stay in memory across a flush and a compaction.
//!
//! [`FaultFs`] declines reads from memory, so a non-blocking read succeeds only if the engine has cached its
//! block.

use std::ops::Range;
use std::sync::Arc;

use nokv_core::engine::ReadMode;
use nokv_core::read::ReadBudget;
use nokv_db::{CfId, Options};
use nokv_testkit::{TestDb, open_db};
use nokv_vfs_mem::{FaultFs, MemFs};

const KEYS: usize = 4000;
const HOT: Range<usize> = 1000..1400;

fn key(n: usize) -> Vec<u8> {
    format!("key{n:05}").into_bytes()
}

fn filled(block_cache_bytes: usize) -> TestDb {
    let options =
        Options { background_threads: false, block_bytes: 512, block_cache_bytes, ..Options::new("db") };
    let db = open_db(FaultFs::new(MemFs::new()), options).unwrap();
    (0..KEYS).for_each(|n| db.set(key(n), [7; 100]).unwrap());
    db
}

fn read(db: &TestDb, keys: Range<usize>) {
    keys.for_each(|n| assert!(db.get(key(n)).unwrap().is_some()));
}

fn cached(db: &TestDb, keys: Range<usize>) -> usize {
    let budget = Arc::new(ReadBudget::new(u64::MAX, u64::MAX));
    keys.filter(|n| db.get_stored_in(ReadMode::NonBlocking(&budget), CfId::DEFAULT, &key(*n)).is_ok()).count()
}

#[test]
fn a_flush_fills_the_cache_only_if_the_database_is_being_read() {
    let db = filled(8 << 20);
    db.flush().unwrap();
    assert_eq!(cached(&db, 0..KEYS), 0);

    let db = filled(8 << 20);
    read(&db, 0..KEYS);
    db.flush().unwrap();
    assert_eq!(cached(&db, 0..KEYS), KEYS);
}

#[test]
fn a_flush_takes_a_quarter_of_the_cache_at_most() {
    let db = filled(400 << 10);
    read(&db, 0..KEYS);
    db.flush().unwrap();
    assert!((1..KEYS / 4).contains(&cached(&db, 0..KEYS)));
}

#[test]
fn a_compaction_carries_over_the_hot_blocks_and_no_others() {
    let db = filled(8 << 20);
    db.flush().unwrap();
    (0..KEYS).step_by(50).for_each(|n| db.set(key(n), [8; 150]).unwrap());
    db.flush().unwrap();
    read(&db, HOT);
    read(&db, HOT);
    let before: Vec<_> = db.engine().view().tables.tables().map(|table| table.meta().id).collect();
    db.compact_range(CfId::DEFAULT, None, None).unwrap();
    assert!(db.engine().view().tables.tables().all(|table| !before.contains(&table.meta().id)));
    assert_eq!(cached(&db, HOT), HOT.len());
    assert_eq!(cached(&db, 2000..KEYS), 0);
}
