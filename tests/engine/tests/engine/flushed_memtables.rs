//! Flushes come before all other background work, so they cannot leave the freeing of memtables to that.

use std::sync::Arc;

use nokv_db::Options;
use nokv_db::core::engine::Work;
use nokv_testkit::open_db;
use nokv_vfs_mem::MemFs;

#[test]
fn flushes_in_a_row_keep_at_most_one_flushed_memtable() {
    let db = open_db(MemFs::new(), Options { background_threads: false, ..Options::new("db") })
        .expect("a database");
    let (engine, mut memtables) = (db.engine(), Vec::new());
    for n in 0..4 {
        db.set([n], b"value").expect("a write");
        memtables.push(Arc::downgrade(&engine.view().active));
        engine.rotate_memtable().expect("a new memtable");
        let flush = engine.next_work(true).filter(|work| matches!(work, Work::Flush(_))).expect("a flush");
        engine.run_work(flush).expect("a table");
    }
    assert!(memtables.iter().filter(|memtable| memtable.strong_count() > 0).count() <= 1);
}
