//! Sizes and split keys follow the place of separated values, also in tables from before the last open.

use nokv_core::vfs::{OpenMode, Vfs, VfsFile};
use nokv_db::{CfId, Options};
use nokv_testkit::{Rng, open_db};
use nokv_vfs_mem::{FaultFs, MemFs};

use crate::life::key;

const KEYS: u64 = 20_000;

/// Returns the share of the tables that the estimates have read.
fn assert_sizes_are_true(value_bytes: fn(u64) -> u64) -> f64 {
    let (fs, mut rng) = (FaultFs::new(MemFs::new()), Rng::new(1));
    let open = || open_db(fs.clone(), Options { background_threads: false, ..Options::new("db") }).unwrap();
    let db = open();
    (0..KEYS).for_each(|n| db.set(key(n), rng.bytes(value_bytes(n) as usize)).unwrap());
    db.compact().and_then(|_| db.close()).unwrap();
    let (db, read) = (open(), fs.bytes_read());
    let truth = |from: &[u8], to: &[u8]| -> u64 {
        (0..KEYS).filter(|n| (from..to).contains(&&key(*n)[..])).map(|n| value_bytes(n) + 12).sum()
    };
    for (from, to) in [(0, 7000), (7000, 7020), (7010, 7200), (7200, KEYS), (0, KEYS)] {
        let (from, to) = (key(from), key(to));
        let (whole, found) =
            (truth(&from, &to), db.approximate_size(CfId::DEFAULT, &from, Some(&to)).unwrap());
        assert!(found.abs_diff(whole) < whole / 5 + truth(b"", b"z") / 500, "{found} for {whole}");
        if whole > 100_000 {
            let left = truth(&from, &db.middle_key(CfId::DEFAULT, &from, Some(&to)).unwrap().unwrap());
            assert!(left.abs_diff(whole / 2) < whole / 8, "{left} of {whole}");
        }
    }
    (fs.bytes_read() - read) as f64 / db.stats().engine.space.table_bytes as f64
}

#[test]
fn approximate_size_finds_large_values_in_one_block_of_a_table() {
    assert_sizes_are_true(|n| if (7000..7040).contains(&n) { 200_000 } else { 300 });
}

#[test]
fn approximate_size_finds_large_values_under_one_prefix_by_a_sample() {
    assert!(assert_sizes_are_true(|n| if n < 1000 { 10_000 } else { 300 }) < 0.2);
}

#[test]
fn approximate_size_finds_evenly_spread_values_by_a_sample() {
    assert!(assert_sizes_are_true(|n| if n % 10 == 0 { 5000 } else { 300 }) < 0.2);
}

#[test]
fn middle_key_survives_a_damaged_block_and_health_reports_it() {
    let (fs, mut rng) = (MemFs::new(), Rng::new(1));
    let open = || open_db(fs.clone(), Options { background_threads: false, ..Options::new("db") }).unwrap();
    let db = open();
    (0..1000).for_each(|n| db.set(key(n), rng.bytes(5000)).unwrap());
    db.compact().and_then(|_| db.close()).unwrap();
    let path = format!("db/tables/{}", fs.list("db/tables").unwrap()[0].name);
    fs.open(&path, OpenMode::ReadWrite).unwrap().write_at(b"damage", 100).unwrap();
    let db = open();
    assert!((key(300)..key(700)).contains(&db.middle_key(CfId::DEFAULT, b"", None).unwrap().unwrap()));
    assert!(db.engine().read_errors()[0].is_corrupt());
}
