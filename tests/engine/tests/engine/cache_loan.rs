//! Memory that is lent to the caches.

use nokv_db::Options;
use nokv_testkit::open_db;
use nokv_vfs_mem::MemFs;

#[test]
fn a_cache_loan_ends_disk_reads_for_missing_keys_and_its_recall_frees_the_memory() {
    const CACHE_BYTES: usize = 256 << 10;
    let fs = MemFs::new();
    let options = Options {
        block_cache_bytes: CACHE_BYTES,
        bloom_cache_bytes: 16 << 10,
        background_threads: false,
        ..Options::new("db")
    };
    let db = open_db(fs.clone(), options).unwrap();
    (0..80_000_u32).for_each(|n| db.set((2 * n).to_be_bytes(), [0; 40]).unwrap());
    db.flush().unwrap();
    let bytes_read = |is_missing: bool| {
        let before = fs.traffic()[0];
        for key in (0..2000).map(|n| n * 7919 % 80_000 * 2 + u32::from(is_missing)) {
            assert_eq!(db.get(key.to_be_bytes()).unwrap().is_none(), is_missing);
        }
        fs.traffic()[0] - before
    };
    let (without, caches) = (bytes_read(true), db.engine().caches());
    caches.change_loan(0, 1 << 20);
    bytes_read(false);
    assert!(bytes_read(true) < without / 20);
    assert!((CACHE_BYTES..CACHE_BYTES + (1 << 20)).contains(&caches.cache().stats().bytes));
    caches.change_loan(1 << 20, 0);
    assert!(caches.filters().stats().bytes <= 16 << 10);
    assert!(caches.cache().stats().bytes + caches.pinned_bytes() <= CACHE_BYTES);
}
