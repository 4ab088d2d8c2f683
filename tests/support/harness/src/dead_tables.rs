//! A snapshot reads tables whose keys have all been deleted since. The model meets this only by the timing of
//! its threads.

use nokv_db::{CfId, Options, Version};
use nokv_testkit::open_db;
use nokv_vfs_mem::MemFs;

/// Returns the number of keys that were read.
///
/// # Panics
/// If the snapshot misses a key.
pub fn run() -> u64 {
    const KEYS: u8 = 100;
    let options = Options { background_threads: false, ..Options::new("db") };
    let db = open_db(MemFs::new(), options).expect("open");
    (0..KEYS).for_each(|key| db.set([key], b"value").expect("set"));
    db.flush().expect("flush");
    let snapshot = db.snapshot().expect("snapshot");
    db.del_range([0]..[KEYS]).expect("delete_range");
    db.flush().expect("flush");
    db.run_background_work().expect("background work");
    for key in 0..KEYS {
        let found = db.get_at(&snapshot, CfId::DEFAULT, [key], Version::MAX).expect("get_at");
        assert!(found.is_some(), "the snapshot misses key {key}");
    }
    KEYS.into()
}
